//! Tells the watchers about the end of a run.

/// What the watchers are told when the faults are over.
#[derive(Clone, Debug, Default)]
pub(crate) struct WatchGoal {
    /// The watchers must open a stream at one of these members, and keep it.
    pub(crate) core: Vec<usize>,
    /// All events up to this revision have to arrive.
    pub(crate) owed: i64,
    /// The time for that is up.
    pub(crate) over: bool,
}
