//! Availability requirements under a persistent degradation, derived from the plan alone.
//!
//! A majority is *viable* if its disks complete their syncs, and all its members can communicate.
//! While there is one, the cluster must have a leader and serve. The leader may change only if it
//! is lost, or if another member is healthier.

use super::condition::{Degradation, Disk, MembershipChange};
use crate::options::Options;

/// Latency ratio at which a member considers a peer's disk faster than its own.
const SLOWER_FACTOR: u64 = 5;

/// The time limits under a condition, in milliseconds.
///
/// They are sums of three times: T is the longest election timeout, S the slowest sync of a working
/// disk, and D the slowest one-way delay of a link that is not cut. A write is
/// durable within 2S, because it may wait for the sync before its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// From the loss of a leader to the first commit of the next: `6T + 10S + 10D`.
    ///
    /// - 4T to notice the loss. A leader without peer contact steps down within 2T. Its followers
    ///   wait for another T, and then campaign in turn.
    /// - 4S + 4D for a campaign: a pre-vote, the candidate's own vote, and those of the others.
    /// - 2T + 4S + 4D for a random timeout and a second campaign, if the vote is split.
    /// - 2S + 2D for the first commit.
    pub election_ms: u64,
    /// The time from the onset of a problem that requires a leadership transfer to the successor's
    /// first commit: `8T + 18S + 18D`.
    ///
    /// - 8T to confirm a failed link. The successor must have been in contact with the unreachable
    ///   voter for 6T, and the leader must have learned of that.
    /// - 10S + 10D to confirm a slow disk. The leader's sync must take five times as long as the
    ///   other voters need to commit.
    /// - 2S + 2D to bring the successor up to date, 4S + 4D for its campaign, and 2S + 2D for its
    ///   first commit.
    ///
    /// An idle period is added if a disk is faulty, because only a write reveals that. An
    /// interrupted transfer adds twice the interruption for reconnecting, 5T until the retry, and
    /// an election.
    pub transfer_ms: u64,
    /// The time limit for one call under a stable leader: `T + 3S + 10D`.
    ///
    /// A write needs one durable write plus 4D. A read on a follower needs 4D. It may also wait for
    /// earlier ReadIndex rounds on the follower and the leader, and then for the committed entries
    /// to become durable. T covers the client's own link and the retry delays. The third S covers
    /// releasing the WAL after a checkpoint, which splits the pending writes across two syncs.
    pub call_ms: u64,
}

impl Bounds {
    /// The limits for a cluster with these options.
    pub fn of(condition: &Degradation, options: &Options) -> Bounds {
        let disks = condition.disks.iter();
        let slowest_sync = disks.filter_map(|disk| sync_ms(*disk, options)).max().unwrap_or(0);
        let stalls = condition.stalls.or(condition.leader_stalls);
        let sync = slowest_sync + stalls.map_or(0, |stalls| stalls.for_ms);
        let delay = delay_ms(condition, options);
        // A member's clock may run 10% slow.
        let timeout = options.election_ms * 10 / 9;

        let election_ms = 6 * timeout + 10 * sync + 10 * delay;
        let mut transfer_ms = 8 * timeout + 18 * sync + 18 * delay;
        if !condition.are_disks_healthy() {
            transfer_ms += condition.idle_ms.unwrap_or(0);
        }
        if let Some(interruption) = condition.interruption {
            transfer_ms += 2 * interruption.for_ms + 5 * timeout + election_ms;
        }

        Bounds { election_ms, transfer_ms, call_ms: timeout + 3 * sync + 10 * delay }
    }

    /// A TTL that must not expire if the lease is renewed on a member required to serve. A leader
    /// partitioned from that member may remain until its transfer completes.
    pub fn lease_ttl_secs(&self) -> u64 {
        (self.transfer_ms + 2 * self.call_ms).div_ceil(1_000)
    }
}

/// The requirements between two plan events. The events are the condition's onset and the kill.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Period {
    pub begin_ms: u64,
    /// Maximum number of leader changes that this event may cause: one election, one transfer
    /// because of a degraded disk, and one because of a failed link.
    pub changes_max: u64,
    /// Whether one of these changes may be a transfer. If the leader is only a little worse than
    /// another member, that transfer may come at any time.
    pub allows_transfer: bool,
    /// From this time on, one of `leaders` leads.
    pub settled_ms: u64,
    pub leaders: Vec<usize>,
    /// Whether a majority is viable. If not, its disks are hung: requests may time out, but the
    /// leader must remain, and members connected to it must not reject them.
    pub is_viable: bool,
    /// Running members whose fsyncs complete. Those connected to the leader must serve all
    /// requests.
    pub working: Vec<usize>,
    /// All running members. Those connected to the leader must renew leases, which needs no disk.
    pub running: Vec<usize>,
    /// Whether watch streams must also survive the election, at the members that must serve after
    /// it.
    pub keeps_streams: bool,
}

/// Returns the requirements for each period, or `None` if some period has none because no majority
/// is viable and the leader is lost or links are down.
pub fn requirements(condition: &Degradation, options: &Options) -> Option<Vec<Period>> {
    let running = Vec::from_iter((0..options.members).filter(|member| !condition.removes(*member)));
    let mut cluster = Cluster {
        condition,
        options,
        voter_count: running.len(),
        running,
        has_earlier_transfer: !condition.earlier_stalls_ms.is_empty(),
    };
    let mut periods = vec![cluster.period(condition.begin_ms)?];

    if let Some(kill_ms) = condition.kill_ms {
        cluster.running.retain(|member| *member != condition.leader);
        cluster.has_earlier_transfer |= periods[0].allows_transfer;
        periods.push(cluster.period(kill_ms)?);
    }
    Some(periods)
}

/// The longest sync of a disk; `None` if it hangs.
fn sync_ms(disk: Disk, options: &Options) -> Option<u64> {
    match disk {
        Disk::Healthy => Some(options.fsync_us.1.div_ceil(1_000)),
        Disk::SlowMs(ms) => Some(ms),
        Disk::Stalled | Disk::Frozen | Disk::DataStalled | Disk::ReadsStalled => None,
    }
}

/// The longest one-way delay of a link that is not cut.
fn delay_ms(condition: &Degradation, options: &Options) -> u64 {
    let usual_ms = options.latency_us.1.div_ceil(1_000);
    condition.delay.as_ref().map_or(usual_ms, |delay| delay.ms.max(usual_ms))
}

/// The members during one period.
struct Cluster<'a> {
    condition: &'a Degradation,
    options: &'a Options,
    /// The number of initial voters that remain. An added voter is healthy, so it only helps.
    voter_count: usize,
    running: Vec<usize>,
    /// Whether a leadership transfer may have happened before this period.
    has_earlier_transfer: bool,
}

impl Cluster<'_> {
    /// The requirements from `begin_ms` on. `None` if no majority is viable, unless the leader can
    /// simply stay: no leader change, failed link or removal is expected.
    fn period(&self, begin_ms: u64) -> Option<Period> {
        let is_viable = self.is_viable();
        let has_transfer = self.allows_transfer();
        // If the transfer overtakes a removal, the successor may be the member that is removed.
        let has_removal = self.voter_count < self.options.members;
        let has_election = self.is_leader_lost() || (has_transfer && has_removal);
        let transfers_max = u64::from(has_transfer) + u64::from(self.allows_second_transfer());
        // An interrupted successor may win first, or campaign after another member has won.
        let is_interrupted = has_transfer && self.condition.interruption.is_some();
        let changes_max = u64::from(has_election) + transfers_max + u64::from(is_interrupted);
        let are_links_whole = self.condition.cuts.is_empty() && self.condition.flap.is_none();
        if !is_viable && (changes_max > 0 || !are_links_whole || has_removal) {
            return None;
        }

        let mut leaders = vec![self.condition.leader];
        if changes_max > 0 {
            leaders.clone_from(&self.running);
            leaders.retain(|member| self.can_lead(*member) && !self.must_transfer(*member));

            // An equally healthy member with a shorter election timeout is always preferred.
            if self.condition.affects_only_leader_disk() && !has_election && !is_interrupted {
                leaders.retain(|member| self.condition.long_timeout != Some(*member));
            }
            if self.condition.change == Some(MembershipChange::Add) {
                // The added voter gets the next member number, and may lead too.
                leaders.push(self.options.members);
            }
        }

        let bounds = Bounds::of(self.condition, self.options);
        let mut settled_ms = begin_ms;
        if has_election {
            settled_ms += bounds.election_ms;
        }
        if has_transfer {
            settled_ms += bounds.transfer_ms;
        }

        Some(Period {
            begin_ms,
            changes_max,
            allows_transfer: has_transfer,
            settled_ms,
            leaders,
            is_viable,
            working: self.working(self.running.clone()),
            running: self.running.clone(),
            keeps_streams: self.elects_quickly(),
        })
    }

    /// Whether the initial leader is dead or cannot reach a majority.
    fn is_leader_lost(&self) -> bool {
        let leader = self.condition.leader;
        !self.running.contains(&leader) || !self.is_majority(&self.reachable(leader))
    }

    /// Whether any member that may lead in this period has a reason to transfer leadership.
    fn allows_transfer(&self) -> bool {
        if self.is_leader_lost() {
            // An election does not necessarily pick the healthiest member.
            let mut winners = self.running.iter().filter(|member| self.can_lead(**member));
            return winners.any(|winner| self.may_transfer(*winner));
        }

        let leader = self.condition.leader;
        let blocks_others = self.is_viable() && !self.can_lead(leader);
        blocks_others || self.condition.leader_stalls.is_some() || self.may_transfer(leader)
    }

    /// Whether leadership may be transferred twice: first because of a degraded disk, then because
    /// of a failed link. A stalled leader steps down after one election timeout, before it detects
    /// links that failed at the same time.
    fn allows_second_transfer(&self) -> bool {
        let leader = self.condition.leader;
        if self.is_leader_lost() || !self.is_slower_than_majority(leader) {
            return false;
        }
        self.other_working(leader).any(|successor| self.has_better_connected_peer(successor))
    }

    /// Whether some majority has working disks and working links between all of its members.
    fn is_viable(&self) -> bool {
        // Try every subset of the members. Each is a bit mask.
        (0..1_usize << self.options.members).any(|subset| {
            let mut members = self.running.clone();
            members.retain(|member| subset & (1 << member) != 0 && self.has_working_disk(*member));
            let are_all_connected = members
                .iter()
                .all(|one| members.iter().all(|other| self.condition.are_connected(*one, *other)));
            self.is_majority(&members) && are_all_connected
        })
    }

    /// Whether a member could commit and apply entries as the leader.
    fn can_lead(&self, member: usize) -> bool {
        self.has_working_disk(member) && self.is_majority(&self.working(self.reachable(member)))
    }

    /// Whether this leader may transfer leadership because another member is healthier.
    fn may_transfer(&self, leader: usize) -> bool {
        self.is_slower_than_majority(leader) || self.has_better_connected_peer(leader)
    }

    /// Whether a majority has disks that sync faster than this leader's.
    fn is_slower_than_majority(&self, leader: usize) -> bool {
        let mut faster = self.running.clone();
        faster.retain(|member| self.sync_ms(*member) < self.sync_ms(leader));
        self.is_majority(&faster)
    }

    /// Whether a member with a working disk reaches more voters than this leader.
    fn has_better_connected_peer(&self, leader: usize) -> bool {
        // For the first few seconds, a hung disk is indistinguishable from a healthy one.
        let own = self.reachable(leader);
        self.other_working(leader).any(|member| {
            let other = self.reachable_at_best(member);
            other.len() > own.len() || self.working(other).len() > self.working(own.clone()).len()
        })
    }

    /// Whether this leader must transfer leadership because a clearly healthier member can reach
    /// all working voters. If the leader cannot reach one of those voters, the successor needs a
    /// fast disk. If the leader is far slower than a majority, the successor must belong to that
    /// majority.
    fn must_transfer(&self, leader: usize) -> bool {
        let voters = self.working(self.running.clone());
        let has_lost_voter = self.working(self.reachable_at_best(leader)) != voters;

        self.other_working(leader).any(|member| {
            let is_optional_transfer_due =
                !self.may_be_cooling_down(leader) && self.condition.long_timeout != Some(member);

            // A transfer is optional after a wait of one election timeout, and required after two.
            let timeouts = if is_optional_transfer_due { 1 } else { 2 };
            let mut far_faster = self.reachable(leader);
            far_faster.retain(|other| self.is_far_faster(*other, leader, timeouts));

            let is_better = (is_optional_transfer_due && has_lost_voter && self.is_fast(member))
                || (far_faster.contains(&member) && self.is_majority(&far_faster));
            is_better && self.working(self.reachable(member)) == voters
        })
    }

    /// Whether an optional transfer may have preceded this member's leadership, which rules out
    /// another. A transfer for a failed link does not matter here, because its target has no reason
    /// to step down.
    fn may_be_cooling_down(&self, leader: usize) -> bool {
        let mut predecessors = self.running.clone();
        if !self.is_leader_lost() {
            predecessors = vec![self.condition.leader];
        }
        self.has_earlier_transfer
            || predecessors.iter().any(|it| *it != leader && self.is_slower_than_majority(*it))
    }

    /// The shortest election timeout. The initial leader has it, since it is never `long_timeout`.
    fn shortest_timeout_ms(&self) -> u64 {
        self.condition.election_ms(self.condition.leader, self.options)
    }

    /// Whether a member makes any write durable within a quarter of an election timeout.
    fn is_fast(&self, member: usize) -> bool {
        // A write may wait for two syncs, so each gets an eighth.
        self.condition.stalls.is_none() && self.sync_ms(member) <= self.shortest_timeout_ms() / 8
    }

    /// Whether each sync of the leader lasts well beyond `timeouts` election timeouts, and several
    /// times as long as this member needs to acknowledge an entry.
    fn is_far_faster(&self, member: usize, leader: usize, timeouts: u64) -> bool {
        let delay_ms = delay_ms(self.condition, self.options);
        let acknowledgement_ms = self.sync_ms(member).saturating_add(delay_ms).saturating_mul(2);
        let proof_ms = acknowledgement_ms.saturating_mul(SLOWER_FACTOR + 1);
        // `timeouts` election timeouts, plus half of one as a margin.
        let wait_ms = (2 * timeouts + 1) * self.condition.election_ms(leader, self.options) / 2;
        proof_ms.saturating_add(wait_ms) < self.sync_ms(leader)
    }

    /// Whether the kill is the only fault, so that an election takes well below three election
    /// timeouts. Streams that require a leader must survive that.
    fn elects_quickly(&self) -> bool {
        let Degradation { disks, cuts, delay, flap, stalls, .. } = self.condition;
        let are_disks_healthy = disks.iter().all(|disk| *disk == Disk::Healthy) && stalls.is_none();
        are_disks_healthy
            && cuts.is_empty()
            && delay.is_none()
            && flap.is_none()
            && self.condition.long_timeout.is_none()
    }

    /// Returns this member and the running members that it can always reach.
    fn reachable(&self, member: usize) -> Vec<usize> {
        self.running
            .iter()
            .copied()
            .filter(|other| self.condition.are_connected(member, *other))
            .collect()
    }

    /// Like `reachable`, while a flapping link is up.
    fn reachable_at_best(&self, member: usize) -> Vec<usize> {
        let running = self.running.iter().copied();
        running.filter(|other| !self.condition.is_cut(member, *other)).collect()
    }

    /// Those of `members` whose disks complete their syncs.
    fn working(&self, mut members: Vec<usize>) -> Vec<usize> {
        members.retain(|member| self.has_working_disk(*member));
        members
    }

    fn other_working(&self, leader: usize) -> impl Iterator<Item = usize> {
        self.working(self.running.clone()).into_iter().filter(move |member| *member != leader)
    }

    fn has_working_disk(&self, member: usize) -> bool {
        self.sync_ms(member) < u64::MAX
    }

    /// The longest sync of a member's disk; `u64::MAX` if it hangs.
    fn sync_ms(&self, member: usize) -> u64 {
        sync_ms(self.condition.disks[member], self.options).unwrap_or(u64::MAX)
    }

    fn is_majority(&self, members: &[usize]) -> bool {
        2 * members.len() > self.voter_count
    }
}

#[cfg(test)]
mod tests;
