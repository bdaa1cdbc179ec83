//! `detcdctl member rejoin` changes nothing unless the replacement is safe.

use crate::support::client::put;
use crate::support::members::{move_leader, start_three_members};
use crate::support::timeouts::LONG_TIMEOUT;
use crate::support::tools::{ctl, rejoin};
use harness::{Cluster, Run, Wait, detcdctl, eventually, metrics};
use std::path::Path;
use std::process::Command;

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

    // The member does not start, so the second attempt replaces the first one's learner.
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
