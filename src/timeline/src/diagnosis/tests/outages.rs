//! Tests that the outages in recordings are those of a client that has all endpoints.

use super::*;
use std::ops::Range;

const FLAP_DOWN_US: u64 = 2 * SECOND;
const FLAP_UP_US: u64 = 600_000;
const HEARTBEAT_US: u64 = SECOND / 10;

fn downtime_ms(observations: &Observations) -> u64 {
    build_timeline(&merge(observations, &diagnose(observations))).outage_time() / 1_000
}

fn flaps() -> impl Iterator<Item = Range<u64>> {
    let starts = (0..8).map(|flap| 10_050_000 + flap * (FLAP_DOWN_US + FLAP_UP_US));
    starts.map(|from| from..from + FLAP_DOWN_US)
}

/// The recordings up to `end` of an idle cluster in which m2 is down, and the link between m0 and
/// m1 flaps eight times. m0 remains the leader throughout.
fn flapping(election_ms: u64, end: u64) -> Observations {
    observe([(0, 1), (1, 0)].map(|(member, peer)| {
        let process = Process::new(member, 0..=end).fails_to_dial(2, 5..=end);
        let mut process = process.during(0..=end, |summary, second| {
            let is_down = |at: u64| flaps().find(|flap| flap.contains(&at));
            let silent_us = is_down(second * SECOND).map_or(0, |flap| second * SECOND - flap.start);
            summary
                .vitals
                .as_mut()
                .expect("a summary has vitals")
                .silent_ms
                .insert(id(peer), silent_us / 1_000);

            if member == 0 {
                let heartbeats =
                    (0..10).map(|n| (second * SECOND).saturating_sub(n * HEARTBEAT_US));
                let count = heartbeats.filter(|at| is_down(*at).is_none()).count() as u64;
                summary.round_trips.insert(id(peer), RoundTrips { count, mean_us: 1, max_us: 1 });
            }
        });

        let LineKind::Segment(writer) = &mut process.lines[0].1 else { panic!("no header") };
        writer.election_ms = election_ms;
        writer.heartbeat_ms = HEARTBEAT_US / 1_000;

        // A connection counts as lost only after an election timeout.
        let lost = flaps().filter(|flap| election_ms < 2_000 && flap.end < end * SECOND);
        let back = lost.map(|flap| (flap.end, LineKind::PeerBack { peer: id(peer) }));
        process.exact_lines.extend(back);
        process
    }))
}

#[test]
fn flapping_of_the_last_link_is_downtime_although_the_leader_stays() {
    for election_ms in [1_000, 3_000] {
        let observations = flapping(election_ms, 40);

        let downtime_ms = downtime_ms(&observations);
        assert!((15_500..=17_500).contains(&downtime_ms), "{election_ms}: {downtime_ms} ms");
        assert!(outages(&observations).contains("\n8 outages, 16."), "{}", outages(&observations));
    }
}

#[test]
fn headline_persists_between_flaps() {
    for end in 15..=31 {
        assert!(diagnose(&flapping(1_000, end)).headline().is_some(), "{end}");
    }
    assert_eq!(diagnose(&flapping(1_000, 40)).headline(), None);
}

#[test]
fn timeouts_on_one_unreachable_member_are_degraded_service() {
    let until = |end| {
        let [m0, m1] = [0, 1].map(|member| Process::new(member, 0..=end).applies());
        let m2 = Process::new(2, 0..=end).fails_writes(11..=30);
        observe([
            m0.has_silent_peer(2, 10..=30),
            m1.has_silent_peer(2, 10..=30),
            m2.has_silent_peer(0, 10..=30).has_silent_peer(1, 10..=30),
        ])
    };

    assert_eq!(outages(&until(60)), "no outage was seen");
    let text = text_timeline(&until(60));
    assert!(text.contains("degraded for 20.00 s: some writes to m2 timed out"), "{text}");
    assert_eq!(diagnose(&until(25)).headline(), None);
}

#[test]
fn failed_writes_are_degraded_service_if_most_succeed() {
    let m0 = Process::new(0, 0..=60).fails_writes(11..=12).fails_writes(20..=30);
    let m1 = Process::new(1, 0..=60).fails_writes(15..=16);
    let observations = observe([m0, m1].map(|process| writes(process.applies(), 0..0)));

    assert_eq!(outages(&observations), "no outage was seen");
    let text = text_timeline(&observations);
    assert!(text.contains("degraded for 20.00 s: some writes to m0, m1 timed out from"), "{text}");
    assert!(text.contains("failed writes: 13 at m0, 2 at m1\n"), "{text}");
}

/// Proposes 100 writes per second, which commit except in the seconds `stall`.
fn writes(process: Process, stall: Range<u64>) -> Process {
    process.during(0..=u64::MAX, |summary, second| {
        summary.proposals = 100;
        summary.commit = 100 * if stall.contains(&second) { stall.start } else { second };
    })
}

#[test]
fn stalled_commit_index_is_an_outage_even_if_no_write_fails() {
    let until = |end| observe([writes(Process::new(0, 0..=end), 10..15)]);

    assert_eq!(downtime_ms(&until(40)), 5_000);
    assert_eq!(
        diagnose(&until(14)).headline().expect("an outage"),
        "No write has committed for 4.00 s."
    );
}

#[test]
fn idle_leader_and_lagging_follower_are_no_outage() {
    // The only write arrives just before a summary, and commits just after it.
    let idle = Process::new(0, 0..=40)
        .during(20..=20, |summary, _| summary.proposals = 1)
        .during(21..=40, |summary, _| summary.commit = 1);
    assert_eq!(downtime_ms(&observe([idle])), 0);

    assert_eq!(downtime_ms(&observe([writes(Process::new(1, 0..=40), 10..30)])), 0);
}

#[test]
fn outage_of_an_isolated_leader_begins_before_it_steps_down() {
    let role = |role: &str, term, leader| LineKind::Role { role: role.into(), term, leader };
    let observations = observe([
        isolated(0, 0..=20, 10).with_line(12, role("follower", 1, String::new())),
        Process::new(1, 0..=20).has_silent_peer(0, 10..=20).with_line(13, role("leader", 2, id(1))),
        Process::new(2, 0..=20).has_silent_peer(0, 10..=20),
    ]);

    assert_eq!(downtime_ms(&observations), 3_000);
}

#[test]
fn silences_amid_slow_round_trips_count_as_downtime() {
    let m0 = Process::new(0, 0..=40).fails_to_dial(2, 5..=40).has_round_trips(1, 6..=40, 200_000);
    let m0 = m0.has_silent_peer(1, 14..=17).has_silent_peer(1, 24..=27);
    let observations = observe([m0, Process::new(1, 0..=40).fails_to_dial(2, 5..=40)]);

    assert!(causes(&observations)[1].starts_with("the links are unreliable"));
    assert_eq!(downtime_ms(&observations), 8_000);
}
