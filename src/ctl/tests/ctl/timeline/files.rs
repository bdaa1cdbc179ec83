//! Tests how the timeline commands read recordings and write their output files.

use crate::{run, start};
use harness::{Output, Run, scratch_dir};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

/// A scratch directory with the recordings `m1.jsonl` and `m2.jsonl`, removed on drop.
pub(super) struct Recordings(pub(super) PathBuf);

impl Recordings {
    pub(super) fn new() -> Recordings {
        let recordings = Recordings(scratch_dir("recordings").unwrap());
        for name in ["m1", "m2"] {
            recordings.write(&format!("{name}.jsonl"), recording(name));
        }
        recordings
    }

    /// A scratch directory with a recording at each of these relative paths.
    fn with_files(paths: &[&str]) -> Recordings {
        let recordings = Recordings(scratch_dir("recordings").unwrap());
        for path in paths {
            fs::create_dir_all(recordings.0.join(path).parent().unwrap()).unwrap();
            recordings.write(path, recording("m1"));
        }
        recordings
    }

    pub(super) fn write(&self, name: &str, contents: impl AsRef<[u8]>) {
        fs::write(self.0.join(name), contents).unwrap();
    }

    pub(super) fn timeline(&self, args: &[&str]) -> Output {
        let mut command = Command::new(env!("CARGO_BIN_EXE_detcdutl"));
        command.current_dir(&self.0).arg("timeline").args(args).run()
    }
}

impl Drop for Recordings {
    fn drop(&mut self) {
        fs::remove_dir_all(&self.0).ok();
    }
}

/// A recording in which the member `name` starts and becomes the leader.
fn recording(name: &str) -> String {
    let events = [
        format!(
            "\"segment\",\"format\":1,\"name\":\"{name}\",\"members\":1,\"heartbeat_ms\":100,\
             \"election_ms\":1000,\"started_us\":1"
        ),
        r#""start","member":"a","term":1,"last_index":3,"commit":3,"applied":3"#.to_string(),
        r#""role","role":"leader","term":2,"leader":"a""#.to_string(),
    ];
    let lines = events.iter().enumerate().map(|(second, event)| {
        format!(
            "{{\"wall_us\":170000000{second}000000,\"mono_us\":{},\"kind\":{event}}}\n",
            second * 1_000_000
        )
    });
    lines.collect()
}

pub(super) fn assert_fails(output: &Output, text: &str) {
    assert!(!output.status.success() && output.stderr.contains(text), "{output}");
}

#[test]
fn page_replaces_only_a_page() {
    let dir = Recordings::new();
    dir.write("index.html", "<!DOCTYPE html>\n<p>Someone else's page</p>\n");
    for name in ["m1.jsonl", "m2.jsonl", "index.html"] {
        let before = fs::read(dir.0.join(name)).unwrap();
        assert_fails(&dir.timeline(&["--page", name, "m2.jsonl"]), "not a timeline page");
        assert_eq!(fs::read(dir.0.join(name)).unwrap(), before);
    }

    // `mktemp` creates an empty file, and a member that has just started has one too.
    dir.write("empty", "");
    assert_fails(&dir.timeline(&["--page", "./empty", "empty", "m2.jsonl"]), "is also an input");
    for page in ["new.html", "new.html", "empty", "/dev/null"] {
        let output = dir.timeline(&["--page", page, "m2.jsonl"]);
        assert!(output.status.success(), "{output}");
    }
}

#[test]
fn fetched_timeline_replaces_only_its_own_output() {
    let cluster = start(1, &[]);
    let dir = Recordings::new();
    let timeline = |flags: &[(&str, &Path)]| {
        let flags = flags.iter().map(|(flag, path)| format!("--{flag}={}", path.display()));
        let args: Vec<String> = ["timeline".to_string()].into_iter().chain(flags).collect();
        run(&cluster.endpoints()[0], &args, "")
    };

    let page = dir.0.join("page.html");
    let saved = dir.0.join("saved.jsonl");
    assert_fails(&timeline(&[("page", &page), ("save", &page)]), "the same file");
    assert!(!page.exists());
    timeline(&[("page", &page), ("save", &saved)]).into_result().unwrap();
    timeline(&[("page", &page)]).into_result().unwrap();

    let earlier_outage = fs::read(&saved).unwrap();
    assert_fails(&timeline(&[("save", &saved)]), "exists and is not empty");
    assert!(fs::read(&saved).unwrap() == earlier_outage);

    assert_fails(&timeline(&[("page", &saved)]), "not a timeline page");
    assert_fails(&timeline(&[("save", &page)]), "exists and is not empty");
    let mut live = fs::read_dir(cluster.members[0].dir.join("flight")).unwrap();
    let live = live.next().unwrap().unwrap().path();
    assert_fails(&timeline(&[("save", &live)]), "exists and is not empty");
}

#[test]
fn byte_order_mark_and_utf16_do_not_change_the_timeline() {
    let dir = Recordings::new();
    let expected = dir.timeline(&["m1.jsonl"]);
    assert!(expected.status.success() && expected.stderr.is_empty(), "{expected}");

    let marked = format!("\u{feff}{}\r\n", recording("m1").replace('\n', "\r\n"));
    let utf16: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for contents in [marked.into_bytes(), utf16] {
        dir.write("m1.jsonl", contents);
        assert_eq!(dir.timeline(&["m1.jsonl"]).combined(), expected.stdout);
    }
}

#[test]
fn unreadable_lines_are_reported() {
    let dir = Recordings::new();
    let intact = dir.timeline(&["m1.jsonl"]).stdout;

    // The lines after a damaged header must not be attributed to the previous member.
    let second = recording("m2").replace("\"term\":2", "\"term\":9");
    dir.write("m1.jsonl", format!("{}#{second}", recording("m1")));
    let output = dir.timeline(&["m1.jsonl"]);
    assert!(
        output.stderr.contains("m1.jsonl: skipped 3 unreadable lines, the first at line 4"),
        "{output}"
    );
    assert_eq!(output.stdout, intact);
}

#[test]
fn recording_that_is_left_out_is_reported() {
    // Each case is a file that is read, one that is not, and the entry that the warning names.
    let cases = [
        ("m1.jsonl", "m2.jsonl.1", "m2.jsonl.1"),
        ("m1.jsonl", "m2/flight/1.jsonl", "m2"),
        ("flight/1.jsonl", "m2.jsonl", "m2.jsonl"),
        ("m1/flight/1.jsonl", "m1/flight/2.jsonl.gz", "m1/flight/2.jsonl.gz"),
        ("m1/flight/1.jsonl", "m1/flight.old/1.jsonl", "m1/flight.old"),
        ("m1/flight/1.jsonl", "m2/data/flight/1.jsonl", "m2"),
        ("m1/flight/1.jsonl", "m2.txt", "m2.txt"),
    ];
    for (read, left_out, named) in cases {
        let dir = Recordings::with_files(&[read, left_out]);

        let output = dir.timeline(&["."]);
        assert!(output.status.success(), "{left_out}: {output}");
        assert!(output.stderr.contains(&format!("./{named}: skipped")), "{left_out}: {output}");
    }
}

#[test]
fn logs_data_files_and_other_arguments_cause_no_warning() {
    let dir =
        Recordings::with_files(&["m1/flight/1.jsonl", "m1/member/wal/1", "m1/lock", "m2.txt"]);
    dir.write("m1.log", "");

    let output = dir.timeline(&[".", "m2.txt"]);
    assert!(output.status.success() && output.stderr.is_empty(), "{output}");
}

#[test]
fn data_directory_without_a_member_causes_no_warning() {
    let dir = Recordings::with_files(&["flight/1.jsonl", "set-aside/member-1/member/wal/1"]);
    dir.write("lock", "");

    let output = dir.timeline(&["."]);
    assert!(output.status.success() && output.stderr.is_empty(), "{output}");
}

#[test]
fn renamed_recording_is_reported_if_there_is_no_other() {
    for name in ["outage.log", "outage.txt"] {
        let output = Recordings::with_files(&[name]).timeline(&["."]);

        assert_fails(&output, "contains no flight recording");
        assert_fails(&output, &format!("./{name}: skipped; if it holds a recording"));
    }
}

#[test]
fn member_restarted_with_another_name_counts_once() {
    let dir = Recordings::new();
    assert!(dir.timeline(&["."]).stdout.contains("recordings of m1, m2\n"));

    let later = recording("m2").replace(":170000000", ":170000001");
    dir.write("m2.jsonl", later.replace("\"started_us\":1", "\"started_us\":2"));

    let output = dir.timeline(&["."]);
    assert!(output.stdout.contains("recordings of m2\n"), "{output}");
    assert!(!output.stdout.contains("STILL OPEN"), "{output}");
}

#[test]
fn oversized_recording_is_rejected_without_being_read() {
    let dir = Recordings::new();
    File::options().write(true).open(dir.0.join("m1.jsonl")).unwrap().set_len(3 << 30).unwrap();

    let mut command = Command::new("sh");
    command.args(["-c", "ulimit -d 1048576; exec \"$@\"", "sh", env!("CARGO_BIN_EXE_detcdutl")]);
    assert_fails(&command.arg("timeline").arg(&dir.0).run(), "exceed the limit of");
}

#[test]
fn names_of_members_and_files_cannot_inject_terminal_escapes() {
    let dir = Recordings::new();
    dir.write("m1.jsonl", recording("m\\u001b[2J\\u009b"));
    dir.write("\u{1b}[2J.jsonl", "");

    let output = dir.timeline(&["."]);
    assert!(output.status.success(), "{output}");
    assert!(!output.combined().contains(['\u{1b}', '\u{9b}']), "{:?}", output.combined());
}
