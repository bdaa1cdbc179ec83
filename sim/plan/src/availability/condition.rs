//! A persistent degradation of disks and links.

use crate::fault::trigger::{Trigger, TriggerEvent};
use crate::fault::{Action, Direction, Fault, Shape, Target};
use crate::options::Options;
use serde::{Deserialize, Serialize};

/// One direction of a link: the sender, and the receiver.
pub(super) type Link = (usize, usize);

/// The memory limit in a plan with [`Disk::DataStalled`]. A member's writes block once
/// uncheckpointed data reaches a sixteenth of this limit.
pub(super) const DATA_STALL_MEMORY_BYTES: u64 = 16 << 20;

/// The size of the value that hangs the leader in a plan with [`Disk::ReadsStalled`]. It must
/// trigger a checkpoint, and fill a block of a data file so that no other read caches it.
pub const COLD_VALUE_BYTES: u64 = 20 << 10;

/// The time for a cluster to start, in election timeouts.
const STARTUP_TIMEOUTS: u64 = 3;
/// The pause after an earlier stall, and after the initial transfer, in election timeouts.
const RECOVERY_TIMEOUTS: u64 = 2;
/// The server rejects a membership change until its peers have been connected for four seconds.
const CHANGE_MS_MIN: u64 = 6_000;

/// What is wrong with a cluster from `begin_ms` until the plan's `duration_ms`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Degradation {
    pub begin_ms: u64,
    /// The initial leader, installed by a leadership transfer shortly before the condition begins.
    pub leader: usize,
    /// When that member is killed. It stays down.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kill_ms: Option<u64>,
    /// The disk of each member.
    pub disks: Vec<Disk>,
    /// Failed links, each as `[from, to]`.
    #[serde(default)]
    pub cuts: Vec<Link>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delay: Option<Delay>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub flap: Option<Flap>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stalls: Option<Stalls>,
    /// Like `stalls`, but each stall affects only the member that leads at that time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader_stalls: Option<Stalls>,
    /// The durations of fsync stalls on successive leaders before the condition begins. They leave
    /// state behind, such as the cooldown after a leadership transfer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub earlier_stalls_ms: Vec<u64>,
    /// The only member that runs with the plan's `election_ms`. All others use half of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub long_timeout: Option<usize>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub change: Option<MembershipChange>,
    /// No client writes until this long after `begin_ms`, so disk faults go unnoticed at first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idle_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interruption: Option<Interruption>,
}

/// A brief fault on the successor at the start of the first leadership transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Interruption {
    pub kind: InterruptionKind,
    pub for_ms: u64,
}

/// The [`Fault`] of the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum InterruptionKind {
    Kill,
    Pause,
    Isolate,
    FsyncStall,
}

impl Interruption {
    fn fault(self) -> Fault {
        let Interruption { kind, for_ms } = self;
        let target = Target::Trigger;
        match kind {
            InterruptionKind::Kill => Fault::Kill { target, down_ms: for_ms },
            InterruptionKind::Pause => Fault::Pause { target, for_ms },
            InterruptionKind::Isolate => {
                Fault::Isolate { target, direction: Direction::Both, for_ms }
            }
            InterruptionKind::FsyncStall => Fault::FsyncStall { target, for_ms },
        }
    }
}

/// A membership change, requested through a follower just after the condition begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MembershipChange {
    /// Adds a voter with a healthy disk, which gets the next member number.
    Add,
    /// Removes this follower.
    Remove(usize),
}

/// The condition of one disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Disk {
    Healthy,
    /// Each fsync takes 90% to 100% of this many milliseconds.
    SlowMs(u64),
    /// Fsyncs block indefinitely.
    Stalled,
    /// All operations block indefinitely.
    Frozen,
    /// The WAL is on a separate, healthy disk. Data directory fsyncs block, and clients write
    /// enough that the member must wait for a checkpoint.
    DataStalled,
    /// Reads block indefinitely, and a client commits a transaction that compares a value on disk.
    ReadsStalled,
}

/// Links that delay each message by 50% to 100% of `ms`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Delay {
    pub links: Vec<Link>,
    pub ms: u64,
}

/// A link that repeatedly fails in both directions and recovers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Flap {
    pub between: (usize, usize),
    pub down_ms: u64,
    pub up_ms: u64,
}

/// Recurring, simultaneous fsync stalls on all disks, as on shared storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Stalls {
    pub for_ms: u64,
    /// The time from the end of one stall to the next.
    pub pause_ms: u64,
}

impl Degradation {
    /// Returns the faults that establish the condition and maintain it until `end_ms`.
    pub fn actions(&self, options: &Options, end_ms: u64) -> Vec<Action> {
        let transfer = Fault::TransferLeader { to: Target::Member(self.leader) };
        let recovery_ms = RECOVERY_TIMEOUTS * options.election_ms;
        let mut actions = Vec::new();

        let mut at_ms = STARTUP_TIMEOUTS * options.election_ms;
        for &for_ms in &self.earlier_stalls_ms {
            actions.push(Action::at(at_ms, Fault::FsyncStall { target: Target::Leader, for_ms }));
            at_ms += for_ms + recovery_ms;
        }
        actions.push(Action::at(self.begin_ms - recovery_ms, transfer));

        let faults = self.constant_faults(end_ms - self.begin_ms);
        actions.extend(faults.into_iter().map(|fault| Action::at(self.begin_ms, fault)));

        if let Some(Flap { between: (one, other), down_ms, up_ms }) = self.flap {
            for at_ms in (self.begin_ms..end_ms).step_by((down_ms + up_ms) as usize) {
                actions.push(Action::at(at_ms, cut(vec![(one, other), (other, one)], down_ms)));
            }
        }

        if let Some(Stalls { for_ms, pause_ms }) = self.stalls {
            for at_ms in (self.begin_ms..end_ms).step_by((for_ms + pause_ms) as usize) {
                for target in (0..options.members).map(Target::Member) {
                    actions.push(Action::at(at_ms, Fault::FsyncStall { target, for_ms }));
                }
            }
        }

        if let Some(Stalls { for_ms, pause_ms }) = self.leader_stalls {
            for at_ms in (self.begin_ms..end_ms).step_by((for_ms + pause_ms) as usize) {
                actions
                    .push(Action::at(at_ms, Fault::FsyncStall { target: Target::Leader, for_ms }));
            }
        }

        if let Some(interruption) = self.interruption {
            let after = Some(Trigger { event: TriggerEvent::LeadershipTransfer, nth: 1 });
            actions.push(Action { at_ms: self.begin_ms, fault: interruption.fault(), after });
        }

        if let Some(at_ms) = self.kill_ms {
            let target = Target::Member(self.leader);
            actions.push(Action::at(at_ms, Fault::Kill { target, down_ms: end_ms - at_ms }));
        }
        actions
    }

    /// The faults that last from the beginning to the end, which is `for_ms` later.
    fn constant_faults(&self, for_ms: u64) -> Vec<Fault> {
        let mut faults = Vec::new();
        for (member, disk) in self.disks.iter().enumerate() {
            let target = Target::Member(member);
            match *disk {
                Disk::Healthy => {}
                Disk::SlowMs(to_ms) => {
                    let from_ms = to_ms * 9 / 10;
                    faults.push(Fault::FsyncSlow { target, from_ms, to_ms, for_ms });
                }
                Disk::Stalled => faults.push(Fault::FsyncStall { target, for_ms }),
                Disk::Frozen => faults.push(Fault::DiskFreeze { target, for_ms }),
                Disk::ReadsStalled => faults.push(Fault::ReadStall { target, for_ms }),
                Disk::DataStalled => {
                    let written_bytes = DATA_STALL_MEMORY_BYTES as usize / 16;
                    faults.push(Fault::DataStall { target, written_bytes, for_ms });
                }
            }
        }

        if !self.cuts.is_empty() {
            faults.push(cut(self.cuts.clone(), for_ms));
        }
        if let Some(Delay { links, ms }) = self.delay.clone() {
            faults.push(Fault::Delay { links, from_ms: ms / 2, to_ms: ms, for_ms });
        }
        faults
    }

    /// The earliest `begin_ms` that leaves time for everything that must happen before it.
    pub(super) fn begin_ms_min(&self, options: &Options) -> u64 {
        let recovery_ms = RECOVERY_TIMEOUTS * options.election_ms;
        let earlier_ms: u64 = self.earlier_stalls_ms.iter().map(|ms| ms + recovery_ms).sum();
        let ready_ms = STARTUP_TIMEOUTS * options.election_ms + earlier_ms + recovery_ms;
        if self.change.is_some() { ready_ms.max(CHANGE_MS_MIN) } else { ready_ms }
    }

    /// A member's election timeout.
    pub fn election_ms(&self, member: usize, options: &Options) -> u64 {
        let is_short = self.long_timeout.is_some_and(|long| long != member);
        if is_short { options.election_ms / 2 } else { options.election_ms }
    }

    /// Whether the membership change removes this member.
    pub fn removes(&self, member: usize) -> bool {
        self.change == Some(MembershipChange::Remove(member))
    }

    /// Whether every fault, if there is any, is on the leader's disk.
    pub(super) fn affects_only_leader_disk(&self) -> bool {
        let mut disks = self.disks.iter().enumerate();
        disks.all(|(member, disk)| member == self.leader || *disk == Disk::Healthy)
            && self.stalls.is_none()
            && self.kill_ms.is_none()
            && self.cuts.is_empty()
            && self.delay.is_none()
            && self.flap.is_none()
    }

    /// Whether every disk is healthy throughout.
    pub(super) fn are_disks_healthy(&self) -> bool {
        self.disks.iter().all(|disk| *disk == Disk::Healthy)
            && self.stalls.is_none()
            && self.leader_stalls.is_none()
    }

    /// Whether the plan may have an idle period: none of its faults brings its own writes.
    pub(super) fn may_be_idle(&self) -> bool {
        self.change.is_none()
            && !self.disks.iter().any(|disk| matches!(disk, Disk::DataStalled | Disk::ReadsStalled))
    }

    /// Whether every write through `member` must succeed, even during a leadership transfer. This
    /// holds if the only fault is on the leader's WAL or on one of its links, because the leader
    /// then keeps committing until its successor takes over.
    pub fn never_loses_writes_of(&self, member: usize) -> bool {
        let has_one_failed_link = self.are_disks_healthy()
            && self.cuts.len() == 2
            && self.cuts[0] == (self.cuts[1].1, self.cuts[1].0)
            && self.kill_ms.is_none()
            && self.delay.is_none()
            && self.flap.is_none();
        let has_faulty_wal = self.affects_only_leader_disk()
            && self.disks[self.leader] != Disk::DataStalled
            && self.leader_stalls.is_none();

        (has_one_failed_link || has_faulty_wal)
            && self.change.is_none()
            && self.interruption.is_none()
            && member != self.leader
            && (0..self.disks.len()).all(|other| self.are_connected(member, other))
    }

    /// Whether messages always pass between two members, in both directions.
    pub fn are_connected(&self, one: usize, other: usize) -> bool {
        let flaps =
            self.flap.is_some_and(|flap| [(one, other), (other, one)].contains(&flap.between));
        !flaps && !self.is_cut(one, other)
    }

    /// Whether the link between two members is permanently down, in one direction or both.
    pub(super) fn is_cut(&self, one: usize, other: usize) -> bool {
        self.cuts.contains(&(one, other)) || self.cuts.contains(&(other, one))
    }

    /// The rule that this condition breaks in a cluster with these options, if any.
    pub(crate) fn violated_rule(&self, options: &Options) -> Option<&'static str> {
        let supports_data_stall = options.separate_wal_dir
            && options.limits.get("memory_bytes") == Some(&DATA_STALL_MEMORY_BYTES)
            && options.checkpoints.log_bytes <= DATA_STALL_MEMORY_BYTES / 16;
        let supports_read_stall = self.affects_only_leader_disk()
            && options.members >= 3
            && options.cold_reads_per_mille == 1_000
            && options.checkpoints.resident_bytes == 0
            && options.checkpoints.log_bytes <= COLD_VALUE_BYTES;
        let supports_interruption = self.affects_only_leader_disk()
            && self.change.is_none()
            && matches!(self.disks.get(self.leader), Some(Disk::Stalled | Disk::Frozen));
        let rules = [
            (self.disks.len() == options.members, "one of the `disks` for each member"),
            (self.leader < options.members, "a `leader` below `members`"),
            (self.begin_ms >= self.begin_ms_min(options), "a later `begin_ms`"),
            (self.long_timeout != Some(self.leader), "a `leader` other than `long_timeout`"),
            (
                self.change.is_none() || (options.members >= 3 && !self.removes(self.leader)),
                "three members, and a `leader` that stays, for a `change`",
            ),
            (
                (self.change.is_none() && self.leader_stalls.is_none())
                    || self.affects_only_leader_disk(),
                "healthy followers and links for `change` and `leader_stalls`",
            ),
            (self.leader_stalls.is_none_or(|stalls| stalls.for_ms > 0), "a `for_ms` above 0"),
            (self.kill_ms.is_none_or(|ms| ms >= self.begin_ms), "no kill before `begin_ms`"),
            (self.delay.as_ref().is_none_or(|delay| delay.ms > 0), "a delay above 0"),
            (self.flap.is_none_or(|flap| flap.down_ms > 0), "a `down_ms` above 0"),
            (self.stalls.is_none_or(|stalls| stalls.for_ms > 0), "a `for_ms` above 0"),
            (options.uses_tcp(), "the default `options.transport`"),
            (
                supports_data_stall || !self.disks.contains(&Disk::DataStalled),
                "`separate_wal_dir`, 16 MiB `memory_bytes` and few `log_bytes` for `data-stalled`",
            ),
            (
                supports_read_stall || !self.disks.contains(&Disk::ReadsStalled),
                "two healthy followers, only cold reads, no `resident_bytes` and few `log_bytes` \
                 for `reads-stalled`",
            ),
            (
                supports_interruption || self.interruption.is_none(),
                "a stalled or frozen leader, and no other fault, for an `interruption`",
            ),
            (
                self.may_be_idle() || self.idle_ms.is_none(),
                "no `change`, `data-stalled` or `reads-stalled` for `idle_ms`",
            ),
        ];
        rules.into_iter().find(|(holds, _)| !holds).map(|(_, rule)| rule)
    }
}

fn cut(links: Vec<Link>, for_ms: u64) -> Fault {
    Fault::CutLinks { shape: Shape::Directed, links, for_ms }
}
