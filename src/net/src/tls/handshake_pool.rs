//! Runs inbound TLS handshakes on the blocking pool.
//!
//! Anyone can start a handshake, and each costs a millisecond or more of cryptography. That work
//! must stay off the accepting thread, which also sends Raft heartbeats.

use detcd_env::spawn_blocking;
use futures::FutureExt;
use std::net::IpAddr;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use tokio::sync::{Notify, Semaphore};

/// The number of queues ("lanes") across which client addresses are distributed. Handshakes from
/// addresses in the same lane wait for each other.
const LANES: usize = 64;

/// Runs the handshakes for one kind of port, so that a flood on another port does not delay them.
pub(crate) struct HandshakePool {
    threads: Arc<Semaphore>,
    /// A handshake must enter its source address's lane before it queues for a thread, so one
    /// address can have only a few handshakes ahead of another's, however many it starts.
    lanes: Vec<Semaphore>,
}

/// Signals that a handshake's socket is ready for the next step.
#[derive(Default)]
struct Readiness(Notify);

impl Wake for Readiness {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

impl HandshakePool {
    /// Creates a pool that leaves one core free for consensus, if there is more than one.
    pub(crate) fn new() -> HandshakePool {
        let threads = (detcd_env::cores() - 1).max(1);
        let lanes = (0..LANES).map(|_| Semaphore::new(threads)).collect();
        HandshakePool { threads: Arc::new(Semaphore::new(threads)), lanes }
    }

    /// Returns a client's lane. Adjacent addresses map to different lanes.
    fn lane(&self, from: Option<IpAddr>) -> &Semaphore {
        let number = match from {
            Some(IpAddr::V4(address)) => address.to_bits() as usize,
            Some(IpAddr::V6(address)) => address.to_bits() as usize,
            None => 0,
        };
        &self.lanes[number % LANES]
    }

    /// Runs a handshake to completion. It occupies a thread only while being polled, not while
    /// waiting for the client.
    pub(crate) async fn run<F>(&self, from: Option<IpAddr>, mut handshake: F) -> F::Output
    where
        F: Future<Output: Send> + Unpin + Send + 'static,
    {
        let readiness = Arc::new(Readiness::default());
        loop {
            let in_lane = self.lane(from).acquire().await.expect("semaphore should be open");
            let thread =
                self.threads.clone().acquire_owned().await.expect("semaphore should be open");
            let waker = Waker::from(readiness.clone());

            // The poll continues even if the connection is dropped, so the closure must own the
            // permit.
            let step = spawn_blocking(move || {
                let polled = handshake.poll_unpin(&mut Context::from_waker(&waker));
                drop(thread);
                (polled, handshake)
            });
            match step.await {
                (Poll::Ready(output), _) => return output,
                (Poll::Pending, unfinished) => handshake = unfinished,
            }

            drop(in_lane);
            readiness.0.notified().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::StreamExt;
    use futures::future::join;
    use futures::stream::FuturesUnordered;
    use std::future::poll_fn;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::thread;

    #[tokio::test]
    async fn handshake_flood_does_not_starve_other_addresses() {
        let pool = HandshakePool::new();
        let done = Arc::new(AtomicUsize::new(0));
        let handshake = |host: u8| {
            let done = done.clone();
            let rank = poll_fn(move |_| Poll::Ready(done.fetch_add(1, Ordering::SeqCst)));
            pool.run(Some([10, 0, 0, host].into()), rank)
        };

        // Poll the flood first so that it starts first.
        let mut flood: FuturesUnordered<_> = (0..2000).map(|_| handshake(1)).collect();
        flood.next().await;
        let (_, rank) = join(flood.count(), handshake(2)).await;
        assert!(rank < 1000, "{rank} came first");
    }

    #[tokio::test]
    async fn handshake_is_never_polled_on_calling_thread() {
        let mut threads = Vec::new();
        let three_steps = poll_fn(move |cx| {
            threads.push(thread::current().id());
            cx.waker().wake_by_ref();
            if threads.len() < 3 { Poll::Pending } else { Poll::Ready(threads.clone()) }
        });

        let threads = HandshakePool::new().run(None, three_steps).await;
        assert!(!threads.contains(&thread::current().id()), "{threads:?}");
    }
}
