//! A leader transfers leadership only if its peers have healthier disks.

#![cfg(target_os = "linux")]

use crate::support::client::{leader, put, status, wait_writable};
use crate::support::disks::start_on_faulty_disks;
use crate::support::members::{move_leader, wait_logged};
use crate::support::timeouts::TIMEOUT;
use crate::support::tools::output_of;
use futures::future::join_all;
use std::time::Duration;

async fn term(url: &str) -> u64 {
    status(url).await.unwrap().raft_term
}

/// Sends a few puts to each member and returns whether they all succeeded.
async fn write_at_all(urls: &[String]) -> bool {
    let writers = urls.iter().map(async |url| {
        for _ in 0..3 {
            put(url, "key", "value").await?;
        }
        Ok::<(), tonic::Status>(())
    });
    join_all(writers).await.iter().all(Result::is_ok)
}

#[tokio::test]
async fn equally_slow_disks_keep_their_leader_and_elect_the_next_in_one_term() {
    let (mut cluster, disks) = start_on_faulty_disks();
    let urls = cluster.endpoints();
    move_leader(&urls, 0).await;
    let first_term = term(&urls[0]).await;

    for disk in &disks {
        disk.slow_down(1500);
    }
    assert!(write_at_all(&urls).await);
    assert_eq!(term(&urls[1]).await, first_term);

    cluster.kill(0).unwrap();
    assert!(wait_writable(&urls[1], TIMEOUT).await);
    assert_eq!(term(&urls[1]).await, first_term + 1);
}

#[tokio::test]
async fn leader_transfers_leadership_when_only_its_disk_hangs() {
    let (cluster, disks) = start_on_faulty_disks();
    let urls = cluster.endpoints();
    move_leader(&urls, 0).await;
    assert!(write_at_all(&urls).await);

    disks[0].hang();
    put(&urls[1], "key", "value").await.expect("followers should form a quorum");
    wait_logged(&cluster, 0, &["transferring leadership: this member's WAL is stalled"]);
    assert!(leader(&urls[1..], TIMEOUT).await.is_some());

    disks[0].heal();
    assert!(write_at_all(&urls).await);

    let story = output_of("detcdctl", &["--endpoints", &urls[0], "timeline"]);
    let handover = story.lines().find(|line| line.contains("hands over to m"));
    assert!(handover.is_some_and(|line| line.contains("this member's WAL is stalled")), "{story}");
}

#[tokio::test]
async fn leader_is_unchanged_when_all_disks_hang() {
    let (cluster, disks) = start_on_faulty_disks();
    let urls = cluster.endpoints();
    move_leader(&urls, 0).await;
    let first_term = term(&urls[0]).await;

    for disk in &disks {
        disk.hang();
    }
    put(&urls[0], "key", "value").await.expect_err("put should time out");

    for disk in &disks {
        disk.heal();
    }
    assert!(write_at_all(&urls).await);
    assert_eq!(term(&urls[1]).await, first_term);
}

/// A leader whose log is stalled appends empty entries, to learn whether the others are faster.
#[tokio::test]
async fn an_idle_leader_with_a_slow_disk_stops_writing() {
    let (cluster, disks) = start_on_faulty_disks();
    let urls = cluster.endpoints();
    move_leader(&urls, 0).await;
    disks[0].slow_down(2800);
    disks[1].slow_down(700);
    disks[2].slow_down(700);
    put(&urls[1], "key", "value").await.expect("followers should form a quorum");

    let commit_index = async || status(&urls[1]).await.unwrap().raft_index;
    for _ in 0..5 {
        let before = commit_index().await;
        tokio::time::sleep(Duration::from_secs(4)).await;
        if commit_index().await == before {
            return;
        }
    }
    panic!("the log keeps growing on an idle cluster");
}
