//! The guarantees that are checked, and how a checker reports that one is violated.

use serde::{Deserialize, Serialize};
use sim_machine::time::Nanos;
use strum::EnumIter;

/// Separates a violation's summary from the lengthy request and response dumps.
pub(crate) const DETAILS: &str = "\n  in detail: ";

/// The guarantees that are checked. Their names appear in verdicts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, EnumIter)]
pub enum Guarantee {
    /// No response has a lower revision than one that returned before the request started, and no
    /// two writes share a revision. With `ApiModel`, this makes the history linearizable.
    Linearizability,
    /// Each term has at most one leader, elected by the durable votes of a quorum.
    ElectionSafety,
    /// The durable term, vote and commit index never regress.
    MonotonicState,
    /// At most one entry is ever committed at each index.
    LogMatching,
    /// At every index, all members and checkpoints agree on the term, revision and state hash.
    StateMachineSafety,
    /// A restarted member has everything that it reported as durable, and committed entries are on
    /// a quorum of disks.
    CommittedIsDurable,
    /// All members apply the same configurations, one change at a time. A removed member never
    /// comes back, and a learner has at least 90% of the log when it is promoted. A forced start
    /// removes all other members.
    MembershipSafety,
    /// StatefulSet pods never bootstrap a second cluster while a volume holds data from the first.
    OneCluster,
    /// A watch delivers no event twice. This and the next four are etcd's watch guarantees.
    Unique,
    /// The production client resumes a watch without skipping or repeating an event.
    Resumable,
    /// A watch skips no event.
    Reliable,
    /// A progress notification comes after all events up to its revision.
    Bookmarkable,
    /// An event has the previous value of its key, if that was requested.
    PrevKv,
    /// Unless it is revoked, a lease lasts at least its TTL after the last acknowledged keep-alive,
    /// and is never reported as missing.
    NoEarlyExpiry,
    /// Under a stable leader, an unrenewed lease expires within its TTL plus a margin. One whose
    /// TTL exceeds the lease checkpoint interval expires even under repeated leader changes.
    TimelyExpiry,
    /// Locks and elections have one holder at a time, in the order of their queues.
    LockFencing,
    /// The production client acquires a lock only if it is free, and reports its loss before the
    /// lease can expire.
    MutualExclusion,
    /// A member that has detected corruption in its state serves no clients, and no corrupt value
    /// is written to disk. Without other faults, the state is replaced within six seconds.
    CorruptionContained,
    /// A backup holds the state at its revision.
    BackupIsExact,
    /// A restore from a continuous backup has the state at its revision or time, or fails.
    ArchiveIsExact,
    /// Every revision that an archiver has reported as stored can be restored until it expires.
    ArchiveIsComplete,
    /// A checkpoint holds the state at its revision, whenever the power fails.
    CheckpointIsExact,
    /// A member that no fault affects sends watch events and responses without delay.
    TimelyEvents,
    /// A leader that is gone is replaced without a long wait.
    TimelyFailover,
    /// A member repairs only what the plan has damaged.
    NoSpuriousRepair,
    /// A value is in memory, or in a data file that can be read.
    ValuesReachable,
    /// The healed members elect a leader, catch up and serve clients.
    Liveness,
    /// While a majority can fsync and communicate, the cluster keeps a stable leader and serves
    /// requests.
    DegradedAvailability,
    /// Members return the same HashKV for a revision.
    ReplicasAgree,
    /// No member starts an election and no leader steps down without a cause, and a transfer
    /// reaches its target. A leader begins a transfer by itself only if a fault affects its disk or
    /// its link to another voter.
    StableLeadership,
    /// In an idle cluster, a write waits only for its own messages and fsyncs.
    TimelyWrites,
    /// Queue lengths and task counts stay within their limits, and return to idle levels. An
    /// overdue checkpoint applies backpressure first to puts, and then to incoming entries.
    BoundedQueues,
    /// No task visits too many records, leases, watchers, permissions or tokens without yielding,
    /// or blocks on the disk.
    Responsive,
    /// A request that the model forbids is denied. A new member accepts no unauthenticated request,
    /// and a lagging one uses stale permissions only for the RPCs in `api/staleness.rs`.
    Authorized,
    /// Every response matches the API reference model (`api/`).
    ApiModel,
    /// No authorized request is denied.
    NoSpuriousDenial,
    /// Requests time out on a lagging member, and return after healing, without a client timeout.
    RequestsTerminate,
    /// Every failed or slow request has a cause. A greedy client is not one, so other clients must
    /// still be served.
    SteadyStateAvailability,
    /// A load-balancing client loses no call to a member that is stopping or not ready yet.
    LoadBalancing,
    /// HTTP pages, logs and flight recordings are well-formed and accurate, and contain no secret.
    Observable,
    /// No operation is logged until every member supports it.
    SafeUpgrade,
    /// A write that was rejected as never proposed is not applied.
    RejectedIsNotApplied,
    /// An alarm is raised only because of a fault or a setting that explains it.
    NoSpuriousAlarm,
    /// A member reclaims unused disk space without needing further writes.
    SpaceReclaimed,
    /// A member whose disk was rolled back halts once its leader proves that, and can be replaced.
    RollbackRecovery,
    /// Even if a majority has lost data, no repair deletes what is still readable.
    RepairKeepsData,
    /// Once a history has forked, a member stays on the branch that it knows to be committed,
    /// unless a fault reverts its disk.
    ForksStayApart,
    /// After a restore or a forced start, no write gets a revision that existed before.
    FreshRevisions,
    /// A daemon exits promptly with status 0 after a shutdown signal. After a failure, it prints
    /// the reason and exits with status 1, or with 6 after a halt or a safety refusal.
    CleanExit,
    /// No assertion fails, and no other panic occurs. This is not a promise to clients.
    NoPanic,
    /// A member stops only because of a fault that the plan gave it.
    NoSpuriousExit,
    /// A snapshot is offered only if the retained log cannot serve the follower. A member that has
    /// installed one downloads another only after a new offer.
    NoSpuriousSnapshot,
    /// The assertions in a scenario's script hold.
    Assertion,
}

impl Guarantee {
    /// Whether the guarantee concerns the contents of the Raft logs.
    pub fn is_about_logs(self) -> bool {
        matches!(
            self,
            Guarantee::CommittedIsDurable | Guarantee::LogMatching | Guarantee::StateMachineSafety
        )
    }
}

/// A broken guarantee.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Violation {
    pub guarantee: Guarantee,
    /// The time at which it was found, if there is one.
    #[serde(rename = "at_ns")]
    pub at: Option<Nanos>,
    pub text: String,
}

impl Violation {
    pub fn new(guarantee: Guarantee, at: Option<Nanos>, text: impl Into<String>) -> Violation {
        Violation { guarantee, at, text: text.into() }
    }

    /// Returns a copy without the request and response dumps, for timelines and failure lists.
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
///
/// # Errors
/// Always returns a `Finding` with the given guarantee and reason.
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
    fn brief_violation_omits_only_the_details() {
        let violation = |text: &str| Violation::new(Guarantee::ApiModel, None, text);

        let of_call = violation(&format!("it is stale{DETAILS}the response{DETAILS}the request"));
        assert_eq!(of_call.brief().text, "it is stale");

        let of_panic = violation("assertion failed\n  left: 1\n right: 2");
        assert_eq!(of_panic.brief().text, of_panic.text);
    }
}
