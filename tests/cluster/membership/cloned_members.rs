//! A process on a copy of a data directory must not take the original's place.

use crate::binary;
use crate::support::client::put;
use crate::support::members::{move_leader, start_three_members};
use crate::support::timeouts::LONG_TIMEOUT;
use crate::support::tools::ctl;
use harness::{Cluster, Run};
use std::process::Command;
use std::time::Duration;

const LOST_ENTRIES: &str = "has lost log entries that it acknowledged";

/// Starts member 2 of `copies`, and asserts that it fails with `words` in its log before it serves.
fn assert_exits(copies: &mut Cluster, flags: &[&str], words: &str) {
    copies.spawn_with(2, flags).unwrap();
    let exit = copies.wait_exit(2, LONG_TIMEOUT).unwrap();
    let log = copies.log(2).unwrap();
    assert!(exit.is_some_and(|status| !status.success()) && log.contains(words), "{log}");
    assert!(!log.contains("ready to serve client requests"), "{log}");
}

/// A process on an outdated copy of member 2's directory exits whether the original is running or
/// down.
#[tokio::test]
async fn outdated_copy_exits() {
    // Only the leader that received an acknowledgment can detect its loss, so avoid elections.
    let (mut cluster, urls) = start_three_members(&["--election-timeout=3000"]).await;
    move_leader(&urls, 0).await;

    let mut copies = Cluster::prepare(&binary(), 3, &[]).unwrap();
    cluster.kill(2).unwrap();
    Command::new("cp").arg("-r").args([&cluster.members[2].dir, &copies.members[2].dir]).run_ok();
    cluster.spawn(2).unwrap();
    cluster.wait_ready(2, LONG_TIMEOUT).unwrap();
    put(&urls[2], "key", "real").await.unwrap();

    // The leader may take an election timeout to dial the original again. Until then, a copy would
    // receive its heartbeats, and halt before it has found the original.
    tokio::time::sleep(Duration::from_secs(5)).await;

    // A cloned VM has a new address, but may still advertise the original's.
    let same_url = format!("--initial-advertise-peer-urls={}", cluster.members[2].peer_url);
    assert_exits(&mut copies, &[], "is already running at");
    assert_exits(&mut copies, &[&same_url], "is already running at");

    // The second startup finds the halt file.
    cluster.kill(2).unwrap();
    assert_exits(&mut copies, &[&same_url], LOST_ENTRIES);
    assert_exits(&mut copies, &[], "has halted");
    assert!(!ctl(&urls[0], "member list").contains(&copies.members[2].client_url));

    cluster.spawn(2).unwrap();
    cluster.wait_ready(2, LONG_TIMEOUT).unwrap();
    assert_eq!(ctl(&urls[2], "get key"), "key\nreal\n");
}
