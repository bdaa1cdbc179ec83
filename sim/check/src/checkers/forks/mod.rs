//! Checks a cluster whose history may fork, because a majority has lost data.
//!
//! The committed entries form a tree. The tip of each disk, its last entry that is known to be
//! committed, moves only to a descendant unless a fault reverts it. Each response, checkpoint and
//! backup must match the model of the branch that its member was on.

#[cfg(test)]
mod tests;
mod tree;

use crate::api;
use crate::causes::Cause;
use crate::checker::{Checked, Checker, Run};
use crate::guarantee::Guarantee;
use crate::history::calls::{Request, Response};
use crate::history::{Call, Context, History, Image, Stream, Window};
use crate::member_set::{MemberSet, each, has};
use crate::observation::{Configuration, ExitKind, Fact, Observation};
use detcd_env::recorder::Event;
use sim_machine::time::Nanos;
use sim_plan::fault::DiskLoss;
use std::collections::BTreeMap;
use tree::{NodeId, Tree};

#[derive(Default)]
pub(super) struct Forks {
    tree: Tree,
    members: BTreeMap<usize, Member>,
    /// A fault has destroyed data or forced a start, so the tree may have several branches.
    may_fork: bool,
    has_forked: bool,
    /// What members have returned or written, each with the last entry that it may reflect.
    outputs: Vec<(NodeId, Output)>,
    /// The entry of the last backup that a client took, and of the one that faults restore.
    last_backup: NodeId,
    kept_backup: NodeId,
}

#[derive(Default)]
struct Member {
    disk: Disk,
    /// The copy to which a fault may revert the disk.
    copy: Disk,
    /// The last entry that the running process has loaded or begun to apply.
    position: NodeId,
    /// The last positions of earlier processes, each with the time of its exit.
    exits: Vec<(Nanos, NodeId)>,
    /// The members that it has last reported.
    members: MemberSet,
    /// What a forced start that is under way must achieve, if it is accepted.
    forcing: Forced,
}

#[derive(Clone, Copy, Default)]
struct Disk {
    tip: NodeId,
    /// The commit index that the member has reported as durable.
    commit: u64,
    /// Files are damaged, so the member may notice a loss at any time until they are repaired.
    is_damaged: bool,
    /// When the disk was restored or forced into a new cluster.
    renewed_at: Option<Nanos>,
    forced: Forced,
}

/// The requirements for a cluster that began with a forced start. The default requires nothing.
#[derive(Clone, Copy, Default)]
struct Forced {
    /// The last entry that the member had applied, which the new cluster must keep.
    kept: NodeId,
    /// The members that it must remove.
    excluded: MemberSet,
    /// The first term in which the member has led the new cluster.
    term: Option<u64>,
}

#[allow(clippy::large_enum_variant)] // Nearly all are calls, the largest variant.
enum Output {
    Call(Call),
    Stream(Stream),
    Image(Image),
}

impl Checker for Forks {
    fn observe(&mut self, observation: &Observation<'_>, run: &mut Run<'_>) -> Checked {
        match *observation {
            Observation::Fact { member, fact } => return self.follow(member, fact, run),
            Observation::Reported { member, event: &Event::Recovered { commit, applied, .. } } => {
                return self.recover(member, commit.max(applied), run);
            }
            Observation::Reported { member, event: &Event::RoleChanged { term, leader, .. } }
                if let Some(&leader) = run.view.ids.get(&leader) =>
            {
                return self.check_leader(member, leader, term, run);
            }
            Observation::Applying { member, ref request, .. } => {
                let position = self.member(member).position;
                self.tree.node_mut(position).entry.request.clone_from(request);
            }
            Observation::Gone { member } => {
                let member = self.member(member);
                member.exits.push((run.now, std::mem::take(&mut member.position)));
            }
            Observation::Exited { kind: ExitKind::Halt, .. } if self.has_forked => {
                run.coverage.reach("halted after a fork");
            }

            Observation::DiskCopied { member } => {
                let member = self.member(member);
                member.copy = member.disk;
            }
            Observation::DiskLost { member, loss } => self.lose_disk(member, loss, run),
            Observation::CauseEnded { cause: Cause::Damage, members } => {
                each(members).for_each(|member| self.member(member).disk.is_damaged = false);
            }
            Observation::Forcing { member: slot } => {
                self.may_fork = true;
                let Member { disk, members, forcing, .. } = self.member(slot);
                let kept = if disk.is_damaged { NodeId::default() } else { disk.tip };
                *forcing = Forced { kept, excluded: *members & !(1 << slot), term: None };
            }
            Observation::Forced { member, since } => {
                let Member { disk, forcing, .. } = self.member(member);
                disk.renewed_at = Some(since);
                disk.forced = *forcing;
                run.coverage.reach("forced into a new cluster");
            }
            Observation::BackupKept => self.kept_backup = self.last_backup,

            Observation::Returned { number, ref context, outcome } => {
                let request = run.view.history.calls[number].request.clone();
                let outcome = outcome.clone().map_err(|it| (it.code(), it.message().to_string()));
                let call = Call { context: context.clone(), request, outcome: Some(outcome) };
                return self.add_call(call, run);
            }
            Observation::Stream(ref stream) => {
                let Context { member, called_at, .. } = stream.context;
                let node = self.position_since(member, called_at);
                self.outputs.extend(node.map(|node| (node, Output::Stream(stream.clone()))));
            }
            Observation::Image(ref image) => self.add_image(image),
            _ => {}
        }
        Ok(())
    }

    fn finish(&mut self, run: &mut Run<'_>) -> Checked {
        let mut unchecked = std::mem::take(&mut self.outputs);
        for leaf in self.tree.leaves() {
            let mut branch = History { limits: run.view.history.limits, ..self.tree.log(leaf) };
            let on_branch = unchecked.extract_if(.., |(node, _)| self.tree.contains(leaf, *node));
            for (node, output) in on_branch {
                output.add_to(&mut branch, self.tree.node(node).index);
            }
            api::check::check_branch(&branch, run.view.conditions(), run.coverage)?;
        }
        Ok(())
    }
}

impl Forks {
    fn member(&mut self, member: usize) -> &mut Member {
        self.members.entry(member).or_default()
    }

    fn lose_disk(&mut self, member: usize, loss: DiskLoss, run: &Run<'_>) {
        self.may_fork = true;
        self.member(member).disk = match loss {
            DiskLoss::Wiped => Disk::default(),
            DiskLoss::Reverted => self.member(member).copy,
            DiskLoss::Damaged => Disk { is_damaged: true, ..Disk::default() },
            DiskLoss::Restored => {
                // A restored log begins as if one entry had added each member.
                let index = run.view.plan.options.members as u64;
                let tip = self.tree.restore(self.kept_backup, index);
                Disk { tip, renewed_at: Some(run.now), ..Disk::default() }
            }
        };
    }

    /// Handles the start of a member whose disk says that the entries up to `commit` are committed.
    fn recover(&mut self, member: usize, commit: u64, run: &Run<'_>) -> Checked {
        let disk = &mut self.members.entry(member).or_default().disk;
        if commit < disk.commit && !disk.is_damaged {
            let text = format!("m{member} went from commit index {} to {commit}", disk.commit);
            return run.fail(Guarantee::ForksStayApart, text);
        }

        // A commit that the member never recorded does not bind it.
        disk.tip = self.tree.at(disk.tip, commit);
        Ok(())
    }

    /// Checks that a forced member and the members that it has removed never lead each other.
    fn check_leader(&mut self, member: usize, leader: usize, term: u64, run: &Run<'_>) -> Checked {
        let Member { disk, forcing, .. } = self.member(member);
        if member == leader {
            // It may be elected before its start is known to be accepted.
            forcing.term.get_or_insert(term);
            disk.forced.term.get_or_insert(term);
            return Ok(());
        }

        // A message from before the forced start may still arrive.
        let follows_excluded = has(disk.forced.excluded, leader);
        let other = self.member(leader).disk.forced;
        let is_excluded = has(other.excluded, member) && other.term.is_some_and(|it| it <= term);
        if follows_excluded || is_excluded {
            let text = format!("m{member} follows m{leader} although a forced start parted them");
            return run.fail(Guarantee::MembershipSafety, text);
        }
        Ok(())
    }

    /// Moves a member through the tree, according to a fact that it has reported.
    fn follow(&mut self, member: usize, fact: Fact, run: &mut Run<'_>) -> Checked {
        let position = self.member(member).position;
        match fact {
            Fact::HardState { commit, .. } => self.member(member).disk.commit = commit,
            Fact::Members { configuration, .. } => {
                let Configuration { voters, learners, reused, .. } = configuration;
                self.member(member).members = (voters | learners) & !reused;
            }
            Fact::Committed { index, term, checksum } => {
                let previous = self.tree.node(position).index;
                if index != previous + 1 {
                    let text = format!("m{member} applied {index} after {previous}");
                    return run.fail(Guarantee::StateMachineSafety, text);
                }
                run.coverage.mark_exercised(Guarantee::LogMatching);
                let node = self.tree.commit(position, term, checksum, run.now);
                return self.move_to(member, node, run);
            }
            Fact::Applied { index, revision, state_hash, .. } => {
                run.coverage.mark_exercised(Guarantee::StateMachineSafety);
                let node = self.tree.node_mut(position);
                node.entry.revision.get_or_insert(revision);
                if *node.state_hash.get_or_insert(state_hash) != state_hash {
                    let text =
                        format!("m{member} has another state after the same {index} entries");
                    return run.fail(Guarantee::StateMachineSafety, text);
                }
            }
            Fact::Loaded { index: index @ 1.., state_hash, .. } => {
                let Some(node) = self.find_state(member, index, state_hash) else {
                    let text = format!("m{member} loaded a state at {index} that no branch has");
                    return run.fail(Guarantee::StateMachineSafety, text);
                };
                return self.move_to(member, node, run);
            }
            _ => {}
        }
        Ok(())
    }

    /// The entry that led to a state. Branches can have equal states, so the member's is preferred.
    fn find_state(&mut self, member: usize, index: u64, state_hash: u64) -> Option<NodeId> {
        // No entry produced a restored state, so its first report defines it.
        let tip = self.member(member).disk.tip;
        if self.tree.node(tip).index == index {
            self.tree.node_mut(tip).state_hash.get_or_insert(state_hash);
        }

        let matches = self.tree.ids().filter(|id| {
            let node = self.tree.node(*id);
            node.index == index && node.state_hash == Some(state_hash)
        });
        matches.max_by_key(|node| self.tree.longer(tip, *node).is_some())
    }

    /// Checks that a member which continues from `node` stays on the branch of its disk.
    fn move_to(&mut self, member: usize, node: NodeId, run: &mut Run<'_>) -> Checked {
        let index = self.tree.node(node).index;
        if self.tree.has_sibling(node) {
            if !self.may_fork {
                let text = format!("m{member} committed another entry {index} without a data loss");
                return run.fail(Guarantee::LogMatching, text);
            }
            self.has_forked = true;
            run.coverage.reach("history forked");
            run.coverage.mark_exercised(Guarantee::ForksStayApart);
        }

        let Member { disk, position, .. } = self.members.entry(member).or_default();
        *position = node;
        match self.tree.longer(disk.tip, node) {
            Some(tip) => disk.tip = tip,
            None if disk.is_damaged => disk.tip = node,
            None => {
                let tip = self.tree.node(disk.tip).index;
                let text =
                    format!("m{member} had committed {tip}, and took {index} of another history");
                return run.fail(Guarantee::ForksStayApart, text);
            }
        }
        Ok(())
    }

    /// The last entry that a member has reached since `time`. `None` if its processes in that time
    /// were on different branches, so that the origin of a response is unknown.
    fn position_since(&self, member: usize, time: Nanos) -> Option<NodeId> {
        let Member { position, exits, .. } = self.members.get(&member)?;
        let mut recent = exits.iter().filter(|(exited_at, _)| *exited_at >= time);
        recent.try_fold(*position, |longest, (_, node)| self.tree.longer(longest, *node))
    }

    fn add_call(&mut self, call: Call, run: &mut Run<'_>) -> Checked {
        let Context { member, called_at, .. } = call.context;
        if let Some(Response::Put(_)) = call.response() {
            self.check_new_cluster(&call, run)?;
        }

        // The leader answers these from its own state, which may be ahead of the member's.
        let is_forwarded =
            matches!(call.request, Request::LeaseKeepAlive(_) | Request::LeaseTimeToLive(_));
        if !is_forwarded && let Some(node) = self.position_since(member, called_at) {
            self.outputs.push((node, Output::Call(call)));
        }
        Ok(())
    }

    /// Checks a successful put at a member that may have been restored or forced before it.
    fn check_new_cluster(&mut self, put: &Call, run: &mut Run<'_>) -> Checked {
        let &mut Member { disk, members, .. } = self.member(put.context.member);
        let Some(renewed_at) = disk.renewed_at.filter(|at| *at < put.context.called_at) else {
            return Ok(());
        };

        run.coverage.mark_exercised(Guarantee::FreshRevisions);
        let used = self.tree.revision_before(renewed_at);
        if put.response().is_some_and(|response| response.revision() <= used) {
            let reason = format!("revisions up to {used} existed before its new cluster");
            return Err(put.violation(Guarantee::FreshRevisions, &reason));
        }
        if !self.tree.contains(disk.tip, disk.forced.kept) {
            let reason = "its forced start has discarded entries that it had applied";
            return Err(put.violation(Guarantee::ForksStayApart, reason));
        }
        if members & disk.forced.excluded != 0 {
            let reason = format!("after a forced start, it still has the members {members:b}");
            return Err(put.violation(Guarantee::MembershipSafety, &reason));
        }
        Ok(())
    }

    fn add_image(&mut self, image: &Image) {
        let Some(position) = self.position_since(image.member, image.at) else { return };
        // A checkpoint on disk may be one that the member has not loaded yet.
        let node = self.tree.at(position, image.index);
        if image.is_backup {
            self.last_backup = node;
        } else if self.tree.node(node).index < image.index {
            return;
        }
        self.outputs.push((node, Output::Image(image.clone())));
    }
}

impl Output {
    /// Adds the output to the history of a branch, where it may reflect entries up to `last`.
    fn add_to(self, branch: &mut History, last: u64) {
        // Other members may have committed more, but a majority may also have lost that since.
        let on_branch = |context: Context| {
            let local = context.window.local;
            Context { window: Window { local, first: local, last }, ..context }
        };
        match self {
            Output::Call(call) => {
                branch.calls.push(Call { context: on_branch(call.context), ..call });
            }
            Output::Stream(stream) => {
                branch.streams.push(Stream { context: on_branch(stream.context), ..stream });
            }
            Output::Image(image) => branch.images.push(image),
        }
    }
}
