//! Tests `detcdutl timeline` on the logs of real three-member etcd clusters.
//!
//! The fixtures omit most lines that the timeline ignores. Except for `majority-killed-3.5`, they
//! begin after startup. The members log in three different time zones.

use super::files::{Recordings, assert_fails};
use std::fs;

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../timeline/testdata/etcd");
const KILLED: &str = "majority-killed-3.5";

fn log(case: &str, member: usize) -> String {
    fs::read_to_string(format!("{FIXTURES}/{case}/etcd-{member}.log")).unwrap()
}

/// Returns the output for these files, which are named like the fixtures.
fn timeline_of(logs: &[(usize, String)]) -> String {
    let dir = Recordings::new();
    let mut names = Vec::new();
    for (member, text) in logs {
        names.push(format!("etcd-{member}.log"));
        dir.write(&names[names.len() - 1], text);
    }

    let output = dir.timeline(&Vec::from_iter(names.iter().map(String::as_str)));
    assert!(output.status.success(), "{output}");
    without_citations(&output.combined())
}

/// Also joins wrapped lines, since their breaks depend on the citations.
fn without_citations(text: &str) -> String {
    let text = text.replace("\n  ", " ");
    let parts = text.split(" [").map(|part| part.split_once(']').map_or(part, |(_, rest)| rest));
    parts.collect()
}

fn timeline(case: &str, members: &[usize]) -> String {
    timeline_of(&Vec::from_iter(members.iter().map(|member| (*member, log(case, *member)))))
}

/// Checks that the text has all `parts`, wherever its lines wrap.
fn assert_has(text: &str, parts: &[&str]) {
    let unwrapped = text.replace("\n  ", " ");
    for part in parts {
        assert!(unwrapped.contains(part), "{part:?} is not in:\n{text}");
    }
}

fn fault_count(text: &str) -> usize {
    text.matches("\nfault from ").count()
}

fn prefixed(text: &str, prefix: &str) -> String {
    text.lines().map(|line| format!("{prefix}{line}\n")).collect()
}

#[test]
fn killed_majority_is_down_from_when_its_peers_noticed() {
    let text = timeline(KILLED, &[1, 2, 3]);
    assert_eq!(fault_count(&text), 2, "{text}");
    let expected = [
        "heartbeat, election: 100 ms, 1000 ms",
        "over: etcd-1 is down for 20.05 s: it restarted without logging a shutdown",
        "no leader for at least 16.69 s from 2027-01-05T17:15:04.278498Z",
        "because etcd-2 is down, and etcd-1 is down",
    ];
    assert_has(&text, &expected);
}

#[test]
fn stopped_majority_is_down_from_its_shutdown() {
    let text = timeline("majority-stopped-3.7", &[1, 2, 3]);
    assert_eq!(fault_count(&text), 2, "{text}");
    assert_has(&text, &["it logged a shutdown", "outage of at least 15.31 s"]);
    // 3.7 lists the members in hexadecimal, and 3.5 in decimal.
    assert_has(&text, &["members: 3\n"]);
}

#[test]
fn partition_is_found_in_logs_that_begin_after_startup() {
    let text = timeline("partition-3.7", &[1, 2, 3]);
    assert_eq!(fault_count(&text), 1, "{text}");
    let expected = [
        "heartbeat, election: unknown",
        "etcd-1 leads term 2",
        "no leader for at least 14.57 s",
        "because the network is partitioned into {etcd-1}, {etcd-2} and {etcd-3}",
    ];
    assert_has(&text, &expected);
}

#[test]
fn partition_is_found_without_reports_of_inactive_peers() {
    assert!(!log("isolated-leader-3.5", 1).contains("inactive"));
    let text = timeline("isolated-leader-3.5", &[1, 2, 3]);
    let expected = [
        "messages are lost between etcd-1 and each of etcd-2, etcd-3",
        "lost their leader: etcd-1 for 24.90 s",
        "because a majority lost contact with the leader",
    ];
    assert_has(&text, &expected);
}

#[test]
fn slow_disks_are_found_in_logs_without_member_ids() {
    let text = timeline("slow-disks-3.5", &[1, 2, 3]);
    assert_has(&text, &["outage of at least 14.80 s: writes hung", "No member ID is logged"]);
    assert!(!text.contains("paused"), "{text}");
}

#[test]
fn stalled_disks_are_not_a_partition() {
    let text = timeline("stalled-disks-3.7", &[1, 2, 3]);
    assert_eq!(fault_count(&text), 2, "{text}");
    assert_has(&text, &["outage of at least 11.94 s", "etcd-3 for 10.30 s", "the disk of etcd-2"]);
}

#[test]
fn late_heartbeats_without_slow_fsyncs_are_a_pause() {
    assert_has(
        &timeline("paused-leader-3.5", &[1, 2, 3]),
        &["because the leader etcd-1 is paused"],
    );
}

#[test]
fn followers_that_stay_silent_without_a_leader_are_paused() {
    let text = timeline("paused-followers-3.7", &[1, 2, 3]);
    assert_eq!(fault_count(&text), 2, "{text}");
    assert_has(&text, &["etcd-2 is paused", "etcd-3 is paused"]);
}

#[test]
fn member_without_a_log_is_only_unreachable() {
    let expected = ["There is no log for 3ebc01", "3ebc01 is unreachable", "etcd-2 is down"];
    assert_has(&timeline(KILLED, &[2, 3]), &expected);
}

#[test]
fn minority_of_the_logs_proves_no_cluster_outage() {
    let isolated = timeline("isolated-leader-3.5", &[1]);
    assert_has(&isolated, &["etcd-1 reached no majority; the others may have had one"]);
    assert!(!isolated.contains("\nno leader for"), "{isolated}");

    // Only the isolated member lost contact with the one whose log is missing.
    let with_peer = timeline("isolated-leader-3.5", &[1, 2]);
    assert!(!with_peer.contains("unreachable") && !with_peer.contains("outage of at least 2"));
    assert_has(&timeline("slow-disks-3.5", &[1]), &["no outage was seen", "may have more members"]);
}

#[test]
fn output_of_journalctl_kubectl_and_docker_gives_the_same_timeline() {
    let expected = timeline(KILLED, &[1, 2, 3]);
    let formats: [fn(&str) -> String; 5] = [
        |log| format!("Starting etcd...\n{}", log.replace("}\n", "}\netcd.service: {failed}\n")),
        |log| prefixed(log, "2027-01-05T17:15:03.123456789Z "),
        |log| prefixed(log, "[pod/other/etcd] 2027-01-05T17:15:03.123456789Z "),
        |log| format!("\u{feff}{}", log.replace('\n', "\r\n")),
        // The output of `kubectl logs --previous` was appended, and then everything again.
        |log| {
            let restart = log.rfind("starting an etcd server").unwrap();
            let (previous, current) = log.split_at(log[..restart].rfind('{').unwrap());
            [current, previous, log].concat()
        },
    ];
    for format in formats {
        let logs = [1, 2, 3].map(|member| (member, format(&log(KILLED, member))));
        assert_eq!(timeline_of(&logs), expected);
    }
}

#[test]
fn members_in_one_file_are_separated_or_rejected() {
    let concatenated = [1, 2, 3].map(|member| log(KILLED, member)).concat();
    assert_eq!(timeline_of(&[(0, concatenated)]), timeline(KILLED, &[1, 2, 3]));

    let case = "partition-3.7";
    let logs = [1, 2, 3].map(|one| prefixed(&log(case, one), &format!("[pod/etcd-{one}/etcd] ")));
    let mut lines = Vec::from_iter(logs.iter().flat_map(|log| log.split_inclusive('\n')));
    // The time zones differ in the hours only.
    lines.sort_by_key(|line| line.split_once("\"ts\":\"").unwrap().1[14..26].to_string());
    assert_eq!(timeline_of(&[(0, lines.concat())]), timeline(case, &[1, 2, 3]));

    let dir = Recordings::new();
    dir.write("all", String::from_iter(lines.iter().map(|line| line.split_once("] ").unwrap().1)));
    assert_fails(&dir.timeline(&["all"]), "all: the lines of several members are mixed");
}

#[test]
fn unusable_input_is_rejected_with_its_cause() {
    let dir = Recordings::new();
    dir.write("etcd", log(KILLED, 1));
    dir.write("console", "2027-01-05T17:16:32.100192Z\twarn\tembed/config.go:956\tRunning\n");
    dir.write("detcd", log(KILLED, 2).replace(".go:", ".rs:"));
    dir.write("text", "-- No entries --\n");

    assert_fails(&dir.timeline(&["console"]), "console: this log is in console format");
    assert_fails(&dir.timeline(&["detcd"]), "detcd: this is a log of detcd");
    assert_fails(&dir.timeline(&["etcd", "m1.jsonl"]), "m1.jsonl holds a detcd flight recording");
    assert_fails(&dir.timeline(&["etcd", "missing"]), "missing: No such file");
    assert_fails(&dir.timeline(&["text"]), "no JSON log lines of etcd");
}

#[test]
fn unreadable_log_fails_after_the_rest_is_shown() {
    let dir = Recordings::new();
    dir.write("etcd", log(KILLED, 3));
    dir.write("etcd.gz", b"\x1f\x8b\x08");

    let output = dir.timeline(&["etcd", "etcd.gz"]);
    assert_fails(&output, "the timeline is incomplete: etcd.gz: ");
    assert_has(&output.stdout, &["INCOMPLETE", "outage of at least", "[etcd:"]);
}

#[test]
fn restored_cluster_is_reported_separately_but_gets_no_page() {
    let dir = Recordings::new();
    dir.write("etcd", log(KILLED, 1));
    dir.write("restored", log(KILLED, 2).replace("cd11e86392339c47", "abc"));

    let output = dir.timeline(&["etcd", "restored"]);
    assert!(output.status.success(), "{output}");
    assert_has(&output.stdout, &["# etcd logs of etcd-1\n", "# etcd logs of etcd-2\n"]);
    assert_fails(&dir.timeline(&["etcd", "restored", "--page=page.html"]), "from 2 clusters");
}

#[test]
fn cut_last_line_is_reported() {
    let text = timeline_of(&[(3, log(KILLED, 3) + r#"{"level":"info","ts":"2027"#)]);
    assert_has(&text, &["Warning: etcd-3.log: skipped 1 unreadable line", "outage of at least"]);
}

#[test]
fn clock_skew_is_reported() {
    let behind = log("partition-3.7", 3).replace("T12:15:", "T12:14:");
    let text = timeline_of(&[(2, log("partition-3.7", 2)), (3, behind)]);
    assert_has(&text, &["clocks differ by at least 59.99 s"]);
}

#[test]
fn text_from_a_log_stays_text() {
    let dir = Recordings::new();
    let name = r#""name":"</script><img src=x>\u001b[2J\n""#;
    dir.write("etcd", log(KILLED, 1).replace(r#""name":"etcd-1""#, name));

    let output = dir.timeline(&["etcd", "--page", "page.html"]);
    assert_has(&output.stdout, &["# etcd logs of </script><img src=x>?[2J?\n"]);
    assert!(!fs::read_to_string(dir.0.join("page.html")).unwrap().contains("<img"));
}
