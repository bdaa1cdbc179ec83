//! Output helpers that exit quietly when stdout is a broken pipe, as in `detcdctl ... | head -1`.
//! A failure to write to stderr is ignored, because a lost diagnostic must not change the outcome.
//!
//! The macros here shadow those of `std`, which panic on a closed pipe. SIGPIPE stays ignored: its
//! default action would also kill the process when a member closes a socket.
//!
//! The macros also escape control characters other than newlines and tabs, so that no message can
//! pass a user's escape sequences to the terminal. Colors, and data that etcdctl prints verbatim,
//! must go through [`write`].

use detcd_env::escape::printable_lines;
use std::io::{ErrorKind, Write};

/// The exit code that a shell reports for SIGPIPE (13), which is what terminates etcd's tools.
pub(crate) const BROKEN_PIPE: i32 = 128 + 13;

pub(crate) fn write(mut stream: impl Write, bytes: &[u8]) {
    match stream.write_all(bytes).and_then(|()| stream.flush()) {
        Ok(()) => {}
        Err(error) if error.kind() == ErrorKind::BrokenPipe => std::process::exit(BROKEN_PIPE),
        Err(error) => {
            drop(writeln!(std::io::stderr(), "Error: cannot write output: {error}"));
            std::process::exit(1);
        }
    }
}

pub(crate) fn write_text(text: &str) {
    write(std::io::stdout(), printable_lines(text).as_bytes());
}

pub(crate) fn write_diagnostic(text: &str) {
    drop(std::io::stderr().write_all(printable_lines(text).as_bytes()));
}

macro_rules! print {
    ($($text:tt)+) => { $crate::stdio::write_text(&format!($($text)+)) };
}

macro_rules! println {
    ($($text:tt)+) => { print!("{}\n", format_args!($($text)+)) };
}

macro_rules! eprintln {
    ($($text:tt)+) => {
        $crate::stdio::write_diagnostic(&(format!($($text)+) + "\n"))
    };
}
