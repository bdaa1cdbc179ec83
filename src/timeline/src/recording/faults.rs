//! Finds the faults in recordings: which members were down, paused, cut off or stalled, from when
//! to when.

use crate::recording::{Incarnation, Recording, TimedLine, WallMicros};
use detcd_env::flight::line::{What, id_of};
use std::collections::BTreeMap;

/// The longest expected gap between two lines of a running member, which writes one every second.
const LIVENESS_GAP: WallMicros = 1_500_000;
/// The shortest loss of contact with a peer that is reported as a network fault.
const CUT_MIN: WallMicros = 300_000;
/// The shortest sync that is reported as a disk stall.
const STALL_MIN: WallMicros = 200_000;
/// Lost contact within this time of a crash or a pause is blamed on that, not on the network.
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
    /// No messages passed between the member and the peer at this position in `Roster::names`.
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

/// All known members: first those that have a recording, then those that are only mentioned in one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Roster {
    /// Their names.
    pub names: Vec<String>,
    /// Positions in `names`, by member id.
    pub ids: BTreeMap<u64, usize>,
    /// How many members have a recording.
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

        // The name of a member without a recording is unknown, so six digits of its id stand in.
        let lines = all_incarnations(recordings).flat_map(|incarnation| &incarnation.lines);
        let mut others: Vec<u64> = lines.filter_map(|line| mentioned_member(&line.what)).collect();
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

    /// The position in `names` of the member with this hexadecimal id.
    fn position(&self, id: &str) -> Option<usize> {
        self.ids.get(&id_of(id)).copied()
    }
}

/// The id of the leader, candidate or peer that a line mentions.
fn mentioned_member(what: &What) -> Option<u64> {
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
    all_incarnations(recordings).map(Incarnation::to).max().unwrap_or(0)
}

/// The processes of all members.
pub(crate) fn all_incarnations(recordings: &[Recording]) -> impl Iterator<Item = &Incarnation> {
    recordings.iter().flat_map(|recording| &recording.incarnations)
}

/// Finds all faults that the recordings show, sorted by their start.
pub fn find_faults(recordings: &[Recording], roster: &Roster) -> Vec<ObservedFault> {
    let mut found = Vec::new();
    for (member, recording) in recordings.iter().enumerate() {
        find_downtimes(recordings, roster, member, &mut found);
        for incarnation in &recording.incarnations {
            find_local_faults(member, incarnation, &mut found);
        }
    }
    find_unrecorded_downtimes(recordings, roster, &mut found);

    // This comes last, because lost contact is a cut only if no other fault explains it.
    find_cuts(recordings, roster, &mut found);

    found.sort_by_key(|fault| (fault.from, fault.member, fault.kind));
    found
}

/// Finds the periods in which a member was down: between its processes, and after the last one.
fn find_downtimes(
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
        let last = incarnation.to();

        // Recordings are not copied at the same instant, so one may end a little before the others.
        let is_alive = i + 1 == incarnations.len()
            && !incarnation.stopped_cleanly()
            && to <= last + 2 * LIVENESS_GAP
            && !is_known_dead(recordings, roster, member, last);
        if is_alive {
            continue;
        }

        let from = if incarnation.stopped_cleanly() {
            last
        } else {
            // It crashed between its last line and the next summary. The others may know when.
            lost_by_others(recordings, roster, member, to)
                .find(|at| (last..last + LIVENESS_GAP).contains(at))
                .unwrap_or(last)
                .min(to)
        };
        found.push(ObservedFault { member, kind: Kind::Down, from, to });
    }
}

/// Whether other members' recordings show that `member` died after its last line at `last`. Either
/// its port refused connections, or they lost contact and its next periodic line is overdue.
fn is_known_dead(
    recordings: &[Recording],
    roster: &Roster,
    member: usize,
    last: WallMicros,
) -> bool {
    let is_overdue = end(recordings) > last + LIVENESS_GAP;
    let mut is_dead = false;
    for line in lines_by_time(recordings).into_iter().filter(|line| line.at >= last) {
        match &line.what {
            What::PeerGone { peer } if roster.position(peer) == Some(member) => is_dead = true,
            What::PeerLost { peer } if roster.position(peer) == Some(member) => {
                is_dead |= is_overdue
            }
            What::PeerBack { peer } if roster.position(peer) == Some(member) => is_dead = false,
            _ => {}
        }
    }
    is_dead
}

/// The times at which other members lost contact with a member, in order. A contact that was back
/// before `until` does not count.
fn lost_by_others(
    recordings: &[Recording],
    roster: &Roster,
    member: usize,
    until: WallMicros,
) -> impl Iterator<Item = WallMicros> {
    let mut moments = Vec::new();
    for incarnation in all_incarnations(recordings) {
        let mut lost = None;
        for TimedLine { at, what } in incarnation.lines.iter().filter(|line| line.at < until) {
            match what {
                What::PeerLost { peer } if roster.position(peer) == Some(member) => {
                    lost = Some(*at)
                }
                What::PeerBack { peer } if roster.position(peer) == Some(member) => lost = None,
                _ => {}
            }
        }
        moments.extend(lost);
    }
    moments.sort_unstable();
    moments.into_iter()
}

/// Finds the faults that a process reported itself: disk stalls, pauses and clock jumps.
fn find_local_faults(member: usize, incarnation: &Incarnation, found: &mut Vec<ObservedFault>) {
    // The start of a process is ignored: it has much to do at once, and no member relies on it yet.
    let running =
        incarnation.lines.iter().skip_while(|line| !matches!(line.what, What::Start { .. }));

    let mut syncing_since: Option<WallMicros> = None;
    for line in running {
        let to = line.at;
        match line.what {
            What::SlowSync { took_us } => {
                syncing_since = None;
                if took_us >= STALL_MIN {
                    let from = to.saturating_sub(took_us);
                    found.push(ObservedFault { member, kind: Kind::Stalled, from, to });
                }
            }
            What::SyncOutstanding { for_us } => syncing_since = Some(to.saturating_sub(for_us)),
            What::NotRunning { for_us } => {
                let from = to.saturating_sub(for_us);
                found.push(ObservedFault { member, kind: Kind::Paused, from, to });
            }
            What::ClockJump { by_us } => {
                let kind = Kind::Jumped(by_us / 1_000);
                found.push(ObservedFault { member, kind, from: to, to });
            }
            _ => {}
        }
    }

    // A sync that never returned is a stall until the last line.
    if let Some(from) = syncing_since {
        found.push(ObservedFault { member, kind: Kind::Stalled, from, to: incarnation.to() });
    }
}

/// Finds the faults of members without a recording. They count as down while the others had lost
/// contact with them, because from one side this can't be told from a cut.
fn find_unrecorded_downtimes(
    recordings: &[Recording],
    roster: &Roster,
    found: &mut Vec<ObservedFault>,
) {
    let end = end(recordings);
    for member in roster.recorded..roster.names.len() {
        let mut lost: Option<WallMicros> = None;
        for line in lines_by_time(recordings) {
            let at = line.at;
            match &line.what {
                What::PeerLost { peer } if roster.position(peer) == Some(member) => {
                    // A follower may miss a peer only when it asks for its vote. So if there is no
                    // leader, the peer is taken to be down since the leader was lost.
                    let gone = leaderless_since(recordings, at).unwrap_or(at);
                    lost.get_or_insert(gone);
                }
                What::PeerBack { peer } if roster.position(peer) == Some(member) => {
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

/// The lines of all recordings, sorted by time.
pub(crate) fn lines_by_time(recordings: &[Recording]) -> Vec<&TimedLine> {
    let mut lines: Vec<&TimedLine> =
        all_incarnations(recordings).flat_map(|incarnation| &incarnation.lines).collect();
    lines.sort_by_key(|line| line.at);
    lines
}

/// The time at which the leader was lost, if no recording knows a leader at this time.
fn leaderless_since(recordings: &[Recording], at: WallMicros) -> Option<WallMicros> {
    let mut leader = 0;
    let mut contact_lost_at: Option<WallMicros> = None;
    let mut since: Option<WallMicros> = None;
    for line in lines_by_time(recordings).into_iter().take_while(|line| line.at <= at) {
        match &line.what {
            What::Role { leader: known, .. } if id_of(known) != 0 => {
                leader = id_of(known);
                contact_lost_at = None;
                since = None;
            }
            // A member has no leader. The outage began when contact was lost, if that is known.
            What::Role { .. } => {
                since.get_or_insert(contact_lost_at.unwrap_or(line.at));
            }
            What::PeerLost { peer } if id_of(peer) == leader => {
                contact_lost_at.get_or_insert(line.at);
            }
            _ => {}
        }
    }
    since
}

/// Finds the times in which two running members with recordings had lost contact with each other.
fn find_cuts(recordings: &[Recording], roster: &Roster, found: &mut Vec<ObservedFault>) {
    let other_faults = found.clone();
    for (member, recording) in recordings.iter().enumerate() {
        for incarnation in &recording.incarnations {
            for LostContact { peer, from, to } in lost_contacts(incarnation, roster) {
                let has_recording = peer < roster.recorded;
                if has_recording
                    && to >= from + CUT_MIN
                    && !was_down_or_paused(&other_faults, peer, from, to)
                    && !was_down_or_paused(&other_faults, member, from, to)
                {
                    found.push(ObservedFault { member, kind: Kind::CutFrom(peer), from, to });
                }
            }
        }
    }
    merge_mirrored_cuts(found);
}

/// A period in which a process could not reach a peer.
struct LostContact {
    /// A position in `Roster::names`.
    peer: usize,
    from: WallMicros,
    to: WallMicros,
}

/// Pairs the `PeerLost` lines of a process with the `PeerBack` lines that follow them.
fn lost_contacts(incarnation: &Incarnation, roster: &Roster) -> Vec<LostContact> {
    let mut periods = Vec::new();
    let mut lost_since: BTreeMap<usize, WallMicros> = BTreeMap::new();
    for line in &incarnation.lines {
        match &line.what {
            What::PeerLost { peer } => {
                if let Some(peer) = roster.position(peer) {
                    lost_since.entry(peer).or_insert(line.at);
                }
            }
            What::PeerBack { peer } => {
                if let Some(peer) = roster.position(peer)
                    && let Some(from) = lost_since.remove(&peer)
                {
                    periods.push(LostContact { peer, from, to: line.at });
                }
            }
            _ => {}
        }
    }
    periods
}

/// Whether `member` was down or paused during this period, or within `MARGIN` of it.
fn was_down_or_paused(
    faults: &[ObservedFault],
    member: usize,
    from: WallMicros,
    to: WallMicros,
) -> bool {
    faults.iter().any(|fault| {
        fault.member == member
            && matches!(fault.kind, Kind::Down | Kind::Paused)
            && fault.from < to + MARGIN
            && from < fault.to + MARGIN
    })
}

/// Merges the reports of both ends of a cut into one fault, from the earlier beginning to the later
/// end.
fn merge_mirrored_cuts(found: &mut Vec<ObservedFault>) {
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
                duplicate.from = duplicate.from.min(fault.from);
                duplicate.to = duplicate.to.max(fault.to);
            }
            None => kept.push(fault),
        }
    }
    *found = kept;
}
