//! Tracks the active faults (causes), and derives which failures they make acceptable.

use crate::causes::conditions::{Condition, Conditions, Leadership};
use crate::causes::{Cause, Timing, Tolerance};
use crate::guarantee::{Guarantee, Violation};
use crate::member_set::{MemberSet, each, has};
use sim_machine::time::{MILLISECOND, Nanos};
use std::collections::BTreeSet;

/// The resolution with which causes end and grace periods count down.
const STEP: Nanos = 10 * MILLISECOND;

/// How long a leader may block writes for a successor that does not catch up, in election timeouts:
/// it retries for five, and the last attempt takes another. Its clock may run 10% slow.
const TRANSFER_ELECTIONS: u64 = 7;

/// All members, for a cause that has no target.
pub const ALL: MemberSet = MemberSet::MAX;

/// A cause on some members, which is ongoing or in the grace period after its end.
#[derive(Clone, Debug)]
struct Item {
    cause: Cause,
    members: MemberSet,
    since: Nanos,
    /// When it ends, if that is known in advance.
    until: Option<Nanos>,
    /// What remains of its grace period. `None` until the cause has ended.
    grace_left: Option<Nanos>,
}

impl Item {
    fn is_ongoing(&self) -> bool {
        self.grace_left.is_none()
    }

    /// Whether the cause lasts until `Ledger::end` is called for it.
    fn is_open_ended(&self) -> bool {
        self.is_ongoing() && self.until.is_none()
    }

    /// Marks the cause as ended, and starts the time in which its members may still fail while they
    /// recover.
    fn start_grace_period(&mut self, timing: &Timing, now: Nanos) {
        // A member that starts with its cluster has no entries to catch up on.
        let is_bootstrapping =
            self.cause == Cause::Down && self.since == 0 && now < timing.response;
        let cause = if is_bootstrapping { Cause::Bootstrap } else { self.cause };

        let (_, grace_period) = cause.tolerance(timing, now - self.since);
        self.grace_left = Some(grace_period);
    }
}

/// Records causes as they begin and end, and derives the [`Conditions`] of a run from them. It has
/// no clock: call `advance` with the current time before any other method.
#[derive(Clone, Debug, Default)]
pub struct Ledger {
    pub conditions: Conditions,
    /// Whether a leader that had to be replaced was replaced at least once.
    pub has_seen_failover: bool,
    /// The first failover that took too long.
    pub(crate) late_failover: Option<Violation>,
    /// The last time at which any cause was ongoing, or a link was recovering from a cut.
    pub last_fault_at: Nanos,
    items: Vec<Item>,
    now: Nanos,
    voters: MemberSet,
    /// The member that was elected last, and whether it still leads.
    leader: usize,
    is_leader: bool,
    /// The time at which the leader became unable to lead while the other voters were able to
    /// replace it.
    failover_since: Option<Nanos>,
    /// The highest limit that has applied to this failover so far.
    failover_limit_max: Nanos,
    /// The number of candidacies since the last election.
    candidacies: u64,
    /// Whether the last election ended a failover, and nothing has disturbed the leadership since.
    has_successor: bool,
    /// Members that have been isolated since startup.
    unready: MemberSet,
    /// The latest justified automatic transfer since the last election.
    transfer: Option<Transfer>,
    /// The links, as (sender, receiver), that were cut and have delivered nothing since. Repeated
    /// cuts prolong the retransmission backoff, which can then outlast the last cut's grace period.
    stalled_links: BTreeSet<(usize, usize)>,
}

/// An automatic leadership transfer that has not led to an election yet.
#[derive(Clone, Copy, Debug)]
struct Transfer {
    successor: usize,
    since: Nanos,
}

impl Ledger {
    /// The ledger of a cluster whose processes have not started yet. `initial_members` is the
    /// number of initial voters. `slots` also counts the members that may be added later.
    pub fn new(timing: Timing, initial_members: usize, slots: usize) -> Ledger {
        let mut ledger = Ledger { voters: (1 << initial_members) - 1, ..Ledger::default() };
        ledger.conditions.timing = timing;

        for member in 0..slots {
            ledger.begin(Cause::Down, 1 << member);
        }
        ledger.begin(Cause::OldBuild, ALL);
        ledger
    }

    /// Records a cause that lasts until `end` is called. Does nothing if all of `members` already
    /// have it.
    pub fn begin(&mut self, cause: Cause, members: MemberSet) {
        let open = self.members(|item| item.cause == cause && item.is_open_ended());
        if open & members != members {
            self.items.push(Item {
                cause,
                members,
                since: self.now,
                until: None,
                grace_left: None,
            });
            self.update();
        }
    }

    /// Ends the causes of this kind that `begin` has recorded for `members`, or a subset of them.
    pub fn end(&mut self, cause: Cause, members: MemberSet) {
        if let Cause::CutFrom(receiver) = cause {
            let restored = each(members & self.ongoing(cause));
            self.stalled_links.extend(restored.map(|sender| (sender, receiver)));
        }

        for item in &mut self.items {
            let affects_others = item.members & !members != 0;
            if item.cause == cause && item.is_open_ended() && !affects_others {
                item.start_grace_period(&self.conditions.timing, self.now);
            }
        }
        self.update();
    }

    /// Records a cause that ends by itself after `lasts`, which may be 0.
    pub fn add_cause(&mut self, cause: Cause, members: MemberSet, lasts: Nanos) {
        let until = Some(self.now + lasts);

        // A single read can span overlapping stalls.
        let mut since = self.now;
        if cause == Cause::StalledReads {
            since = self.stalled_reads_since(members).unwrap_or(since);
        }

        self.items.push(Item { cause, members, since, until, grace_left: None });
        self.update();
    }

    /// Records a cause whose duration is not known yet. Unlike with `begin`, overlapping causes
    /// stay separate: each has its own `number`, and needs its own `release`.
    pub fn hold(&mut self, number: u64, cause: Cause, members: MemberSet) {
        // The end is in the far future, and identifies the cause.
        self.add_cause(cause, members, Nanos::MAX - number - self.now);
    }

    /// Ends a cause that `hold` has recorded, after a further `lasts`.
    pub fn release(&mut self, number: u64, lasts: Nanos) {
        let until = Nanos::MAX - number;
        let item = self.items.iter_mut().find(|item| item.until == Some(until));
        item.expect("the cause should be held").until = Some(self.now + lasts);
    }

    /// Records the voters after a membership change.
    pub fn set_voters(&mut self, voters: MemberSet) {
        self.voters = voters;
        self.update();
    }

    /// Records that a member has become a candidate. Several candidacies extend the failover limit.
    pub fn campaigned(&mut self) {
        self.candidacies += 1;
    }

    /// Records a new leader. For a short time afterwards, calls to any member may still be slow.
    pub fn elected(&mut self, member: usize) {
        self.candidacies = 0;
        self.transfer = None;
        self.has_successor = self.failover_since.take().is_some();
        self.has_seen_failover |= self.has_successor;

        let is_transferring = self.condition().leadership == Leadership::Transfer;
        self.leader = member;
        self.is_leader = true;
        self.add_cause(
            if is_transferring { Cause::RecentTransfer } else { Cause::Election },
            ALL,
            0,
        );
    }

    /// Records that a member is not the leader. It is harmless to call this for a follower.
    pub fn stepped_down(&mut self, member: usize) {
        if member == self.leader {
            self.is_leader = false;
        }
        self.update();
    }

    /// Records that `leader` has begun an automatic transfer to `successor`, and returns whether a
    /// fault justifies the transfer. `timeout` is the leader's own election timeout.
    ///
    /// The `availability` mode checks when a transfer is required, and who may succeed the leader.
    pub fn begin_transfer(&mut self, leader: usize, successor: usize, timeout: Nanos) -> bool {
        let is_justified = self.justifies_transfer(leader, successor, timeout);
        if is_justified {
            self.transfer = Some(Transfer { successor, since: self.now });
            self.add_cause(Cause::RecentTransfer, ALL, 0);
        }
        is_justified
    }

    pub(crate) fn justifies_transfer(
        &self,
        leader: usize,
        successor: usize,
        timeout: Nanos,
    ) -> bool {
        self.may_wait_for_disk(leader, timeout) || self.may_have_lost_voter(leader, successor)
    }

    /// Records that a message from `sender` has reached `receiver`.
    pub fn delivered(&mut self, sender: usize, receiver: usize) {
        self.stalled_links.remove(&(sender, receiver));
    }

    /// Whether `member` is the successor in a justified transfer that has not completed.
    pub fn is_successor(&self, member: usize) -> bool {
        self.transfer.is_some_and(|transfer| transfer.successor == member)
    }

    /// Whether a member's disk may have blocked writes for long enough to cause a transfer.
    fn may_wait_for_disk(&self, member: usize, timeout: Nanos) -> bool {
        // The last three make a healthy disk look slow.
        let causes = [
            Cause::StalledSyncs,
            Cause::BadDisk,
            Cause::FullDisk,
            Cause::SlowSteps,
            Cause::Paused,
            Cause::BadClock,
        ];
        let may_be_slow = has(self.members(|item| causes.contains(&item.cause)), member);

        // A hung read leaves the WAL working, so only the required transfer after two election
        // timeouts applies. The member's clock may run 10% fast.
        let stalled_since = self.stalled_reads_since(1 << member);
        may_be_slow || stalled_since.is_some_and(|since| self.now - since >= 2 * timeout * 9 / 10)
    }

    /// When the ongoing read stall of these members began.
    fn stalled_reads_since(&self, members: MemberSet) -> Option<Nanos> {
        let stalls = self.items.iter().filter(|item| item.cause == Cause::StalledReads);
        let ongoing = stalls.filter(|item| item.is_ongoing() && item.members == members);
        ongoing.map(|item| item.since).min()
    }

    /// Whether `leader` may have lost contact with a voter other than `successor`.
    fn may_have_lost_voter(&self, leader: usize, successor: usize) -> bool {
        let mut unreachable = self.cut_from(leader)
            | self.affected_by(Cause::BrokenConnections)
            | self.affected_by(Cause::BadNetwork);

        // A restored link counts as failed until it delivers a message.
        for (sender, receiver) in &self.stalled_links {
            if *receiver == leader {
                unreachable |= 1 << sender;
            }
        }

        let other_voters = self.voters & !(1 << successor);
        unreachable & other_voters != 0
    }

    /// Whether the leader may be blocking writes for a successor that a fault keeps from taking
    /// over.
    fn is_transfer_stuck(&self) -> bool {
        self.transfer.is_some_and(|Transfer { successor, since }| {
            has(self.impaired(), successor)
                && self.now - since < TRANSFER_ELECTIONS * self.conditions.timing.election
        })
    }

    /// The failures that are acceptable now.
    pub fn condition(&self) -> Condition {
        self.conditions.periods.last().map(|(_, condition)| *condition).unwrap_or_default()
    }

    /// Moves the time forward to `now`, ending causes and grace periods on the way.
    pub fn advance(&mut self, now: Nanos) {
        while self.now < now {
            // Stop at every multiple of `STEP` on the way.
            self.now = now.min((self.now + 1).next_multiple_of(STEP));
            if let Some((period, _)) = self.conditions.periods.last_mut() {
                period.end = self.now;
            }
            if self.now.is_multiple_of(STEP) && !self.items.is_empty() {
                self.count_down();
                self.update();
            }
        }
    }

    /// Ends the causes whose time is up, shortens the grace periods by one step, and drops the
    /// causes whose grace period is over.
    fn count_down(&mut self) {
        // The members that an ongoing cause keeps from catching up.
        let stuck = self.members(|item| {
            // A member with a damaged file usually keeps working.
            item.is_ongoing()
                && self.tolerance(item) >= Tolerance::Calls
                && item.cause != Cause::Damage
        });
        let has_working_leader =
            self.is_leader && self.is_quorum(!stuck) && !has(stuck, self.leader);

        for item in &mut self.items {
            if item.until.is_some_and(|until| until <= self.now) {
                item.until = None;
                item.start_grace_period(&self.conditions.timing, self.now);
            }

            // Connections recover by themselves. A member catches up only while it can follow a
            // leader, so its grace period pauses at other times.
            let needs_no_leader =
                matches!(item.cause, Cause::CutFrom(_) | Cause::CutFromClients | Cause::Crash);
            let can_catch_up = has_working_leader && item.members & !stuck != 0;
            if let Some(grace_left) = &mut item.grace_left
                && (needs_no_leader || can_catch_up)
            {
                *grace_left = grace_left.saturating_sub(STEP);
            }
        }
        self.items.retain(|item| item.grace_left != Some(0));
    }

    /// Gives a full grace period to a cause that is a consequence of others, such as `Behind`.
    fn restart_grace_period(&mut self, cause: Cause, members: MemberSet) {
        let (_, grace_period) = cause.tolerance(&self.conditions.timing, 0);
        let grace_left = Some(grace_period);

        let mut ended = self.items.iter_mut().filter(|item| !item.is_ongoing());
        match ended.find(|item| item.cause == cause && item.members == members) {
            Some(item) => item.grace_left = item.grace_left.max(grace_left),
            None => {
                self.items.push(Item { cause, members, since: self.now, until: None, grace_left })
            }
        }
    }

    /// The kind of failures that an item's cause makes acceptable.
    fn tolerance(&self, item: &Item) -> Tolerance {
        let (tolerance, _) = item.cause.tolerance(&self.conditions.timing, 0);
        tolerance
    }

    /// The members affected by any item that matches `predicate`.
    fn members(&self, predicate: impl Fn(&Item) -> bool) -> MemberSet {
        self.items.iter().filter(|item| predicate(item)).fold(0, |set, item| set | item.members)
    }

    /// The members on which a cause has not ended.
    fn ongoing(&self, cause: Cause) -> MemberSet {
        self.members(|item| item.cause == cause && item.is_ongoing())
    }

    /// The members on which a cause is ongoing, or in its grace period.
    fn affected_by(&self, cause: Cause) -> MemberSet {
        self.members(|item| item.cause == cause)
    }

    /// The members that can't be relied on for a quorum: non-voters, and those that a fault keeps
    /// from doing their part in Raft.
    fn impaired(&self) -> MemberSet {
        self.members(|item| self.tolerance(item) >= Tolerance::Absence) | !self.voters
    }

    /// The members whose link with this one is disturbed, in either direction.
    fn cut_from(&self, member: usize) -> MemberSet {
        let mut others = self.affected_by(Cause::CutFrom(member));
        for item in self.items.iter().filter(|item| has(item.members, member)) {
            if let Cause::CutFrom(other) = item.cause {
                others |= 1 << other;
            }
        }
        others
    }

    /// Whether all links from the other voters to a member are cut now.
    fn has_no_inbound_link(&self, member: usize) -> bool {
        let others = self.voters & !(1 << member);
        others != 0 && others & !self.ongoing(Cause::CutFrom(member)) == 0
    }

    /// Whether all links from a member to the other voters are cut now.
    fn has_no_outbound_link(&self, member: usize) -> bool {
        let others = self.voters & !(1 << member);
        others != 0 && each(others).all(|other| has(self.ongoing(Cause::CutFrom(other)), member))
    }

    fn is_isolated(&self, member: usize) -> bool {
        self.has_no_inbound_link(member) && self.has_no_outbound_link(member)
    }

    /// The voters from which no message arrives. They neither help nor disturb an election.
    fn silent_voters(&self) -> MemberSet {
        let mut silent = self.ongoing(Cause::Down) | self.ongoing(Cause::Paused);
        for member in each(self.voters).filter(|member| self.has_no_outbound_link(*member)) {
            silent |= 1 << member;
        }
        silent & (self.voters | 1 << self.leader)
    }

    /// Whether all of these members count for a quorum, and can reach each other.
    fn are_healthy(&self, members: MemberSet) -> bool {
        members & self.impaired() == 0
            && each(members).all(|member| self.cut_from(member) & members == 0)
    }

    fn is_quorum(&self, members: MemberSet) -> bool {
        2 * (members & self.voters).count_ones() > self.voters.count_ones()
    }

    /// The time within which the leader must be replaced. `None` if it may stay, or if the other
    /// voters may be unable to replace it.
    fn failover_limit(&self) -> Option<Nanos> {
        let timing = &self.conditions.timing;
        let silent = self.silent_voters();
        let electors = self.voters & !(1 << self.leader) & !silent;
        if !self.is_quorum(electors) || !self.are_healthy(electors) {
            return None;
        }
        // The limits assume normal message latency.
        if self.affected_by(Cause::SlowLinks) != 0 {
            return None;
        }
        if has(silent, self.leader) {
            return timing.takeover;
        }

        // A leader that receives nothing still sends heartbeats, until it notices the lost quorum.
        // That takes up to two election timeouts, by a clock that may run 10% slow.
        if self.has_no_inbound_link(self.leader) && !has(self.impaired(), self.leader) {
            return Some(timing.takeover? + 2 * timing.election * 10 / 9);
        }

        // A leader that is stopping, or whose syncs stall, transfers leadership by itself. This is
        // required only if no other cause affects it, or the successor that it may choose.
        if silent != 0 {
            return None;
        }
        let mut on_leader = self.items.iter().filter(|item| has(item.members, self.leader));
        let first = on_leader.next().filter(|item| item.is_ongoing())?;
        if on_leader.next().is_some() || self.cut_from(self.leader) != 0 {
            return None;
        }
        match first.cause {
            Cause::Stopping => timing.takeover,
            // Allow extra time for the leader to detect the stall.
            Cause::StalledSyncs => Some(timing.takeover? + 2 * timing.election + timing.response),
            _ => None,
        }
    }

    /// Starts timing a failover if it is new, and records a violation once it exceeds `limit`.
    fn check_failover_time(&mut self, limit: Nanos) {
        // A second fault may silence a leader that was still sending heartbeats. A silent leader
        // must be replaced sooner, but that shorter limit must not be measured from the first
        // fault.
        let earlier_limit = if self.failover_since.is_some() { self.failover_limit_max } else { 0 };
        self.failover_limit_max = limit.max(earlier_limit);
        let mut limit = self.failover_limit_max;

        // Two candidates may split the vote. Then Raft needs a random timeout, or a few.
        if self.candidacies > 1 {
            limit += 3 * self.conditions.timing.election;
        }

        let since = *self.failover_since.get_or_insert(self.now);
        if self.now > since + limit && self.late_failover.is_none() {
            let text = format!(
                "m{} cannot lead but was not replaced within {} ms",
                self.leader,
                limit / MILLISECOND
            );
            self.late_failover = Some(Violation::new(Guarantee::TimelyFailover, Some(since), text));
        }
    }

    /// Whether a departing leader is still able to transfer leadership in an orderly way.
    fn can_transfer_leadership(&self) -> bool {
        let faulty = self.members(|item| self.tolerance(item) == Tolerance::Everything);
        !has(faulty, self.leader)
            && self.cut_from(self.leader) == 0
            && self.condition().leadership <= Leadership::Transfer
    }

    /// Derives the state of the leadership from the current causes. Also records their
    /// consequences: followers that fall behind, and the election after an outage.
    fn update_leadership(&mut self) -> Leadership {
        // A partition cuts its links one by one, all at the same moment. Only the result counts: a
        // follower that was the first to lose the leader has not fallen behind the others.
        // An ongoing item is an injected fault and not such a consequence, so it stays.
        let now = self.now;
        let isolated_members = self.cut_from(self.leader);
        self.items.retain(|item| {
            !(item.cause == Cause::Behind
                && !item.is_ongoing()
                && item.since == now
                && item.members & !isolated_members == 0)
        });

        if let Some(limit) = self.failover_limit() {
            self.check_failover_time(limit);
            return if self.can_transfer_leadership() {
                Leadership::Transfer
            } else {
                Leadership::Failover
            };
        }
        self.failover_since = None;

        // A member whose link with the leader is disturbed misses entries.
        for member in each(self.cut_from(self.leader)) {
            self.restart_grace_period(Cause::Behind, 1 << member);
        }

        let has_quorum = self.is_quorum(!self.impaired()) && !has(self.impaired(), self.leader);
        let are_all_healthy = self.are_healthy(self.voters);

        // Without pre-vote, any disturbed member may force an election.
        let may_be_deposed = self.conditions.timing.takeover.is_none() && !are_all_healthy;

        // An operator may choose a successor that can't take over.
        let may_choose_badly = self.affected_by(Cause::OperatorTransfer) != 0 && !are_all_healthy;
        if !has_quorum || may_be_deposed || may_choose_badly {
            self.restart_grace_period(Cause::Election, ALL);
            return Leadership::Outage;
        }

        // The leader and a quorum are healthy, but a recent election or transfer may still delay
        // calls.
        if self.affected_by(Cause::Election) != 0 {
            Leadership::Failover
        } else if self.affected_by(Cause::RecentTransfer)
            | self.affected_by(Cause::OperatorTransfer)
            != 0
            || (self.is_leader && self.is_transfer_stuck())
        {
            Leadership::Transfer
        } else if self.is_leader {
            Leadership::Steady
        } else {
            Leadership::Failover
        }
    }

    /// Derives the current condition, and starts a new period if it has changed.
    fn update(&mut self) {
        let faulty = self.members(|item| match item.cause {
            // A spare slot or a removed member is down for good, which is no fault.
            Cause::Down => item.is_ongoing() && item.members & self.voters != 0,
            Cause::CutFrom(_) => true,
            _ => item.is_ongoing(),
        });
        if faulty != 0 {
            self.last_fault_at = self.now;
        }
        let leadership = self.update_leadership();

        // A member that has never reached its peers must not appear ready to a load-balancing
        // client, so it must not fail such a client's calls, even though its log is behind.
        let isolated = each(self.unready).filter(|member| self.is_isolated(*member));
        self.unready = isolated.fold(self.ongoing(Cause::Down), |set, member| set | 1 << member);
        let unreliable = self.members(|item| match item.cause {
            Cause::Behind => item.members & self.unready == 0,
            _ => matches!(self.tolerance(item), Tolerance::Calls | Tolerance::Everything),
        });

        // `elected` sets this flag. Any new disturbance of the leadership clears it.
        self.has_successor &= leadership == Leadership::Failover
            && self.is_leader
            && self.candidacies == 0
            && self.failover_since.is_none()
            && self.affected_by(Cause::OperatorTransfer) == 0;

        let condition = Condition {
            has_successor: self.has_successor,
            leadership,
            // Calls to non-voters may always fail.
            disturbed: self.members(|item| self.tolerance(item) >= Tolerance::Calls) | !self.voters,
            unreliable: unreliable | !self.voters,
            damaged: self.affected_by(Cause::Damage),
            full: self.affected_by(Cause::FullDisk),
            is_degraded: !self.are_healthy(self.voters),
            has_old_build: self.affected_by(Cause::OldBuild) != 0,
        };
        if self.conditions.periods.is_empty() || condition != self.condition() {
            self.conditions.periods.push((self.now..self.now, condition));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sim_machine::time::SECOND;

    #[test]
    fn stalled_snapshot_transfer_outlasts_a_cut_link_to_the_leader() {
        let timing = Timing { election: SECOND / 10, ..Timing::default() };
        let mut ledger = Ledger::new(timing, 3, 3);
        ledger.end(Cause::Down, ALL);
        ledger.elected(1);
        ledger.advance(SECOND);

        ledger.add_cause(Cause::CutFrom(1), 1 << 0, 0);
        ledger.add_cause(Cause::Behind, 1 << 0, 5 * SECOND);
        ledger.advance(5 * SECOND);
        assert!(!ledger.condition().is_fault_free(0));

        ledger.advance(7 * SECOND);
        assert!(ledger.condition().is_fault_free(0));
    }
}
