//! The places between two steps of a task, at which other tasks may run.
//!
//! On a busy machine, much can happen there: a read yields, and a compaction is over before the
//! read goes on. In the simulator a yield takes 100 ns, so it would never see that. Therefore it
//! may delay a task at these places, as FoundationDB's `BUGGIFY` does. The daemon never does.

use futures::future::BoxFuture;
use std::cell::RefCell;
use std::panic::Location;

/// The place in the source at which a task lets others run.
pub type Place = &'static Location<'static>;

/// Returns what a task must await before it goes on from a place, if anything.
pub type Delays = Box<dyn FnMut(Place) -> Option<BoxFuture<'static, ()>>>;

thread_local! {
    /// Each simulated run has a thread of its own.
    static DELAYS: RefCell<Option<Delays>> = const { RefCell::new(None) };
}

/// In the simulated build, sets the delays of all tasks on this thread. `None` ends them.
pub fn set_delays(delays: Option<Delays>) {
    DELAYS.set(delays);
}

/// Marks a place at which a task may be interrupted, for example because it runs on another thread
/// than consensus. In the daemon, this does nothing.
#[track_caller]
#[inline]
pub fn preemption_point() -> impl Future<Output = ()> {
    let place = Location::caller();
    async move {
        if !cfg!(madsim) {
            return;
        }
        if let Some(delay) = DELAYS.with_borrow_mut(|delays| delays.as_mut()?(place)) {
            delay.await;
        }
    }
}

/// Lets other tasks run. For loops over much data that never wait for anything else.
#[track_caller]
pub fn yield_now() -> impl Future<Output = ()> {
    let preemption = preemption_point();
    async {
        tokio::task::yield_now().await;
        preemption.await;
    }
}

/// Starts slow work on a thread of the blocking pool, at once. The future yields its result.
///
/// The simulator has no such pool and blocks instead, which is why its runtime marks the call as
/// deprecated.
#[allow(deprecated)]
#[track_caller]
pub fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = T> {
    let running = tokio::task::spawn_blocking(work);
    let preemption = preemption_point();
    async {
        preemption.await;
        running.await.expect("the work does not panic")
    }
}
