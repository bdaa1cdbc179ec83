//! Tests the diagnosis rules on small recordings. Times are in seconds, and the election timeout is
//! one second.

use super::{Cause, CauseKind, MemberList, diagnose};
use crate::recording::{Observations, Unreached};
use crate::{build_timeline, merge, render_text};
use detcd_env::flight::line::{
    DiskWait, Line, LineKind, ListedMember, Membership, RoundTrips, Summary, Vitals, Writer,
};
use std::ops::RangeInclusive;
use std::path::Path;

mod outages;

const SECOND: u64 = 1_000_000;
const EPOCH: u64 = 1_700_000_000 * SECOND;

fn id(member: usize) -> String {
    format!("a{member}")
}

/// The recording of one process in a cluster of three, which m0 leads.
struct Process {
    lines: Vec<(u64, LineKind)>,
    /// Additional lines, with timestamps in microseconds.
    exact_lines: Vec<(u64, LineKind)>,
}

impl Process {
    fn new(member: usize, time: RangeInclusive<u64>) -> Process {
        let start = *time.start();
        let name = format!("m{member}");
        let writer =
            Writer { name, election_ms: 1_000, started_us: start + 1, ..Writer::default() };
        let members = (0..3).map(|member| ListedMember {
            id: id(member),
            name: format!("m{member}"),
            ..ListedMember::default()
        });
        let list =
            Membership { cluster: "c".into(), member: id(member), members: members.collect() };

        let silent_ms = (0..3).filter(|peer| *peer != member).map(|peer| (id(peer), 0)).collect();
        let vitals = Vitals { term: 1, leader: id(0), silent_ms, ..Vitals::default() };
        let summary = Summary { applied: 1, vitals: Some(Box::new(vitals)), ..Summary::default() };

        let mut lines = vec![(start, LineKind::Segment(writer)), (start, LineKind::Members(list))];
        lines.extend(time.map(|at| (at, LineKind::Summary(summary.clone()))));
        Process { lines, exact_lines: Vec::new() }
    }

    /// Modifies the summaries in `time`. `change` receives the seconds since the range began.
    fn during(mut self, time: RangeInclusive<u64>, change: impl Fn(&mut Summary, u64)) -> Process {
        for (at, kind) in &mut self.lines {
            if let LineKind::Summary(summary) = kind
                && time.contains(at)
            {
                change(summary, *at - time.start());
            }
        }
        self
    }

    fn has_silent_peer(self, peer: usize, time: RangeInclusive<u64>) -> Process {
        self.during(time, |summary, seconds| {
            summary.vitals.as_mut().unwrap().silent_ms.insert(id(peer), seconds * 1_000);
        })
    }

    fn fails_to_dial(self, peer: usize, time: RangeInclusive<u64>) -> Process {
        self.has_silent_peer(peer, time.clone())
            .during(time, |summary, _| summary.vitals.as_mut().unwrap().refused.push(id(peer)))
    }

    fn stalls(self, time: RangeInclusive<u64>) -> Process {
        self.during(time, |summary, seconds| {
            summary.disk_wait =
                Some(DiskWait { operation: "sync".into(), for_us: seconds * SECOND });
        })
    }

    /// Records one failed write per second during `time`.
    fn fails_writes(self, time: RangeInclusive<u64>) -> Process {
        self.during(time, |summary, _| summary.failed_writes = 1)
    }

    /// Applies one entry per second.
    fn applies(self) -> Process {
        self.during(0..=u64::MAX, |summary, seconds| summary.applied = seconds + 1)
    }

    fn has_round_trips(self, peer: usize, time: RangeInclusive<u64>, max_us: u64) -> Process {
        self.during(time, |summary, _| {
            summary.round_trips.insert(id(peer), RoundTrips { count: 1, mean_us: max_us, max_us });
        })
    }

    fn rejects(self, peer: usize, time: RangeInclusive<u64>) -> Process {
        self.has_silent_peer(peer, time.clone()).during(time, |summary, _| {
            summary.vitals.as_mut().unwrap().rejections.insert(id(peer), "UnknownIssuer".into());
        })
    }

    fn with_line(mut self, at: u64, kind: LineKind) -> Process {
        self.lines.push((at, kind));
        self
    }
}

fn observe(processes: impl IntoIterator<Item = Process>) -> Observations {
    let mut text = String::new();
    for Process { lines, exact_lines } in processes {
        let lines = lines.into_iter().map(|(at, kind)| (at * SECOND, kind));
        for (mono_us, kind) in lines.chain(exact_lines) {
            text += &Line { wall_us: EPOCH + mono_us, mono_us, kind }.to_text();
        }
    }
    parse(&text)
}

fn parse(text: &str) -> Observations {
    let mut observations = Observations::default();
    assert!(observations.add_text(Path::new("test"), text.as_bytes()).unwrap().is_none());
    observations
}

/// Describes the causes, and checks that they survive a serialization round trip.
fn causes(observations: &Observations) -> Vec<String> {
    let diagnosis = diagnose(observations);
    assert_eq!(diagnose(&parse(&observations.to_text())).causes, diagnosis.causes);
    diagnosis.causes.iter().map(|cause| diagnosis.describe(cause)).collect()
}

fn isolated(member: usize, time: RangeInclusive<u64>, since: u64) -> Process {
    let end = *time.end();
    Process::new(member, time)
        .has_silent_peer((member + 1) % 3, since..=end)
        .has_silent_peer((member + 2) % 3, since..=end)
}

#[test]
fn staggered_recording_copies_show_no_fault() {
    let observations = observe([Process::new(0, 0..=10), Process::new(1, 0..=40)]);
    assert!(causes(&observations).is_empty());
}

#[test]
fn partition_is_ongoing_in_recordings_copied_during_it() {
    let observations =
        observe([isolated(0, 0..=20, 10), isolated(1, 0..=25, 10), isolated(2, 0..=30, 10)]);

    let expected = "the network is partitioned into {m0}, {m1} and {m2} for 20.00 s so far";
    assert_eq!(causes(&observations), [expected]);
    assert!(diagnose(&observations).quorum_loss().is_some());
}

#[test]
fn partition_spanning_a_restart_is_reported_once() {
    let processes =
        (0..3).flat_map(|member| [isolated(member, 0..=20, 10), isolated(member, 22..=41, 22)]);
    let causes = causes(&observe(processes));

    assert!(causes[0].ends_with("into {m0}, {m1} and {m2} for 31.00 s so far"), "{causes:?}");
    assert_eq!(causes[1..], [0, 1, 2].map(|member| format!("m{member} is down for 2.00 s")));
}

#[test]
fn a_silent_member_is_down_only_if_its_client_port_is_closed_too() {
    let mut observations = observe([Process::new(0, 0..=20).fails_to_dial(1, 10..=20)]);
    assert_eq!(
        causes(&observations),
        ["m1 is unreachable (down, paused or partitioned) for 10.00 s so far"]
    );

    observations.unreached.push(Unreached { member: id(1), is_refused: true });
    // Peers are in contact with m2, so only the tool cannot reach it.
    observations.unreached.push(Unreached { member: id(2), is_refused: true });
    assert_eq!(causes(&observations), ["m1 is down for 10.00 s so far"]);
    assert_eq!(diagnose(&observations).quorum_loss(), None);
}

#[test]
fn member_with_peer_contact_is_not_unreachable() {
    let observations =
        observe([Process::new(0, 0..=20).has_silent_peer(2, 10..=20), Process::new(1, 0..=19)]);
    let expected = "the network is partitioned between m0 and m2 for 10.00 s so far";
    assert_eq!(causes(&observations), [expected]);
}

#[test]
fn power_loss_time_is_inferred_from_peer_recordings() {
    let survivor = Process::new(0, 6..=50).has_silent_peer(1, 30..=40);
    let observations = observe([survivor, Process::new(1, 0..=5), Process::new(1, 40..=50)]);
    assert_eq!(causes(&observations), ["m1 is down for 10.00 s"]);
}

#[test]
fn a_pause_is_blamed_on_neither_the_disk_nor_the_network() {
    let mut paused = isolated(1, 0..=20, 10).stalls(10..=20);
    paused.lines.retain(|(at, _)| !(11..20).contains(at));
    let paused = paused
        .with_line(20, LineKind::NotRunning { for_us: 9 * SECOND })
        .with_line(20, LineKind::SlowSync { took_us: 10 * SECOND });

    let observations = observe([Process::new(0, 0..=20).has_silent_peer(1, 10..=20), paused]);
    assert_eq!(causes(&observations), ["m1 is paused for 10.00 s so far"]);
}

#[test]
fn one_stalled_disk_is_reported_and_two_stop_the_writes() {
    let mut observations = observe([Process::new(0, 0..=20).stalls(10..=20)]);
    assert_eq!(causes(&observations), ["the disk of m0 is stalled for 10.00 s so far"]);
    assert_eq!(diagnose(&observations).quorum_loss(), None);

    observations.append(observe([Process::new(1, 0..=20).stalls(10..=20)]));
    assert!(diagnose(&observations).quorum_loss().is_some());
}

#[test]
fn a_window_shows_the_leader_and_the_faults_that_began_before_it() {
    let mut observations = observe([Process::new(0, 0..=90).stalls(10..=90)]);
    observations.retain_window(EPOCH + 60 * SECOND..=u64::MAX);

    assert_eq!(causes(&observations), ["the disk of m0 is stalled for at least 30.00 s so far"]);
    let timeline = build_timeline(&merge(&observations, &diagnose(&observations)));
    assert_eq!(timeline.leaderships[0].member, Some(0));
}

/// Removes what detcd 0.4 does not record.
fn of_v0_4(process: Process) -> Process {
    let mut process = process.during(0..=u64::MAX, |summary, _| summary.vitals = None);
    process.lines.retain(|(_, kind)| !matches!(kind, LineKind::Members(_)));

    let LineKind::Segment(writer) = &mut process.lines[0].1 else { panic!("no header") };
    writer.started_us = 0;
    let member = writer.name.replace('m', "a");
    let at = process.lines[0].0;
    process.with_line(at, LineKind::Start { member, term: 1, last_index: 1, commit: 1, applied: 1 })
}

#[test]
fn recordings_of_v0_4_show_partitions_and_stalls() {
    let m0 = of_v0_4(Process::new(0, 0..=20)).with_line(10, LineKind::PeerLost { peer: id(1) });
    let m1 = of_v0_4(Process::new(1, 0..=20))
        .with_line(3, LineKind::SyncOutstanding { for_us: SECOND })
        .with_line(5, LineKind::SlowSync { took_us: 3 * SECOND })
        .with_line(16, LineKind::SyncOutstanding { for_us: SECOND });

    let expected = [
        "the disk of m1 is stalled for 3.00 s",
        "the network is partitioned between m0 and m1 for 10.00 s so far",
        "the disk of m1 is stalled for 5.00 s so far",
    ];
    assert_eq!(causes(&observe([m0, m1, of_v0_4(Process::new(2, 0..=20))])), expected);
}

#[test]
fn recordings_of_v0_4_show_a_member_that_is_down() {
    let m0 = of_v0_4(Process::new(0, 0..=20)).with_line(10, LineKind::PeerDown { peer: id(1) });
    let m1 = of_v0_4(Process::new(1, 0..=10));
    assert_eq!(causes(&observe([m0, m1])), ["m1 is down for 10.00 s so far"]);
}

#[test]
fn stalls_outside_the_wal_do_not_lose_quorum() {
    let processes = (0..3).map(|member| {
        Process::new(member, 0..=20).stalls(10..=20).during(0..=20, |summary, _| summary.syncs = 5)
    });
    let diagnosis = diagnose(&observe(processes));

    assert_eq!(diagnosis.open().count(), 3);
    assert_eq!(diagnosis.quorum_loss(), None);
}

#[test]
fn one_long_sync_proves_neither_a_stall_nor_a_slow_disk() {
    let process = Process::new(0, 0..=20).with_line(10, LineKind::SlowSync { took_us: 2 * SECOND });
    let expected = "the disk of m0 lags (slow or briefly stalled) for 2.00 s";
    assert_eq!(causes(&observe([process])), [expected]);
}

#[test]
fn a_removed_member_counts_only_until_its_removal() {
    let process = Process::new(0, 0..=20);
    let LineKind::Members(mut list) = process.lines[1].1.clone() else { panic!("no list") };
    list.members.remove(1);
    let observations = observe([process.with_line(10, LineKind::Members(list))]);
    let diagnosis = diagnose(&observations);

    assert_eq!(diagnosis.cluster_size(&observations), 2);
    assert_eq!(diagnosis.member_list.voters_at(&observations, EPOCH + 5 * SECOND), [0, 1, 2]);
    assert_eq!(diagnosis.member_list.voters_at(&observations, EPOCH + 15 * SECOND), [0, 2]);
}

/// The causes in a cluster of three, in which m1 and m2 have noticed nothing.
fn causes_with(m0: Process) -> Vec<String> {
    causes(&observe([m0, Process::new(1, 0..=40), Process::new(2, 0..=40)]))
}

#[test]
fn unexplained_timeouts_are_reported_while_ongoing() {
    let open = causes_with(Process::new(0, 0..=40).fails_writes(21..=35));
    assert_eq!(open, ["writes to m0 time out (the cause is unknown) for 20.00 s so far"]);

    let over = causes_with(Process::new(0, 0..=40).applies().fails_writes(11..=15));
    assert_eq!(over, ["writes to m0 time out (the cause is unknown) for 5.00 s"]);
}

#[test]
fn request_timeouts_alone_are_not_a_fault() {
    let once = Process::new(0, 0..=40).fails_writes(39..=39);
    assert!(causes_with(once).is_empty());

    let stalled = Process::new(0, 0..=40).fails_writes(25..=40).stalls(20..=40);
    assert_eq!(causes_with(stalled), ["the disk of m0 is stalled for 20.00 s so far"]);
}

fn text_timeline(observations: &Observations) -> String {
    render_text(&build_timeline(&merge(observations, &diagnose(observations))))
}

/// Returns the outage lines of the text timeline, with timestamps shortened to minutes and seconds.
fn outages(observations: &Observations) -> String {
    let text = text_timeline(observations);
    let lines: Vec<&str> = text.lines().filter(|line| line.contains("outage")).collect();
    lines.join("\n").replace("2023-11-14T22:", "").replace(".000000Z", "")
}

#[test]
fn two_stalled_followers_are_an_outage_although_the_leader_stays() {
    let observations = observe([
        Process::new(0, 0..=90).fails_writes(15..=70),
        Process::new(1, 0..=90).stalls(10..=70),
        Process::new(2, 0..=90).stalls(10..=70),
    ]);

    let expected = "outage of 60.00 s: writes failed from 13:30 to 14:30, because the disk of m1 \
                    is stalled, and the disk of m2 is stalled";
    assert_eq!(outages(&observations), expected);
    assert_eq!(diagnose(&observations).headline(), None);
}

#[test]
fn isolated_member_does_not_imply_a_cluster_outage() {
    let observations = observe([isolated(2, 0..=20, 10)]);

    let headline = diagnose(&observations).headline().unwrap();
    assert_eq!(headline, "m2 reaches no majority; the others may have one.");
    let outage = outages(&observations);
    assert!(outage.contains("writes to m2 could not commit from 13:30 to the end"), "{outage}");
    assert!(outage.ends_with("the others may have had one"), "{outage}");

    let text = text_timeline(&observations);
    assert!(!text.contains("cluster has no leader") && !text.contains("no leader for"), "{text}");
}

#[test]
fn applied_entries_end_write_failures_unless_disk_or_link_is_slow() {
    let m0 = || Process::new(0, 0..=40).fails_writes(21..=35);
    let headline = |m0: Process| diagnose(&observe([m0])).headline();

    assert_eq!(headline(m0()).unwrap(), "Writes to m0 have failed in the last few seconds.");
    assert_eq!(headline(m0().applies()), None);
    assert!(outages(&observe([m0()])).starts_with("outage of 15.00 s"));
    assert!(headline(m0().applies().has_round_trips(1, 10..=40, SECOND / 2)).is_some());
}

#[test]
fn rare_writes_that_all_fail_are_an_outage() {
    let fails_rarely = |m0: Process| {
        let m0 = m0.fails_writes(10..=10).fails_writes(22..=22).fails_writes(34..=34);
        diagnose(&observe([m0])).headline()
    };

    assert!(fails_rarely(Process::new(0, 0..=45)).is_some());
    assert_eq!(fails_rarely(Process::new(0, 0..=45).applies()), None);
}

#[test]
fn brief_fault_does_not_explain_prolonged_write_failures() {
    let has_unknown_cause = |stall| {
        let m0 = Process::new(0, 0..=60).fails_writes(20..=60).stalls(stall);
        causes(&observe([m0])).iter().any(|cause| cause.contains("the cause is unknown"))
    };

    assert!(has_unknown_cause(25..=28));
    assert!(!has_unknown_cause(15..=55));
}

#[test]
fn timeline_reports_when_a_member_rejected_clients() {
    let rejects_clients_during = |time| {
        let process = Process::new(0, 0..=40).during(time, |summary, _| {
            summary.vitals.as_mut().unwrap().not_serving = Some("has a full disk".into());
        });
        text_timeline(&observe([process]))
    };

    let text = rejects_clients_during(10..=35);
    assert!(
        text.contains("over: m0 serves no clients for 25.00 s: it has a full disk\n"),
        "{text}"
    );
    assert!(text.contains("excludes writes"), "{text}");
    assert!(rejects_clients_during(10..=40).contains("STILL OPEN: m0 serves no clients"));
    assert!(rejects_clients_during(0..=1).ends_with("\n\nno outage was seen\n"));
}

#[test]
fn a_raised_alarm_is_an_outage() {
    let alarm = |raised| LineKind::Alarm { member: id(0), alarm: "NOSPACE".into(), raised };
    let process = Process::new(0, 0..=40).with_line(10, alarm(true)).with_line(30, alarm(false));

    let outage = outages(&observe([process]));
    assert!(outage.ends_with("13:30 to 13:50, because the NOSPACE alarm is active"), "{outage}");
    assert_eq!(outages(&observe([Process::new(0, 0..=40)])), "no outage was seen");
}

#[test]
fn brief_link_failures_and_slow_round_trips_merge_into_one_fault() {
    let m0 = || {
        Process::new(0, 0..=40)
            .has_silent_peer(1, 10..=14)
            .has_silent_peer(2, 18..=21)
            .has_silent_peer(1, 30..=33)
    };
    assert_eq!(causes_with(m0()).len(), 3);

    let lossy = causes_with(m0().has_round_trips(1, 6..=40, SECOND / 2));
    let title = "the links are unreliable between m0 and each of m1, m2 (packet loss or overload)";
    assert_eq!(lossy, [format!("{title} for 34.50 s so far")]);
}

#[test]
fn possible_packet_loss_is_not_a_certain_partition() {
    let slow = || Process::new(0, 0..=40).has_round_trips(1, 6..=40, SECOND / 2);

    let brief = causes_with(Process::new(0, 0..=40).has_silent_peer(2, 10..=12));
    assert!(brief[0].starts_with("messages are lost between m0 and m2"), "{brief:?}");
    let short = causes_with(slow().has_silent_peer(2, 10..=18));
    assert!(short[1].starts_with("messages are lost between m0 and m2"), "{short:?}");
    let long = causes_with(slow().has_silent_peer(2, 10..=40));
    assert!(long[1].starts_with("the network is partitioned between m0 and m2"), "{long:?}");
}

#[test]
fn silence_while_other_links_fall_silent_in_turn_may_be_packet_loss() {
    let m0 = Process::new(0, 0..=40).has_silent_peer(2, 10..=18).has_silent_peer(1, 15..=17);
    let m1 = Process::new(1, 0..=40).has_silent_peer(2, 11..=13);

    let causes = causes(&observe([m0, m1, Process::new(2, 0..=40)]));
    assert!(causes.iter().all(|cause| cause.starts_with("messages are lost")), "{causes:?}");
    assert!(causes[0].contains("m0 and m2"), "{causes:?}");
}

#[test]
fn silence_on_the_only_remaining_link_may_be_packet_loss() {
    let causes_until = |end| {
        let m0 = Process::new(0, 0..=40).has_silent_peer(2, 5..=40).has_silent_peer(1, 10..=end);
        causes(&observe([m0, Process::new(1, 0..=40).has_silent_peer(2, 5..=40)]))
    };

    let short = causes_until(18);
    assert!(short[1].starts_with("messages are lost between m0 and m1"), "{short:?}");
    let long = causes_until(40);
    assert!(long[1].starts_with("the network is partitioned between m0 and m1"), "{long:?}");
}

#[test]
fn link_that_recovers_while_all_others_stay_silent_may_have_lost_packets() {
    let causes_until = |end| {
        let m0 = Process::new(0, 0..=40).has_silent_peer(1, 10..=end).has_silent_peer(2, 10..=16);
        let m1 = Process::new(1, 0..=40).has_silent_peer(2, 10..=end);
        causes(&observe([m0, m1, Process::new(2, 0..=40)]))
    };

    for end in [22, 40] {
        let causes = causes_until(end);
        let is_doubtful = |cause: &String| cause.starts_with("messages are lost between m0 and m2");
        assert!(causes.iter().any(is_doubtful), "{causes:?}");
    }

    let together = causes_until(16);
    assert_eq!(together.len(), 1, "{together:?}");
    assert!(together[0].starts_with("the network is partitioned"), "{together:?}");
}

#[test]
fn rejected_certificate_is_not_a_partition() {
    let others = || [0, 1].map(|member| Process::new(member, 0..=20).rejects(2, 10..=20));
    let mut observations = observe(others());
    let expected = ["connections are rejected between m2 and each of m0, m1 for 10.00 s so far"];
    assert_eq!(causes(&observations), expected);

    observations.append(observe([isolated(2, 0..=20, 10)]));
    assert_eq!(causes(&observations), expected);
    let evidence = &diagnose(&observations).causes[0].evidence;
    assert_eq!(evidence, "m0 failed to connect to m2: \"UnknownIssuer\"");
}

#[test]
fn round_trip_across_an_election_is_ignored_only_before_v0_6() {
    let reelected = || {
        let leads = LineKind::Role { role: "leader".into(), term: 4, leader: id(0) };
        Process::new(0, 0..=40)
            .has_round_trips(1, 12..=13, SECOND / 5)
            .has_round_trips(1, 30..=30, 20 * SECOND)
            .with_line(29, leads)
    };
    let of_v0_5 = reelected()
        .during(0..=40, |summary, _| summary.vitals.as_mut().unwrap().given_up = Some(0));

    assert_eq!(causes_with(reelected()).len(), 1);
    assert!(causes_with(of_v0_5).is_empty());
    assert!(causes_with(of_v0_4(reelected())).is_empty());
}

#[test]
fn partition_title_lists_member_groups() {
    let names = (0..5).map(|member| format!("m{member}")).collect();
    let member_list = MemberList { names, voters: (0..5).collect(), ..MemberList::default() };
    let title = |links: &[(usize, usize)]| {
        Cause::of_links(CauseKind::Partition, links.to_vec(), 0..1, String::new())
            .title(&member_list)
    };

    let links = [(0, 2), (0, 3), (1, 2), (1, 3), (0, 4), (1, 4), (2, 4), (3, 4)];
    assert_eq!(title(&links), "the network is partitioned into {m0, m1}, {m2, m3} and {m4}");
    // If m0 can still reach m2, the members do not form disjoint groups.
    assert!(title(&links[1..]).contains(" between "));
}

/// Builds a recording that lasts until `end`, in which every fsync from second 10 onward takes
/// `sync_us`.
fn steadily_slow(member: usize, sync_us: u64, end: u64) -> Process {
    let mut process = Process::new(member, 0..=end).during(11..=end, |summary, seconds| {
        let for_us = (seconds + 1) * SECOND % sync_us;
        if for_us > 0 {
            summary.disk_wait = Some(DiskWait { operation: "sync".into(), for_us });
        }
        if for_us < SECOND {
            summary.syncs = 1;
            summary.sync_max_us = sync_us;
        }
    });

    let sync_ends_us = (10 * SECOND..=end * SECOND).step_by(sync_us as usize).skip(1);
    process
        .exact_lines
        .extend(sync_ends_us.map(|at| (at, LineKind::SlowSync { took_us: sync_us })));
    process
}

#[test]
fn consistently_slow_fsyncs_are_reported_as_one_fault() {
    for (sync_ms, count) in [(1_500, 21), (3_000, 10), (5_000, 6)] {
        let diagnosis = diagnose(&observe([steadily_slow(0, sync_ms * 1_000, 42)]));
        let [cause] = &diagnosis.causes[..] else { panic!("{:?}", diagnosis.causes) };

        assert_eq!(diagnosis.describe(cause), "the disk of m0 is slow for 32.00 s so far");
        assert!(cause.evidence.starts_with(&format!("{count} syncs took")), "{cause:?}");
    }
}

#[test]
fn stall_is_detected_on_an_already_slow_disk() {
    let mut process = steadily_slow(0, SECOND / 2, 30);
    process.lines.extend(Process::new(0, 31..=40).stalls(31..=40).lines.split_off(2));

    let causes = causes(&observe([process]));
    assert_eq!(causes[1..], ["the disk of m0 is stalled for 9.00 s so far"]);
}

#[test]
fn three_second_fsyncs_are_not_an_outage() {
    let observations = observe((0..3).map(|member| steadily_slow(member, 3 * SECOND, 40)));
    assert_eq!(outages(&observations), "no outage was seen");
}

#[test]
fn five_second_fsyncs_form_one_continuous_outage() {
    let until = |end| observe([1, 2].map(|member| steadily_slow(member, 5 * SECOND, end)));
    for end in 14..=40 {
        assert!(diagnose(&until(end)).headline().is_some(), "{end}");
    }

    assert!(diagnose(&until(40)).headline().unwrap().starts_with("Writes are hanging: "));
    let expected = "outage of 30.00 s: writes hung from 13:30 to the end, because the disk of m1 \
                    is slow, and the disk of m2 is slow";
    assert_eq!(outages(&until(40)), expected);
}

#[test]
fn startup_does_not_imply_prior_downtime() {
    let observer = Process::new(0, 0..=40).fails_to_dial(1, 10..=30);
    let start = LineKind::Start { member: id(1), term: 1, last_index: 1, commit: 1, applied: 1 };
    let mut restarted = Process::new(1, 30..=40);
    restarted.lines.insert(1, (30, start));

    let causes = causes(&observe([observer, restarted]));
    assert!(matches!(&causes[..], [cause] if cause.starts_with("m1 is unreachable")), "{causes:?}");
}

#[test]
fn two_full_disks_restrict_writes_without_losing_quorum() {
    let observations = observe([1, 2].map(|member| {
        Process::new(member, 0..=20)
            .during(10..=20, |summary, _| summary.vitals.as_mut().unwrap().disk_full = true)
    }));

    let headline = diagnose(&observations).headline().unwrap();
    assert!(headline.starts_with("Writes are restricted: "), "{headline}");
    let outage = outages(&observations);
    assert!(outage.contains("writes were restricted from 13:30"), "{outage}");
}

#[test]
fn quorum_loss_is_not_reported_while_the_commit_index_advances() {
    let headline = |commits_until: u64| {
        let leader = Process::new(0, 0..=20)
            .during(0..=20, |summary, seconds| summary.commit = seconds.min(commits_until));
        let [m1, m2] = [1, 2].map(|member| Process::new(member, 0..=20).stalls(10..=20));
        diagnose(&observe([leader, m1, m2])).headline()
    };

    assert_eq!(headline(20), None);
    assert!(headline(15).unwrap().starts_with("No quorum"));
}
