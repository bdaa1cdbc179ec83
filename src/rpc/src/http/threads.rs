//! The threads that serve the connections of clients: their sockets, TLS, HTTP and calls.
//!
//! Each thread has a runtime of its own, and a call runs where its connection is. It reads the
//! state under a lock, and reaches the tasks of the node through their queues. So reads,
//! permissions, and the encoding of responses and events do not delay consensus.
//!
//! The section "Threads" in `server.rs` says what calls and tasks may rely on.

use detcd_env::wakes;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use tokio::runtime::Builder;
use tokio::sync::mpsc;

/// The upper limit of the default number of threads, however many cores there are.
const USUAL_MAX: usize = 16;

/// The usual stack size of a main thread. Nested transactions need a deep stack.
const STACK_BYTES: usize = 8 << 20;

/// Starts to serve a connection.
type Begin = Box<dyn FnOnce() + Send>;

/// The threads that serve connections.
pub struct Threads {
    connections: Vec<mpsc::UnboundedSender<Begin>>,
    next: AtomicUsize,
}

impl Threads {
    /// Starts `count` threads. They end when this is dropped.
    ///
    /// # Errors
    /// When the system allows no more threads.
    pub fn start(count: usize) -> io::Result<Threads> {
        let connections = (0..count).map(start_thread).collect::<io::Result<Vec<_>>>()?;
        Ok(Threads { connections, next: AtomicUsize::new(0) })
    }

    /// The number of threads for this machine. With two cores, one thread does everything faster
    /// than two that wake each other.
    pub fn usual() -> usize {
        let cores = detcd_env::cores();
        if cores > 2 { (cores - 1).min(USUAL_MAX) } else { 0 }
    }

    /// Runs `begin` on the next thread, within its runtime.
    pub fn run(&self, begin: impl FnOnce() + Send + 'static) {
        let next = self.next.fetch_add(1, Ordering::Relaxed) % self.connections.len();
        // Sending fails only if the thread has ended, and then the server is stopping.
        drop(self.connections[next].send(Box::new(begin)));
    }
}

/// Starts a thread with its own runtime. It runs what is sent to it, until the sender is dropped.
fn start_thread(number: usize) -> io::Result<mpsc::UnboundedSender<Begin>> {
    let (sender, mut inbox) = mpsc::unbounded_channel::<Begin>();
    let runtime = Builder::new_current_thread().enable_all().build()?;

    let thread = thread::Builder::new().name(format!("connections-{number}"));
    thread.stack_size(STACK_BYTES).spawn(move || {
        runtime.block_on(async {
            tokio::spawn(wakes::relay());
            while let Some(begin) = inbox.recv().await {
                begin();
            }
        });
    })?;
    Ok(sender)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::channel;

    #[test]
    fn the_threads_take_turns() {
        let threads = Threads::start(2).expect("two threads start");
        let (tell, text) = channel();
        for _ in 0..4 {
            let tell = tell.clone();
            threads.run(move || {
                let name = thread::current().name().expect("it has one").to_string();
                tell.send(name).expect("somebody listens");
            });
        }
        let mut names: Vec<String> = text.iter().take(4).collect();
        names.sort();
        assert_eq!(names, ["connections-0", "connections-0", "connections-1", "connections-1"]);
    }
}
