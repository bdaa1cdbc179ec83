//! Tracks members with unrepaired injected corruption.

use super::Cluster;
use sim_check::causes::Cause;

impl Cluster {
    /// Records that the simulator has damaged a member's files or memory, so that the checkers
    /// accept the failures and repairs that follow.
    pub fn mark_damaged(&self, member: usize) {
        self.state(member).damaged_at = self.event_log().now();
        self.event_log().begin(Cause::Damage, 1 << member);
    }

    pub fn mark_log_corrupt(&self, member: usize) {
        self.state(member).log_corrupt = true;
        self.mark_damaged(member);
    }

    /// Whether the member's log or checkpoints have injected damage that is not repaired yet.
    pub fn is_corrupt(&self, member: usize) -> bool {
        let state = self.state(member);
        state.log_corrupt || state.checkpoints_corrupt
    }

    /// Whether the member's log has injected damage that is not repaired yet. It may then have to
    /// be replaced.
    pub fn is_log_corrupt(&self, member: usize) -> bool {
        self.state(member).log_corrupt
    }
}
