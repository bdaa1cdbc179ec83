//! Faults outside Raft's fault model, such as a member that is wiped while its peer has no quorum.
//! Members must preserve their data and alert the operator.

use crate::binary;
use crate::support::client::{channel, put, wait_writable, with_timeout};
use crate::support::files::checkpoint_files;
use crate::support::members::{assert_start_fails, move_leader, wait_for_log_lines, wipe};
use crate::support::timeouts::LONG_TIMEOUT;
use crate::support::tools::{doctor, restore, start_with_backup};
use detcd_proto::etcdserverpb as pb;
use harness::Cluster;
use pb::cluster_client::ClusterClient;
use std::fs;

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
