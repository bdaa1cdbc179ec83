//! Reports safety violations detected by the Raft core to the operator, and stops a member whose
//! log can't be trusted.

use crate::context::Context;
use crate::lifecycle::{
    Change, HaltFile, Lifecycle, StopReason, divergence_message, fork_message, replacement_advice,
};
use crate::state::State;
use detcd_env::{Disk, RateLimiter};
use detcd_raft::Violation;
use detcd_storage::LOST_ENTRIES;
use std::sync::Arc;

const RUNBOOK: &str = "docs/runbooks/corruption.md";

/// Handles Raft safety violations.
pub(crate) struct Violations {
    pub(crate) context: Arc<Context>,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) state: Arc<State>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) file: HaltFile,
    /// Rate-limits logging, because most violations are detected again on every heartbeat.
    pub(crate) logged: RateLimiter,
}

impl Violations {
    /// Logs a violation, and stops the member if it can't safely continue.
    pub(crate) fn report(self: &Arc<Self>, violation: Violation) {
        self.context.metrics.raft_violations_total.inc();
        if violation.halts() || violation == Violation::MajorityCorrupt {
            let text = self.explain(violation);
            tracing::error!("{text}");
            self.lifecycle.change_state(Change::Stopped);
            tokio::spawn(self.clone().stop(text, violation.halts()));
        } else if self.logged.allows(self.context.clock.now()).is_some() {
            tracing::error!("{}", self.explain(violation));
        }
    }

    /// Stops the member after an election timeout, so that its last messages reach the others. With
    /// `halts`, it first writes a file that prevents a restart.
    async fn stop(self: Arc<Self>, text: String, halts: bool) {
        if halts && let Err(error) = self.file.write(&*self.disk, &text).await {
            let path = self.file.path().display().to_string();
            tracing::error!(%error, "cannot write {path}: do not start this member again");
        }
        self.context.clock.sleep(self.context.settings.election_timeout).await;
        self.lifecycle.stop(StopReason::Halted(text));
    }

    /// Describes the cause and the remedy.
    fn explain(&self, violation: Violation) -> String {
        match violation {
            Violation::LostEntries { leader, acknowledged, last_index } => format!(
                "{LOST_ENTRIES}: the leader {} has its acknowledgment of entry {acknowledged}, but \
                 its log lacks that entry and ends at {last_index}. Its data directory is an older \
                 copy, or the end of its log is missing, so it can't take part again under its ID. \
                 {}",
                self.state.describe_member(leader),
                self.replacement_advice()
            ),
            Violation::MajorityCorrupt => format!(
                "so many members have lost part of their logs that none can be elected without \
                 the risk of losing acknowledged writes. Stop all members, and keep their data \
                 directories. `detcdutl triage` finds the most complete one, and explains how to \
                 recover from it or with `detcdutl salvage` ({RUNBOOK})"
            ),
            Violation::Diverged { other: Some(leader), commit } => divergence_message(
                commit,
                &format!("the leader {}", self.state.describe_member(leader)),
            ),
            Violation::Diverged { other: None, commit } => divergence_message(commit, "a snapshot"),
            Violation::Forked { peer } => fork_message(&format!(
                "member {} holds another one than this member, so its messages are ignored",
                self.state.describe_member(peer)
            )),
            Violation::Unstamped { peer } => format!(
                "ignoring member {}, which runs a version that is too old for this cluster: \
                 upgrade it, and keep its data directory, which may hold another history \
                 ({RUNBOOK})",
                self.state.describe_member(peer)
            ),
            Violation::UnknownLeader { leader } => format!(
                "this member has lost log entries: its log lists it as the only voter, but {} \
                 votes in a cluster with the same ID. Its data directory was empty at startup or \
                 is an older copy. Writes that it has acknowledged since are only in that \
                 directory, so keep it. If you meant to create a new cluster, stop the old members \
                 and start this one once with --force-new-cluster. Otherwise, start all other \
                 members. {}",
                self.state.describe_member(leader),
                self.replacement_advice()
            ),
            Violation::FollowerHalted { follower, last_index } => format!(
                "member {} is halting because its log, which ends at {last_index}, can't be \
                 trusted. See its log output for instructions ({RUNBOOK})",
                self.state.describe_member(follower)
            ),
            Violation::FollowerAhead { follower, index } => format!(
                "member {} has committed entry {index}, which this leader lacks: the cluster has \
                 lost acknowledged writes. Keep that member's data directory ({RUNBOOK})",
                self.state.describe_member(follower)
            ),
            Violation::TwoLeaders { other, term } => format!(
                "member {} is a second leader in term {term}: a member has lost its vote, or two \
                 processes are using copies of the same data directory ({RUNBOOK})",
                self.state.describe_member(other)
            ),
            Violation::Malformed { from } => {
                format!(
                    "ignored an inconsistent Raft message from {}",
                    self.state.describe_member(from)
                )
            }
        }
    }

    fn replacement_advice(&self) -> String {
        replacement_advice(&self.context.settings.flags)
    }
}
