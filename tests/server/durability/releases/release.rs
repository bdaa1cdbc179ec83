//! `Release`: one version's binaries, and the state that they read from a fixture.

use super::features::Features;
use base64::prelude::{BASE64_STANDARD, Engine};
use detcd_env::RealDisk;
use detcd_proto::raftpb::peer_client::PeerClient;
use detcd_proto::raftpb::{PeerHeader, StateHashRequest};
use detcd_storage::{Replayed, WalMetadata, replay_without_checkpoint};
use futures::executor::block_on;
use harness::{Cluster, Run, binary, http};
use serde_json::{Value, json};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

pub(super) const TIMEOUT: Duration = Duration::from_secs(60);
/// Keeps the fixtures' IDs distinct from those of other tests, which may reuse their ports.
pub(super) const CLUSTER_TOKEN: &str = "--initial-cluster-token=fixture";

/// The paths of one version's binaries.
pub(super) struct Release {
    pub(super) detcd: PathBuf,
    pub(super) detcdctl: PathBuf,
    detcdutl: PathBuf,
}

impl Release {
    pub(super) fn current() -> Release {
        Release {
            detcd: env!("CARGO_BIN_EXE_detcd").into(),
            detcdctl: binary("detcdctl").into(),
            detcdutl: binary("detcdutl").into(),
        }
    }

    /// The binaries in `dir`. For a release without a client, the current one sends the requests.
    pub(super) fn in_dir(dir: &Path, features: Features) -> Release {
        let detcdctl =
            if features.has_detcdctl { dir.join("detcdctl") } else { binary("detcdctl").into() };
        Release { detcd: dir.join("detcd"), detcdctl, detcdutl: dir.join("detcdutl") }
    }

    /// Verifies a packed data directory and starts a member on it. Returns its contents, member ID
    /// and state hash.
    pub(super) fn read_data_dir(&self, tarball: &Path, features: Features) -> Value {
        let mut cluster = Cluster::prepare(&self.detcd, 1, &[]).unwrap();
        let dir = &cluster.members[0].dir;
        unpack(tarball, dir);
        Command::new(&self.detcdutl).args(["verify", "--data-dir"]).arg(dir).run_ok();
        let log =
            block_on(replay_without_checkpoint(&RealDisk::blocking(), &dir.join("member/wal")))
                .unwrap();

        start(&mut cluster);
        let mut state = contents(&cluster.members[0].client_url, features);
        state["member_id"] = format!("{:x}", log.metadata.member_id).into();
        state["state_hash"] = state_hash(&cluster.members[0].peer_url, &log);
        state
    }

    /// Restores the latest revision of a packed archive as a new cluster, and returns its contents.
    pub(super) fn read_archive(&self, tarball: &Path, features: Features) -> Value {
        let mut cluster = Cluster::prepare(&self.detcd, 1, &[]).unwrap();
        let dir = &cluster.members[0].dir;
        let archive = dir.with_file_name("archive");
        let snapshot = dir.with_file_name("snapshot.db");
        unpack(tarball, &archive);

        Command::new(&self.detcdctl)
            .args(["archive", "restore"])
            .args([&archive, &snapshot])
            .run_ok();
        // The recorded contents include the revision.
        self.restore(&snapshot, dir, &["--bump-revision=0"]);

        start(&mut cluster);
        contents(&cluster.members[0].client_url, features)
    }

    /// Restores a snapshot into the data directory of a single-member cluster.
    pub(super) fn restore(&self, snapshot: &Path, dir: &Path, flags: &[&str]) {
        Command::new(&self.detcdutl)
            .args(["snapshot", "restore", "--name=m0", CLUSTER_TOKEN])
            .arg("--initial-cluster=m0=http://127.0.0.1:1")
            .arg("--initial-advertise-peer-urls=http://127.0.0.1:1")
            .args(flags)
            .arg(snapshot)
            .arg("--data-dir")
            .arg(dir)
            .run_ok();
    }
}

/// Extracts a fixture into a new directory.
pub(crate) fn unpack(tarball: &Path, dir: &Path) {
    fs::create_dir(dir).unwrap();
    Command::new("tar").arg("-xzmf").arg(tarball).arg("-C").arg(dir).run_ok();
}

/// Starts the only member of a cluster.
pub(super) fn start(cluster: &mut Cluster) {
    cluster.spawn(0).unwrap();
    cluster.wait_ready(0, TIMEOUT).unwrap();
}

/// Shuts a member down gracefully.
pub(super) fn stop(cluster: &mut Cluster, index: usize) {
    cluster.terminate(index).unwrap();
    assert!(cluster.wait_exit(index, TIMEOUT).unwrap().expect("member should exit").success());
}

/// Reads the keys, history, leases, users and roles through the JSON gateway. `features` are those
/// of the release that wrote the data.
fn contents(url: &str, features: Features) -> Value {
    let mut login = json!({"token": ""});
    if features.has_auth {
        login = post(url, "", "auth/authenticate", json!({"name": "root", "password": "secret"}));
    }
    let token = login["token"].as_str().unwrap();

    let all = BASE64_STANDARD.encode([0]);
    let mut leases = post(url, token, "lease/leases", json!({}))["leases"].take();
    leases.as_array_mut().unwrap().sort_by_key(Value::to_string);
    for lease in leases.as_array_mut().unwrap() {
        *lease = post(url, token, "lease/timetolive", json!({"ID": lease["ID"], "keys": true}));
        // The remaining time differs between runs.
        lease.as_object_mut().unwrap().remove("TTL");
    }

    let mut contents = json!({
        "keys": post(url, token, "kv/range", json!({"key": all, "range_end": all})),
        "history": post(url, token, "maintenance/hashkv", json!({})),
        "leases": leases,
        "auth": post(url, token, "auth/status", json!({})),
    });
    // The revision of a jump, unlike that of any workload, is long and depends on the clock.
    let history = contents["history"].as_object_mut().unwrap();
    history.retain(|name, value| name != "hash_revision" || value.to_string().len() < 10);
    if features.has_auth {
        contents["users"] = post(url, token, "auth/user/list", json!({}));
        contents["role"] = post(url, token, "auth/role/get", json!({"role": "reader"}));
    }
    contents
}

/// Sends a request that must succeed, and returns the response without its header.
fn post(url: &str, token: &str, rpc: &str, body: Value) -> Value {
    let mut request = http::Request::post(url, &format!("/v3/{rpc}")).body(body.to_string());
    if !token.is_empty() {
        request = request.header("Authorization", token);
    }
    let response = request.send().unwrap();
    assert_eq!(response.status, 200, "{rpc}: {}", response.body);

    let mut fields: Value = serde_json::from_str(&response.body).unwrap();
    fields.as_object_mut().unwrap().remove("header");
    fields
}

/// Asks a member for the hash of the state that it recovered from `log` and its checkpoint.
#[tokio::main(flavor = "current_thread")]
async fn state_hash(peer_url: &str, log: &Replayed) -> Value {
    // The first new entry is the leader's empty one. Later entries change the member's client URLs.
    let index = log.last_index + 1;
    let WalMetadata { cluster_id, member_id } = log.metadata;
    let header = Some(PeerHeader { cluster_id, to: member_id, ..PeerHeader::default() });

    let mut peer = PeerClient::connect(peer_url.to_string()).await.unwrap();
    let response = peer
        .state_hash(StateHashRequest { header, index, anchor: None })
        .await
        .unwrap()
        .into_inner();

    assert_eq!(response.index, index, "the member should have applied this entry");
    json!({"index": index, "version": response.version, "hash": format!("{:016x}", response.hash)})
}
