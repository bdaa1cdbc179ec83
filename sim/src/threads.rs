//! Spreads runs over the cores of the machine.

/// The number of threads for `--jobs`: one for each core if that is 0.
pub(crate) fn count(jobs: usize) -> usize {
    if jobs > 0 {
        return jobs;
    }
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Runs `work` once on each of [`count`] threads, and returns their results.
///
/// # Panics
/// If `work` does. A simulated run does not: its panics become verdicts.
pub(crate) fn run<T: Send>(jobs: usize, work: impl Fn() -> T + Sync) -> Vec<T> {
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..count(jobs)).map(|_| scope.spawn(&work)).collect();
        workers.into_iter().map(|worker| worker.join().expect("a worker does not panic")).collect()
    })
}
