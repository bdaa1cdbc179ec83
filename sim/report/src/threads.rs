//! Spreads runs over the cores of the machine.

use std::sync::atomic::{AtomicUsize, Ordering};

/// Hands out the items of a list to several threads, each item once.
pub struct WorkQueue<'a, T> {
    items: &'a [T],
    next_index: AtomicUsize,
}

impl<'a, T> WorkQueue<'a, T> {
    pub fn new(items: &'a [T]) -> Self {
        WorkQueue { items, next_index: AtomicUsize::new(0) }
    }

    /// Takes the first item that no thread has taken yet.
    pub fn pop(&self) -> Option<&'a T> {
        self.items.get(self.next_index.fetch_add(1, Ordering::SeqCst))
    }
}

/// The number of threads for `--jobs`: one for each core if that is 0.
pub fn count(jobs: usize) -> usize {
    if jobs > 0 {
        return jobs;
    }
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Runs `work` once on each of [`count`] threads, and returns their results.
///
/// # Panics
/// If `work` panics. A panic inside a simulated run does not count: it becomes a violation.
pub fn run<T: Send>(jobs: usize, work: impl Fn() -> T + Sync) -> Vec<T> {
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..count(jobs)).map(|_| scope.spawn(&work)).collect();
        workers.into_iter().map(|worker| worker.join().expect("worker panicked")).collect()
    })
}
