//! Checks that this build reads the files and peer messages of every release in `tests/fixtures`.
//!
//! `record` creates a release's fixtures. It saves the files together with what that release's own
//! server reports about them, and the tests require the current server to report the same.

mod features;
mod peer_messages;
mod peer_proxy;
mod record;
mod release;

use detcd_env::flight::line::{Line, translate_legacy_names};
use features::Features;
use harness::{Cluster, Run, detcdutl};
use release::{Release, start, stop};
use serde_json::Value;
use std::fs;
use std::path::{Path, PathBuf};

pub(crate) use release::unpack;

/// The directory that has a subdirectory of fixtures for each release.
pub(crate) fn fixtures() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures")
}

/// Each release's directory and features. Panics if the version in `Cargo.toml` has none.
fn releases() -> Vec<(PathBuf, Features)> {
    let version = env!("CARGO_PKG_VERSION");
    assert!(fixtures().join(version).is_dir(), "run `cargo xtask fixtures {version}`");

    let mut releases = Vec::new();
    for entry in fs::read_dir(fixtures()).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        if name.starts_with(|first: char| first.is_ascii_digit()) {
            releases.push((fixtures().join(&name), Features::of(&name)));
        }
    }
    releases
}

/// Asserts that `actual` has the `expected` values. Objects may have gained fields.
fn assert_includes(actual: &Value, expected: &Value, path: &str) {
    match expected {
        Value::Object(fields) if actual.is_object() => {
            for (name, field) in fields {
                assert_includes(&actual[name], field, &format!("{path}/{name}"));
            }
        }
        Value::Array(items) => {
            assert_eq!(actual.as_array().map(Vec::len), Some(items.len()), "length of {path}");
            for (index, item) in items.iter().enumerate() {
                assert_includes(&actual[index], item, &format!("{path}/{index}"));
            }
        }
        _ => assert_eq!(actual, expected, "{path}"),
    }
}

/// For each release, asserts that this build reads from `NAME.tar.gz` what `NAME.json` recorded.
fn assert_same_state(name: &str, read: fn(&Release, &Path, Features) -> Value) {
    for (dir, features) in releases() {
        if name == "archive" && features.archive_command.is_none() {
            continue;
        }

        let path = dir.join(format!("{name}.json"));
        let expected = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();

        let actual = read(&Release::current(), &dir.join(format!("{name}.tar.gz")), features);

        assert_includes(&actual, &expected, &path.to_string_lossy());
    }
}

#[test]
fn killed_member_recovers_the_same_state() {
    assert_same_state("killed", Release::read_data_dir);
}

#[test]
fn stopped_member_loads_the_same_state() {
    assert_same_state("stopped", Release::read_data_dir);
}

#[test]
fn restored_member_loads_the_same_state() {
    assert_same_state("restored", Release::read_data_dir);
}

#[test]
fn archive_restores_the_same_contents() {
    assert_same_state("archive", Release::read_archive);
}

#[test]
fn flight_recording_is_read_without_loss() {
    for (dir, features) in releases() {
        let path = dir.join("flight.jsonl");

        // The tools skip lines that they can't parse, so check each line as well.
        for text in fs::read_to_string(&path).unwrap().lines() {
            let line = serde_json::to_value(Line::from_text(text).expect(text)).unwrap();
            let mut recorded = serde_json::from_str(text).unwrap();
            translate_legacy_names(&mut recorded);
            assert_includes(&line, &recorded, text);
        }

        let timeline = timeline(&path);
        assert_eq!(count_restarts(&timeline), 1, "{}:\n{timeline}", path.display());
        if features.records_member_list {
            assert!(["m1", "m2"].iter().all(|name| timeline.contains(name)), "{timeline}");
        }
    }
}

#[test]
fn quorum_loss_without_a_member_list_has_a_caveat() {
    for (version, has_caveat) in [("0.1.0", true), ("0.2.0", true), ("0.5.0", false)] {
        let timeline = timeline(&fixtures().join(version).join("flight.jsonl"));
        assert_eq!(timeline.contains("this outage may be false"), has_caveat, "{timeline}");
    }
}

#[test]
fn flight_recording_spans_an_upgrade() {
    for version in ["0.4.0", "0.5.0"] {
        let mut cluster = Cluster::prepare(&Release::current().detcd, 1, &[]).unwrap();
        let dir = cluster.members[0].dir.clone();
        unpack(&fixtures().join(version).join("stopped.tar.gz"), &dir);
        let restarts = count_restarts(&timeline(&dir));
        assert!(restarts > 0, "{version}");

        start(&mut cluster);
        stop(&mut cluster, 0);

        let timeline = timeline(&dir);
        assert_eq!(count_restarts(&timeline), restarts + 1, "{version}:\n{timeline}");
    }
}

/// Counts the graceful restarts in a timeline's list of faults.
fn count_restarts(timeline: &str) -> usize {
    let faults = timeline.lines().filter(|line| line.starts_with("fault from"));
    faults.filter(|fault| fault.ends_with("it shut down and restarted")).count()
}

/// Returns the output of `detcdutl timeline`, which must skip nothing.
fn timeline(path: &Path) -> String {
    let output = detcdutl().arg("timeline").arg(path).run();
    assert!(output.status.success() && output.stderr.is_empty(), "{output}");
    output.stdout
}

#[test]
fn peer_messages_decode_to_the_same_fields() {
    let descriptors = peer_messages::descriptors();
    for (dir, _) in releases().iter().filter(|(_, features)| features.is_supported_peer) {
        let text = fs::read_to_string(dir.join("peer-messages.jsonl")).unwrap();
        assert!(!text.is_empty());

        for line in text.lines() {
            let sample: peer_messages::Sample = serde_json::from_str(line).unwrap();
            assert_includes(&sample.message.decode(&descriptors), &sample.fields, line);
        }
    }
}
