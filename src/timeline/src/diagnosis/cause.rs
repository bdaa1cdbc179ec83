//! A diagnosed fault and its description.

use super::members::MemberList;
use crate::periods::Period;
use crate::recording::WallMicros;
use std::collections::BTreeSet;

/// What went wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CauseKind {
    /// The process was not running.
    Down,
    /// The process was suspended.
    Paused,
    /// No peer received messages from the member, and its own recording is missing for that period.
    /// It may have been paused, powered off or isolated.
    Unreachable {
        /// Whether connection attempts failed immediately, which a firewall can also cause.
        is_refused: bool,
    },
    /// A disk operation took a second or more, and much longer than the syncs around it.
    DiskStalled,
    /// Syncs took 100 ms or more.
    DiskSlow {
        /// Mean fsync latency.
        sync_us: u64,
    },
    /// One or two fsyncs were slow, too few to distinguish a slow disk from a brief stall.
    LongSync,
    /// The disk had no space for the log.
    DiskFull,
    /// Running members could not communicate.
    Partition,
    /// Like `Partition`, but brief enough to be explained by a process pause or packet loss.
    Silence,
    /// Members were reachable but rejected connections, for example over an invalid certificate.
    Rejected,
    /// Messages were slow and intermittent because of packet loss or overloaded links.
    UnreliableLinks,
    /// Round trips were long. The network was slow, or one end was overloaded.
    SlowLinks {
        /// Mean round-trip time.
        round_trip_us: u64,
    },
    /// Writes timed out, and no other fault explains that.
    NoProgress,
    /// The wall clock jumped.
    ClockJump {
        /// Negative for a jump back.
        by_ms: i64,
    },
}

impl CauseKind {
    /// Returns a short name, such as `disk-stalled`.
    pub fn name(self) -> &'static str {
        match self {
            CauseKind::Down => "down",
            CauseKind::Paused => "paused",
            CauseKind::Unreachable { .. } => "unreachable",
            CauseKind::DiskStalled => "disk-stalled",
            CauseKind::DiskSlow { .. } => "disk-slow",
            CauseKind::LongSync => "long-sync",
            CauseKind::DiskFull => "disk-full",
            CauseKind::Partition => "partition",
            CauseKind::Silence => "silence",
            CauseKind::Rejected => "rejected",
            CauseKind::UnreliableLinks => "unreliable-links",
            CauseKind::SlowLinks { .. } => "slow-links",
            CauseKind::NoProgress => "no-progress",
            CauseKind::ClockJump { .. } => "clock-jump",
        }
    }

    /// Returns false if this kind covers several indistinguishable causes.
    pub fn is_certain(self) -> bool {
        !matches!(
            self,
            CauseKind::Unreachable { .. }
                | CauseKind::LongSync
                | CauseKind::Silence
                | CauseKind::UnreliableLinks
                | CauseKind::SlowLinks { .. }
                | CauseKind::NoProgress
        )
    }

    /// Whether this kind of fault blocks all messages on the affected links.
    pub fn blocks_links(self) -> bool {
        matches!(self, CauseKind::Partition | CauseKind::Rejected)
    }

    /// Whether this kind of fault delays messages or fsyncs without blocking them.
    pub fn is_slowness(self) -> bool {
        matches!(
            self,
            CauseKind::SlowLinks { .. } | CauseKind::UnreliableLinks | CauseKind::DiskSlow { .. }
        )
    }

    /// Whether the member took no part in the cluster.
    pub fn is_absence(self) -> bool {
        matches!(self, CauseKind::Down | CauseKind::Paused | CauseKind::Unreachable { .. })
    }
}

/// A fault affecting one member or a set of links.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cause {
    /// What went wrong.
    pub kind: CauseKind,
    /// The faulty member, or the endpoints of all faulty links, as indexes into
    /// `MemberList::names`. Never empty.
    pub members: Vec<usize>,
    /// The endpoints of each link, lower index first. Empty for a member fault.
    pub links: Vec<(usize, usize)>,
    /// Start time, clamped to the start of the recordings.
    pub from: WallMicros,
    /// End time, or the end of the recordings if the fault is ongoing.
    pub to: WallMicros,
    /// The observed symptoms, as a clause without a final period.
    pub evidence: String,
}

impl Cause {
    pub(crate) fn of_member(
        kind: CauseKind,
        member: usize,
        period: Period,
        evidence: String,
    ) -> Cause {
        let members = vec![member];
        Cause { kind, members, links: Vec::new(), from: period.start, to: period.end, evidence }
    }

    pub(crate) fn of_links(
        kind: CauseKind,
        links: Vec<(usize, usize)>,
        period: Period,
        evidence: String,
    ) -> Cause {
        let members = ends(&links).into_iter().collect();
        Cause { kind, members, links, from: period.start, to: period.end, evidence }
    }

    /// Adds the links of a cause that is part of the same fault.
    pub(super) fn absorb(&mut self, other: Cause) {
        self.links.extend(other.links);
        self.members = ends(&self.links).into_iter().collect();
        self.from = self.from.min(other.from);
        self.to = self.to.max(other.to);
    }

    /// What went wrong and where, such as `the disk of m1 is stalled`.
    pub fn title(&self, member_list: &MemberList) -> String {
        let name = &member_list.names[self.members[0]];
        let links = describe_links(&self.links, member_list);
        match self.kind {
            CauseKind::Down => format!("{name} is down"),
            CauseKind::Paused => format!("{name} is paused"),
            CauseKind::Unreachable { .. } => {
                format!("{name} is unreachable (down, paused or partitioned)")
            }
            CauseKind::DiskStalled => format!("the disk of {name} is stalled"),
            CauseKind::DiskSlow { .. } => format!("the disk of {name} is slow"),
            CauseKind::LongSync => format!("the disk of {name} lags (slow or briefly stalled)"),
            CauseKind::DiskFull => format!("the disk of {name} is full"),
            CauseKind::Partition => {
                let sides = describe_sides(&self.links, member_list);
                format!("the network is partitioned {}", sides.unwrap_or(links))
            }
            CauseKind::Silence => {
                format!("messages are lost {links} (a partition, packet loss or a short pause)")
            }
            CauseKind::Rejected => format!("connections are rejected {links}"),
            CauseKind::UnreliableLinks => {
                format!("the links are unreliable {links} (packet loss or overload)")
            }
            CauseKind::SlowLinks { .. } => {
                format!("messages are slow {links} (the network or an overloaded member)")
            }
            CauseKind::NoProgress => format!("writes to {name} time out (the cause is unknown)"),
            CauseKind::ClockJump { by_ms } => format!("the clock of {name} jumps by {by_ms} ms"),
        }
    }
}

fn ends(links: &[(usize, usize)]) -> BTreeSet<usize> {
    links.iter().flat_map(|&(one, other)| [one, other]).collect()
}

/// Describes the sides of a partition, such as `into {m0, m1}, {m2, m3} and {m4}`.
///
/// Returns `None` if the failed links do not split the voters into disjoint groups. Also returns
/// `None` if they isolate just one member, because `describe_links` covers that case.
fn describe_sides(links: &[(usize, usize)], member_list: &MemberList) -> Option<String> {
    let members = ends(links);
    let mut sides = BTreeSet::new();
    for member in &members {
        sides.insert(&members - &neighbors(links, *member));
    }

    // Where a member bridges two others, their sides overlap.
    let are_disjoint = sides.iter().map(BTreeSet::len).sum::<usize>() == members.len();
    let has_all_voters = member_list.voters.iter().all(|voter| members.contains(voter));
    let is_isolation = sides.len() == 2 && sides.iter().any(|side| side.len() == 1);
    if !are_disjoint || !has_all_voters || is_isolation {
        return None;
    }

    let mut texts: Vec<String> =
        sides.into_iter().map(|side| format!("{{{}}}", member_list.join_names(side))).collect();
    let last = texts.pop()?;
    Some(format!("into {} and {last}", texts.join(", ")))
}

/// Describes links grouped by member, starting with the member that has the most links. For
/// example: `between m2 and each of m0, m1`.
fn describe_links(links: &[(usize, usize)], member_list: &MemberList) -> String {
    let members = ends(links);
    if members.len() > 2 && 2 * links.len() == members.len() * (members.len() - 1) {
        return format!("between all of {}", member_list.join_names(members));
    }

    let mut left = links.to_vec();
    let mut parts = Vec::new();
    while let Some(hub) =
        ends(&left).into_iter().rev().max_by_key(|end| neighbors(&left, *end).len())
    {
        let others = neighbors(&left, hub);
        let each = if others.len() > 1 { "each of " } else { "" };
        parts.push(format!(
            "between {} and {each}{}",
            member_list.names[hub],
            member_list.join_names(others)
        ));
        left.retain(|&(one, other)| one != hub && other != hub);
    }
    parts.join(", and ")
}

/// Returns the members that share one of `links` with `member`.
pub(super) fn neighbors(links: &[(usize, usize)], member: usize) -> BTreeSet<usize> {
    let own = links.iter().filter(|&&(one, other)| one == member || other == member);
    own.map(|&(one, other)| if one == member { other } else { one }).collect()
}
