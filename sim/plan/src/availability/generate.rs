//! Generates plans for the `availability` mode. Probabilities are per mille.

use super::condition::{
    COLD_VALUE_BYTES, DATA_STALL_MEMORY_BYTES, Degradation, Delay, Disk, Flap, Interruption,
    InterruptionKind, Link, MembershipChange, Stalls,
};
use super::requirements::{Bounds, requirements};
use crate::Plan;
use crate::clients::{Weights, Workload};
use crate::options::{Mode, Options, Size};
use sim_machine::random::SimRng;

/// Maximum generated fsync latency. A write may need three fsyncs, and times out after five seconds
/// plus two election timeouts.
const SYNC_MS_MAX: u64 = 1_600;
/// Observation time after the cluster should have settled, in election timeouts.
const OBSERVED_TIMEOUTS: u64 = 15;
const CLIENTS: u64 = 4;

impl Plan {
    /// Generates a persistent degradation, for a cluster with ordinary settings and a light load.
    pub(crate) fn availability(seed: u64, members: Option<usize>) -> Plan {
        let mut rng = SimRng::new(seed, "availability");
        let mut plan = Plan::without_faults(seed, Mode::Availability, Size::Small);
        plan.options.choose_members(members);
        plan.options = ordinary_options(&mut rng, &plan.options);

        // A condition with no availability requirements would test nothing.
        let (condition, duration_ms) = loop {
            let condition = Degradation::generate(&mut rng, &plan.options);
            if let Some(duration_ms) = condition.duration_ms_min(&plan.options) {
                break (condition, duration_ms);
            }
        };

        if condition.disks.contains(&Disk::DataStalled) {
            plan.options.separate_wal_dir = true;
            plan.options.limits.insert("memory_bytes".into(), DATA_STALL_MEMORY_BYTES);
            plan.options.checkpoints.log_bytes = DATA_STALL_MEMORY_BYTES / 64;
        }

        if condition.disks.contains(&Disk::ReadsStalled) {
            plan.options.cold_reads_per_mille = 1_000;
            plan.options.checkpoints.resident_bytes = 0;
            plan.options.checkpoints.log_bytes = COLD_VALUE_BYTES / 2;
        }

        plan.duration_ms = duration_ms;
        plan.workload = Workload {
            clients: CLIENTS,
            balanced_clients: 1,
            operations: CLIENTS * duration_ms / plan.options.election_ms,
            keys: 5,
            // Some calls use half of this timeout as their gRPC deadline, which the member measures
            // on a clock that may run fast.
            timeout_ms: 3 * Bounds::of(&condition, &plan.options).call_ms,
            weights: Weights { put: 4, get: 3, transaction: 1, ..Weights::default() },
            ..Workload::default()
        };
        plan.condition = Some(condition);
        plan
    }
}

/// Production defaults with the machine settings of `generated`, and sometimes halved timeouts.
fn ordinary_options(rng: &mut SimRng, generated: &Options) -> Options {
    // For the last pair, `Degradation::generate` halves the timeout of all members but one.
    let timeouts_ms = [(100, 1_000), (50, 500), (50, 1_000)];
    let (heartbeat_ms, election_ms) = timeouts_ms[rng.weighted(&[9, 9, 2])];
    Options {
        heartbeat_ms,
        election_ms,
        separate_wal_dir: generated.separate_wal_dir,
        checkpoint_entries: generated.checkpoint_entries.max(50),
        disks: generated.disks,
        clock_rates: generated.clock_rates.clone(),
        ..Options::production(generated.members)
    }
}

impl Degradation {
    /// Minimum run length needed to check every requirement, or `None` if there are none.
    pub(crate) fn duration_ms_min(&self, options: &Options) -> Option<u64> {
        let last = requirements(self, options)?.pop()?;
        let observed_ms = OBSERVED_TIMEOUTS * options.election_ms;
        Some(last.settled_ms + observed_ms + Bounds::of(self, options).call_ms)
    }

    fn generate(rng: &mut SimRng, options: &Options) -> Degradation {
        // The members in a random order. The first one leads.
        let mut members: Vec<usize> = (0..options.members).collect();
        rng.shuffle(&mut members);

        let mut condition = Degradation {
            leader: members[0],
            disks: vec![Disk::Healthy; members.len()],
            ..Degradation::default()
        };

        // This identifies the last pair of timeouts in `ordinary_options`.
        if options.election_ms > 10 * options.heartbeat_ms {
            condition.long_timeout = Some(*rng.pick(&members[1..]));
        }
        let timeout_ms = condition.election_ms(members[0], options);

        for _ in 0..rng.weighted(&[15, 3, 2]) {
            condition.earlier_stalls_ms.push(rng.between(3 * timeout_ms / 2, 3 * timeout_ms));
        }

        let mut is_leader_killed = false;
        match rng.weighted(&[3, 4, 12, 5, 9, 67]) {
            // Use this fault alone, since others could prevent the large values from being written.
            0 => condition.disks[members[0]] = Disk::DataStalled,
            // These stalls are long enough for an optional transfer, but not for a required one.
            1 => {
                let for_ms = rng.between(timeout_ms * 13 / 10, timeout_ms * 17 / 10);
                let pause_ms = rng.between(timeout_ms, 3 * timeout_ms);
                condition.leader_stalls = Some(Stalls { for_ms, pause_ms });
            }
            2 if members.len() >= 3 => {
                let disks = [Disk::Healthy, Disk::Stalled, Disk::Stalled, Disk::Frozen];
                let remove = MembershipChange::Remove(members[1]);
                condition.disks[members[0]] = *rng.pick(&disks);
                condition.change = Some(*rng.pick(&[MembershipChange::Add, remove, remove]));
            }
            3 if members.len() >= 3 => condition.disks[members[0]] = Disk::ReadsStalled,
            4 if members.len() >= 3 => {
                use InterruptionKind::{FsyncStall, Isolate, Kill, Pause};
                let kind = *rng.pick(&[Kill, Pause, Isolate, FsyncStall]);
                let for_ms = rng.between(timeout_ms / 2, 3 * timeout_ms);
                condition.disks[members[0]] = *rng.pick(&[Disk::Stalled, Disk::Frozen]);
                condition.interruption = Some(Interruption { kind, for_ms });
            }
            _ => {
                condition.generate_disks(rng, &members, timeout_ms);
                condition.generate_links(rng, &members, timeout_ms);
                is_leader_killed = rng.chance(350);
            }
        }

        condition.begin_ms = condition.begin_ms_min(options) + rng.below(timeout_ms);
        if is_leader_killed {
            condition.kill_ms = Some(condition.begin_ms + rng.below(6 * timeout_ms));
        }
        if condition.may_be_idle() && rng.chance(200) {
            condition.idle_ms = Some(rng.between(4 * timeout_ms, 10 * timeout_ms));
        }
        condition
    }

    /// Degrades the disks in one of several typical patterns. `members` begins with the leader.
    fn generate_disks(&mut self, rng: &mut SimRng, members: &[usize], timeout_ms: u64) {
        let slow = slow_disk(rng, timeout_ms);
        let hanging = *rng.pick(&[Disk::Stalled, Disk::Frozen]);
        let leader = &members[..1];
        let follower = &members[1..2];
        let majority = &members[..members.len() / 2 + 1];

        match rng.weighted(&[4, 5, 2, 2, 2, 2, 2, 2, 3]) {
            0 => {}
            1 => self.set_disks(members, slow),
            2 => self.set_disks(majority, slow),
            3 => self.set_disks(leader, slow),
            4 => self.set_disks(leader, hanging),
            5 => self.set_disks(follower, hanging),
            6 => self.set_disks(members, hanging),
            7 => {
                let for_ms = rng.between(timeout_ms, SYNC_MS_MAX);
                let pause_ms = rng.log_between(timeout_ms / 2, 5 * timeout_ms);
                self.stalls = Some(Stalls { for_ms, pause_ms });
            }
            _ => {
                for disk in &mut self.disks {
                    let slow = slow_disk(rng, timeout_ms);
                    *disk = *rng.pick(&[Disk::Healthy, Disk::Healthy, slow, slow, hanging]);
                }
            }
        }
    }

    fn set_disks(&mut self, members: &[usize], disk: Disk) {
        for member in members {
            self.disks[*member] = disk;
        }
    }

    /// Degrades the links in one of several typical patterns, and may also delay some. `members`
    /// begins with the leader.
    fn generate_links(&mut self, rng: &mut SimRng, members: &[usize], timeout_ms: u64) {
        let leader = members[0];
        let follower = members[1];

        match rng.weighted(&[10, 4, 2, 4]) {
            0 => {}
            1 => self.cuts = vec![(leader, follower), (follower, leader)],
            2 => {
                let down_ms = rng.log_between(timeout_ms / 2, 8 * timeout_ms);
                let up_ms = rng.log_between(timeout_ms / 2, 8 * timeout_ms);
                self.flap = Some(Flap { between: (leader, follower), down_ms, up_ms });
            }
            _ => self.cuts = some_links(rng, members.len(), 200),
        }

        if rng.chance(250) {
            let per_mille = *rng.pick(&[300, 1_000]);
            let links = some_links(rng, members.len(), per_mille);
            if !links.is_empty() {
                self.delay = Some(Delay { links, ms: rng.log_between(10, timeout_ms / 5) });
            }
        }
    }
}

fn slow_disk(rng: &mut SimRng, timeout_ms: u64) -> Disk {
    Disk::SlowMs(rng.between(timeout_ms / 3, SYNC_MS_MAX))
}

/// Picks each direction of each link with the given chance.
fn some_links(rng: &mut SimRng, members: usize, per_mille: u64) -> Vec<Link> {
    let mut links = Vec::new();
    for from in 0..members {
        for to in (0..members).filter(|to| *to != from) {
            if rng.chance(per_mille) {
                links.push((from, to));
            }
        }
    }
    links
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count_slow(condition: &Degradation) -> usize {
        condition.disks.iter().filter(|disk| matches!(disk, Disk::SlowMs(_))).count()
    }

    fn count_hanging(condition: &Degradation) -> usize {
        condition.disks.iter().filter(|disk| matches!(disk, Disk::Stalled | Disk::Frozen)).count()
    }

    fn is_leader_healthy(condition: &Degradation) -> bool {
        condition.disks[condition.leader] == Disk::Healthy
    }

    #[test]
    fn realistic_outages_are_generated_often() {
        type Situation = fn(&Degradation) -> bool;
        let situations: [(&str, Situation); 18] = [
            ("all slow", |it| count_slow(it) == it.disks.len() && it.kill_ms.is_none()),
            ("leader and follower slow", |it| count_slow(it) == 2 && !is_leader_healthy(it)),
            ("slow and killed", |it| count_slow(it) == it.disks.len() && it.kill_ms.is_some()),
            ("shared stalls", |it| it.stalls.is_some()),
            ("leader slow", |it| count_slow(it) == 1 && !is_leader_healthy(it)),
            ("leader hangs", |it| count_hanging(it) == 1 && !is_leader_healthy(it)),
            ("follower hangs", |it| count_hanging(it) == 1 && is_leader_healthy(it)),
            ("all hang", |it| count_hanging(it) == it.disks.len()),
            ("data disk stalls", |it| it.disks.contains(&Disk::DataStalled)),
            ("one cut", |it| it.cuts.len() == 2 && it.cuts[0].0 == it.leader),
            ("each leader stalls", |it| it.leader_stalls.is_some()),
            ("earlier stalls", |it| !it.earlier_stalls_ms.is_empty() && !is_leader_healthy(it)),
            ("long timeout", |it| it.long_timeout.is_some() && !is_leader_healthy(it)),
            ("membership change", |it| it.change.is_some() && !is_leader_healthy(it)),
            ("hung reads", |it| it.disks.contains(&Disk::ReadsStalled)),
            ("interrupted transfer", |it| it.interruption.is_some()),
            ("idle with a failed link", |it| it.idle_ms.is_some() && !it.cuts.is_empty()),
            ("flapping", |it| it.flap.is_some()),
        ];
        let generated = (0..1_000).filter_map(|seed| Plan::availability(seed, None).condition);
        let conditions = Vec::from_iter(generated.filter(|condition| condition.disks.len() >= 3));

        for (name, holds) in situations {
            let count = conditions.iter().filter(|condition| holds(condition)).count();
            assert!(count >= 10, "{name}: only {count} of 1,000 seeds");
        }
    }
}
