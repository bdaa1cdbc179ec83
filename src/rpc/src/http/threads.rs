//! Threads that serve client connections, including socket I/O, TLS, HTTP and request handling.
//!
//! Each thread has its own runtime, and requests run on their connection's thread. They read the
//! state under a lock and reach the node's tasks through queues, so reads, permission checks and
//! the encoding of responses and events do not delay consensus.
//!
//! See "Threads" in `server.rs` for the guarantees that requests and tasks can rely on.

use detcd_env::wakeups;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use tokio::runtime::Builder;
use tokio::sync::mpsc;

/// The cap on the default number of threads.
const DEFAULT_COUNT_MAX: usize = 16;

/// The usual stack size of a main thread. Nested transactions need a deep stack.
const STACK_BYTES: usize = 8 << 20;

/// A closure that starts serving a connection.
type StartConnection = Box<dyn FnOnce() + Send>;

/// The threads that serve connections.
pub struct Threads {
    connections: Vec<mpsc::UnboundedSender<StartConnection>>,
    next: AtomicUsize,
}

impl Threads {
    /// Starts `count` threads, which exit when the returned value is dropped.
    ///
    /// # Errors
    /// Fails if a thread or its runtime cannot be created.
    pub fn start(count: usize) -> io::Result<Threads> {
        let connections = (0..count).map(start_thread).collect::<io::Result<Vec<_>>>()?;
        Ok(Threads { connections, next: AtomicUsize::new(0) })
    }

    /// The default number of threads for this machine. On two cores, a single thread that does
    /// everything is faster than two that keep waking each other.
    pub fn default_count() -> usize {
        let cores = detcd_env::cores();
        if cores > 2 { (cores - 1).min(DEFAULT_COUNT_MAX) } else { 0 }
    }

    /// Runs `begin` within the runtime of the next thread, in round-robin order.
    pub fn run(&self, begin: impl FnOnce() + Send + 'static) {
        let next = self.next.fetch_add(1, Ordering::Relaxed) % self.connections.len();
        // Sending fails only if the thread has exited, which means the server is shutting down.
        drop(self.connections[next].send(Box::new(begin)));
    }
}

/// Starts a thread with its own runtime, which runs submitted closures until the sender is dropped.
fn start_thread(number: usize) -> io::Result<mpsc::UnboundedSender<StartConnection>> {
    let (sender, mut inbox) = mpsc::unbounded_channel::<StartConnection>();
    let runtime = Builder::new_current_thread().enable_all().build()?;

    let thread = thread::Builder::new().name(format!("connections-{number}"));
    thread.stack_size(STACK_BYTES).spawn(move || {
        runtime.block_on(async {
            tokio::spawn(wakeups::relay());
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
    fn work_is_distributed_round_robin() {
        let threads = Threads::start(2).unwrap();
        let (sender, text) = channel();
        for _ in 0..4 {
            let sender = sender.clone();
            threads.run(move || {
                let name = thread::current().name().unwrap().to_string();
                sender.send(name).unwrap();
            });
        }

        let mut names: Vec<String> = text.iter().take(4).collect();
        names.sort();
        assert_eq!(names, ["connections-0", "connections-0", "connections-1", "connections-1"]);
    }
}
