//! `detcdctl member rejoin` changes nothing unless the replacement is safe.

use crate::support::client::{put, wait_writable};
use crate::support::members::{
    add_member, assert_start_fails, move_leader, start_three_members, unused_url, wipe,
};
use crate::support::timeouts::LONG_TIMEOUT;
use crate::support::tools::{ctl, rejoin, restore, start_with_backup};
use harness::{Cluster, Run, Wait, detcdctl, detcdutl, eventually, metrics};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// Runs a command that must fail with `words`, and leave the data directory `dir` in place.
fn assert_rejected(mut command: Command, dir: &Path, words: &str) {
    let output = command.output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);

    assert!(!output.status.success() && error.contains(words), "{error}");
    assert!(dir.join("member/wal").exists() && !dir.join("set-aside").exists());
}

fn rejoin_with(url: &str, dir: &Path, peer_url: &str) -> Command {
    let mut command = detcdctl(url);
    command.args(["member", "rejoin", "--peer-urls", peer_url, "--data-dir"]).arg(dir);
    command
}

/// Runs the `member remove` command that `error` contains.
fn follow_removal_advice(url: &str, error: &str) {
    let advice = error.split('`').find(|text| text.starts_with("detcdctl member remove"));
    let words = advice.expect(error).split(' ').skip(1);

    // The cluster rejects a removal until its members have been connected for a few seconds.
    let is_removed = || detcdctl(url).args(words.clone()).run().status.success();
    eventually(Wait::up_to(LONG_TIMEOUT), "the member is removed", is_removed);
}

#[tokio::test]
async fn unsafe_rejoin_changes_nothing() {
    let (mut cluster, urls) = start_three_members(&[]).await;
    move_leader(&urls, 0).await;
    let members = ctl(&urls[0], "member list");
    let dir = cluster.members[2].dir.clone();
    let peer_url = cluster.members[2].peer_url.clone();

    let output = rejoin(&urls[0], &cluster.members[2]).run_ok();
    assert!(output.contains("nothing was changed"), "{output}");

    let copy = dir.with_extension("copy");
    Command::new("cp").arg("-r").args([&dir, &copy]).run_ok();
    assert_rejected(rejoin_with(&urls[0], &copy, &peer_url), &copy, "running in another process");

    let other_url = &cluster.members[1].peer_url.clone();
    assert_rejected(rejoin_with(&urls[0], &dir, other_url), &dir, "--peer-urls is wrong");
    cluster.kill(2).unwrap();
    assert_rejected(rejoin_with(&urls[0], &dir, other_url), &dir, "--peer-urls is wrong");

    // An empty directory does not say which member it replaces. Wait until m2 counts as down.
    for url in &urls[..2] {
        let has_noticed = || metrics::value(url, "etcd_network_active_peers").unwrap() < 2.0;
        eventually(Wait::up_to(LONG_TIMEOUT), "the peer is inactive", has_noticed);
    }
    let empty = dir.with_extension("empty");
    let output = rejoin_with(&urls[0], &empty, "http://127.0.0.1:1").run();
    assert!(output.stderr.contains("is down") && !empty.exists(), "{output}");

    // Neither of these may remove the old member.
    let malformed = format!("{peer_url},127.0.0.1:1");
    assert_rejected(rejoin_with(&urls[0], &dir, &malformed), &dir, "127.0.0.1:1");
    let mistyped = Path::new("/proc/detcd");
    assert_rejected(rejoin_with(&urls[0], mistyped, &peer_url), &dir, "empty or unreadable");

    let other_cluster = Cluster::start(&crate::binary(), 1, &[]).unwrap();
    let wrong_endpoint = &other_cluster.members[0].client_url;
    assert_rejected(rejoin_with(wrong_endpoint, &dir, &peer_url), &dir, "belongs to cluster");

    cluster.kill(1).unwrap();
    assert_rejected(rejoin_with(&urls[0], &dir, &peer_url), &dir, "Error");

    assert_eq!(ctl(&urls[0], "member list --consistency s"), members);
}

#[tokio::test]
async fn interrupted_rejoin_is_repeated_with_authentication() {
    let (mut cluster, urls) = start_three_members(&[]).await;
    move_leader(&urls, 0).await;
    put(&urls[0], "key", "value").await.unwrap();
    for words in ["user add root:secret", "user grant-role root root", "auth enable"] {
        ctl(&urls[0], words);
    }
    cluster.kill(2).unwrap();

    let mut command = rejoin(&urls[0], &cluster.members[2]);
    assert!(!command.output().unwrap().status.success(), "only root may change the membership");

    // The member does not start, so the second attempt finds the first one's learner.
    command.args(["--user=root:secret", "--", "false"]);
    for _ in 0..2 {
        let output = command.output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(error.contains("repeat this command"), "{error}");
    }

    cluster.spawn(2).unwrap();
    cluster.wait_ready(2, LONG_TIMEOUT).unwrap();
    assert!(command.run_ok().contains("has rejoined as a voter"));

    let members = ctl(&urls[2], "--user=root:secret member list");
    assert_eq!(members.matches(", started, ").count(), 3, "{members}");
    assert!(!members.contains("true"), "{members}");
    assert_eq!(ctl(&urls[2], "--user=root:secret get key"), "key\nvalue\n");
}

#[tokio::test]
async fn rejoin_rejects_the_cluster_of_a_wiped_founder() {
    let mut cluster = Cluster::start(&crate::binary(), 1, &[]).unwrap();
    let url = cluster.members[0].client_url.clone();
    let second = cluster.add().unwrap();
    let old_id = add_member(&url, &cluster.members[second].peer_url, false).await;
    cluster.join(second, &[0]).unwrap();
    put(&url, "key", "value").await.unwrap();

    cluster.kill(second).unwrap();
    wipe(&mut cluster, &[0]);
    cluster.spawn(0).unwrap();
    cluster.wait_ready(0, LONG_TIMEOUT).unwrap();

    // The new log grows longer than the old one, so their positions prove nothing.
    for _ in 0..50 {
        put(&url, "key", "other").await.unwrap();
    }
    let member = &cluster.members[second];
    assert_rejected(rejoin(&url, member), &member.dir, "of another history");

    // Nor does a member that was added at the same peer URL. As in etcd, its ID is a hash of that
    // URL and the time in seconds, and a fast machine gets here within the same second.
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_ne!(add_member(&url, &member.peer_url, true).await, old_id);
    let members = ctl(&url, "member list");
    assert_rejected(rejoin(&url, member), &member.dir, "of another history");
    assert_eq!(ctl(&url, "member list"), members);

    detcdutl().args(["set-aside", "move", "--data-dir"]).arg(&member.dir).run_ok();
    assert!(rejoin(&url, member).run_ok().contains("added as a learner"));
}

#[tokio::test]
async fn rejoin_rejects_the_cluster_of_a_wiped_majority() {
    let (mut cluster, urls) = start_three_members(&[]).await;
    put(&urls[0], "key", "value").await.unwrap();

    // The new cluster has the same IDs as the old one, and lists m2.
    for member in 0..3 {
        cluster.kill(member).unwrap();
    }
    wipe(&mut cluster, &[0, 1]);
    for member in 0..2 {
        cluster.spawn(member).unwrap();
    }
    for member in 0..2 {
        cluster.wait_ready(member, LONG_TIMEOUT).unwrap();
    }

    let member = &cluster.members[2];
    assert_rejected(rejoin(&urls[0], member), &member.dir, "of another history");

    detcdutl().args(["set-aside", "move", "--data-dir"]).arg(&member.dir).run_ok();
    follow_removal_advice(&urls[0], &rejoin(&urls[0], member).run().stderr);
    assert!(rejoin(&urls[0], member).run_ok().contains("added as a learner"));
}

#[tokio::test]
async fn rejoin_keeps_the_old_member_if_there_is_another_learner() {
    let (mut cluster, urls) = start_three_members(&[]).await;
    move_leader(&urls, 0).await;
    let learner_id = add_member(&urls[0], &unused_url(), /* is_learner */ true).await;
    let members = ctl(&urls[0], "member list");
    cluster.kill(2).unwrap();

    let member = &cluster.members[2];
    assert_rejected(rejoin(&urls[0], member), &member.dir, "accepts only one");
    assert_eq!(ctl(&urls[0], "member list"), members);

    ctl(&urls[0], &format!("member remove {learner_id:x}"));
    assert!(rejoin(&urls[0], member).run_ok().contains("added as a learner"));
}

#[tokio::test]
async fn rejoin_adds_a_second_learner_once_the_old_member_is_removed() {
    let (mut cluster, urls) = start_three_members(&["--max-learners=2"]).await;
    move_leader(&urls, 0).await;
    add_member(&urls[0], &unused_url(), /* is_learner */ true).await;
    cluster.kill(2).unwrap();

    let mut command = rejoin(&urls[0], &cluster.members[2]);
    follow_removal_advice(&urls[0], &command.run().stderr);

    assert!(command.run_ok().contains("added as a learner"));
}

#[tokio::test]
async fn rejoin_rejects_the_peer_urls_of_several_members() {
    let (mut cluster, urls) = start_three_members(&[]).await;
    move_leader(&urls, 0).await;
    let members = ctl(&urls[0], "member list");

    // Stop the first listed of the two followers, so that it is also the first match.
    let mut followers = [1, 2];
    followers.sort_by_key(|follower| members.find(&cluster.members[*follower].peer_url));
    cluster.kill(followers[0]).unwrap();

    let [stopped, running] = followers.map(|follower| &cluster.members[follower]);
    let peer_urls = format!("{},{}", stopped.peer_url, running.peer_url);
    let command = rejoin_with(&urls[0], &stopped.dir, &peer_urls);

    assert_rejected(command, &stopped.dir, "matches both");
    assert_eq!(ctl(&urls[0], "member list"), members);
}

/// The command runs as root, in a directory that the member's user can write.
#[test]
fn write_probe_does_not_follow_a_symlink() {
    let (cluster, url) = start_with_spare_machine();
    let member = &cluster.members[1];
    let target = member.dir.with_extension("secret");
    std::fs::write(&target, "secret").unwrap();
    std::fs::create_dir_all(&member.dir).unwrap();
    std::os::unix::fs::symlink(&target, member.dir.join("rejoin.tmp")).unwrap();

    rejoin(&url, member).run_ok();
    assert_eq!(std::fs::read_to_string(&target).unwrap(), "secret");
}

#[tokio::test]
async fn checkpoint_identifies_the_owner_of_a_directory_without_a_wal() {
    let (mut cluster, backup) = start_with_backup().await;
    wipe(&mut cluster, &[0]);
    restore(&cluster, 0, &backup, &[]);
    let dir = &cluster.members[0].dir;
    Command::new("sh").args(["-c", "rm -f wal/* vote.*"]).current_dir(dir.join("member")).run_ok();

    let other_cluster = Cluster::start(&crate::binary(), 1, &[]).unwrap();
    let command = rejoin(&other_cluster.members[0].client_url, &cluster.members[0]);
    assert_rejected(command, dir, "belongs to cluster");
}

/// Starts a single member, and prepares a second one. Returns the first one's client URL too.
fn start_with_spare_machine() -> (Cluster, String) {
    let mut cluster = Cluster::start(&crate::binary(), 1, &[]).unwrap();
    cluster.add().unwrap();
    let url = cluster.members[0].client_url.clone();
    (cluster, url)
}

#[test]
fn rejoin_is_repeated_with_a_forgotten_wal_dir() {
    let (mut cluster, url) = start_with_spare_machine();
    let wal_flag = format!("--wal-dir={}", cluster.members[1].dir.with_extension("wal").display());
    rejoin(&url, &cluster.members[1]).run_ok();
    assert_start_fails(&mut cluster, 1, &[&wal_flag], "this member's WAL is in");

    let mut command = rejoin(&url, &cluster.members[1]);
    command.arg(&wal_flag).run_ok();
    cluster.spawn_with(1, &[&wal_flag]).unwrap();
    cluster.wait_ready(1, LONG_TIMEOUT).unwrap();
    assert!(command.run_ok().contains("has rejoined as a voter"));
}

#[test]
fn rejoin_is_repeated_with_corrected_peer_urls() {
    let (cluster, url) = start_with_spare_machine();
    let member = &cluster.members[1];
    let wrong_url = unused_url();
    rejoin_with(&url, &member.dir, &wrong_url).run_ok();

    rejoin(&url, member).run_ok();
    let members = ctl(&url, "member list");
    assert!(members.contains(&member.peer_url) && !members.contains(&wrong_url), "{members}");
}

#[test]
fn rejoin_is_repeated_within_one_second() {
    let (cluster, url) = start_with_spare_machine();
    for _ in 0..4 {
        assert!(rejoin(&url, &cluster.members[1]).run_ok().contains("added as a learner"));
    }
}

#[test]
fn directory_of_a_replaced_member_is_rejected_with_the_next_step() {
    let (cluster, url) = start_with_spare_machine();
    let member = &cluster.members[1];
    let output = rejoin(&url, member).run_ok();
    let id = output.split(' ').nth(1).unwrap();
    ctl(&url, &format!("member remove {id}"));

    let command = rejoin_with(&url, &member.dir, &cluster.members[0].peer_url);
    assert_rejected(command, &member.dir, "detcdutl set-aside move");

    // The cluster has a record of the removal, as it has after an interrupted attempt.
    assert!(rejoin(&url, member).run_ok().contains("The data is now in"));
}

#[tokio::test]
async fn empty_directory_removes_no_member() {
    let (mut cluster, urls) = start_three_members(&[]).await;
    move_leader(&urls, 0).await;
    let members = ctl(&urls[0], "member list");

    let empty = cluster.members[2].dir.with_extension("empty");
    let error = rejoin_with(&urls[0], &empty, &cluster.members[2].peer_url).run().stderr;
    assert!(error.contains("is running") && !error.contains("member remove"), "{error}");

    // The URL could be mistyped, and belong to a member that is only rebooting.
    wipe(&mut cluster, &[2]);
    let member = &cluster.members[2];
    let output = rejoin(&urls[0], member).run();
    assert!(!output.status.success() && output.stderr.contains(&member.name), "{output}");
    assert_eq!(ctl(&urls[0], "member list"), members);
    assert!(!member.dir.exists());

    follow_removal_advice(&urls[0], &output.stderr);
    assert!(rejoin(&urls[0], member).run_ok().contains("added as a learner"));
}

#[tokio::test]
async fn directory_of_another_cluster_is_not_set_aside() {
    let (mut cluster, urls) = start_three_members(&[]).await;
    move_leader(&urls, 0).await;
    let members = ctl(&urls[0], "member list");
    cluster.kill(2).unwrap();

    let mut other_cluster = Cluster::start(&crate::binary(), 1, &[]).unwrap();
    other_cluster.kill(0).unwrap();
    let dir = &other_cluster.members[0].dir;
    let peer_url = &cluster.members[2].peer_url;
    for advice in ["detcdutl set-aside move", "detcdctl member remove"] {
        assert_rejected(rejoin_with(&urls[0], dir, peer_url), dir, advice);
    }
    assert_eq!(ctl(&urls[0], "member list"), members);
}

#[test]
fn directory_of_etcd_is_not_set_aside() {
    let (cluster, url) = start_with_spare_machine();
    let member = &cluster.members[1];
    for dir in ["member/wal", "member/snap"] {
        std::fs::create_dir_all(member.dir.join(dir)).unwrap();
    }
    std::fs::write(member.dir.join("member/snap/db"), "").unwrap();

    assert_rejected(rejoin(&url, member), &member.dir, "belongs to etcd");
}

#[tokio::test]
async fn member_that_rejoined_another_cluster_does_not_start() {
    let (mut cluster, urls) = start_three_members(&[]).await;
    move_leader(&urls, 0).await;
    wipe(&mut cluster, &[2]);

    let staging = Cluster::start(&crate::binary(), 1, &[]).unwrap();
    rejoin(&staging.members[0].client_url, &cluster.members[2]).run_ok();

    // A supervisor repeats the start.
    for _ in 0..2 {
        assert_start_fails(&mut cluster, 2, &[], "expects a member at this peer URL");
    }

    // On an empty disk, the old member is normally removed before the rejoin.
    follow_removal_advice(&urls[0], &cluster.log(2).unwrap());
    assert!(wait_writable(&urls[1], LONG_TIMEOUT).await);
    assert_start_fails(&mut cluster, 2, &[], "which has a leader");
}

#[tokio::test]
async fn concurrent_rejoins_replace_the_member_once() {
    let (mut cluster, urls) = start_three_members(&[]).await;
    move_leader(&urls, 0).await;
    cluster.kill(2).unwrap();

    // The start command fails, so that neither run waits for a promotion.
    let member = &cluster.members[2];
    let run = || rejoin(&urls[0], member).args(["--", "false"]).run().stdout;
    let outputs = std::thread::scope(|scope| {
        [scope.spawn(run), scope.spawn(run)].map(|thread| thread.join().unwrap()).concat()
    });
    assert_eq!(outputs.matches("removed.").count(), 1, "{outputs}");
    assert!(!member.dir.join("set-aside/member-2").exists());

    cluster.spawn(2).unwrap();
    cluster.wait_ready(2, LONG_TIMEOUT).unwrap();
    assert!(rejoin(&urls[0], &cluster.members[2]).run_ok().contains("has rejoined as a voter"));
}

#[test]
fn unwritable_directory_adds_no_member() {
    let (cluster, url) = start_with_spare_machine();
    let members = ctl(&url, "member list");

    let output = rejoin_with(&url, Path::new("/proc/detcd"), &cluster.members[1].peer_url).run();
    assert!(!output.status.success() && output.stderr.contains("/proc"), "{output}");
    assert_eq!(ctl(&url, "member list"), members);
}

#[test]
fn wal_is_not_moved_without_its_data_directory() {
    let (mut cluster, url) = start_with_spare_machine();
    let wal_dir = cluster.members[1].dir.with_extension("wal");
    let wal_flag = format!("--wal-dir={}", wal_dir.display());
    rejoin(&url, &cluster.members[1]).arg(&wal_flag).run_ok();
    cluster.spawn_with(1, &[&wal_flag]).unwrap();
    cluster.wait_ready(1, LONG_TIMEOUT).unwrap();
    cluster.kill(1).unwrap();
    let members = ctl(&url, "member list");

    let member = &cluster.members[1];
    let mistyped = member.dir.with_extension("mistyped");
    let output = rejoin_with(&url, &mistyped, &member.peer_url).arg(&wal_flag).run();
    assert!(!output.status.success() && output.stderr.contains("--data-dir"), "{output}");
    assert_eq!(ctl(&url, "member list"), members);

    let mut move_aside = detcdutl();
    move_aside.args(["set-aside", "move", &wal_flag, "--data-dir"]).arg(&mistyped);
    assert!(move_aside.run().stderr.contains("create it"));
    assert!(!mistyped.exists() && !wal_dir.join("set-aside").exists());

    // An existing directory confirms the path of a data directory that is really lost.
    std::fs::create_dir(&mistyped).unwrap();
    assert!(move_aside.run_ok().contains("The WAL is now in"));
}
