//! Tells the oracle about the simulator's disturbances, which explain failures.

use super::SharedEventLog;
use sim_check::causes::Cause;
use sim_check::causes::conditions::Condition;
use sim_check::member_set::MemberSet;
use sim_check::observation::Observation;
use sim_machine::time::Nanos;
use std::time::Duration;

impl SharedEventLog {
    /// Which members are disturbed now, and what that means for the cluster's leadership.
    pub fn condition(&self) -> Condition {
        self.view().condition()
    }

    /// Records that `cause` affects `members` from now until `end` is called.
    pub fn begin(&self, cause: Cause, members: MemberSet) {
        self.observe(Observation::CauseBegan { cause, members });
    }

    /// Records that `cause` no longer affects `members`.
    pub fn end(&self, cause: Cause, members: MemberSet) {
        self.observe(Observation::CauseEnded { cause, members });
    }

    /// Records an instantaneous disturbance of `members`, such as a crash or a connection reset.
    /// The checkers accept its effects during the grace period of `cause`.
    pub fn add_cause(&self, cause: Cause, members: MemberSet) {
        self.add_cause_for(cause, members, Duration::ZERO);
    }

    /// Like `add_cause`, for a disturbance that begins now and lasts for `time`.
    pub fn add_cause_for(&self, cause: Cause, members: MemberSet, time: Duration) {
        self.observe(Observation::CauseAdded { cause, members, lasts: time.as_nanos() as Nanos });
    }
}
