//! The causes that are in effect, and the condition that follows from them.

use crate::causes::conditions::{Condition, Conditions, Leadership};
use crate::causes::{Cause, Excuse, Timing};
use crate::checker::raft::{MemberSet, each, has};
use crate::checker::{Guarantee, Violation};
use crate::time::{MILLISECOND, Nanos};

/// The resolution with which excuses run out.
const STEP: Nanos = 10 * MILLISECOND;

/// All members, for a cause that has no target.
pub(crate) const ALL: MemberSet = MemberSet::MAX;

#[derive(Clone, Debug)]
struct Item {
    cause: Cause,
    members: MemberSet,
    since: Nanos,
    /// When it ends, if that is known in advance.
    until: Option<Nanos>,
    /// What is left of the time that is excused after its end. `None` while it lasts.
    left: Option<Nanos>,
}

/// Call `advance` before any other method.
#[derive(Clone, Debug, Default)]
pub(crate) struct Ledger {
    pub(crate) conditions: Conditions,
    /// Whether a leader was replaced that had to be, and the first one that was not in time.
    pub(crate) has_seen_failover: bool,
    pub(crate) late_failover: Option<Violation>,
    items: Vec<Item>,
    now: Nanos,
    voters: MemberSet,
    /// The member that was elected last, and whether it still leads.
    leader: usize,
    leads: bool,
    /// Since when the others have been free to replace it.
    failover_since: Option<Nanos>,
    /// The number of candidacies since then.
    candidacies: u64,
    /// Members that have been cut off from all others ever since their start.
    unready: MemberSet,
}

impl Ledger {
    /// The ledger of a cluster whose processes have not started yet.
    pub(crate) fn new(timing: Timing, founders: usize, slots: usize) -> Ledger {
        let mut ledger = Ledger { voters: (1 << founders) - 1, ..Ledger::default() };
        ledger.conditions.timing = timing;
        (0..slots).for_each(|member| ledger.begin(Cause::Down, 1 << member));
        ledger.begin(Cause::OldBuild, ALL);
        ledger
    }

    /// Enters a cause that lasts until `end` is called, unless it lasts already.
    pub(crate) fn begin(&mut self, cause: Cause, members: MemberSet) {
        let open = self.members(|it| it.cause == cause && it.left.is_none() && it.until.is_none());
        if open & members != members {
            self.items.push(Item { cause, members, since: self.now, until: None, left: None });
            self.update();
        }
    }

    pub(crate) fn end(&mut self, cause: Cause, members: MemberSet) {
        for item in &mut self.items {
            if item.cause == cause
                && item.members & !members == 0
                && item.left.is_none()
                && item.until.is_none()
            {
                item.left = Some(cause.excuse(&self.conditions.timing, self.now - item.since).1);
            }
        }
        self.update();
    }

    /// Enters a cause that is over after a known time, which may be 0.
    pub(crate) fn strike(&mut self, cause: Cause, members: MemberSet, lasts: Nanos) {
        let until = Some(self.now + lasts);
        self.items.push(Item { cause, members, since: self.now, until, left: None });
        self.update();
    }

    pub(crate) fn set_voters(&mut self, voters: MemberSet) {
        // A member that becomes a voter may still catch up.
        for member in each(voters & !self.voters) {
            self.renew(Cause::Behind, 1 << member);
        }
        self.voters = voters;
        self.update();
    }

    pub(crate) fn campaigned(&mut self) {
        self.candidacies += 1;
    }

    pub(crate) fn elected(&mut self, member: usize) {
        self.candidacies = 0;
        self.has_seen_failover |= self.failover_since.take().is_some();
        let is_handover = self.condition().leadership == Leadership::Handover;
        self.leader = member;
        self.leads = true;
        self.strike(if is_handover { Cause::Handover } else { Cause::Election }, ALL, 0);
    }

    /// Notes that a member does not lead, whether it did or not.
    pub(crate) fn stepped_down(&mut self, member: usize) {
        self.leads &= member != self.leader;
        self.update();
    }

    pub(crate) fn condition(&self) -> Condition {
        self.conditions.periods.last().map(|(_, condition)| *condition).unwrap_or_default()
    }

    /// Lets excuses run out, up to the present time.
    pub(crate) fn advance(&mut self, now: Nanos) {
        while self.now < now {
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

    /// A member recovers only while it can follow a leader, so only that time counts.
    fn count_down(&mut self) {
        let stuck = self.members(|item| {
            // A member mostly works while a file of it is damaged.
            item.left.is_none() && self.excuse(item) >= Excuse::Calls && item.cause != Cause::Damage
        });
        let is_led = self.leads && self.is_quorum(!stuck) && !has(stuck, self.leader);

        self.items.retain_mut(|item| {
            if item.until.take_if(|until| *until <= self.now).is_some() {
                item.left =
                    Some(item.cause.excuse(&self.conditions.timing, self.now - item.since).1);
            }
            let Some(left) = &mut item.left else { return true };
            let is_of_network =
                matches!(item.cause, Cause::CutFrom(_) | Cause::CutFromClients | Cause::Crash);
            if is_of_network || is_led && item.members & !stuck != 0 {
                *left = left.saturating_sub(STEP);
            }
            *left > 0
        });
    }

    /// Begins the excuse of a cause anew that follows from others.
    fn renew(&mut self, cause: Cause, members: MemberSet) {
        let left = Some(cause.excuse(&self.conditions.timing, 0).1);
        let mut ended = self.items.iter_mut().filter(|item| item.left.is_some());
        match ended.find(|item| item.cause == cause && item.members == members) {
            Some(item) => item.left = item.left.max(left),
            None => self.items.push(Item { cause, members, since: self.now, until: None, left }),
        }
    }

    fn excuse(&self, item: &Item) -> Excuse {
        item.cause.excuse(&self.conditions.timing, 0).0
    }

    fn members(&self, is_meant: impl Fn(&Item) -> bool) -> MemberSet {
        self.items.iter().filter(|item| is_meant(item)).fold(0, |set, item| set | item.members)
    }

    /// The members on which a cause has not ended.
    fn lasting(&self, cause: Cause) -> MemberSet {
        self.members(|item| item.cause == cause && item.left.is_none())
    }

    /// The members that a cause still excuses.
    fn excused_by(&self, cause: Cause) -> MemberSet {
        self.members(|item| item.cause == cause)
    }

    /// The members that count for no quorum.
    fn impaired(&self) -> MemberSet {
        self.members(|item| self.excuse(item) >= Excuse::Absence) | !self.voters
    }

    /// The members whose link with this one is disturbed, in either direction.
    fn cut_from(&self, member: usize) -> MemberSet {
        let mut others = self.excused_by(Cause::CutFrom(member));
        for item in self.items.iter().filter(|item| has(item.members, member)) {
            if let Cause::CutFrom(other) = item.cause {
                others |= 1 << other;
            }
        }
        others
    }

    /// Whether all links between a member and the other voters are cut now, in both directions.
    fn is_isolated(&self, member: usize) -> bool {
        let others = self.voters & !(1 << member);
        let hears_none = others != 0 && others & !self.lasting(Cause::CutFrom(member)) == 0;
        hears_none && each(others).all(|other| has(self.lasting(Cause::CutFrom(other)), member))
    }

    fn are_well(&self, members: MemberSet) -> bool {
        members & self.impaired() == 0 && each(members).all(|it| self.cut_from(it) & members == 0)
    }

    fn is_quorum(&self, members: MemberSet) -> bool {
        2 * (members & self.voters).count_ones() > self.voters.count_ones()
    }

    /// If the leader is gone and nothing keeps the others from replacing it: how long that may
    /// take.
    fn failover_limit(&self) -> Option<Nanos> {
        let timing = &self.conditions.timing;
        let others = self.voters & !(1 << self.leader);
        if !self.is_quorum(others) || !self.are_well(others) {
            return None;
        }

        let gone = self.lasting(Cause::Down) | self.lasting(Cause::Paused);
        if has(gone, self.leader) || self.is_isolated(self.leader) {
            return timing.takeover;
        }

        // It hands over by itself, if that is its only trouble.
        let mut troubles = self.items.iter().filter(|item| has(item.members, self.leader));
        let trouble = troubles.next().filter(|item| item.left.is_none())?;
        if troubles.next().is_some() || self.cut_from(self.leader) != 0 {
            return None;
        }
        match trouble.cause {
            Cause::Stopping => timing.takeover,
            Cause::StalledSyncs => Some(timing.takeover? + 3 * timing.election + timing.response),
            _ => None,
        }
    }

    fn leadership(&mut self) -> Leadership {
        if let Some(mut limit) = self.failover_limit() {
            // Two candidates may split the vote. Then Raft needs a random timeout, or a few.
            if self.candidacies > 1 {
                limit += 5 * self.conditions.timing.election;
            }
            let since = *self.failover_since.get_or_insert(self.now);
            if self.now > since + limit && self.late_failover.is_none() {
                let text = format!(
                    "m{} can't lead, and is not replaced within {} ms",
                    self.leader,
                    limit / MILLISECOND
                );
                self.late_failover =
                    Some(Violation::new(Guarantee::PromptFailover, Some(since), text));
            }
            let is_orderly =
                !has(self.members(|it| self.excuse(it) == Excuse::Everything), self.leader)
                    && self.cut_from(self.leader) == 0
                    && self.condition().leadership <= Leadership::Handover;
            return if is_orderly { Leadership::Handover } else { Leadership::Failover };
        }
        self.failover_since = None;

        for member in each(self.cut_from(self.leader)) {
            self.renew(Cause::Behind, 1 << member);
        }
        let has_quorum = self.is_quorum(!self.impaired()) && !has(self.impaired(), self.leader);
        let are_all_well = self.are_well(self.voters);
        let may_be_deposed = self.conditions.timing.takeover.is_none() && !are_all_well;

        // An operator may choose a successor that can't take over.
        let may_choose_badly = self.excused_by(Cause::Transfer) != 0 && !are_all_well;
        if !has_quorum || may_be_deposed || may_choose_badly {
            self.renew(Cause::Election, ALL);
            return Leadership::Outage;
        }

        if self.excused_by(Cause::Election) != 0 {
            Leadership::Failover
        } else if self.excused_by(Cause::Handover) | self.excused_by(Cause::Transfer) != 0 {
            Leadership::Handover
        } else if self.leads {
            Leadership::Steady
        } else {
            Leadership::Failover
        }
    }

    fn update(&mut self) {
        let mut leadership = self.leadership();
        let has_old_build = self.excused_by(Cause::OldBuild) != 0;
        if has_old_build && leadership > Leadership::Steady {
            leadership = Leadership::Outage;
        }

        let isolated = each(self.unready).filter(|member| self.is_isolated(*member));
        self.unready = isolated.fold(self.lasting(Cause::Down), |set, member| set | 1 << member);
        let unreliable = self.members(|item| match item.cause {
            Cause::Behind => item.members & self.unready == 0,
            _ => matches!(self.excuse(item), Excuse::Calls | Excuse::Everything),
        });

        // An isolated leader is not behind yet, but can't serve either.
        let mut outside = !self.voters;
        if leadership == Leadership::Failover && self.failover_since.is_some() {
            outside |= 1 << self.leader;
        }

        let condition = Condition {
            leadership,
            disturbed: self.members(|item| self.excuse(item) >= Excuse::Calls) | outside,
            unreliable: unreliable | outside,
            damaged: self.excused_by(Cause::Damage),
            full: self.excused_by(Cause::FullDisk),
            is_degraded: !self.are_well(self.voters),
            has_old_build,
        };
        if self.conditions.periods.is_empty() || condition != self.condition() {
            self.conditions.periods.push((self.now..self.now, condition));
        }
    }
}
