//! Faults outside Raft's fault model: a majority is rolled back to old copies, or a member is wiped
//! while its peer has no quorum. Members must preserve their data and alert the operator.

use crate::binary;
use crate::support::client::{channel, keys_with_prefix, put, status, wait_writable, with_timeout};
use crate::support::files::checkpoint_files;
use crate::support::members::{
    assert_start_fails, move_leader, wait_for_log_lines, wait_for_state, wipe,
};
use crate::support::timeouts::LONG_TIMEOUT;
use crate::support::tools::{ctl, doctor, output_of, restore, salvage, start_with_backup};
use detcd_proto::etcdserverpb as pb;
use harness::{Cluster, Run, eventually_async};
use pb::cluster_client::ClusterClient;
use std::fs;
use std::process::Command;

async fn put_keys(url: &str, prefix: &str, count: usize) {
    for number in 0..count {
        put(url, &format!("{prefix}/{number}"), &format!("{prefix}-{number}")).await.unwrap();
    }
}

fn start(cluster: &mut Cluster, members: &[usize]) {
    for member in members {
        cluster.spawn(*member).unwrap();
    }
    for member in members {
        cluster.wait_ready(*member, LONG_TIMEOUT).unwrap();
    }
}

/// Stops a member with SIGTERM, and waits until it has exited.
fn stop(cluster: &mut Cluster, member: usize) {
    cluster.terminate(member).unwrap();
    cluster.wait_exit(member, LONG_TIMEOUT).unwrap().unwrap();
}

/// Restarts members 0 and 1 from old copies of their data. Member 2 is left down, having committed
/// 50 keys that they lack in the same term.
async fn rolled_back_majority() -> Cluster {
    // A split vote gives the two histories different terms, which is an easier case.
    for _ in 0..10 {
        let mut cluster = Cluster::start(&binary(), 3, &[]).unwrap();
        let urls = cluster.endpoints();
        for member in 0..3 {
            cluster.kill(member).unwrap();
        }
        for member in &cluster.members[..2] {
            Command::new("cp")
                .arg("-a")
                .arg(&member.dir)
                .arg(member.dir.with_extension("old"))
                .run_ok();
        }

        // Write the first history, after the copies were taken.
        start(&mut cluster, &[0, 1]);
        start(&mut cluster, &[2]);
        put_keys(&urls[2], "first", 50).await;
        let term = status(&urls[2]).await.unwrap().raft_term;
        stop(&mut cluster, 2);

        // Roll the majority back to the copies.
        wipe(&mut cluster, &[0, 1]);
        for member in &cluster.members[..2] {
            fs::rename(member.dir.with_extension("old"), &member.dir).unwrap();
        }
        start(&mut cluster, &[0, 1]);
        if status(&urls[0]).await.unwrap().raft_term == term {
            return cluster;
        }
    }
    panic!("the two histories never had the same term");
}

#[tokio::test]
async fn member_ahead_of_its_leader_halts_and_keeps_its_data() {
    let mut cluster = rolled_back_majority().await;
    cluster.spawn(2).unwrap();
    cluster.wait_exit(2, LONG_TIMEOUT).unwrap().expect("member should halt");
    wait_for_log_lines(&cluster, 2, &["two histories"]);
    assert!(doctor(&cluster.members[0].client_url).contains("lost Raft log entries"));

    // Bitnami's image deletes the data directory after a `fatal` log line.
    assert!(!cluster.log(2).unwrap().contains("fatal"));
    assert_start_fails(&mut cluster, 2, &[], "has halted");
    assert!(!cluster.log(2).unwrap().contains("fatal"));

    let dir = &cluster.members[2].dir;
    let saved = salvage(dir, &["--backup", dir.with_extension("db").to_str().unwrap()]);
    assert!(saved.contains("saved    50 keys"), "{saved}");
}

#[tokio::test]
async fn member_with_a_hash_mismatch_sets_its_data_aside_before_rebuilding() {
    let mut cluster = rolled_back_majority().await;
    let urls = cluster.endpoints();

    // The new history grows past the 50 keys of member 2, so only the hashes reveal the fork.
    put_keys(&urls[0], "second", 60).await;
    cluster.spawn(2).unwrap();
    wait_for_log_lines(&cluster, 2, &["set the old files aside", "snapshot installed"]);
    wait_for_state(&urls[2], "serving").await;
    assert_eq!(keys_with_prefix(&urls[2], "second/").await.len(), 60);
    eventually_async(LONG_TIMEOUT, "doctor reports the set-aside copy", async || {
        doctor(&urls[0]).contains("has set aside")
    })
    .await;

    let dir = cluster.members[2].dir.clone();
    let flag = format!("--data-dir={}", dir.display());
    assert!(output_of("detcdutl", &["set-aside", "list", &flag]).contains("diverged"));

    // The old history can still be recovered from the files that were set aside.
    let backup = dir.with_extension("db");
    salvage(&dir.join("set-aside/repair-1"), &["--backup", backup.to_str().unwrap()]);

    let mut restored = Cluster::prepare(&binary(), 1, &[]).unwrap();
    restore(&restored, 0, &backup, &[]);
    start(&mut restored, &[0]);
    assert_eq!(keys_with_prefix(&restored.members[0].client_url, "first/").await.len(), 50);

    output_of("detcdutl", &["set-aside", "remove", &flag]);
    eventually_async(LONG_TIMEOUT, "the doctor finding clears", async || {
        !doctor(&urls[0]).contains("has set aside")
    })
    .await;
    assert_eq!(keys_with_prefix(&urls[2], "second/").await.len(), 60);
}

#[tokio::test]
async fn doctor_reports_a_restored_member_whose_peers_bootstrapped_empty() {
    let (mut cluster, backup) = start_with_backup().await;
    wipe(&mut cluster, &[0, 1, 2]);
    restore(&cluster, 0, &backup, &[]);

    start(&mut cluster, &[1, 2]);
    let url = cluster.members[1].client_url.clone();
    assert!(!doctor(&url).contains("another cluster"));

    assert_start_fails(&mut cluster, 0, &[], "was restored from a backup");
    let report = doctor(&url);
    assert!(
        report.contains("another cluster") && report.contains("restore the backup on each"),
        "{report}"
    );
}

/// The first member is wiped, and bootstraps a single-member cluster again. A vote request from its
/// old peer reveals the mistake.
#[tokio::test]
async fn vote_request_halts_a_wiped_bootstrap_member_unless_forced() {
    let mut cluster = Cluster::start(&binary(), 1, &[]).unwrap();
    let url = cluster.members[0].client_url.clone();

    let second = cluster.add().unwrap();
    let peer_ur_ls = vec![cluster.members[second].peer_url.clone()];
    let add = pb::MemberAddRequest { peer_ur_ls, is_learner: false };
    with_timeout(ClusterClient::new(channel(&url)).member_add(add)).await.unwrap();
    cluster.join(second, &[0]).unwrap();
    move_leader(&cluster.endpoints(), 0).await;

    wipe(&mut cluster, &[0]);
    cluster.spawn(0).unwrap();
    cluster.wait_exit(0, LONG_TIMEOUT).unwrap().expect("member should halt");
    wait_for_log_lines(&cluster, 0, &["its log lists it as the only voter"]);

    // The operator picks this history, and the choice persists across restarts without the flag.
    cluster.spawn_with(0, &["--force-new-cluster"]).unwrap();
    cluster.wait_ready(0, LONG_TIMEOUT).unwrap();

    stop(&mut cluster, 0);
    start(&mut cluster, &[0]);
    wait_for_log_lines(&cluster, 0, &["peer became active"]);
    let three_campaigns = std::time::Duration::from_secs(6);
    assert_eq!(cluster.wait_exit(0, three_campaigns).unwrap(), None);
}

/// The number of keys in the history that [`wiped_majority`] leaves on member 2.
const OLD_KEYS: usize = 20;

/// Restarts members 0 and 1 on empty disks with `flags`, and writes `new_keys` to their new
/// cluster. Member 2 is left down, with the only copy of the old keys.
async fn wiped_majority(new_keys: usize, flags: &[&str]) -> Cluster {
    // If the two histories have different terms, Raft itself detects the fork.
    for _ in 0..10 {
        let mut cluster = Cluster::start(&binary(), 3, &[]).unwrap();
        let urls = cluster.endpoints();
        put_keys(&urls[2], "first", OLD_KEYS).await;
        let term = status(&urls[2]).await.unwrap().raft_term;

        // Defragment takes a checkpoint. A graceful shutdown would too, but may change the term.
        ctl(&urls[2], "defrag");
        cluster.kill(2).unwrap();

        wipe(&mut cluster, &[0, 1]);
        for member in [0, 1] {
            cluster.spawn_with(member, flags).unwrap();
        }
        for member in [0, 1] {
            cluster.wait_ready(member, LONG_TIMEOUT).unwrap();
        }
        put_keys(&urls[0], "second", new_keys).await;
        if status(&urls[0]).await.unwrap().raft_term == term {
            return cluster;
        }
    }
    panic!("the two histories never had the same term");
}

/// Asserts that member 2 of [`wiped_majority`] halts for good, with exactly its own keys.
fn assert_halts_with_its_data(cluster: &mut Cluster) {
    cluster.wait_exit(2, LONG_TIMEOUT).unwrap().expect("member should halt");
    let log = wait_for_log_lines(cluster, 2, &["two histories", "empty disks"]);

    cluster.kill(0).unwrap();
    cluster.kill(1).unwrap();
    assert_start_fails(cluster, 2, &[], "has halted");

    let dir = &cluster.members[2].dir;
    let saved = salvage(dir, &["--backup", dir.with_extension("db").to_str().unwrap()]);
    assert!(saved.contains(&format!("saved    {OLD_KEYS} keys")), "{saved}\n{log}");
}

#[tokio::test]
async fn member_halts_instead_of_appending_the_log_of_a_wiped_majority() {
    let mut cluster = wiped_majority(100, &[]).await;

    // On a busy machine, the peers may need more than the default time to respond.
    cluster.spawn_with(2, &["--election-timeout=20000"]).unwrap();
    assert_halts_with_its_data(&mut cluster);
}

/// The longer log could win an election, and be merged with the shorter one or replace it.
#[tokio::test]
async fn member_that_is_ahead_of_a_wiped_majority_halts_at_startup() {
    let mut cluster = wiped_majority(2, &[]).await;
    assert!(wait_writable(&cluster.members[1].client_url, LONG_TIMEOUT).await);

    cluster.spawn_with(2, &["--election-timeout=20000"]).unwrap();
    wait_for_log_lines(&cluster, 2, &["conflict with those of the member at"]);
    assert_halts_with_its_data(&mut cluster);
}

#[tokio::test]
async fn member_halts_instead_of_installing_the_snapshot_of_a_wiped_majority() {
    let mut cluster =
        wiped_majority(100, &["--snapshot-count=10", "--snapshot-catchup-entries=1"]).await;

    // Defragment takes a checkpoint, after which the leader has only a snapshot to send.
    for member in &cluster.members[..2] {
        ctl(&member.client_url, "defrag");
    }

    // Frozen peers do not answer the probe at startup. The new name must not be published into
    // their history either, because that would hide the fork.
    for member in [0, 1] {
        cluster.freeze(member).unwrap();
    }
    cluster.spawn_with(2, &["--name=renamed"]).unwrap();
    wait_for_state(&cluster.members[2].client_url, "catching-up").await;
    for member in [0, 1] {
        cluster.signal(member, "-CONT").unwrap();
    }

    assert_halts_with_its_data(&mut cluster);
}

#[tokio::test]
async fn rebuilt_machine_does_not_serve_the_store_of_a_lone_start() {
    let mut cluster = Cluster::start(&binary(), 3, &[]).unwrap();
    wipe(&mut cluster, &[2]);
    assert!(wait_writable(&cluster.members[0].client_url, LONG_TIMEOUT).await);

    let lone = format!("--initial-cluster=default={}", cluster.members[2].peer_url);
    cluster.spawn_with(2, &["--name=default", &lone]).unwrap();
    cluster.wait_ready(2, LONG_TIMEOUT).unwrap();
    stop(&mut cluster, 2);

    for state in ["--initial-cluster-state=existing", "--initial-cluster-state=new"] {
        assert_start_fails(&mut cluster, 2, &[state], "expects a member at this peer URL");
        let log = cluster.log(2).unwrap();
        assert!(!log.contains("renaming") && !log.contains("fatal"), "{log}");
    }

    // Silence permits the start, because disaster recovery depends on it.
    cluster.kill(0).unwrap();
    cluster.kill(1).unwrap();
    start(&mut cluster, &[2]);
}

/// A corrupt manifest normally makes a member set its files aside and repair itself. If startup
/// fails for another reason, the files must stay where they are.
#[tokio::test]
async fn rejected_startup_sets_nothing_aside() {
    let mut cluster = Cluster::start(&binary(), 3, &[]).unwrap();
    let dir = cluster.members[0].dir.clone();
    move_leader(&cluster.endpoints(), 1).await;
    put_keys(&cluster.members[0].client_url, "key", 3).await;

    stop(&mut cluster, 0);
    let newest = checkpoint_files(&dir, "manifest")
        .into_iter()
        .max()
        .expect("shutdown should write a checkpoint");
    fs::write(newest, "garbage").unwrap();

    assert_start_fails(&mut cluster, 0, &["--force-new-cluster"], "--force-new-cluster");
    assert!(!dir.join("set-aside").exists());

    start(&mut cluster, &[0]);
    assert!(dir.join("set-aside/repair-1").exists());
}
