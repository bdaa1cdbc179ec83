//! Tests the way from recordings to faults.

use super::faults::{Kind, ObservedFault, Roster, find_faults};
use super::merge::merge;
use super::{Incarnation, Recording, TimedLine, WallMicros};
use crate::fold::fold;
use detcd_env::flight::line::{Summary, What, Writer, id_text};

const SECOND: WallMicros = 1_000_000;
/// The time at which all recordings begin.
const START: WallMicros = 1_700_000_000 * SECOND;

fn ids() -> [u64; 3] {
    [0xa0, 0xa1, 0xa2]
}

fn role(role: &str, term: u64, leader: Option<usize>) -> What {
    let leader = id_text(leader.map_or(0, |member| ids()[member]));
    What::Role { role: role.into(), term, leader }
}

fn lost(peer: usize) -> What {
    What::PeerLost { peer: id_text(ids()[peer]) }
}

fn back(peer: usize) -> What {
    What::PeerBack { peer: id_text(ids()[peer]) }
}

/// An incarnation from one moment to another, in tenths of a second, with a summary every second.
fn incarnation(member: usize, from: u64, to: u64, line: &[(u64, What)]) -> Incarnation {
    let tenth = SECOND / 10;
    let member = id_text(ids()[member]);
    let start = What::Start { member, term: 1, last_index: 3, commit: 3, applied: 3 };
    let mut lines: Vec<(u64, What)> = vec![(from, start)];
    let summary = |at| (at, What::Summary(Summary { proposals: 20, ..Summary::default() }));
    lines.extend((from + 10..=to).step_by(10).map(summary));
    lines.extend(line.iter().cloned());
    lines.sort_by_key(|(at, _)| *at);
    let line = |(at, what): (u64, What)| TimedLine { at: START + at * tenth, what };
    Incarnation { origin: START, lines: lines.into_iter().map(line).collect() }
}

fn recording(member: usize, incarnations: Vec<Incarnation>) -> Recording {
    let name = format!("m{member}");
    let writer = Writer { format: 1, name, members: 3, heartbeat_ms: 100, election_ms: 1_000 };
    Recording { writer, id: ids()[member], incarnations }
}

/// m0 follows m1; m1 and m2 die at 10 s and are back at 16 s; m0 leads from 17 s on.
fn outage() -> Vec<Recording> {
    let survivor = incarnation(
        0,
        0,
        300,
        &[
            (15, role("follower", 2, Some(1))),
            (100, lost(1)),
            (112, role("pre-candidate", 2, None)),
            (113, lost(2)),
            (162, back(2)),
            (163, back(1)),
            (170, role("leader", 3, Some(0))),
        ],
    );
    let leader = incarnation(1, 0, 92, &[(15, role("leader", 2, Some(1)))]);
    let again = |member| incarnation(member, 160, 300, &[(170, role("follower", 3, Some(0)))]);
    let follower = incarnation(2, 0, 99, &[(15, role("follower", 2, Some(1)))]);
    vec![
        recording(0, vec![survivor]),
        recording(1, vec![leader, again(1)]),
        recording(2, vec![follower, again(2)]),
    ]
}

fn seconds(fault: &ObservedFault) -> (usize, f64, f64) {
    let second = |at: WallMicros| (at - START) as f64 / SECOND as f64;
    (fault.member, second(fault.from), second(fault.to))
}

#[test]
fn all_three_tell_who_was_down_and_how_long_nobody_led() {
    let recordings = outage();
    let roster = Roster::of(&recordings);
    let found = find_faults(&recordings, &roster);
    assert!(found.iter().all(|fault| fault.kind == Kind::Down), "{found:?}");
    // Both fell silent after 9 s; the stream to m1 broke at 10 s, and nobody had one to m2.
    let found: Vec<_> = found.iter().map(seconds).collect();
    assert_eq!(found, [(2, 9.0, 16.0), (1, 10.0, 16.0)]);
    let timeline = fold(&merge(&recordings, &roster, &find_faults(&recordings, &roster)));
    assert_eq!(timeline.longest_gap(), Some((10_000_000, 17_000_000)));
}

#[test]
fn a_contact_that_came_back_is_not_the_end_of_a_member() {
    let mut recordings = outage();
    let lines = &mut recordings[0].incarnations[0].lines;
    let tenth = SECOND / 10;
    lines.push(TimedLine { at: START + 95 * tenth, what: lost(1) });
    lines.push(TimedLine { at: START + 97 * tenth, what: back(1) });
    lines.sort_by_key(|line| line.at);
    let roster = Roster::of(&recordings);
    let timeline = fold(&merge(&recordings, &roster, &find_faults(&recordings, &roster)));
    assert_eq!(timeline.longest_gap(), Some((10_000_000, 17_000_000)));
}

#[test]
fn a_leader_that_is_killed_in_the_last_seconds_is_down() {
    let downtimes = |end, seen: &[(u64, What)]| {
        let leader = incarnation(1, 0, 100, &[(15, role("leader", 2, Some(1)))]);
        let follower = incarnation(0, 0, end, seen);
        let recordings = [recording(0, vec![follower]), recording(1, vec![leader])];
        find_faults(&recordings, &Roster::of(&recordings)).iter().map(seconds).collect::<Vec<_>>()
    };
    let gone = What::PeerGone { peer: id_text(ids()[1]) };
    assert_eq!(downtimes(110, &[(104, lost(1)), (105, gone)]), [(1, 10.4, 11.0)]);
    assert_eq!(downtimes(120, &[(104, lost(1))]), [(1, 10.4, 12.0)]);
    // Its next summary is not due yet; or its recording was only copied earlier.
    assert_eq!(downtimes(110, &[(104, lost(1))]), []);
    assert_eq!(downtimes(120, &[]), []);
}

#[test]
fn a_survivor_alone_tells_nearly_the_same() {
    let recordings = outage()[..1].to_vec();
    let roster = Roster::of(&recordings);
    assert_eq!(roster.names, ["m0", "a1", "a2"]);
    let found = find_faults(&recordings, &roster);
    let found: Vec<_> = found.iter().map(seconds).collect();
    // The second one was missed only when m0 asked for its vote; it was gone before.
    assert_eq!(found, [(1, 10.0, 16.3), (2, 10.0, 16.2)]);
    let timeline = fold(&merge(&recordings, &roster, &find_faults(&recordings, &roster)));
    assert_eq!(timeline.longest_gap(), Some((10_000_000, 17_000_000)));
}

#[test]
fn stalls_pauses_and_cuts_are_told_apart() {
    let m0 = incarnation(
        0,
        0,
        400,
        &[
            (50, What::SyncOutstanding { for_us: SECOND }),
            (70, What::SlowSync { took_us: 3 * SECOND }),
            (150, What::NotRunning { for_us: 4 * SECOND }),
            (300, lost(1)),
            (330, back(1)),
        ],
    );
    let m1 =
        incarnation(1, 0, 400, &[(115, lost(0)), (152, back(0)), (301, lost(0)), (331, back(0))]);
    let recordings = vec![recording(0, vec![m0]), recording(1, vec![m1])];
    let found = find_faults(&recordings, &Roster::of(&recordings));
    let text: Vec<_> = found.iter().map(|t| (t.kind, seconds(t))).collect();
    assert_eq!(
        text,
        [
            (Kind::Stalled, (0, 4.0, 7.0)),
            (Kind::Paused, (0, 11.0, 15.0)),
            (Kind::CutFrom(1), (0, 30.0, 33.1)),
        ]
    );
}
