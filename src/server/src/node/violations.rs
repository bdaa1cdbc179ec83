//! Tells the operator of the broken guarantees that the Raft core has found, and stops a member
//! whose log can't be trusted.

use crate::member::halt_file::HaltFile;
use crate::member::shared::{Shared, StopReason};
use crate::member::state::Change;
use detcd_env::rate_limiter::RateLimiter;
use detcd_raft::violation::Violation;
use std::sync::Arc;

const RUNBOOK: &str = "docs/runbooks/corruption.md";

/// Acts on the violations of one member.
pub struct Violations {
    shared: Arc<Shared>,
    file: HaltFile,
    /// Most violations are found again at every heartbeat.
    logged: RateLimiter,
}

impl Violations {
    pub fn new(shared: Arc<Shared>, file: HaltFile) -> Violations {
        Violations { shared, file, logged: RateLimiter::default() }
    }

    pub fn report(&self, violation: Violation) {
        let shared = &self.shared;
        shared.metrics.raft_violations_total.inc();
        if violation.halts() {
            let text = explain(violation, shared);
            tracing::error!("{text}");
            shared.change_state(Change::Stopped);
            tokio::spawn(halt(shared.clone(), self.file.clone(), text));
        } else if self.logged.allows(shared.env.clock.now()).is_some() {
            tracing::error!("{}", explain(violation, shared));
        }
    }
}

/// Keeps the member from starting again, and stops it once the leader has had time to hear why.
async fn halt(shared: Arc<Shared>, file: HaltFile, text: String) {
    if let Err(error) = file.write(&*shared.env.disk, &text).await {
        let path = file.path();
        tracing::error!(%error, "cannot write {}: do not start this member again", path.display());
    }
    shared.env.clock.sleep(shared.election_timeout).await;
    shared.stop(StopReason::Failed(text));
}

/// The cause and the cure.
fn explain(violation: Violation, shared: &Shared) -> String {
    match violation {
        Violation::LostEntries { leader, acknowledged, last_index } => format!(
            "this member has lost log entries: it acknowledged entry {acknowledged} to the leader \
             {}, and no longer has it (its log ends at {last_index}). Its data directory is an \
             older copy, such as a snapshot of a virtual machine. With its vote the cluster could \
             lose acknowledged writes, so it takes no part any more. {}",
            shared.named(leader),
            replace(shared)
        ),
        Violation::Diverged { other, commit } => format!(
            "the cluster has two histories: the entries that this member has committed, up to \
             {commit}, are not those of {}. A majority has lost acknowledged writes, or has \
             started from older copies of its data. Keep this data directory, because it may be \
             the only one with those writes. Then choose one history ({RUNBOOK})",
            shared.named(other)
        ),
        Violation::UnknownLeader { leader } => format!(
            "this member has lost log entries: by its log it is the only voter, but {} leads a \
             cluster with the same id. Its data directory was empty at its start, or is an older \
             copy. Writes that it has acknowledged since are only in that directory, so move it \
             aside. {}",
            shared.named(leader),
            replace(shared)
        ),
        Violation::FollowerHalted { follower, last_index } => format!(
            "member {} has lost log entries that it had acknowledged, or has another history (its \
             log ends at {last_index}), and stops. Its own log says what to do ({RUNBOOK})",
            shared.named(follower)
        ),
        Violation::FollowerAhead { follower, index } => format!(
            "member {} has committed entry {index}, which this leader lacks: the cluster has lost \
             acknowledged writes. Keep the data directory of that member ({RUNBOOK})",
            shared.named(follower)
        ),
        Violation::TwoLeaders { other, term } => format!(
            "member {} is a second leader of term {term}: a member has lost its vote, or two \
             processes run with copies of one data directory ({RUNBOOK})",
            shared.named(other)
        ),
        Violation::Malformed { from } => {
            format!("ignored a Raft message of {} that contradicts itself", shared.named(from))
        }
    }
}

/// How to replace this member.
fn replace(shared: &Shared) -> String {
    format!(
        "Start all other members, remove this one (etcdctl member remove {:x}), add it again, and \
         start it with --initial-cluster-state existing, an empty data directory and an empty \
         --wal-dir if it has one ({RUNBOOK})",
        shared.member_id
    )
}
