//! `detcdutl salvage --backup` converts the data of a cluster that has finished a `--follow`
//! migration, and rejects any other phase. `testdata/README.md` describes the fixtures.

use crate::durability::releases::unpack;
use crate::durability::versions::all_files;
use bytes::Bytes;
use detcd_storage::manifest::Manifest;
use harness::{Cluster, Output, Run, detcdutl, http};
use serde_json::{Value, json};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(60);

fn testdata(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/server/durability/followed/testdata")
        .join(name)
}

/// A stopped member whose data directory is a fixture.
struct OldMember {
    cluster: Cluster,
    dir: PathBuf,
    backup: PathBuf,
}

impl OldMember {
    fn new(fixture: &str) -> OldMember {
        let cluster = Cluster::prepare(Path::new(env!("CARGO_BIN_EXE_detcd")), 1, &[]).unwrap();
        let dir = cluster.members[0].dir.clone();
        unpack(&testdata(&format!("{fixture}.tar.gz")), &dir);
        OldMember { cluster, backup: dir.with_file_name("converted.db"), dir }
    }

    /// The checkpoint files with this extension, in the order of their names.
    fn checkpoint_files(&self, extension: &str) -> Vec<PathBuf> {
        let mut paths = Vec::from_iter(all_files(&self.dir.join("member/runs")).into_keys());
        paths.retain(|path| path.extension().is_some_and(|own| own == extension));
        assert_eq!(paths.len(), 2, "{paths:?}");
        paths
    }

    fn wal_segment(&self) -> PathBuf {
        self.dir.join("member/wal/0000000000000000-0000000000000001.wal")
    }

    /// Runs the conversion, and checks that it leaves the directory unchanged.
    fn convert(&self) -> Output {
        let before = all_files(&self.dir);
        let mut salvage = detcdutl();
        salvage.args(["salvage", "--data-dir"]).arg(&self.dir).arg("--backup").arg(&self.backup);
        let output = salvage.run();

        assert!(all_files(&self.dir) == before, "the directory has changed");
        output
    }
}

fn flip_byte(path: &Path, offset: usize) {
    let mut bytes = fs::read(path).unwrap();
    bytes[offset] ^= 0xff;
    fs::write(path, bytes).unwrap();
}

fn assert_names_damage(output: &Output, path: &Path) {
    let name = path.file_name().unwrap().to_str().unwrap();
    let mut lines = output.stdout.lines();
    assert!(lines.any(|line| line.starts_with("damage") && line.contains(name)), "{output}");
}

/// Restores a backup on three members, and starts them.
fn restore(backup: &Path) -> Cluster {
    let cluster = Cluster::prepare(Path::new(env!("CARGO_BIN_EXE_detcd")), 3, &[]).unwrap();
    let all = cluster.members.iter().map(|member| format!("{}={}", member.name, member.peer_url));
    let all = all.collect::<Vec<_>>().join(",");

    for member in &cluster.members {
        detcdutl()
            .args(["snapshot", "restore", "--name", &member.name, "--initial-cluster", &all])
            .args(["--initial-advertise-peer-urls", &member.peer_url, "--data-dir"])
            .arg(&member.dir)
            .arg(backup)
            .run_ok();
    }
    cluster.start_all().unwrap()
}

/// Sends a request to the JSON gateway, and returns the response.
fn post(url: &str, token: &str, rpc: &str, body: &Value) -> Value {
    let mut request = http::Request::post(url, &format!("/v3/{rpc}")).body(body.to_string());
    if !token.is_empty() {
        request = request.header("Authorization", token);
    }
    serde_json::from_str(&request.send().unwrap().body).unwrap()
}

fn log_in(url: &str, name: &str, password: &str) -> String {
    let response = post(url, "", "auth/authenticate", &json!({"name": name, "password": password}));
    response["token"].as_str().unwrap_or_else(|| panic!("{name}: {response}")).to_string()
}

#[test]
fn finished_migration_keeps_its_history_leases_and_users() {
    let old = OldMember::new("finished");

    let output = old.convert();

    assert!(output.stdout.contains("4 keys at revision 13, with their history"), "{output}");
    assert!(output.stdout.contains("Of the files that include the history"), "{output}");
    let cluster = restore(&old.backup);
    let recorded = fs::read_to_string(testdata("finished.jsonl")).unwrap();
    assert!(recorded.contains("hashkv") && recorded.contains("timetolive"));
    for member in &cluster.members {
        let url = &member.client_url;
        let token = log_in(url, "root", "secret");
        for line in recorded.lines() {
            let mut call: Value = serde_json::from_str(line).unwrap();
            // The restored cluster has jumped past the revision at which the hash was recorded.
            if call["rpc"] == "maintenance/hashkv" {
                call["request"]["revision"] = call["response"]["hash_revision"].clone();
            }
            let response = post(url, &token, call["rpc"].as_str().unwrap(), &call["request"]);
            for (field, expected) in call["response"].as_object().unwrap() {
                assert_eq!(&response[field], expected, "{field} in {line}: got {response}");
            }
        }
    }

    // One user was created in etcd, and the other after the last checkpoint.
    let url = &cluster.members[0].client_url;
    log_in(url, "alice", "alice-secret");
    log_in(url, "bob", "bob-secret");
    let put = post(url, &log_in(url, "root", "secret"), "kv/put", &json!({"key": "AQ=="}));
    let revision: i64 = put["header"]["revision"].as_str().unwrap().parse().unwrap();
    assert!(revision > 1_000_000, "{put}");
}

#[test]
fn unfinished_migration_is_rejected_with_its_phase_and_remedy() {
    for (fixture, phase, remedy) in [
        ("no-checkpoint", "no checkpoint records the phase", "detcdctl migrate status"),
        ("following", "phase FOLLOWING", "detcdctl migrate status"),
        ("retired", "phase RETIRED", "Migrate from that etcd"),
    ] {
        let old = OldMember::new(fixture);

        let output = old.convert();

        assert!(!output.status.success() && !old.backup.exists(), "{fixture}: {output}");
        assert!(output.stderr.contains(phase) && output.stderr.contains(remedy), "{output}");
    }
}

#[test]
fn other_phases_and_unknown_sections_are_rejected() {
    for (name, contents, error) in [
        ("migration", &b"\x08\x01"[..], "phase CLOSING"),
        ("migration", b"\x08\x02", "phase SERVING"),
        ("migration", b"\x08\x03", "phase RETURNING"),
        ("migration", b"\x08\x05", "phase RETIRED"),
        ("migration", b"\x08\x06", "can't be decoded"),
        ("migration", b"\x08\x04\x10", "can't be decoded"),
        ("quotas", b"", "unknown checkpoint section"),
    ] {
        let old = OldMember::new("finished");
        for (path, bytes) in all_files(&old.dir) {
            let Ok(mut manifest) = Manifest::decode(&bytes, &path) else { continue };
            manifest.sections.retain(|(other, _)| other != name);
            manifest.sections.push((name.to_string(), Bytes::from_static(contents)));
            fs::write(path, manifest.encode()).unwrap();
        }

        let output = old.convert();

        assert!(output.stderr.contains(error) && !old.backup.exists(), "{error}: {output}");
    }
}

#[test]
fn member_that_lost_entries_is_salvaged_without_its_history() {
    let old = OldMember::new("finished");
    let files = all_files(&old.dir.join("member/wal"));
    let key = b"leased-in-detcd";
    let mut flipped_count = 0;
    for (path, mut bytes) in files {
        if let Some(offset) = bytes.windows(key.len()).position(|window| window == key) {
            bytes[offset] ^= 1;
            fs::write(path, bytes).unwrap();
            flipped_count += 1;
        }
    }
    assert_eq!(flipped_count, 1);

    let output = old.convert();

    assert!(output.stdout.contains("lost     entries"), "{output}");
    assert!(output.stdout.contains("3 keys at revision 13, without their history"), "{output}");
    assert!(output.stdout.contains("only if no other includes the history"), "{output}");
}

#[test]
fn damaged_data_file_does_not_hide_a_finished_migration() {
    for (position, is_deleted) in [(0, false), (0, true), (1, false), (1, true)] {
        let old = OldMember::new("finished");
        let path = old.checkpoint_files("run").remove(position);
        if is_deleted {
            fs::remove_file(&path).unwrap();
        } else {
            flip_byte(&path, 100);
        }

        let output = old.convert();

        assert!(output.status.success() && old.backup.exists(), "{output}");
        assert_names_damage(&output, &path);
        assert!(output.stdout.contains("without their history"), "{output}");
        assert!(!output.stdout.contains("returned the clients"), "{output}");
    }
}

#[test]
fn damaged_data_file_does_not_hide_a_retired_cluster() {
    let old = OldMember::new("retired");
    flip_byte(&old.checkpoint_files("run")[0], 100);

    let output = old.convert();

    assert!(output.stderr.contains("phase RETIRED") && !old.backup.exists(), "{output}");
}

#[test]
fn corrupt_manifests_are_named_although_the_conversion_fails() {
    let old = OldMember::new("finished");
    let manifests = old.checkpoint_files("manifest");
    for path in &manifests {
        flip_byte(path, 100);
    }

    let output = old.convert();

    assert!(!output.status.success() && !old.backup.exists(), "{output}");
    for path in &manifests {
        assert_names_damage(&output, path);
    }
}

#[test]
fn lost_entries_cause_a_warning_that_the_cluster_may_be_retired() {
    for is_deleted in [false, true] {
        let old = OldMember::new("retired");
        if is_deleted {
            fs::remove_file(old.wal_segment()).unwrap();
        } else {
            // This byte is in the entry that retires the cluster.
            flip_byte(&old.wal_segment(), 10_400);
        }

        let output = old.convert();

        assert!(output.stdout.contains("used --follow"), "{output}");
        assert!(output.stdout.contains("may have returned the clients to etcd"), "{output}");
    }
}

#[test]
fn server_names_the_conversion_and_changes_nothing() {
    for fixture in ["no-checkpoint", "finished"] {
        let mut old = OldMember::new(fixture);
        let before = all_files(&old.dir);

        old.cluster.spawn(0).unwrap();
        let status = old.cluster.wait_exit(0, TIMEOUT).unwrap().expect("member should exit");

        let log = old.cluster.log(0).unwrap();
        assert!(!status.success() && log.contains("salvage --data-dir DIR --backup FILE"), "{log}");
        assert!(all_files(&old.dir) == before, "the directory has changed");
    }
}
