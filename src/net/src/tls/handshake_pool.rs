//! Computes the handshakes of incoming connections on the blocking pool.
//!
//! Anybody can begin a handshake, and each takes a millisecond or more of cryptography. The thread
//! that accepts the connections also sends the heartbeats of consensus, so it must not do that.

use detcd_env::spawn_blocking;
use futures::FutureExt;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use tokio::sync::{Notify, Semaphore};

/// Runs the handshakes of one kind of port. So a flood on another port does not delay them.
pub(crate) struct HandshakePool {
    threads: Arc<Semaphore>,
}

/// Tells that the socket of a handshake is ready for its next step.
#[derive(Default)]
struct Readiness(Notify);

impl Wake for Readiness {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

impl HandshakePool {
    /// A pool that leaves one core to consensus, if there is more than one.
    pub(crate) fn new() -> HandshakePool {
        let threads = (detcd_env::cores() - 1).max(1);
        HandshakePool { threads: Arc::new(Semaphore::new(threads)) }
    }

    /// Runs a handshake to its end. It takes a thread only for each poll, and none while it waits
    /// for its client.
    pub(crate) async fn run<F>(&self, mut handshake: F) -> F::Output
    where
        F: Future<Output: Send> + Unpin + Send + 'static,
    {
        let readiness = Arc::new(Readiness::default());
        loop {
            let thread = self.threads.clone().acquire_owned().await.expect("it is never closed");
            let waker = Waker::from(readiness.clone());

            // The poll goes on if the connection is dropped, so the closure must own the permit.
            let step = spawn_blocking(move || {
                let polled = handshake.poll_unpin(&mut Context::from_waker(&waker));
                drop(thread);
                (polled, handshake)
            });
            match step.await {
                (Poll::Ready(output), _) => return output,
                (Poll::Pending, unfinished) => handshake = unfinished,
            }

            readiness.0.notified().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::poll_fn;
    use std::thread;

    #[tokio::test]
    async fn every_poll_runs_on_another_thread_than_the_caller() {
        let mut threads = Vec::new();
        let three_steps = poll_fn(move |cx| {
            threads.push(thread::current().id());
            cx.waker().wake_by_ref();
            if threads.len() < 3 { Poll::Pending } else { Poll::Ready(threads.clone()) }
        });

        let threads = HandshakePool::new().run(three_steps).await;
        assert!(!threads.contains(&thread::current().id()), "{threads:?}");
    }
}
