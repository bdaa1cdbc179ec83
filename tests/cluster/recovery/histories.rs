//! Two histories under one cluster ID never merge. The one with a leader keeps serving, and the
//! members of the other halt with their data intact.
//!
//! The old history has the keys under `old/`, and the new one those under `new/`.

use crate::binary;
use crate::support::client::{keys_with_prefix, put, wait_writable};
use crate::support::members::{
    add_member, assert_start_fails, move_leader, wait_for_log_lines, wipe,
};
use crate::support::timeouts::LONG_TIMEOUT;
use crate::support::tools::{ctl, doctor, output_of, rejoin, restore, salvage, start_with_backup};
use harness::{Cluster, Run, eventually_async};
use std::fs;
use std::process::Command;

const OLD_KEYS: usize = 30;
/// With these flags, a member that misses a checkpoint needs a snapshot.
const SHORT_LOG: [&str; 2] = ["--snapshot-count=10", "--snapshot-catchup-entries=1"];

async fn put_keys(cluster: &Cluster, member: usize, prefix: &str, count: usize) {
    let url = &cluster.members[member].client_url;
    for number in 0..count {
        // A put may time out during an election, and repeating it adds no key.
        let key = format!("{prefix}/{number}");
        eventually_async(LONG_TIMEOUT, "the put succeeds", async || {
            put(url, &key, "v").await.is_ok()
        })
        .await;
    }
}

/// Takes a checkpoint, which compacts the log, without the term change of a graceful shutdown.
fn checkpoint(cluster: &Cluster, members: &[usize]) {
    for member in members {
        ctl(&cluster.members[*member].client_url, "defrag");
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

fn kill(cluster: &mut Cluster, members: &[usize]) {
    for member in members {
        cluster.kill(*member).unwrap();
    }
}

/// Copies the data directory of a stopped member.
fn save_disk(cluster: &Cluster, member: usize) {
    let dir = &cluster.members[member].dir;
    Command::new("cp").arg("-a").arg(dir).arg(dir.with_extension("old")).run_ok();
}

/// Kills a member, and puts back the copy that `save_disk` made.
fn revert_disk(cluster: &mut Cluster, member: usize) {
    wipe(cluster, &[member]);
    let dir = &cluster.members[member].dir;
    fs::rename(dir.with_extension("old"), dir).unwrap();
}

fn assert_salvages(cluster: &Cluster, member: usize, count: usize) {
    let dir = &cluster.members[member].dir;
    let saved = salvage(dir, &["--backup", dir.with_extension("db").to_str().unwrap()]);
    assert!(saved.contains(&format!("saved    {count} keys")), "{saved}");
}

/// Asserts that `member` halts for good, with exactly `count` keys.
fn assert_halts_intact(cluster: &mut Cluster, member: usize, count: usize) {
    let exit = cluster.wait_exit(member, LONG_TIMEOUT).unwrap();
    assert!(exit.is_some(), "m{member} should halt:\n{}", cluster.log(member).unwrap());
    let log = wait_for_log_lines(cluster, member, &["two histories", "detcdutl salvage"]);

    // Bitnami's image deletes the data directory after a `fatal` log line.
    assert!(!log.contains("fatal"), "{log}");
    assert_start_fails(cluster, member, &[], "has halted");
    assert!(!cluster.log(member).unwrap().contains("fatal"));
    assert_salvages(cluster, member, count);
}

/// Asserts that `members` accept writes, and serve `count` new keys and no old one.
async fn assert_serve_new_history(cluster: &Cluster, members: &[usize], count: usize) {
    for member in members {
        let url = &cluster.members[*member].client_url;
        assert!(wait_writable(url, LONG_TIMEOUT).await, "{}", cluster.log(*member).unwrap());
        assert_eq!(keys_with_prefix(url, "new/").await.len(), count);
        assert_eq!(keys_with_prefix(url, "old/").await.len(), 0);
    }
}

/// Gives the last member the old keys and kills it, and restarts members 0 and 1 on empty disks
/// with `new_keys`.
async fn wipe_majority(cluster: &mut Cluster, new_keys: usize) {
    put_keys(cluster, 2, "old", OLD_KEYS).await;
    checkpoint(cluster, &[2]);
    kill(cluster, &[2]);

    wipe(cluster, &[0, 1]);
    start(cluster, &[0, 1]);
    put_keys(cluster, 0, "new", new_keys).await;
    checkpoint(cluster, &[0, 1]);
}

#[tokio::test]
async fn disk_of_an_earlier_cluster_halts_despite_its_higher_term() {
    let mut cluster = Cluster::start(&binary(), 3, &SHORT_LOG).unwrap();
    for leader in [0, 1, 0, 1, 2] {
        move_leader(&cluster.endpoints(), leader).await;
    }
    put_keys(&cluster, 2, "old", OLD_KEYS).await;
    checkpoint(&cluster, &[2]);
    kill(&mut cluster, &[2]);
    save_disk(&cluster, 2);

    wipe(&mut cluster, &[0, 1, 2]);
    start(&mut cluster, &[0, 1, 2]);
    move_leader(&cluster.endpoints(), 0).await;
    put_keys(&cluster, 0, "new", 5).await;
    revert_disk(&mut cluster, 2);
    cluster.spawn(2).unwrap();

    assert_halts_intact(&mut cluster, 2, OLD_KEYS);
    assert_serve_new_history(&cluster, &[0, 1], 5).await;
    let report = doctor(&cluster.members[0].client_url);
    assert!(
        report.contains("two histories: m0 holds one") && report.contains("of m2 (up to"),
        "{report}"
    );
}

/// Starts the old member and one of a wiped majority in this order, and then the other.
async fn start_one_member_of_each_history(order: [usize; 2]) {
    let mut cluster = Cluster::start(&binary(), 3, &[]).unwrap();
    wipe_majority(&mut cluster, 5).await;
    kill(&mut cluster, &[0, 1]);

    for member in order {
        cluster.spawn(member).unwrap();
        wait_for_log_lines(&cluster, member, &["now serving peer"]);
    }
    for member in order {
        wait_for_log_lines(&cluster, member, &["two histories"]);
    }

    // Neither history has a quorum, so neither prevails.
    assert!(put(&cluster.members[0].client_url, "key", "v").await.is_err());
    assert!(
        order
            .iter()
            .all(|member| cluster.wait_exit(*member, Default::default()).unwrap().is_none())
    );

    start(&mut cluster, &[1]);
    assert_halts_intact(&mut cluster, 2, OLD_KEYS);
    assert_serve_new_history(&cluster, &[0, 1], 5).await;
}

#[tokio::test]
async fn old_member_does_not_form_a_quorum_with_a_wiped_one() {
    start_one_member_of_each_history([2, 0]).await;
}

#[tokio::test]
async fn wiped_member_does_not_form_a_quorum_with_an_old_one() {
    start_one_member_of_each_history([0, 2]).await;
}

#[tokio::test]
async fn triage_shows_where_the_histories_fork_and_what_each_holds() {
    let mut cluster = Cluster::start(&binary(), 3, &[]).unwrap();
    wipe_majority(&mut cluster, 5).await;
    kill(&mut cluster, &[0, 1]);

    let dirs = [0, 2].map(|member| cluster.members[member].dir.to_str().unwrap());
    let report = output_of("detcdutl", &["triage", dirs[0], dirs[1]]);
    for words in ["different histories", "history  2 of 2", "fork     after entry 3: history 1 has"]
    {
        assert!(report.contains(words), "{report}");
    }
    assert_salvages(&cluster, 0, 5);
    assert_salvages(&cluster, 2, OLD_KEYS);
}

#[tokio::test]
async fn running_member_halts_when_it_reaches_a_wiped_majority() {
    let mut cluster = Cluster::start(&binary(), 3, &[]).unwrap();
    move_leader(&cluster.endpoints(), 2).await;
    put_keys(&cluster, 2, "old", OLD_KEYS).await;
    checkpoint(&cluster, &[2]);

    // The frozen member still considers itself the leader when it resumes.
    cluster.freeze(2).unwrap();
    wipe(&mut cluster, &[0, 1]);
    start(&mut cluster, &[0, 1]);
    put_keys(&cluster, 0, "new", 2 * OLD_KEYS).await;
    cluster.signal(2, "-CONT").unwrap();

    assert_halts_intact(&mut cluster, 2, OLD_KEYS);
    assert_serve_new_history(&cluster, &[0, 1], 2 * OLD_KEYS).await;
}

/// Member 2 commits the old keys with member 0, which is then reverted and joins the lagging
/// member 1 in writing `new_keys`.
async fn return_to_a_reverted_majority(new_keys: usize) {
    let mut cluster = Cluster::start(&binary(), 3, &SHORT_LOG).unwrap();
    move_leader(&cluster.endpoints(), 2).await;
    kill(&mut cluster, &[0]);
    save_disk(&cluster, 0);
    start(&mut cluster, &[0]);

    kill(&mut cluster, &[1]);
    put_keys(&cluster, 2, "old", OLD_KEYS).await;
    checkpoint(&cluster, &[2]);
    kill(&mut cluster, &[2]);

    revert_disk(&mut cluster, 0);
    start(&mut cluster, &[0, 1]);
    put_keys(&cluster, 0, "new", new_keys).await;
    checkpoint(&cluster, &[0, 1]);

    cluster.spawn(2).unwrap();
    assert_halts_intact(&mut cluster, 2, OLD_KEYS);
    assert_serve_new_history(&cluster, &[0, 1], new_keys).await;

    // The origins are the same, so the runbook's way to keep the running history needs no detour.
    let url = &cluster.members[0].client_url;
    assert!(rejoin(url, &cluster.members[2]).run_ok().contains("added as a learner"));
}

#[tokio::test]
async fn snapshot_of_a_reverted_majority_does_not_replace_the_former_leader() {
    return_to_a_reverted_majority(2 * OLD_KEYS).await;
}

#[tokio::test]
async fn former_leader_that_is_ahead_of_a_reverted_majority_halts() {
    return_to_a_reverted_majority(2).await;
}

#[tokio::test]
async fn backup_that_is_restored_again_on_a_majority_is_another_history() {
    let (mut cluster, backup) = start_with_backup().await;
    wipe(&mut cluster, &[0, 1, 2]);
    for member in 0..3 {
        restore(&cluster, member, &backup, &[]);
    }
    start(&mut cluster, &[0, 1, 2]);
    put_keys(&cluster, 2, "old", OLD_KEYS).await;
    checkpoint(&cluster, &[2]);
    kill(&mut cluster, &[2]);

    wipe(&mut cluster, &[0, 1]);
    for member in 0..2 {
        restore(&cluster, member, &backup, &[]);
    }
    start(&mut cluster, &[0, 1]);
    put_keys(&cluster, 0, "new", 2 * OLD_KEYS).await;

    // The old member starts first, so that no check at startup can warn it.
    kill(&mut cluster, &[0, 1]);
    cluster.spawn(2).unwrap();
    wait_for_log_lines(&cluster, 2, &["now serving peer"]);
    start(&mut cluster, &[0, 1]);

    // Both histories also have the backup's key, and the one that `wait_writable` had put.
    assert_halts_intact(&mut cluster, 2, OLD_KEYS + 2);
    assert_serve_new_history(&cluster, &[0, 1], 2 * OLD_KEYS).await;
}

#[tokio::test]
async fn two_old_members_of_five_halt_over_tls() {
    let mut cluster = Cluster::prepare(&binary(), 5, &["--peer-auto-tls"]).unwrap();
    for member in &mut cluster.members {
        member.peer_url = member.peer_url.replace("http:", "https:");
    }
    let mut cluster = cluster.start_all().unwrap();
    put_keys(&cluster, 3, "old", OLD_KEYS).await;
    keys_with_prefix(&cluster.members[4].client_url, "old/").await;
    checkpoint(&cluster, &[3, 4]);
    kill(&mut cluster, &[3, 4]);

    wipe(&mut cluster, &[0, 1, 2]);
    start(&mut cluster, &[0, 1, 2]);
    put_keys(&cluster, 0, "new", 5).await;

    for member in [3, 4] {
        cluster.spawn(member).unwrap();
    }
    for member in [3, 4] {
        assert_halts_intact(&mut cluster, member, OLD_KEYS);
    }
    assert_serve_new_history(&cluster, &[0, 1, 2], 5).await;
}

#[tokio::test]
async fn learner_of_a_reverted_voter_halts() {
    let mut cluster = Cluster::start(&binary(), 1, &[]).unwrap();
    let learner = cluster.add().unwrap();
    let url = cluster.members[0].client_url.clone();
    add_member(&url, &cluster.members[learner].peer_url, /* is_learner */ true).await;
    cluster.join(learner, &[0]).unwrap();
    kill(&mut cluster, &[0]);
    save_disk(&cluster, 0);

    start(&mut cluster, &[0]);
    put_keys(&cluster, 0, "old", OLD_KEYS).await;
    let learner_url = cluster.members[learner].client_url.clone();
    eventually_async(LONG_TIMEOUT, "the learner has all keys", async || {
        let keys = ctl(&learner_url, "get old/ --prefix --keys-only --consistency=s");
        keys.matches("old/").count() == OLD_KEYS
    })
    .await;
    kill(&mut cluster, &[learner]);

    revert_disk(&mut cluster, 0);
    start(&mut cluster, &[0]);
    put_keys(&cluster, 0, "new", 2 * OLD_KEYS).await;
    cluster.spawn(learner).unwrap();

    assert_halts_intact(&mut cluster, learner, OLD_KEYS);
    assert_serve_new_history(&cluster, &[0], 2 * OLD_KEYS).await;
}

/// The wiped majority lists the ID that the member had before it was replaced, so no leader can
/// reach it. It must not be lost either.
#[tokio::test]
async fn replaced_member_keeps_its_history_next_to_a_wiped_majority() {
    let mut cluster = Cluster::start(&binary(), 3, &[]).unwrap();
    let url = cluster.members[0].client_url.clone();
    move_leader(&cluster.endpoints(), 0).await;
    kill(&mut cluster, &[2]);
    rejoin(&url, &cluster.members[2]).run_ok();
    start(&mut cluster, &[2]);
    rejoin(&url, &cluster.members[2]).run_ok();

    wipe_majority(&mut cluster, 5).await;
    cluster.spawn(2).unwrap();
    wait_for_log_lines(&cluster, 0, &["two histories"]);

    assert_serve_new_history(&cluster, &[0, 1], 5).await;
    kill(&mut cluster, &[2]);
    assert_salvages(&cluster, 2, OLD_KEYS);
}
