//! Checks the report on short synthetic logs, for situations that the corpus lacks.

use super::examples::{assert_has, read_files};
use super::wrappers::gzip;
use crate::periods::SECOND;

const START_US: u64 = 1_800_000_000 * SECOND;
const SERVER: &str = "etcdserver/server.go:1";

/// An info line. `fields` are further JSON members, each with a leading comma.
fn line(second: u64, caller: &str, message: &str, fields: &str) -> String {
    let ts = detcd_env::utc(START_US + second * SECOND);
    format!(r#"{{"level":"info","ts":"{ts}","caller":"{caller}","msg":"{message}"{fields}}}"#)
}

fn raft(second: u64, message: &str) -> String {
    line(second, "v3@v3.7.0/raft.go:1", message, r#","logger":"raft""#)
}

/// The line with which a member learns that `a1` leads.
fn elected(second: u64, id: &str) -> String {
    raft(second, &format!("raft.node: {id} elected leader a1 at term 2"))
}

fn routine(second: u64) -> String {
    line(second, "mvcc/index.go:1", "compact tree index", "")
}

/// The report on files with these names and lines.
fn report(test: &str, logs: &[(&str, &[String])]) -> String {
    let files = logs.iter().map(|(name, lines)| (name.to_string(), lines.join("\n").into_bytes()));
    read_files(test, &Vec::from_iter(files)).unwrap()
}

#[test]
fn removal_of_a_member_is_no_fault() {
    let canceled = r#","peer-id":"b2","error":"failed to read b2 (context canceled)""#;
    let inactive = line(10, SERVER, "peer became inactive (message send to peer failed)", canceled);
    let remaining = [elected(0, "a1"), inactive, routine(30)];
    let error = r#","error":"the member has been permanently removed from the cluster""#;
    let removed = [elected(0, "b2"), line(10, SERVER, "server error", error)];

    let text = report("removal", &[("a.log", &remaining)]);
    assert!(!text.contains("fault from"), "{text}");
    let text = report("removal", &[("a.log", &remaining), ("b.log", &removed)]);
    assert!(!text.contains("fault from"), "{text}");
    assert_has(&text, &["was removed from the cluster"]);
}

#[test]
fn outage_does_not_extend_across_a_gap_in_the_logs() {
    const DAY: u64 = 24 * 3_600;

    let mut old = vec![elected(0, "b2")];
    for second in 10..=20 {
        old.push(raft(second, "b2 became pre-candidate at term 2"));
        old.push(raft(second, "b2 [logterm: 2, index: 9] sent MsgPreVote request to a1 at term 2"));
    }
    let peer = [elected(0, "a1"), routine(DAY)];

    for new in [routine(DAY), elected(DAY, "b2")] {
        let logs = [("b.log.2", &old[..]), ("b.log", &[new]), ("a.log", &peer)];
        for count in [2, 3] {
            let text = report("gap", &logs[..count]);
            assert_has(&text, &["lost their leader: b for 10.00 s"]);
            assert!(!text.contains(" h "), "{text}");
        }
    }
}

#[test]
fn damaged_lines_make_the_verdict_incomplete_except_at_the_ends() {
    let whole = [elected(0, "a1"), routine(9)];
    let event = raft(5, "a1 became follower at term 2");
    let ts = format!("\"{}\"", detcd_env::utc(START_US + 5 * SECOND));
    for damaged in [&event[..40], &event[..event.len() - 1], &event.replace(&ts, "5.5")] {
        let inside = [&whole[0], damaged, &whole[1]].map(String::from);
        let text = report("damaged", &[("a.log", &inside)]);
        assert_has(&text, &["INCOMPLETE", "1 unreadable line, the first at line 2", "leads term"]);

        let only = [damaged; 3].map(String::from);
        let text = report("damaged", &[("a.log", &whole), ("a.log.1", &only)]);
        assert_has(&text, &["INCOMPLETE", "a.log.1: "]);

        let ends = [damaged, &whole[0], &whole[1], damaged].map(String::from);
        assert_has(&report("damaged", &[("a.log", &ends)]), &["no outage was seen"]);
    }

    let foreign = line(5, "controller/main.go:1", "reconciled", "").replace('}', "");
    let mixed = [&whole[0], &foreign, &whole[1]].map(String::from);
    assert_has(&report("damaged", &[("a.log", &mixed)]), &["no outage was seen"]);
}

#[test]
fn archives_are_rejected_even_inside_gzip() {
    let log = format!("\n{}\n", elected(0, "a1"));
    let tar = [&[0; 257][..], b"ustar\0", &[0; 249], log.as_bytes()].concat();
    let cases = [(gzip(&tar), "tar"), (tar, "tar"), (gzip(&gzip(log.as_bytes())), "nested gzip")];
    for (contents, format) in cases {
        let error = read_files("archive", &[("logs".to_string(), contents)]).unwrap_err();
        assert_has(&error.to_string(), &[&format!("the {format} format is not read")]);
    }
}

#[test]
fn raft_panic_is_a_fatal_error() {
    let named = raft(5, "commit index is out of range");
    let unnamed = line(5, "raft/log.go:1", "commit index is out of range", "");
    for panic in [named, unnamed] {
        let text =
            report("panic", &[("a.log", &[elected(0, "a1"), panic.replace("info", "panic")])]);
        assert_has(&text, &["a is down", "it failed with \"commit index is out of range\""]);
    }
}

#[test]
fn crash_loop_without_an_id_is_one_member() {
    let attempt = |second: u64, name: &str| {
        let start =
            line(second, SERVER, "starting an etcd server", &format!(r#","name":"{name}""#));
        [start, line(second + 1, SERVER, "cannot open the WAL", "").replace("info", "fatal")]
    };
    let log = Vec::from_iter((0..70).flat_map(|count| attempt(5 * count, "one")));
    let text = report("loop", &[("a.log.1", &log[..10]), ("a.log", &log[10..])]);
    assert_has(&text, &["members: 1\n", "one is down"]);
    assert_eq!(text.matches("fault from").count(), 1, "{text}");

    // Another name, or lines about the same time, show another member.
    let renamed = [attempt(0, "one"), attempt(5, "two")].concat();
    let concurrent = [0, 9, 1, 8].map(routine);
    for log in [&renamed[..], &concurrent] {
        assert_has(&report("loop", &[("a.log", log)]), &["members: 2\n"]);
    }
}

#[test]
fn log_that_begins_during_startup_shows_no_restart() {
    let early = line(0, "embed/etcd.go:1", "configuring client listeners", "");
    let text =
        report("startup", &[("a.log", &[early, line(1, SERVER, "starting an etcd server", "")])]);
    assert_has(&text, &["members: 1\n"]);
    assert!(!text.contains("fault from"), "{text}");
}

#[test]
fn log_without_its_own_id_shows_the_faults_of_peers() {
    let refused = r#","remote-peer-id":"b2","error":"connection refused""#;
    let log = [0, 5, 10].map(|at| line(at, SERVER, "prober detected unhealthy status", refused));
    assert_has(&report("anonymous", &[("a.log", &log)]), &["b2 is unreachable", "10.00 s"]);
}

#[test]
fn shutdown_is_reported_from_its_first_line_alone() {
    let signal = line(5, "osutil/interrupt_unix.go:1", "received signal; shutting down", "");
    for first in [signal, line(5, "embed/etcd.go:1", "closing etcd server", "")] {
        let stopped = [elected(0, "a1"), first.clone(), routine(6)];
        let from = format!("fault from {}", detcd_env::utc(START_US + 6 * SECOND));
        assert_has(&report("signal", &[("a.log", &stopped)]), &[&from, "it logged a shutdown"]);

        // A process that logs much later is another one, whose startup is missing.
        let text = report("signal", &[("a.log", &[elected(0, "a1"), first, routine(900)])]);
        assert!(!text.contains("fault from"), "{text}");
    }
}
