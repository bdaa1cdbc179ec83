//! A restore creates a new cluster, and starting a member never destroys or replaces a running one.

use crate::binary;
use crate::support::client::{channel, get_request, kv, put, status, wait_writable, with_timeout};
use crate::support::members::{assert_start_fails, wait_for_log_lines, wipe};
use crate::support::timeouts::TIMEOUT;
use crate::support::tools::{put_and_save, restore, start_with_backup};
use detcd_proto::etcdserverpb::alarm_request::AlarmAction;
use detcd_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use detcd_proto::etcdserverpb::{AlarmRequest, AlarmType};
use harness::{Cluster, Run, detcdctl, detcdutl};
use std::time::Instant;

/// The size of the checksum at the end of a backup.
const SHA256_BYTES: usize = 32;

fn start(cluster: &mut Cluster, members: &[usize], flags: &[&str]) {
    for index in members {
        cluster.spawn_with(*index, flags).unwrap();
    }
    for index in members {
        cluster.wait_ready(*index, TIMEOUT).unwrap();
    }
}

/// Waits until a member accepts writes, then returns the value of `key` (empty if it is absent).
async fn value(cluster: &Cluster, index: usize) -> String {
    let url = &cluster.members[index].client_url;
    assert!(wait_writable(url, TIMEOUT).await, "m{index} should accept writes");
    let found = with_timeout(kv(url).range(get_request("key"))).await.unwrap();
    found.kvs.iter().map(|kv| String::from_utf8_lossy(&kv.value)).collect()
}

#[derive(Debug)]
struct Ids {
    cluster: u64,
    member: u64,
}

/// The ids of the cluster and of its first member.
async fn ids(cluster: &Cluster) -> Ids {
    let status = status(&cluster.members[0].client_url).await.unwrap();
    let header = status.header.unwrap();
    Ids { cluster: header.cluster_id, member: header.member_id }
}

#[tokio::test]
async fn restore_changes_the_cluster_id_but_keeps_member_ids() {
    let (mut cluster, file) = start_with_backup().await;
    let old = ids(&cluster).await;
    wipe(&mut cluster, &[0, 1, 2]);

    // A restore warns if it omits members that are in the backup.
    let single_member_flag = format!("--initial-cluster=m0={}", cluster.members[0].peer_url);
    let output = restore(&cluster, 0, &file, &[&single_member_flag]);
    assert!(output.contains("lists 1 of the 3 members in the backup"), "{output}");

    wipe(&mut cluster, &[0]);
    for index in 0..3 {
        let output = restore(&cluster, index, &file, &[]);
        assert!(
            output.contains("a new --initial-cluster-token") && !output.contains("Warn"),
            "{output}"
        );
    }

    start(&mut cluster, &[0, 1, 2], &[]);
    let new = ids(&cluster).await;
    assert!(new.cluster != old.cluster && new.member == old.member, "{old:x?} {new:x?}");
    assert_eq!(value(&cluster, 2).await, "saved");

    // Restoring the same backup again would roll the member back.
    wipe(&mut cluster, &[0]);
    restore(&cluster, 0, &file, &[]);
    assert_start_fails(&mut cluster, 0, &[], "with a new --initial-cluster-token");
}

#[tokio::test]
async fn empty_members_must_join_a_restored_member_instead_of_bootstrapping() {
    let (mut cluster, file) = start_with_backup().await;
    wipe(&mut cluster, &[0, 1, 2]);

    restore(&cluster, 0, &file, &[]);
    cluster.spawn(0).unwrap();
    wait_for_log_lines(&cluster, 0, &["peer is not running yet"]);

    // An empty member must not bootstrap next to the restored one, whatever its token.
    assert_start_fails(&mut cluster, 1, &[], "restore the same backup here");
    assert_start_fails(
        &mut cluster,
        2,
        &["--initial-cluster-token=other"],
        "restore the same backup here",
    );
    wait_for_log_lines(&cluster, 0, &["rejected request from peer", "cluster ID mismatch"]);

    // Members that join instead receive the restored data.
    start(&mut cluster, &[1, 2], &["--initial-cluster-state=existing"]);
    assert_eq!(value(&cluster, 2).await, "saved");
}

#[tokio::test]
async fn restored_member_fails_to_start_if_its_peers_run_another_cluster() {
    let (mut cluster, file) = start_with_backup().await;
    put(&cluster.members[1].client_url, "key", "newer").await.unwrap();

    wipe(&mut cluster, &[0]);

    // These are the defaults for a restore with only `--data-dir`.
    let url = "http://localhost:2380";
    let defaults =
        [format!("--initial-cluster=m0={url}"), format!("--initial-advertise-peer-urls={url}")];
    restore(&cluster, 0, &file, &[&defaults[0], &defaults[1]]);
    assert_eq!(value(&cluster, 1).await, "newer");
    assert_start_fails(&mut cluster, 0, &[], "which has a leader");

    // It also fails if it was restored with its own flags.
    wipe(&mut cluster, &[0]);
    restore(&cluster, 0, &file, &[]);
    assert_start_fails(&mut cluster, 0, &[], "which has a leader");
    assert_eq!(value(&cluster, 1).await, "newer");

    // It also fails if its peers have bootstrapped an empty cluster.
    wipe(&mut cluster, &[1, 2]);
    start(&mut cluster, &[1, 2], &[]);
    assert_eq!(value(&cluster, 1).await, "");
    assert_start_fails(&mut cluster, 0, &[], "which has a leader");
    wait_for_log_lines(
        &cluster,
        1,
        &["rejected request from peer", "restore the same backup on each"],
    );

    // The restored data is still there.
    wipe(&mut cluster, &[1, 2]);
    restore(&cluster, 1, &file, &[]);
    start(&mut cluster, &[0, 1], &[]);
    assert_eq!(value(&cluster, 0).await, "saved");
}

#[tokio::test]
async fn members_restored_from_different_backups_reject_each_other() {
    let (mut cluster, file) = start_with_backup().await;
    let later = file.with_file_name("later.db");
    put_and_save(&cluster, "later", &later).await;
    wipe(&mut cluster, &[0, 1, 2]);

    let begin = Instant::now();
    for (index, file) in [file, later].iter().enumerate() {
        restore(&cluster, index, file, &[]);
        cluster.spawn(index).unwrap();
    }

    for index in 0..2 {
        let lines = ["rejected request from peer", "peer rejected the connection"];
        let log = wait_for_log_lines(&cluster, index, &[lines[0], lines[1], "no quorum yet"]);
        assert!(log.contains("restore the same backup on each"), "{log}");

        // Each message is logged at most once every ten seconds.
        let most = 1 + begin.elapsed().as_secs() as usize / 10;
        assert!(lines.iter().all(|line| log.matches(line).count() <= most), "{log}");
    }
}

#[tokio::test]
async fn force_new_cluster_is_rejected_while_quorum_is_possible() {
    let mut cluster = Cluster::start(&binary(), 3, &[]).unwrap();
    cluster.kill(0).unwrap();
    assert_eq!(value(&cluster, 1).await, "");

    // As in the manifest of kubeadm's first node, the configuration lists no other members.
    let single_member_flag = format!("--initial-cluster=m0={}", cluster.members[0].peer_url);
    let flags = ["--force-new-cluster", &single_member_flag];
    assert_start_fails(&mut cluster, 0, &flags, "would destroy a running cluster");

    // Member 1 alone has no quorum, but it would have one together with member 0.
    cluster.kill(2).unwrap();
    assert_start_fails(&mut cluster, 0, &flags, "would destroy a running cluster");

    start(&mut cluster, &[0], &[]);
    assert_eq!(value(&cluster, 1).await, "");
}

#[tokio::test]
async fn a_backup_with_a_changed_value_or_without_its_checksum_is_not_restored() {
    let cluster = Cluster::start(&binary(), 1, &[]).unwrap();
    let file = cluster.members[0].dir.with_file_name("backup.db");
    let data_dir = file.with_file_name("restored");
    put_and_save(&cluster, "saved", &file).await;

    let intact = std::fs::read(&file).unwrap();
    let without_checksum = intact[..intact.len() - SHA256_BYTES].to_vec();
    let value_offset = intact.windows(5).position(|bytes| bytes == b"saved").unwrap();
    let mut changed = intact;
    changed[value_offset] ^= 1;

    for (bytes, reason) in [(changed, "does not match"), (without_checksum, "has no checksum")] {
        std::fs::write(&file, bytes).unwrap();

        let mut command = detcdutl();
        command.args(["snapshot", "restore", "--data-dir"]).args([&data_dir, &file]);
        let output = command.run();

        assert!(!output.status.success() && output.stderr.contains(reason), "{output}");
        assert!(!data_dir.exists());

        // Inspecting a database that was copied from etcd's data directory needs no checksum.
        for words in [&["snapshot", "status"][..], &["hashkv"]] {
            let output = detcdutl().args(words).arg(&file).run();
            assert_eq!(output.status.success(), reason == "has no checksum", "{output}");
            assert_eq!(output.status.success(), !output.stderr.contains(reason), "{output}");
        }
    }
}

#[tokio::test]
async fn restore_warns_about_an_active_alarm() {
    let mut cluster = Cluster::start(&binary(), 1, &[]).unwrap();
    let url = cluster.endpoints().remove(0);
    let file = cluster.members[0].dir.with_file_name("backup.db");
    put(&url, "key", "saved").await.unwrap();

    let action = AlarmAction::Activate.into();
    let alarm = AlarmRequest { action, member_id: 0, alarm: AlarmType::Corrupt.into() };
    with_timeout(MaintenanceClient::new(channel(&url)).alarm(alarm)).await.unwrap();
    detcdctl(&url).args(["snapshot", "save"]).arg(&file).run_ok();

    wipe(&mut cluster, &[0]);
    let advice = restore(&cluster, 0, &file, &[]);
    assert!(advice.contains("the CORRUPT alarm is active") && advice.contains("alarm disarm"));

    start(&mut cluster, &[0], &[]);
    let rejection = put(&url, "key", "rejected").await.unwrap_err();
    assert_eq!(rejection.message(), "etcdserver: corrupt cluster");
    detcdctl(&url).args(["alarm", "disarm"]).run_ok();
    assert_eq!(value(&cluster, 0).await, "saved");
}
