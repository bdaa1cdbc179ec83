//! Faults around a switch. None may lose a write or stop a cluster that serves.

use super::calls::{compact, delete, grant, put, puts, ttl};
use super::pair::{Pair, switched};
use crate::binary;
use crate::support::client::{get_request, put_request};
use crate::support::metrics::metric;
use crate::support::timeouts::LONG_TIMEOUT;
use detcd_client::{Client, Config};
use detcd_proto::etcdserverpb as pb;
use detcd_proto::etcdserverpb::alarm_request::AlarmAction;
use harness::forwarder::Forwarder;
use harness::{Cluster, Run, Wait, eventually_async};
use std::process::Command;
use std::time::Duration;

#[tokio::test]
async fn after_a_lease_has_run_out_on_the_source_the_slow_way_back_loses_nothing() {
    let (mut pair, mut client) = switched().await;
    grant(&mut client, 7, 5).await;
    let revision = put(&mut client, "leased", 7).await;
    pair.until("the write-back", |state, _| state.written >= revision).await;

    pair.copy.kill(0).expect("a kill");
    let source = pair.client(pair.source.endpoints()).await;
    eventually_async(LONG_TIMEOUT, "the lease ends", async || {
        ttl(&mut source.clone(), 7).await == 0
    })
    .await;
    put(&mut source.clone(), "stray", 0).await;
    pair.start_copy(0);
    pair.refuses("back", "back --snapshot FILE").await;

    // A file that can't be written leaves the cluster serving.
    pair.refuses("back --snapshot=/dev/null/file", "Nothing was changed").await;
    let mut client = pair.client(pair.public.clone()).await;
    grant(&mut client, 8, 600).await;
    let revision = put(&mut client, "late", 8).await;

    // It stays retired, and the command can be repeated.
    let file = pair.copy.members[0].dir.with_file_name("first.db");
    pair.must(&format!("back --snapshot={}", file.display())).await;
    pair.copy.kill(0).expect("a kill");
    pair.start_copy(0);
    let mut copy = pair.client(pair.copy.endpoints()).await;
    let write = copy.call_without_failover(put_request("a", "")).await.err();
    let read = copy.call_without_failover(get_request("a", false)).await.err();
    assert!([write, read].iter().all(|error| format!("{error:?}").contains("retired")));
    pair.refuses("switch", "retired").await;
    pair.go_back_slowly().await;

    let mut source = pair.client(pair.source.endpoints()).await;
    let found = source.call(get_request("late", false)).await.expect("a read").kvs.remove(0);
    assert_eq!((found.mod_revision, ttl(&mut source, found.lease).await), (revision, 600));
    assert!(put(&mut source, "a", 0).await > revision + 1000);

    let old = source.call(pb::RangeRequest { revision, ..get_request("late", false) }).await;
    assert!(old.expect_err("clients must list again").to_string().contains("compacted"));
}

#[tokio::test]
async fn another_cluster_at_the_address_of_the_source_stops_neither_of_them() {
    let (mut pair, mut client) = switched().await;
    pair.source.kill(0).expect("a kill");
    pair.source.wipe(0).expect("no data");
    pair.source.spawn_with(0, &["--initial-cluster-token=rebuilt"]).expect("a process");

    pair.until("a reason", |state, _| state.problem.contains("is of cluster")).await;
    assert!(!pair.must("status").await.contains("remove"));

    pair.must("finish").await;
    assert_eq!(pair.copy.wait_exit(0, Duration::from_secs(2)).expect("it was started"), None);
    put(&mut client, "a", 0).await;
    put(&mut pair.client(pair.source.endpoints()).await, "a", 0).await;
}

#[tokio::test]
async fn a_source_that_is_down_does_not_make_this_cluster_exceed_its_quota() {
    harness::binary("detcdctl");
    let mut pair = Pair::new(1);
    pair.flags = vec!["--quota-backend-bytes=1000000".into()];
    pair.follow().await;
    pair.must("switch").await;
    pair.source.kill(0).expect("a kill");

    let mut client = pair.client(pair.public.clone()).await;
    for _ in 0..170 {
        client.call(put_request("a", &"v".repeat(5000))).await.expect("a put");
    }

    pair.until("the end of the write-back", |state, _| !state.divergence.is_empty()).await;
    let revision = put(&mut client, "a", 0).await;
    compact(&mut client, revision).await;
}

#[tokio::test]
async fn one_deletion_of_many_keys_is_copied() {
    let mut pair = Pair::new(1);
    pair.follow().await;
    let mut source = pair.client(pair.source.endpoints()).await;

    // It is etcd that suffers from a watch with fragments, and a debug build of detcd is slow.
    let batches = if std::env::var_os("DETCD_SOURCE").is_some() { 800 } else { 40 };
    for batch in 0..batches {
        source.call(puts(&format!("short/{batch:03}/key-"), 125)).await.expect("puts");
    }

    delete(&mut source, "short/", "short0").await;
    let revision = put(&mut source, "a", 0).await;
    pair.until("the deletion", |_, status| status.revision == revision).await;
}

#[tokio::test]
async fn an_older_copy_of_a_directory_asks_its_peers_before_it_forwards() {
    harness::binary("detcdctl");
    let mut pair = Pair::new(4);
    pair.follow().await;

    let dir = pair.copy.members[0].dir.clone();
    eventually_async(LONG_TIMEOUT, "it forwards", async || dir.join("member/forwarding").exists())
        .await;
    pair.copy.terminate(0).expect("a signal");
    pair.copy.wait_exit(0, LONG_TIMEOUT).expect("it was started").expect("it stops");
    let older = dir.with_file_name("older");
    Command::new("cp").arg("-a").args([&dir, &older]).run_ok();
    pair.start_copy(0);
    pair.must("switch").await;

    // With one peer it has no quorum.
    for member in 0..4 {
        pair.copy.kill(member).expect("a kill");
    }
    pair.copy.wipe(0).expect("no data");
    std::fs::rename(older, &dir).expect("the older copy");
    pair.start_copy(1);
    pair.start_copy(0);

    eventually_async(LONG_TIMEOUT, "it learns of the switch", async || {
        !dir.join("member/forwarding").exists()
    })
    .await;

    let front = pair.config(vec![pair.public[0].clone()]);
    let front = Config { command_timeout: Duration::from_secs(3), ..front };
    assert!(Client::connect(front).await.is_err());
}

#[tokio::test]
async fn nothing_is_copied_while_one_member_could_not_reach_the_source_itself() {
    let mut pair = Pair::new(3);
    put(&mut pair.client(pair.source.endpoints()).await, "secret", 0).await;

    for member in 0..2 {
        pair.start_copy(member);
    }
    pair.flags = vec!["--follow=http://127.0.0.1:1".into()];
    pair.start_copy(2);

    pair.until("a reason", |state, status| state.problem.contains("m2") && status.revision == 1)
        .await;
}

#[tokio::test]
async fn the_previous_copy_can_be_backed_up_while_a_new_import_is_incomplete() {
    let mut pair = Pair::new(1);
    let mut source = pair.client(pair.source.endpoints()).await;
    let whole = put(&mut source, "old", 0).await;
    pair.follow().await;
    pair.copy.kill(0).expect("a kill");

    delete(&mut source, "old", "").await;
    for batch in 0..800 {
        source.call(puts(&format!("new/{batch}/"), 125)).await.expect("puts");
    }
    let revision = put(&mut source, "last", 0).await;
    compact(&mut source, revision).await;

    // Both die in the middle of the import, and only the copy comes back.
    pair.start_copy(0);
    pair.until("a new import", |state, status| state.is_importing && status.revision > whole).await;
    pair.copy.kill(0).expect("a kill");
    pair.source.kill(0).expect("a kill");
    pair.start_copy(0);
    pair.until("the part", |state, status| state.is_importing && status.revision > whole).await;

    let mut restored = Cluster::prepare(&binary(), 1, &[]).expect("a cluster");
    let member = &restored.members[0];
    let script = r#""$0" --endpoints="$1" backup "$2.backups" &&
        "$0" snapshot restore "$2".backups/*.db \
        --data-dir="$2" --name="$3" --initial-cluster="$3=$4" --initial-advertise-peer-urls="$4""#;

    let mut shell = Command::new("sh");
    shell.args(["-c", script]).arg(harness::binary("detcdctl")).arg(&pair.copy.endpoints()[0]);
    let output = shell.arg(&member.dir).args([&member.name, &member.peer_url]).output();
    assert!(output.as_ref().is_ok_and(|output| output.status.success()), "{output:?}");

    restored.spawn(0).expect("a process");
    let all = pb::RangeRequest { range_end: "\0".into(), ..get_request("a", false) };
    let found = pair.client(restored.endpoints()).await.call(all).await.expect("a read").kvs;
    assert_eq!(Vec::from_iter(found.into_iter().map(|kv| kv.key)), ["old"]);
}

#[tokio::test]
async fn the_directory_of_an_earlier_attempt_does_not_stop_a_source_that_serves_again() {
    let (mut pair, _) = switched().await;
    pair.must("compare").await;
    pair.copy.kill(0).expect("a kill");
    let mut source = pair.client(pair.source.endpoints()).await;
    put(&mut source, "a", 0).await;

    let follow = format!("--follow={}", pair.source.endpoints()[0]);
    pair.copy.spawn_with(0, &[&follow]).expect("a process");
    pair.until("a reason", |state, _| state.problem.contains("leaves the source alone")).await;
    pair.refuses("finish", "move-aside").await;
    put(&mut source, "b", 0).await;
}

#[tokio::test]
async fn the_way_back_names_a_machine_whose_source_is_down() {
    harness::binary("detcdctl");
    let mut pair = Pair::new(3);
    pair.follow().await;
    pair.must("switch").await;
    pair.source.kill(2).expect("a kill");

    let printed = pair.must("back").await;
    assert!(printed.contains(&format!("nothing serves {}", pair.public[2])), "{printed}");
    assert_eq!(printed.matches("nothing serves").count(), 1, "{printed}");
}

#[tokio::test]
async fn the_slow_way_back_makes_no_voter_of_a_learner() {
    harness::binary("detcdctl");
    let mut pair = Pair::new(1);

    let peer_ur_ls = vec!["http://127.0.0.1:1".to_string()];
    let mut source = pair.client(pair.source.endpoints()).await;
    source.call(pb::MemberAddRequest { peer_ur_ls, is_learner: true }).await.expect("a learner");

    pair.follow().await;
    pair.must("switch").await;

    // As one of two voters, the restored member would have no quorum.
    pair.go_back_slowly().await;
    put(&mut pair.client(pair.source.endpoints()).await, "a", 0).await;
}

#[tokio::test]
async fn a_switch_is_refused_if_the_hashes_differ() {
    harness::binary("detcdctl");
    let mut pair = Pair::new(1);
    let mut source = pair.client(pair.source.endpoints()).await;
    put(&mut source, "first", 0).await;
    put(&mut source, "last", 0).await;
    pair.follow().await;

    pair.copy.kill(0).expect("a kill");
    pair.source.kill(0).expect("a kill");
    pair.source.wipe(0).expect("no data");
    pair.start_source(0);

    // The ids and the last change are the same, so only the hashes show the difference.
    let mut source = pair.client(pair.source.endpoints()).await;
    put(&mut source, "other", 0).await;
    let revision = put(&mut source, "last", 0).await;

    pair.start_copy(0);
    pair.refuses("switch", &format!("the hashes at revision {revision} differ")).await;

    let mut client = pair.client(pair.public.clone()).await;
    assert_eq!(client.call(get_request("other", false)).await.expect("a read").count, 1);
}

/// A comparison checks the revision of the source, then asks it for each lease, and then for its
/// hash. With many leases and a slow link, there is time to write to it in between.
#[tokio::test]
async fn a_write_to_the_source_during_a_comparison_is_not_blamed_on_the_copy() {
    const LEASES: i64 = 20;
    const ROUND_TRIP: Duration = Duration::from_millis(25);
    const LEASE_CALLS: &str = r#"grpc_server_started_total{grpc_method="LeaseTimeToLive""#;

    harness::binary("detcdctl");
    let mut pair = Pair::new(1);
    let source_url = pair.source.members[0].client_url.clone();
    let link = Forwarder::start(&source_url, ROUND_TRIP).expect("a forwarder");
    pair.flags = vec![format!("--follow={}", link.url)];
    pair.follow().await;
    pair.must("switch").await;

    let mut source = pair.client(pair.source.endpoints()).await;
    let mut client = pair.client(pair.public.clone()).await;
    let written = put(&mut client, "a", 0).await;
    pair.until("the write-back", |state, _| state.written == written).await;
    for id in 1..=LEASES {
        grant(&mut client, id, 600).await;
    }

    // After this the source has all leases, and only the next command asks for them again.
    pair.must("compare").await;
    let calls_before = metric(&source_url, LEASE_CALLS).await;

    // Both clusters get the same next revision, with different keys.
    let write_to_both = async {
        let wait = Wait::up_to(LONG_TIMEOUT).pause_ms(5);
        eventually_async(wait, "a call for a lease", async || {
            metric(&source_url, LEASE_CALLS).await > calls_before
        })
        .await;
        put(&mut source, "stray", 0).await;
        put(&mut client, "b", 0).await;
    };
    let (compared, ()) = tokio::join!(pair.migrate("compare"), write_to_both);

    // On a slow machine the writes may come too late to disturb the comparison.
    let expected = match &compared {
        Ok(_) => format!("The hashes at revision {written} are equal"),
        Err(_) => format!("the source is at revision {}, not {written}", written + 1),
    };
    assert!(format!("{compared:?}").contains(&expected), "{compared:?}");

    let state = pair.until("a divergence", |state, _| !state.divergence.is_empty()).await;
    assert!(state.divergence.contains("another client has written to it"), "{state:?}");
    assert!(state.comparison.is_some_and(|last| last.is_equal), "{state:?}");
}

#[tokio::test]
async fn a_switch_is_refused_while_either_cluster_has_an_alarm() {
    harness::binary("detcdctl");
    let mut pair = Pair::new(1);
    pair.follow().await;

    let alarm = |action: AlarmAction| pb::AlarmRequest {
        action: action.into(),
        member_id: 0,
        alarm: pb::AlarmType::Corrupt.into(),
    };

    for (name, cluster) in [("the source", &pair.source), ("this cluster", &pair.copy)] {
        let mut client = pair.client(cluster.endpoints()).await;
        client.call(alarm(AlarmAction::Activate)).await.expect("it is raised");

        pair.refuses("switch", &format!("{name} has the alarm CORRUPT")).await;
        client.call(alarm(AlarmAction::Deactivate)).await.expect("it is disarmed");
    }

    pair.must("switch").await;
}

#[tokio::test]
async fn nothing_is_copied_if_only_the_source_has_peer_tls() {
    let mut pair = Pair::new(1);
    let mut source = pair.client(pair.source.endpoints()).await;
    put(&mut source, "secret", 0).await;

    // Nobody dials the only member, so it needs no certificate.
    let list = source.call(pb::MemberListRequest::default()).await.expect("the members");
    let peer_ur_ls = vec![pair.source.members[0].peer_url.replace("http:", "https:")];
    let update = pb::MemberUpdateRequest { id: list.members[0].id, peer_ur_ls };
    source.call(update).await.expect("an update");

    pair.start_copy(0);
    pair.until("a reason", |state, status| {
        state.problem.contains("talk with TLS") && status.revision == 1
    })
    .await;
}
