//! Computes the handshakes of incoming connections on the blocking pool.
//!
//! Anybody can begin a handshake, and each takes a millisecond or more of cryptography. The thread
//! that accepts the connections also sends the heartbeats of consensus, so it must not do that.

use detcd_env::spawn_blocking;
use futures::FutureExt;
use std::net::IpAddr;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use tokio::sync::{Notify, Semaphore};

/// The number of lanes. Addresses that share one wait for each other.
const LANES: usize = 64;

/// Runs the handshakes of one kind of port. So a flood on another port does not delay them.
pub(crate) struct HandshakePool {
    threads: Arc<Semaphore>,
    /// A handshake passes the lane of its address before it waits for a thread. So only a few of
    /// one address are ahead of another's, however many it has begun.
    lanes: Vec<Semaphore>,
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
        let lanes = (0..LANES).map(|_| Semaphore::new(threads)).collect();
        HandshakePool { threads: Arc::new(Semaphore::new(threads)), lanes }
    }

    /// The lane of a client. Neighbouring addresses get different ones.
    fn lane(&self, from: Option<IpAddr>) -> &Semaphore {
        let number = match from {
            Some(IpAddr::V4(address)) => address.to_bits() as usize,
            Some(IpAddr::V6(address)) => address.to_bits() as usize,
            None => 0,
        };
        &self.lanes[number % LANES]
    }

    /// Runs a handshake to its end. It takes a thread only for each poll, and none while it waits
    /// for its client.
    pub(crate) async fn run<F>(&self, from: Option<IpAddr>, mut handshake: F) -> F::Output
    where
        F: Future<Output: Send> + Unpin + Send + 'static,
    {
        let readiness = Arc::new(Readiness::default());
        loop {
            let in_lane = self.lane(from).acquire().await.expect("it is never closed");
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
    async fn a_handshake_does_not_wait_for_all_those_of_another_address() {
        let pool = HandshakePool::new();
        let done = Arc::new(AtomicUsize::new(0));
        let handshake = |host: u8| {
            let done = done.clone();
            let rank = poll_fn(move |_| Poll::Ready(done.fetch_add(1, Ordering::SeqCst)));
            pool.run(Some([10, 0, 0, host].into()), rank)
        };

        // The flood is polled first, and so begins first.
        let mut flood: FuturesUnordered<_> = (0..2000).map(|_| handshake(1)).collect();
        flood.next().await;
        let (_, rank) = join(flood.count(), handshake(2)).await;
        assert!(rank < 1000, "{rank} came first");
    }

    #[tokio::test]
    async fn every_poll_runs_on_another_thread_than_the_caller() {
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
