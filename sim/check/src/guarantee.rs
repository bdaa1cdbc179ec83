//! The guarantees that are checked, and how a checker reports that one is violated.

use sim_machine::time::Nanos;

/// In the text of a violation, this comes before whole requests and responses, which fill a screen.
pub(crate) const DETAILS: &str = "\n  in detail: ";

/// The guarantees that are checked. Their names appear in verdicts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Guarantee {
    Linearizability,
    ElectionSafety,
    MonotonicState,
    LogMatching,
    StateMachineSafety,
    CommittedIsDurable,
    /// Members change one at a time, and a removed member never comes back.
    MembershipSafety,
    /// The pods of a StatefulSet found no second cluster while a volume has the data of the first.
    OneCluster,
    // The guarantees of a watch, by the names that etcd gives them.
    Unique,
    Resumable,
    Reliable,
    Bookmarkable,
    PrevKv,
    /// A lease never ends early while a client renews it in time.
    LeaseLower,
    /// A lease that no client renews ends soon.
    LeaseUpper,
    /// Locks and elections have one holder at a time, in the order of their queues.
    LockFencing,
    /// A corrupt state is found, is not served, and is replaced, while the other members go on.
    CorruptionContained,
    /// A backup holds the state at its revision.
    BackupIsExact,
    /// A restore from a continuous backup has the state at its revision or time, or fails.
    ArchiveIsExact,
    /// What an archiver has reported as stored can be restored until it expires.
    ArchiveIsComplete,
    /// A checkpoint holds the state at its revision, whenever the power fails.
    CheckpointIsExact,
    /// A member that no fault affects sends watch events and responses without delay.
    PromptEvents,
    /// A leader that is gone is replaced without a long wait.
    PromptFailover,
    /// A member repairs only what the plan has damaged.
    NoNeedlessRepair,
    /// A value is in memory, or in a data file that can be read.
    ValuesReachable,
    Liveness,
    /// As long as a majority can sync and talk, the cluster has a leader, keeps it, and serves.
    Available,
    ReplicasAgree,
    /// Leadership changes when it has to, and only then.
    StableLeadership,
    /// In a cluster at rest, a write waits for nothing but the messages and syncs that it needs.
    PromptWrites,
    BoundedQueues,
    /// No request keeps a member from serving its other clients.
    Responsive,
    /// Nobody sees what they may not read at that moment.
    Authorized,
    /// Every response is that of the model of the whole API (`api/`).
    ApiModel,
    /// Nobody is refused what they are permitted to do.
    PermittedSucceeds,
    /// Every call returns once the faults are over, even if its client never gives up.
    CallsReturn,
    /// While no fault affects a quorum, each request to one of its members succeeds at the first
    /// attempt.
    CalmSucceeds,
    /// A load-balancing client loses no call to a member that is stopping or not ready yet.
    Balancing,
    /// HTTP pages, logs and flight recordings are well-formed and accurate, and contain no secret.
    Observable,
    /// No operation gets into the log before every member knows it.
    SafeUpgrade,
    /// A write that was refused as never proposed is not applied.
    RefusedIsNotApplied,
    /// An alarm is raised only because of a fault or a setting that explains it.
    NoNeedlessAlarm,
    /// A member frees the space of what it does not need, without further writes.
    SpaceComesBack,
    /// A member whose disk was rolled back counts for no quorum until it has recovered.
    LostLogRecovers,
    /// Even if a majority has lost data, no repair deletes what is still readable.
    RepairKeepsData,
    /// A daemon exits with 0 after a signal, and in time. After a failure it exits with 1 and a
    /// reason.
    OrderlyExit,
    /// No assertion fails, and no other panic occurs. This is not a promise to clients.
    NoPanic,
    /// A member stops only because of a fault that the plan gave it.
    NoNeedlessStop,
    /// A member that has installed a snapshot downloads another one only after a new offer.
    NoNeedlessTransfer,
    /// The assertions in a scenario's script hold.
    Assertion,
}

impl Guarantee {
    /// Whether it is about what the members' logs hold.
    pub fn is_about_logs(self) -> bool {
        matches!(
            self,
            Guarantee::CommittedIsDurable | Guarantee::LogMatching | Guarantee::StateMachineSafety
        )
    }
}

/// A broken guarantee.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    pub guarantee: Guarantee,
    /// The time at which it was found, if there is one.
    pub at: Option<Nanos>,
    pub text: String,
}

impl Violation {
    pub fn new(guarantee: Guarantee, at: Option<Nanos>, text: impl Into<String>) -> Violation {
        Violation { guarantee, at, text: text.into() }
    }

    /// The same without whole requests and responses, for a story or a list of failures.
    pub fn brief(&self) -> Violation {
        let text = self.text.split_once(DETAILS).map_or(self.text.as_str(), |(brief, _)| brief);
        Violation::new(self.guarantee, self.at, text)
    }
}

impl std::fmt::Display for Violation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.at {
            Some(at) => {
                write!(f, "{:?} at {}: {}", self.guarantee, crate::trace::clock(at), self.text)
            }
            None => write!(f, "{:?}: {}", self.guarantee, self.text),
        }
    }
}

/// What a single check has found. Its caller adds the time and context to make a [`Violation`].
#[derive(Debug)]
pub struct Finding {
    pub guarantee: Guarantee,
    pub reason: String,
}

/// The result of a single check.
pub type Verdict = Result<(), Finding>;

/// Fails a check.
pub fn fail(guarantee: Guarantee, reason: impl Into<String>) -> Verdict {
    Err(Finding { guarantee, reason: reason.into() })
}

/// Fails a check unless `condition` is true. `reason` describes the failure.
pub(crate) fn ensure(condition: bool, guarantee: Guarantee, reason: &str) -> Verdict {
    if condition { Ok(()) } else { fail(guarantee, reason) }
}

#[cfg(test)]
mod tests {
    use super::{DETAILS, Guarantee, Violation};

    #[test]
    fn a_brief_violation_lacks_only_the_details() {
        let violation = |text: &str| Violation::new(Guarantee::ApiModel, None, text);

        let of_call = violation(&format!("it is stale{DETAILS}the response{DETAILS}the request"));
        assert_eq!(of_call.brief().text, "it is stale");

        let of_panic = violation("assertion failed\n  left: 1\n right: 2");
        assert_eq!(of_panic.brief().text, of_panic.text);
    }
}
