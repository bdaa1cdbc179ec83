//! Tells the watchers about the end of a run.

/// What the watchers are told when the faults are over.
#[derive(Clone, Debug, Default)]
pub struct WatchGoal {
    /// The watchers must open a stream at one of these members, and keep it.
    pub core: Vec<usize>,
    /// All events up to this revision have to arrive.
    pub owed: i64,
    /// The time for that is up.
    pub over: bool,
}
