//! Finds the faults in recordings: which members were down, paused, cut off or stalled, from when
//! to when.

use crate::recording::{Incarnation, Recording, TimedLine, WallMicros};
use detcd_env::flight::line::{What, id_of};
use std::collections::BTreeMap;

/// A living member writes a summary every second.
const LIVENESS_GAP: WallMicros = 1_500_000;
/// If a peer was unreachable for less time, that is ignored.
const CUT_MIN: WallMicros = 300_000;
/// If a sync took less time, that is ignored.
const STALL_MIN: WallMicros = 200_000;
/// The other members may have lost contact with a peer this long before and after it was down or
/// paused.
const MARGIN: WallMicros = 2_500_000;

/// What went wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// The process was gone.
    Down,
    /// The process did not run.
    Paused,
    /// A sync did not return.
    Stalled,
    /// No messages passed between the member and this one.
    CutFrom(usize),
    /// The wall clock jumped, by milliseconds.
    Jumped(i64),
}

/// Something that went wrong with a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ObservedFault {
    /// A position in `Roster::names`.
    pub member: usize,
    /// What went wrong.
    pub kind: Kind,
    /// Its start.
    pub from: WallMicros,
    /// Its end.
    pub to: WallMicros,
}

/// The members in the recordings: first those that recorded, then those that others name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Roster {
    /// Their names.
    pub names: Vec<String>,
    /// Positions in `names`, by member id.
    pub ids: BTreeMap<u64, usize>,
    /// How many of them recorded.
    pub recorded: usize,
}

impl Roster {
    /// Finds the members in these recordings.
    pub fn of(recordings: &[Recording]) -> Roster {
        let names = recordings.iter().map(|recording| recording.writer.name.clone()).collect();
        let mut roster = Roster { names, ids: BTreeMap::new(), recorded: recordings.len() };
        for (member, recording) in recordings.iter().enumerate() {
            if recording.id != 0 {
                roster.ids.insert(recording.id, member);
            }
        }
        let lines = recordings
            .iter()
            .flat_map(|r| &r.incarnations)
            .flat_map(|incarnation| &incarnation.lines);
        let mut others: Vec<u64> = lines.filter_map(|line| named(&line.what)).collect();
        others.sort_unstable();
        others.dedup();
        for id in others {
            if !roster.ids.contains_key(&id) {
                roster.ids.insert(id, roster.names.len());
                roster.names.push(format!("{:.6}", format!("{id:x}")));
            }
        }
        roster
    }
}

/// Another member that a line names.
fn named(what: &What) -> Option<u64> {
    let id = match what {
        What::Role { leader, .. } => id_of(leader),
        What::Vote { vote, .. } => id_of(vote),
        What::PeerLost { peer } | What::PeerBack { peer } => id_of(peer),
        _ => 0,
    };
    (id != 0).then_some(id)
}

/// The time of the last line of all recordings.
pub(crate) fn end(recordings: &[Recording]) -> WallMicros {
    recordings.iter().flat_map(|r| &r.incarnations).map(Incarnation::to).max().unwrap_or(0)
}

/// Everything that went wrong, in order.
pub fn find_faults(recordings: &[Recording], roster: &Roster) -> Vec<ObservedFault> {
    let mut found = Vec::new();
    for (member, recording) in recordings.iter().enumerate() {
        downtimes(recordings, roster, member, &mut found);
        for incarnation in &recording.incarnations {
            of_incarnation(member, incarnation, &mut found);
        }
    }
    unrecorded(recordings, roster, &mut found);
    cuts(recordings, roster, &mut found);
    found.sort_by_key(|fault| (fault.from, fault.member, fault.kind));
    found
}

/// Finds the times between the processes of a member.
fn downtimes(
    recordings: &[Recording],
    roster: &Roster,
    member: usize,
    found: &mut Vec<ObservedFault>,
) {
    let incarnations = &recordings[member].incarnations;
    for (i, incarnation) in incarnations.iter().enumerate() {
        let to = match incarnations.get(i + 1) {
            Some(next) => next.from(),
            None => end(recordings),
        };
        let is_alive = i + 1 == incarnations.len()
            && !incarnation.stopped_cleanly()
            && to <= incarnation.to() + 2 * LIVENESS_GAP
            && !is_known_dead(recordings, roster, member, incarnation.to());
        if is_alive {
            continue;
        }
        let last = incarnation.to();
        let from = match incarnation.stopped_cleanly() {
            true => last,
            // It died between its last line and the next summary; others may know when.
            false => lost_by_others(recordings, roster, member, to)
                .find(|at| (last..last + LIVENESS_GAP).contains(at))
                .unwrap_or(last)
                .min(to),
        };
        found.push(ObservedFault { member, kind: Kind::Down, from, to });
    }
}

/// Whether the others have seen the end of a member whose last line is at `last`: its port has
/// refused them since, or they have lost contact and it has missed a summary.
fn is_known_dead(
    recordings: &[Recording],
    roster: &Roster,
    member: usize,
    last: WallMicros,
) -> bool {
    let is_meant = |peer: &str| roster.ids.get(&id_of(peer)) == Some(&member);
    let is_overdue = end(recordings) > last + LIVENESS_GAP;
    let later = ordered(recordings).into_iter().filter(|(at, _)| *at >= last);
    later.fold(false, |is_dead, (_, what)| match what {
        What::PeerGone { peer } if is_meant(peer) => true,
        What::PeerLost { peer } if is_meant(peer) => is_dead || is_overdue,
        What::PeerBack { peer } if is_meant(peer) => false,
        _ => is_dead,
    })
}

/// The times at which other members lost contact with a member, in order. A contact that was back
/// before `until` does not count.
fn lost_by_others(
    recordings: &[Recording],
    roster: &Roster,
    member: usize,
    until: WallMicros,
) -> impl Iterator<Item = WallMicros> {
    let is_meant = |peer: &str| roster.ids.get(&id_of(peer)) == Some(&member);
    let mut moments = Vec::new();
    for incarnation in recordings.iter().flat_map(|recording| &recording.incarnations) {
        let mut lost = None;
        for TimedLine { at, what } in incarnation.lines.iter().filter(|line| line.at < until) {
            match what {
                What::PeerLost { peer } if is_meant(peer) => lost = Some(*at),
                What::PeerBack { peer } if is_meant(peer) => lost = None,
                _ => {}
            }
        }
        moments.extend(lost);
    }
    moments.sort_unstable();
    moments.into_iter()
}

/// Stalls, pauses and jumps within one incarnation.
fn of_incarnation(member: usize, incarnation: &Incarnation, found: &mut Vec<ObservedFault>) {
    let mut outstanding: Option<WallMicros> = None;
    // The start of a process is ignored: it has much to do at once, and no member relies on it yet.
    let running =
        incarnation.lines.iter().skip_while(|line| !matches!(line.what, What::Start { .. }));
    for TimedLine { at, what } in running {
        let fault = match what {
            What::SlowSync { took_us } => {
                outstanding = None;
                (*took_us >= STALL_MIN).then(|| (Kind::Stalled, at.saturating_sub(*took_us), *at))
            }
            What::SyncOutstanding { for_us } => {
                outstanding = Some(at.saturating_sub(*for_us));
                None
            }
            What::NotRunning { for_us } => Some((Kind::Paused, at.saturating_sub(*for_us), *at)),
            What::ClockJump { by_us } => Some((Kind::Jumped(by_us / 1_000), *at, *at)),
            _ => None,
        };
        if let Some((kind, from, to)) = fault {
            found.push(ObservedFault { member, kind, from, to });
        }
    }
    // It never came back.
    if let Some(from) = outstanding {
        found.push(ObservedFault { member, kind: Kind::Stalled, from, to: incarnation.to() });
    }
}

/// Finds the faults of members without a recording. They count as down while the others had lost
/// contact with them, because from one side this can't be told from a cut.
fn unrecorded(recordings: &[Recording], roster: &Roster, found: &mut Vec<ObservedFault>) {
    let end = end(recordings);
    for member in roster.recorded..roster.names.len() {
        let mut lost: Option<WallMicros> = None;
        for (at, what) in ordered(recordings) {
            match what {
                What::PeerLost { peer } if roster.ids.get(&id_of(peer)) == Some(&member) => {
                    // An election without a winner shows that the member was gone before it was
                    // asked for its vote.
                    let gone = leaderless_since(recordings, at).unwrap_or(at);
                    lost.get_or_insert(gone);
                }
                What::PeerBack { peer } if roster.ids.get(&id_of(peer)) == Some(&member) => {
                    if let Some(from) = lost.take() {
                        found.push(ObservedFault { member, kind: Kind::Down, from, to: at });
                    }
                }
                _ => {}
            }
        }
        if let Some(from) = lost {
            found.push(ObservedFault { member, kind: Kind::Down, from, to: end });
        }
    }
}

/// All lines, in order of time.
fn ordered(recordings: &[Recording]) -> Vec<(WallMicros, &What)> {
    let incarnations = recordings.iter().flat_map(|recording| &recording.incarnations);
    let mut lines: Vec<_> = incarnations
        .flat_map(|incarnation| &incarnation.lines)
        .map(|line| (line.at, &line.what))
        .collect();
    lines.sort_by_key(|(at, _)| *at);
    lines
}

/// The time at which the leader was lost, if no recording knows a leader at this time.
fn leaderless_since(recordings: &[Recording], at: WallMicros) -> Option<WallMicros> {
    let mut since: Option<WallMicros> = None;
    let mut touched: Option<WallMicros> = None;
    let mut leader = 0;
    for (when, what) in ordered(recordings).into_iter().take_while(|(when, _)| *when <= at) {
        match what {
            What::Role { leader: known, .. } if id_of(known) != 0 => {
                (leader, since, touched) = (id_of(known), None, None);
            }
            What::Role { .. } => {
                since.get_or_insert(touched.unwrap_or(when));
            }
            What::PeerLost { peer } if id_of(peer) == leader => {
                touched.get_or_insert(when);
            }
            _ => {}
        }
    }
    since
}

/// Finds the times in which two running members with recordings had lost contact with each other.
fn cuts(recordings: &[Recording], roster: &Roster, found: &mut Vec<ObservedFault>) {
    let known = found.clone();
    let excused = |member: usize, from: WallMicros, to: WallMicros| {
        known.iter().any(|fault| {
            fault.member == member
                && matches!(fault.kind, Kind::Down | Kind::Paused)
                && fault.from < to + MARGIN
                && from < fault.to + MARGIN
        })
    };
    for (member, recording) in recordings.iter().enumerate() {
        for incarnation in &recording.incarnations {
            let mut lost: BTreeMap<usize, WallMicros> = BTreeMap::new();
            for TimedLine { at, what } in &incarnation.lines {
                match what {
                    What::PeerLost { peer } => {
                        if let Some(peer) = roster.ids.get(&id_of(peer)) {
                            lost.entry(*peer).or_insert(*at);
                        }
                    }
                    What::PeerBack { peer } => {
                        let peer = roster.ids.get(&id_of(peer)).copied();
                        let since = peer.and_then(|peer| Some((peer, lost.remove(&peer)?)));
                        if let Some((peer, from)) = since
                            && peer < roster.recorded
                            && *at >= from + CUT_MIN
                            && !excused(peer, from, *at)
                            && !excused(member, from, *at)
                        {
                            let kind = Kind::CutFrom(peer);
                            found.push(ObservedFault { member, kind, from, to: *at });
                        }
                    }
                    _ => {}
                }
            }
        }
    }
    drop_mirrored(found);
}

/// Merges the reports of both ends of a cut into one fault, from the earlier beginning to the later
/// end.
fn drop_mirrored(found: &mut Vec<ObservedFault>) {
    let mut kept: Vec<ObservedFault> = Vec::new();
    for fault in found.drain(..) {
        let Kind::CutFrom(peer) = fault.kind else {
            kept.push(fault);
            continue;
        };
        let duplicate = kept.iter_mut().find(|other| {
            other.member == peer
                && other.kind == Kind::CutFrom(fault.member)
                && other.from <= fault.to
                && fault.from <= other.to
        });
        match duplicate {
            Some(duplicate) => {
                (duplicate.from, duplicate.to) =
                    (duplicate.from.min(fault.from), duplicate.to.max(fault.to));
            }
            None => kept.push(fault),
        }
    }
    *found = kept;
}
