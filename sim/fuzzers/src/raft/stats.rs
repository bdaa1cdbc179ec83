//! The counters that a run returns.

/// Per-run counters that show whether the fuzzer reaches the intended situations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    pub(crate) steps: u64,
    pub(crate) messages: u64,
    pub(crate) leaders: u64,
    pub(crate) committed: u64,
    pub(crate) crashes: u64,
    pub(crate) truncations: u64,
    pub(crate) conf_changes: u64,
    pub(crate) installs: u64,
    pub(crate) transfers: u64,
    pub(crate) reads_served: u64,
    pub(crate) reads_rejected: u64,
    /// Directed scenarios that were completed.
    pub(crate) scenarios: u64,
    /// How often the leader of an idle group was crashed; see `leader_exit`.
    pub(crate) leader_exits: u64,
    /// Disks that lost entries.
    pub(crate) losses: u64,
    /// Disks that were wiped, reverted, or forced to start a new cluster.
    pub(crate) replaced_disks: u64,
    /// Members that halted because they belonged to another history than a leader.
    pub(crate) fork_halts: u64,
    pub(crate) heal_ticks: u64,
}

#[cfg(test)]
impl Stats {
    pub(crate) fn add(&mut self, other: &Self) {
        self.steps += other.steps;
        self.messages += other.messages;
        self.leaders += other.leaders;
        self.committed += other.committed;
        self.crashes += other.crashes;
        self.truncations += other.truncations;
        self.conf_changes += other.conf_changes;
        self.installs += other.installs;
        self.transfers += other.transfers;
        self.reads_served += other.reads_served;
        self.reads_rejected += other.reads_rejected;
        self.scenarios += other.scenarios;
        self.leader_exits += other.leader_exits;
        self.losses += other.losses;
        self.replaced_disks += other.replaced_disks;
        self.fork_halts += other.fork_halts;
        self.heal_ticks += other.heal_ticks;
    }

    /// Whether a sweep covered every expected kind of event.
    pub(crate) fn covers_all_events(&self) -> bool {
        [
            self.leaders,
            self.committed,
            self.crashes,
            self.truncations,
            self.conf_changes,
            self.installs,
            self.transfers,
            self.reads_served,
            self.reads_rejected,
            self.scenarios,
            self.leader_exits,
            self.losses,
            self.replaced_disks,
            self.fork_halts,
        ]
        .iter()
        .all(|count| *count > 0)
    }
}
