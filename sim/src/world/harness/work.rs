//! Makes work take time: a task that looks at many records blocks its whole member.
//!
//! The members count the records and keys that they look at (`mvcc/work.rs`), and stand still for
//! as long as the plan says. The state of a run is small, so one record may stand for a hundred.

use std::time::Duration;
use tokio::time::Instant;

/// Work that takes less time than this is added to the next pause of the member.
pub(crate) const NOTICED: Duration = Duration::from_micros(200);

/// The recent work of one member.
#[derive(Default)]
pub(crate) struct Worker {
    /// The records that the present step of a task has looked at, and the time of that step.
    records: u64,
    step: Option<Instant>,
    busy_until: Option<Instant>,
}

impl Worker {
    /// Adds to the present work. Returns all work that was done without letting other tasks run.
    pub(crate) fn add(&mut self, records: u64) -> u64 {
        // The simulated clock moves between any two steps of tasks, and never within one.
        let now = Instant::now();
        if self.step.replace(now) != Some(now) {
            self.records = 0;
        }
        self.records += records;
        self.records
    }

    /// Adds this much work, and returns when it is done.
    pub(crate) fn busy(&mut self, time: Duration) -> Instant {
        let now = Instant::now();
        let until = self.busy_until.map_or(now, |until| until.max(now)) + time;
        self.busy_until = Some(until);
        until
    }
}
