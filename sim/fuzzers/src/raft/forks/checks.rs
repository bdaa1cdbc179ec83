//! Follows each member's log through the tree of entries, and checks that histories never merge and
//! that no healthy member halts. Nothing here reads a stamp, an anchor or a lineage.

use std::collections::BTreeMap;

use detcd_raft::{
    HardState, Index, Message, NodeId, Payload, RaftCore, Ready, RoleKind, Violation as Report,
};

use crate::raft::forks::replica::{Replica, Sender, TracedMessage, tag};
use crate::raft::forks::tree::{EntryId, Tree};
use crate::raft::violation::Violation;

/// An input to a core.
#[derive(Clone, Copy, Debug)]
pub(super) enum Input<'a> {
    /// A tick, a request or a completed write.
    Local,
    Message(&'a TracedMessage),
    /// The snapshot that ends with `last`, which the core has either installed or rejected.
    Snapshot {
        last: EntryId,
        installed: bool,
    },
}

/// The state of a core that a message from another history must not change.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct Summary {
    hard_state: HardState,
    pub(super) role: RoleKind,
    leader: Option<NodeId>,
    last_index: Index,
    /// What each follower has acknowledged to this leader.
    matched: BTreeMap<NodeId, Index>,
}

impl Summary {
    pub(super) fn of(core: &RaftCore) -> Summary {
        Summary {
            hard_state: core.hard_state(),
            role: core.role(),
            leader: core.leader(),
            last_index: core.last_index(),
            matched: core.progress().into_iter().map(|(id, view)| (id, view.matched)).collect(),
        }
    }
}

impl Replica {
    /// Checks that the log that a member has kept at startup continues its checkpoint. `on_disk`
    /// has the identities of the recovered entries.
    pub(super) fn follow_start(
        &mut self,
        tree: &Tree,
        on_disk: &[EntryId],
    ) -> Result<(), Violation> {
        let core = self.core();
        let in_memory = core.first_index()..=core.last_index();
        let commit = core.commit_index();
        let kept: Vec<EntryId> =
            on_disk.iter().copied().filter(|id| in_memory.contains(&tree.index(*id))).collect();

        self.last = kept.last().copied().unwrap_or(self.checkpointed);
        let is_chain = kept.array_windows().all(|[one, next]| tree.parent(*next) == *one);
        if !is_chain || !tree.contains(self.last, self.checkpointed) {
            return Err(self.merge("starts with a log that does not continue its checkpoint"));
        }

        self.committed = tree.at(self.last, commit);
        if tree.committed_in(self.committed).is_none() {
            return Err(self.merge("starts with a commit that no leader has made"));
        }
        Ok(())
    }

    /// Checks that a member has kept only entries that follow the snapshot that it has installed.
    pub(super) fn follow_install(
        &mut self,
        tree: &Tree,
        snapshot: EntryId,
    ) -> Result<(), Violation> {
        self.checkpointed = snapshot;
        if self.core().last_index() == tree.index(snapshot) {
            self.last = snapshot;
        }
        if !tree.contains(self.last, snapshot) {
            return Err(self.merge("keeps the log of another history after a snapshot"));
        }
        Ok(())
    }

    /// Identifies and tags the entries that a member writes, each of which must follow the same
    /// entry as in the log of the leader that created it.
    pub(super) fn follow_write(
        &mut self,
        tree: &mut Tree,
        input: Input,
        ready: &mut Ready,
    ) -> Result<(), Violation> {
        for entry in ready.write.iter_mut().flat_map(|write| &mut write.entries) {
            let previous = tree.at(self.last, entry.index - 1);
            self.last = match input {
                Input::Message(TracedMessage {
                    message: Message { payload: Payload::Append { .. }, .. },
                    sender,
                }) => tree.at(sender.last, entry.index),
                Input::Local | Input::Message(_) | Input::Snapshot { .. } => tree.append(previous),
            };

            if tree.parent(self.last) != previous {
                return Err(self.merge(&format!("appends {} to another history", entry.index)));
            }
            tag(entry, self.last);
        }
        Ok(())
    }

    /// Checks that committed entries stay in the log, and that a follower commits only what the
    /// sender of the message or snapshot has committed.
    pub(super) fn follow_commit(
        &mut self,
        tree: &mut Tree,
        input: Input,
        is_leader: bool,
    ) -> Result<(), Violation> {
        if !tree.contains(self.last, self.committed) {
            return Err(self.merge("replaces a committed entry"));
        }

        let committed = tree.at(self.last, self.core().commit_index());
        let proven = match input {
            Input::Local => self.committed,
            Input::Message(traced) => traced.sender.committed,
            Input::Snapshot { last, .. } => last,
        };
        if committed != self.committed && !tree.contains(proven, committed) {
            if !is_leader {
                return Err(self.merge("commits an entry that the sender has not committed"));
            }
            tree.commit(committed, self.core().term());
        }
        self.committed = committed;
        Ok(())
    }

    /// Checks the effects of a message. `before` describes the member as the message found it.
    ///
    /// Of two members that have committed different entries, the one with the higher commit index
    /// must ignore the other. A vote, a read or an acknowledgment takes a message in each
    /// direction, so none can then complete.
    pub(super) fn check_message(
        &self,
        tree: &Tree,
        TracedMessage { message, sender }: &TracedMessage,
        before: &Summary,
        readies: &[Ready],
    ) -> Result<(), Violation> {
        let after = Summary::of(self.core());
        if tree.index(sender.committed) <= tree.index(self.committed)
            && !tree.contains(self.committed, sender.committed_before)
            && (after != *before || readies.iter().any(shows_acceptance))
        {
            return Err(self.merge("acts on a message from another history"));
        }

        if let Some(&matched) = after.matched.get(&message.from)
            && matched > before.matched.get(&message.from).copied().unwrap_or(0)
            && !tree.contains(sender.last, tree.at(self.last, matched))
        {
            return Err(self.merge("counts the acknowledgment of another history's entry"));
        }
        Ok(())
    }

    /// Checks that a member has halted for a true reason.
    pub(super) fn check_halt(
        &self,
        tree: &Tree,
        input: Input,
        report: Report,
    ) -> Result<(), Violation> {
        // A restart may have lowered the commit index, so count what others know to be committed.
        let held = tree.last_committed(self.last);
        let is_forked = match input {
            Input::Local => false,
            Input::Message(TracedMessage { sender, .. }) => {
                sender.is_leader && leads_another_history(tree, sender, held)
            }
            Input::Snapshot { last, .. } => tree.are_forked(last, held),
        };

        let claims_data_loss =
            matches!(report, Report::LostEntries { .. } | Report::UnknownLeader { .. });
        if is_forked || (claims_data_loss && self.was_replaced) {
            return Ok(());
        }
        let id = self.member.config.id;
        Err(Violation::NoFalseProof(format!("{id} is healthy, but reports {report:?}")))
    }

    fn core(&self) -> &RaftCore {
        self.member.core.as_ref().expect("member should be running")
    }

    fn merge(&self, what: &str) -> Violation {
        Violation::HistoriesMerge(format!("{} {what}", self.member.config.id))
    }
}

/// Whether `leader` lacks part of the committed log up to `held`, other than by being deposed.
fn leads_another_history(tree: &Tree, leader: &Sender, held: EntryId) -> bool {
    let Some(missing) = tree.first_missing(held, leader.last) else { return false };
    let is_deposed = tree.committed_in(missing) > Some(leader.term);
    !is_deposed || tree.are_forked(held, leader.committed)
}

/// Whether a `Ready` grants, confirms, stores or fetches anything.
fn shows_acceptance(ready: &Ready) -> bool {
    let is_positive = |message: &Message| {
        matches!(
            message.payload,
            Payload::PreVoteResponse { granted: true }
                | Payload::VoteResponse { granted: true }
                | Payload::AppendResponse { reject: None, .. }
                | Payload::HeartbeatResponse { .. }
                | Payload::ReadIndexResponse { index: Some(_), .. }
        )
    };
    ready.write.is_some()
        || ready.snapshot.is_some()
        || ready.messages.iter().any(is_positive)
        || ready.read_states.iter().any(|read| read.index.is_some())
}
