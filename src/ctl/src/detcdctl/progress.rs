//! A bar that shows how far long work has come, if somebody is there to see it.

use std::io::{IsTerminal, Write};
use std::time::{Duration, Instant};

const WIDTH: u64 = 40;
const PAUSE: Duration = Duration::from_millis(100);

pub struct Progress {
    what: &'static str,
    is_seen: bool,
    next: Instant,
}

impl Progress {
    pub fn begin(what: &'static str) -> Progress {
        Progress { what, is_seen: std::io::stderr().is_terminal(), next: Instant::now() }
    }

    /// Shows that `done` of `all` is done.
    pub fn show(&mut self, done: u64, all: u64) {
        if !self.is_seen || Instant::now() < self.next {
            return;
        }
        self.next = Instant::now() + PAUSE;
        let full = (done * WIDTH).checked_div(all).unwrap_or(0).min(WIDTH);
        let bar = "=".repeat(full as usize) + &" ".repeat((WIDTH - full) as usize);
        let percent = (done * 100).checked_div(all).unwrap_or(0);
        eprint!("\r[{bar}] {percent:3}%  {done} of {all} {}", self.what);
        drop(std::io::stderr().flush());
    }

    /// Removes the bar.
    pub fn end(&self) {
        if self.is_seen {
            eprint!("\r\x1b[K");
        }
    }
}
