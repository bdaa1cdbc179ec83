//! The checks that keep a sole voter with an outdated log from forking its cluster.
//!
//! A sole voter needs no other member to commit, so Raft's quorums cannot stop one that has
//! forgotten the other voters. That happens if the founding member restarts on an empty disk: it
//! bootstraps a cluster of one with the same IDs, while the members that had joined it still run.
//!
//! Only an entry that a sole voter has committed can add a second voter. A leader or candidate that
//! is missing from its log therefore proves that the log has lost such an entry.
//!
//! Removed members are exempt. The driver must stop delivering their messages; see `README.md`.

use crate::message::{Message, Payload};
use crate::state::State;

impl State {
    /// Whether this member is the only voter, and its log has no entry that could change that.
    pub(crate) fn is_only_voter(&self) -> bool {
        self.is_alone() && !self.log.has_conf_change()
    }

    /// Whether `message` proves that the cluster has voters which this member has forgotten.
    pub(crate) fn reveals_forgotten_voters(&self, message: &Message) -> bool {
        if message.payload.asserts_leadership() {
            // A removed leader keeps sending until it has transferred leadership or timed out.
            return self.is_only_voter() && !self.removed.contains(&message.from);
        }

        // After a restore, former members may still campaign. They must not halt this member, whose
        // history the operator has declared authoritative.
        self.config.is_sole_founder && self.is_foreign_vote_request(message)
    }

    /// Whether `message` requests a vote although this log has never had another member. The sender
    /// has a different history, and a vote could make it the leader.
    pub(crate) fn is_foreign_vote_request(&self, message: &Message) -> bool {
        matches!(message.payload, Payload::PreVote { .. } | Payload::Vote { .. })
            && self.is_only_voter()
            && self.conf.learners.is_empty()
            && self.removed.is_empty()
    }
}
