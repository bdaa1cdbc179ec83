//! Checks what the text says about particular outages and layouts of files.

use super::corpus::{self, Case};
use super::wrappers::gzip;
use crate::diagnosis::CauseKind;
use crate::{Input, InputError, render_text};
use detcd_env::RealDisk;
use futures::executor::block_on;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

/// The report on the logs of these members, by their numbers, within a period of the recording.
fn report(name: &str, members: &[usize], seconds: std::ops::Range<u64>) -> String {
    let case = Case::load(name);
    let window = case.truth.at(seconds.start * 1_000)..case.truth.at(seconds.end * 1_000);
    let clusters = case.analyze(|one, at| members.contains(&(one + 1)) && window.contains(&at));
    clusters.iter().map(|logs| render_text(&logs.timeline)).collect()
}

pub(super) fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.replace("\n  ", " ").contains(part), "{part:?} is not in:\n{text}");
    }
}

fn read(path: &Path) -> Result<String, InputError> {
    let disk = RealDisk::blocking();
    let input = block_on(Input::read(&disk, File::open, &[path.to_path_buf()], |_| {}))?;
    Ok(input.into_timelines().iter().map(render_text).collect())
}

/// The report on a new directory with these files.
pub(super) fn read_files(test: &str, files: &[(String, Vec<u8>)]) -> Result<String, InputError> {
    let dir = std::env::temp_dir().join(format!("detcd-{test}-{}", std::process::id()));
    for (name, contents) in files {
        fs::create_dir_all(dir.join(name).parent().unwrap()).unwrap();
        fs::write(dir.join(name), contents).unwrap();
    }
    let text = read(&dir);
    fs::remove_dir_all(dir).unwrap();
    text
}

/// The logs of a recording, under the names that `name_of` gives each member's number.
fn files(case: &str, name_of: impl Fn(usize) -> String) -> Vec<(String, Vec<u8>)> {
    let texts = Case::load(case).texts.into_iter().zip(1..);
    texts.map(|(text, number)| (name_of(number), text.into_bytes())).collect()
}

#[test]
fn tutorial_shows_the_output_for_its_sample() {
    let root = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../..");
    let tutorial = fs::read_to_string(root.join("docs/tutorials/etcd-outage.md")).unwrap();
    let (_, session) = tutorial.split_once("$ detcdutl timeline ").unwrap();
    let (sample, rest) = session.split_once('\n').unwrap();
    let (shown, _) = rest.split_once("```").unwrap();
    let (start, end) = shown.split_once("...\n").unwrap();

    let output = read(&root.join(sample)).unwrap();
    assert!(output.starts_with(start) && output.ends_with(end), "{output}");
}

#[test]
fn citations_name_the_supporting_lines() {
    let text = read(&corpus::directory().join("full-disk-3.6")).unwrap();
    let fault = text.lines().find(|line| line.contains("over: etcd-1 is down")).unwrap();
    let (_, cited) = fault.split_once("[etcd-1.log:").unwrap();
    let number: usize = cited.split(',').next().unwrap().parse().unwrap();

    let case = Case::load("full-disk-3.6");
    assert_has(case.texts[0].lines().nth(number - 1).unwrap(), &["no space left on device"]);
}

#[test]
fn stated_causes_are_quoted() {
    let cases = [
        ("expired-certificates-3.5", "certificate has expired or is not yet valid"),
        ("expired-certificates-3.7", "because connections are rejected"),
        ("full-disk-3.6", "no space left on device"),
        ("corrupt-wal-3.5", "a later start failed with \"discovery failed: walpb: crc mismatch\""),
        ("failed-restart-3.7", "bind: cannot assign requested address"),
        ("quota-alarm-3.7", "because the NOSPACE alarm is active"),
    ];
    for (name, expected) in cases {
        assert_has(&read(&corpus::directory().join(name)).unwrap(), &[expected]);
    }
}

#[test]
fn member_that_died_before_the_logs_does_not_recover_with_another() {
    let text = report("dead-member-and-restart-3.6", &[1, 3], 20..99);
    let faults = Vec::from_iter(text.lines().filter(|line| line.starts_with("fault from")));
    let dead = Vec::from_iter(faults.iter().filter(|fault| fault.contains("is unreachable")));

    assert_eq!(dead.len(), 1, "{text}");
    assert_has(dead[0], &["with no recovery logged", "connection refused"]);
}

#[test]
fn fault_is_not_over_if_the_logs_end_during_it() {
    for name in ["full-partition-3.5", "cut-off-leader-3.7", "quota-alarm-3.7"] {
        let text = report(name, &[1, 2, 3], 0..25);
        assert!(text.contains("no recovery logged") && !text.contains(", over:"), "{text}");
    }
}

#[test]
fn log_of_an_isolated_member_blames_no_peer() {
    let text = report("cut-off-leader-3.7", &[3], 0..99);
    assert_has(&text, &["etcd-3 has no leader", "it stepped down", "the others may have had one"]);

    let logs = Case::load("cut-off-leader-3.7").analyze(|member, _| member == 2).remove(0);
    let [cause] = &logs.diagnosis.causes[..] else { panic!("{text}") };
    assert_eq!(cause.kind, CauseKind::Unreachable { is_refused: false });
    assert_eq!(logs.diagnosis.member_list.names[cause.members[0]], "etcd-3");
    assert_has(&logs.guesses()[0], &["only etcd-3 is isolated"]);
}

#[test]
fn second_server_that_fails_to_start_is_no_fault() {
    let mut files = files("leader-transfer-3.6", |number| format!("{number}.log"));
    let ts = detcd_env::utc(Case::load("leader-transfer-3.6").truth.at(3_000));
    let line = |level: &str, message: &str| {
        format!(
            r#"{{"level":"{level}","ts":"{ts}","caller":"etcdmain/etcd.go:1","msg":"{message}"}}"#
        )
    };
    let lines = [line("info", "Running: "), line("fatal", "discovery failed")].join("\n");
    let log = String::from_utf8(files[0].1.clone()).unwrap();
    let later = log.lines().find(|line| line.split("\"ts\":\"").nth(1) > Some(&ts)).unwrap();
    files[0].1 = log.replacen(later, &format!("{lines}\n{later}"), 1).into_bytes();

    let text = read_files("second-server", &files).unwrap();
    assert!(!text.contains("fault from"), "{text}");
}

#[test]
fn pod_directories_with_rotated_and_foreign_files_are_read() {
    let pod = |number| format!("pods/kube-system_etcd-{number}_4f/etcd/0.log");
    let mut all = vec![("pods/default_web_1/web/0.log".to_string(), b"GET /\n".to_vec())];
    for (name, text) in files("killed-followers-3.7", pod) {
        let current = text[..text.len() - 1].iter().rposition(|byte| *byte == b'\n').unwrap() + 1;
        all.push((format!("{name}.20270109-160000.gz"), gzip(&text[..current])));
        let noise = format!("{}\n", "-".repeat(1 << 10)).repeat(1 << 10);
        all.push((name, [noise.as_bytes(), &text[current..]].concat()));
    }

    let text = read_files("pods", &all).unwrap();
    assert_has(
        &text,
        &["members: 3\n", "etcd-1 is down, and etcd-3 is down", "_4f/etcd/0.log.2027"],
    );
}

#[test]
fn member_is_named_after_its_directory() {
    let mut files = files("slow-leader-3.7", |number| format!("node{number}/etcd.log"));
    for (_, text) in &mut files {
        *text = String::from_utf8_lossy(text).replace("\"name\":", "\"other\":").into_bytes();
    }
    assert_has(&read_files("directories", &files).unwrap(), &["the disk of node2 is slow"]);
}

#[test]
fn unreadable_log_makes_the_verdict_incomplete() {
    let quiet = files("failed-link-3.6", |number| format!("{number}.log")).remove(1);
    let compressed = gzip(&quiet.1);
    let capnslog = "2020-03-01 14:30:00.123456 W | rafthttp: lost the TCP streaming connection\n";
    let cases = [
        ("old.gz", compressed[..compressed.len() / 2].to_vec(), "old.gz: "),
        ("old.zst", b"\x28\xb5\x2f\xfd".to_vec(), "the zstd format is not read"),
        ("old.log", capnslog.into(), "text format of etcd 3.4"),
        ("1/2/3/4/5/6/7/8/etcd.log", quiet.1.clone(), "only 8 levels"),
    ];
    for (name, contents, reason) in cases {
        let unreadable = (name.to_string(), contents);
        let text = read_files("unreadable", &[quiet.clone(), unreadable.clone()]).unwrap();
        assert_has(&text, &["INCOMPLETE", reason]);
        assert!(!text.contains("no outage"), "{text}");
        assert_has(&read_files("unreadable", &[unreadable]).unwrap_err().to_string(), &[reason]);
    }
}

#[test]
fn two_clusters_are_reported_separately() {
    let mut all = files("killed-followers-3.7", |number| format!("main/{number}.log"));
    all.extend(files("quota-alarm-3.5", |number| format!("events/{number}.log")));

    let text = read_files("clusters", &all).unwrap();
    let [_, events, main] = text.split("# etcd logs of").collect::<Vec<_>>()[..] else {
        panic!("{text}")
    };
    assert!(events.contains("NOSPACE") && !events.contains("is down"), "{text}");
    assert!(main.contains("is down") && !main.contains("NOSPACE"), "{text}");
}
