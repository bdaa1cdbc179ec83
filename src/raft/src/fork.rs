//! The rules that keep two histories of one cluster from merging.
//!
//! **Invariant: a member accepts no entry, snapshot, vote or acknowledgment from another history,
//! and nothing replaces what it knows to be committed.**
//!
//! Every message carries an anchor, which names the sender's last committed entry. The receiver
//! judges it before the term rules, because a term from another history must not depose a leader.
//! Often only the member that is ahead can tell, so it answers `Forked`.
//!
//! Both histories hold acknowledged writes, and neither is at fault. The one that elects a leader
//! continues, and that leader halts the members of the other, which keeps their data intact.

use crate::core::RaftCore;
use crate::lineage::{Continuity, Lineage};
use crate::message::{Anchor, Index, Message, NodeId, Payload, Term};
use crate::stamp::Origin;
use crate::transition::Transition;
use crate::violation::Violation;

impl RaftCore {
    /// Compares the committed log with a snapshot that ends at this `index` and `term`.
    pub fn continuity(&self, index: Index, term: Term, lineage: &Lineage) -> Continuity {
        let own = self.state.log.anchor();
        let snapshot = lineage.anchor(index, term);
        if self.state.log.contradicts(snapshot) || lineage.contradicts(snapshot, own) {
            Continuity::Forked
        } else if own.origin.is_some() && lineage.term_at(own.index).is_none() {
            Continuity::Unknown
        } else {
            Continuity::Continues
        }
    }

    /// The current members that are known to hold another history, with their commit indexes.
    pub fn forked_peers(&self) -> impl Iterator<Item = (NodeId, Index)> {
        let peers = self.state.forked_peers.iter();
        let members = peers.filter(|(peer, _)| self.state.conf.contains(**peer));
        members.map(|(peer, anchor)| (*peer, anchor.index))
    }

    /// Returns whether `message` may belong to this member's history. If not, it is handled here.
    pub(crate) fn check_history(&mut self, message: &Message) -> bool {
        let Message { from, term, ref payload, provenance, .. } = *message;

        // Every member of a history with a stamped origin sends anchors. Without one, the sender's
        // entries would be judged by their terms alone.
        let is_stamped =
            matches!(self.lineage().origin, Some(Origin::Founded(_) | Origin::Upgraded(_)));
        if is_stamped && provenance.is_none() {
            self.state.report(Violation::Unstamped { peer: from });
            return false;
        }

        match *payload {
            // The leader must learn of the halt, whatever its cause.
            Payload::Halted { .. } => return true,
            Payload::Forked { echo, is_leader } => {
                // A late answer may concern a disk that has since been replaced with the right one.
                if self.state.log.has_committed(echo) {
                    self.handle_fork(message, is_leader);
                }
                return false;
            }
            _ => {}
        }

        let anchor = provenance.map(|provenance| provenance.anchor);
        if let Some(echo) = anchor
            && self.is_foreign(echo, term)
        {
            let is_leader = self.is_leader() && self.state.conf.contains(from);
            self.state.send(from, Payload::Forked { echo, is_leader });
            self.handle_fork(message, payload.asserts_leadership());
            return false;
        }

        // A leader of an earlier term may have entries that lost to committed ones.
        if term >= self.term() && self.state.log.is_contradicted_by(payload, message.stamp()) {
            self.handle_fork(message, /* is_from_leader */ true);
            return false;
        }

        let Some(known) = self.state.forked_peers.get(&from) else { return true };

        // An outdated sole voter does not halt this member, which would ignore its own history's
        // candidates if it kept following it. The verdict holds for the rest of that stamped term.
        let is_same_term =
            anchor.is_some_and(|it| (it.term, it.stamp) == (known.term, known.stamp));
        if is_same_term && self.is_from_outdated_sole_voter(message) {
            return false;
        }

        // A peer that is ahead may be the only one that can tell. It drops our votes, so without
        // pre-vote its campaigns would only keep raising the term.
        if anchor == Some(*known) {
            return !matches!(payload, Payload::PreVote { .. } | Payload::Vote { .. });
        }
        self.state.forked_peers.remove(&from);
        true
    }

    /// Whether an entry that a peer knew to be committed in `term` belongs to another history.
    fn is_foreign(&self, anchor: Anchor, term: Term) -> bool {
        // A leader has every entry that was committed up to its term (paper, section 5.4).
        let log = &self.state.log;
        let must_have_it = self.is_leader() && term <= self.term();
        log.contradicts(anchor) || (must_have_it && log.lacks(anchor))
    }

    /// Reports that the sender of `message` holds another history, and halts if that one prevails.
    fn handle_fork(&mut self, message: &Message, is_from_leader: bool) {
        let peer = message.from;
        let provenance = message.provenance;
        if is_from_leader && self.yields_to(message) {
            let violation = Violation::Diverged { other: Some(peer), commit: self.commit_index() };
            self.transition(Transition::Halt(violation));
            return self.step_halted(message);
        }

        if let Some(provenance) = provenance {
            self.state.forked_peers.insert(peer, provenance.anchor);
        }
        self.state.report(Violation::Forked { peer });
    }

    /// Whether the sender of `message`, which leads another history, halts this member.
    fn yields_to(&self, message: &Message) -> bool {
        let state = &self.state;
        let leader = message.from;

        let is_outdated = self.is_from_outdated_sole_voter(message);
        // After a forced start, the former members may still run. Their removal is committed, but
        // may not be applied yet.
        let may_be_removed =
            state.removed.contains(&leader) || state.log.has_committed_conf_change();
        !self.has_live_leader_besides(leader) && !is_outdated && !may_be_removed
    }

    /// Whether the sender is a sole voter, while this member knows other voters. A founder's old
    /// disk can elect itself, although the cluster has grown since.
    fn is_from_outdated_sole_voter(&self, message: &Message) -> bool {
        message.provenance.is_some_and(|provenance| provenance.is_sole_voter)
            && self.state.conf.voters.iter().any(|voter| *voter != message.from)
    }
}
