//! Wakes tasks on other threads in batches.
//!
//! The runtime makes a system call for every cross-thread wakeup. With this module, a thread first
//! runs its ready tasks and collects their wakeups, then delivers one batch to each target thread.
//! The consensus thread is thus woken once for many requests, and a connection thread once for many
//! responses.
//!
//! Wakeups are batched only between threads that run `relay`. In a single-threaded process, this
//! module has no effect.
//!
//! Invariant: if either list in a `Mailbox` is non-empty, its `relay` is running or has been woken.

use crate::locks::{Mutex, MutexGuard, thread_local};
use std::cell::RefCell;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

thread_local! {
    /// This thread's mailbox. A waker has no other way to find out which thread is calling it.
    static MAILBOX: RefCell<Option<Arc<Mailbox>>> = const { RefCell::new(None) };
}

/// One thread's pending wake-ups.
#[derive(Default)]
struct Mailbox(Mutex<Lists>);

#[derive(Default)]
struct Lists {
    /// Outgoing wakeups, for tasks on other threads.
    outgoing: Vec<Arc<Sleeper>>,
    /// Incoming wakeups, for tasks on this thread.
    incoming: Vec<Arc<Sleeper>>,
    /// The waker of this thread's `relay` task, or `None` if that task has already been woken.
    relay: Option<Waker>,
}

/// A task and its thread's mailbox.
struct Sleeper {
    task: Waker,
    home: Arc<Mailbox>,
}

/// Sends and receives the batched wake-ups of the current thread. It never completes, and must run
/// for as long as the thread does.
pub async fn relay() {
    let mailbox = Arc::new(Mailbox::default());
    MAILBOX.with(|current| current.replace(Some(mailbox.clone())));
    poll_fn(|cx| {
        let empty = Lists { relay: Some(cx.waker().clone()), ..Lists::default() };
        let Lists { mut outgoing, incoming, .. } = std::mem::replace(&mut *mailbox.lock(), empty);

        // Send one batch to each thread that has tasks to wake.
        while let Some(home) = outgoing.first().map(|sleeper| sleeper.home.clone()) {
            let batch = outgoing.extract_if(.., |sleeper| Arc::ptr_eq(&sleeper.home, &home));
            home.add(|lists| lists.incoming.extend(batch));
        }

        for sleeper in &incoming {
            sleeper.task.wake_by_ref();
        }
        Poll::Pending
    })
    .await
}

/// Wraps the future `work` so that its wakeups from other threads are delivered in batches.
///
/// The returned future caches the waker of the task that polls it, so it must always be polled by
/// the same task.
pub fn batched<F: Future + Unpin>(mut work: F) -> impl Future<Output = F::Output> {
    let mut waker = None;
    poll_fn(move |cx| {
        // If this thread runs a relay, replace the task's waker by one that uses the mailboxes.
        if waker.is_none()
            && let Some(home) = MAILBOX.with(|current| current.borrow().clone())
        {
            waker = Some(Waker::from(Arc::new(Sleeper { task: cx.waker().clone(), home })));
        }

        let mut context = Context::from_waker(waker.as_ref().unwrap_or(cx.waker()));
        Pin::new(&mut work).poll(&mut context)
    })
}

impl Mailbox {
    fn lock(&self) -> MutexGuard<'_, Lists> {
        self.0.lock()
    }

    /// Calls `add` with the lists locked, then releases the lock and wakes the `relay` task.
    fn add(&self, add: impl FnOnce(&mut Lists)) {
        let relay = {
            let mut lists = self.lock();
            add(&mut lists);
            lists.relay.take()
        };
        if let Some(relay) = relay {
            relay.wake();
        }
    }
}

impl Wake for Sleeper {
    fn wake(self: Arc<Sleeper>) {
        // Batch the wake-up if it comes from another thread that has a relay. Otherwise wake the
        // task directly. `try_with` fails in a thread that is exiting.
        match MAILBOX.try_with(|current| current.borrow().clone()) {
            Ok(Some(current)) if !Arc::ptr_eq(&current, &self.home) => {
                current.add(|lists| lists.outgoing.push(self));
            }
            Ok(_) | Err(_) => self.task.wake_by_ref(),
        }
    }
}

#[cfg(all(test, feature = "shuttle"))]
mod thread_orders {
    use super::*;
    use futures::FutureExt;
    use futures::channel::oneshot;
    use futures::future::{join_all, select};
    use shuttle::future::block_on;
    use shuttle::thread;
    use std::pin::pin;
    use std::sync::atomic::{AtomicUsize, Ordering};

    /// Runs the tasks alongside a relay, and flushes the remaining wakeups at the end.
    fn run<F: Future<Output = ()>>(tasks: impl Iterator<Item = F>) {
        let tasks = join_all(tasks.map(|task| batched(Box::pin(task))));
        let mut relay = pin!(relay());
        block_on(select(relay.as_mut(), tasks));
        assert!(relay.now_or_never().is_none());
    }

    /// A lost wakeup leaves a thread blocked, which `shuttle` reports.
    #[test]
    fn no_wakeup_is_lost() {
        let order = || {
            let mut requests = Vec::new();
            let mut threads = Vec::new();
            // Two client threads make three requests each, and this thread responds to all of them.
            for _ in 0..2 {
                let (asks, asked): (Vec<_>, Vec<_>) = (0..3).map(|_| oneshot::channel()).unzip();
                requests.extend(asked);
                let call = async |ask: oneshot::Sender<oneshot::Sender<u8>>| {
                    let (reply, response) = oneshot::channel();
                    ask.send(reply).expect("receiver should be alive");
                    assert_eq!(response.await, Ok(7));
                };
                threads.push(thread::spawn(move || run(asks.into_iter().map(call))));
            }
            run(requests.into_iter().map(|request| {
                request.map(|reply| {
                    reply.expect("request should arrive").send(7).expect("receiver should be alive")
                })
            }));
            threads.into_iter().for_each(|thread| thread.join().expect("thread should not panic"));
        };
        shuttle::check_random_with_seed(order, 1, 2000);
    }

    #[derive(Default)]
    struct Count(AtomicUsize);

    impl Wake for Count {
        fn wake(self: Arc<Count>) {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
    }

    #[test]
    fn a_hundred_responses_wake_a_thread_once() {
        let order = || {
            let count = Arc::new(Count::default());
            let waker = Waker::from(count.clone());
            let mut cx = Context::from_waker(&waker);
            let mut relay = pin!(relay());
            assert!(relay.as_mut().poll(&mut cx).is_pending());
            let channels = (0..100).map(|_| oneshot::channel());
            let (replies, mut calls): (Vec<_>, Vec<_>) =
                channels.map(|(reply, response)| (reply, batched(response))).unzip();
            assert!(calls.iter_mut().all(|call| call.poll_unpin(&mut cx).is_pending()));
            let response = async |reply: oneshot::Sender<()>| {
                reply.send(()).expect("receiver should be alive")
            };
            thread::spawn(move || run(replies.into_iter().map(response)))
                .join()
                .expect("thread should not panic");

            // Only the relay was woken. Polling it then wakes the hundred tasks.
            assert_eq!(count.0.load(Ordering::SeqCst), 1);
            assert!(relay.poll(&mut cx).is_pending());
            assert_eq!(count.0.load(Ordering::SeqCst), 101);
        };
        shuttle::check_random_with_seed(order, 1, 1);
    }
}
