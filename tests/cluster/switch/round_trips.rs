//! A cluster follows its source, takes the clients over and gives them back, with keys, leases and
//! users. A switch that would be unsafe is refused.

use super::calls::{compact, delete, grant, put, put_many, ttl};
use super::pair::Pair;
use crate::support::client::{get_request, leader, put_request};
use detcd_client::{Client, Config};
use detcd_proto::etcdserverpb as pb;
use detcd_proto::raftpb::MigrationPhase::{Following, Serving};
use detcd_proto::raftpb::{MigrateRequest, MigrationCommand};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

async fn enable_auth(client: &mut Client) {
    let name = "root".to_string();
    let role = "root".to_string();
    let user = pb::AuthUserAddRequest { name, password: "secret".into(), ..Default::default() };
    client.call(user).await.expect("a user");

    client.call(pb::AuthRoleAddRequest { name: role.clone() }).await.expect("a role");
    client.call(pb::AuthUserGrantRoleRequest { user: "root".into(), role }).await.expect("a grant");

    client.call(pb::AuthEnableRequest {}).await.expect("authentication");
}

/// Writes new keys through the public addresses. Returns the acknowledged ones with their
/// revisions.
async fn write_until(config: Config, name: usize, is_over: Arc<AtomicBool>) -> Vec<(String, i64)> {
    let config = Config { command_timeout: Duration::from_secs(5), ..config };
    let mut written = Vec::<(String, i64)>::new();
    let mut number = 0;
    while !is_over.load(Relaxed) {
        let Ok(mut client) = Client::connect(config.clone()).await else { continue };
        while !is_over.load(Relaxed) {
            tokio::time::sleep(Duration::from_millis(20)).await;

            number += 1;
            let key = format!("load/{name}/{number}");
            if let Some((last, _)) = written.last() {
                let Ok(read) = client.call_without_failover(get_request(last, false)).await else {
                    break;
                };
                assert_eq!(read.count, 1, "{last} was acknowledged, and a read misses it");
            }

            let Ok(response) = client.call(put_request(&key, "v")).await else { break };
            written.push((key, response.header.expect("a header").revision));
        }
    }
    written
}

#[tokio::test]
async fn no_write_is_lost_or_doubled_while_clients_move_both_ways_and_members_die() {
    harness::binary("detcdctl");
    let mut pair = Pair::new(3);
    pair.follow().await;

    let is_over = Arc::new(AtomicBool::new(false));
    let writers = [0, 1, 2].map(|name| {
        let config = pair.config(vec![pair.public[name].clone()]);
        tokio::spawn(write_until(config, name, is_over.clone()))
    });
    let commands = [("switch", MigrationCommand::Switch), ("back", MigrationCommand::Back)];

    for round in 0..3 {
        for (words, command) in commands {
            let seen = pair.until("a status", |_, _| true).await.epoch;
            if round > 0 {
                // The leader dies as soon as the command is in the log, or has closed the gates.
                let mut client = pair.client(pair.copy.endpoints()).await;
                let leader = leader(&pair.copy.endpoints(), Duration::from_secs(60)).await;
                let leader = leader.expect("a leader");
                let _maybe = client.call(MigrateRequest { command: command.into() }).await;
                pair.until("a step", |state, _| {
                    state.epoch >= seen + round || state.result.is_some()
                })
                .await;
                pair.copy.kill(leader).expect("a kill");
                pair.start_copy(leader);
            }

            pair.must(words).await;
            let mut client = pair.client(pair.public.clone()).await;
            let response = client.call(get_request("a", false)).await.expect("a read");
            let later = response.header.expect("a header").revision + 10;
            pair.until("further writes", |_, status| status.revision > later).await;
        }
    }

    is_over.store(true, Relaxed);
    let written = futures::future::try_join_all(writers).await.expect("no stale read").concat();

    let all = pb::RangeRequest { range_end: "load0".into(), ..get_request("load/", false) };
    for cluster in [&pair.source, &pair.copy] {
        let mut client = pair.client(cluster.endpoints()).await;
        let kvs = client.call(all.clone()).await.expect("a read").kvs;
        assert!(kvs.iter().all(|kv| kv.version == 1), "a write was doubled");
        let found: BTreeMap<_, _> = kvs.iter().map(|kv| (&kv.key[..], kv.mod_revision)).collect();
        for (key, revision) in &written {
            assert_eq!(found.get(key.as_bytes()), Some(revision), "{key}");
        }
    }

    pair.must("compare").await;
}

/// Starts the copy of a source with authentication: first without credentials, then as root. The
/// copy refuses a client without a user both times.
async fn follow_source_with_auth(pair: &mut Pair) {
    pair.start_copy(0);
    pair.until("a reason", |state, _| state.problem.contains("must be root")).await;

    // Until the users are copied, the copy can't check permissions, so it refuses everybody.
    let alarm = pb::AlarmRequest {
        action: pb::alarm_request::AlarmAction::Activate.into(),
        member_id: 1,
        alarm: pb::AlarmType::Nospace.into(),
    };
    let add = pb::MemberAddRequest { peer_ur_ls: vec!["http://[::1]:1".into()], is_learner: true };
    let mut anonymous = pair.client(pair.copy.endpoints()).await;
    for refused in [anonymous.call(alarm).await.err(), anonymous.call(add).await.err()] {
        assert!(refused.expect("nobody is root yet").to_string().contains("no complete copy"));
    }

    pair.copy.kill(0).expect("a kill");
    let file = pair.copy.members[0].dir.with_file_name("password");
    std::fs::write(&file, "secret\n").expect("a file");
    pair.flags =
        vec!["--follow-user=root".into(), format!("--follow-password-file={}", file.display())];
    pair.start_copy(0);

    let mut anonymous = pair.client(pair.copy.endpoints()).await;
    pair.password = "secret".into();
    pair.until("a copy", |state, _| !state.is_importing).await;
    for command in [MigrationCommand::NoCommand, MigrationCommand::Retire] {
        let refused = anonymous.call(MigrateRequest { command: command.into() }).await;
        assert_eq!(refused.expect_err("no user").to_string(), "etcdserver: user name is empty");
    }
}

#[tokio::test]
async fn users_leases_compactions_and_large_revisions_are_copied_and_written_back() {
    harness::binary("detcdctl");
    let mut pair = Pair::new(1);
    let mut source = pair.client(pair.source.endpoints()).await;
    grant(&mut source, 7, 600).await;
    put_many(&mut source, "a", 7).await;
    delete(&mut source, "a100", "a150").await;
    let revision = put(&mut source, "a000", 0).await;
    compact(&mut source, revision - 1).await;
    enable_auth(&mut source).await;

    follow_source_with_auth(&mut pair).await;

    let from = format!("check --from={}", pair.source.endpoints()[0]);
    assert!(pair.must(&from).await.contains("a second can be written back"));

    // One client stays for the whole test, with the token that it happens to have.
    let mut client = pair.client(pair.public.clone()).await;
    let mut copy = pair.client(pair.copy.endpoints()).await;
    let revision = put(&mut client, "b", 7).await;
    assert_eq!(copy.call(get_request("b", false)).await.expect("a read").count, 1);
    let refused = copy.call(put_request("c", "v")).await.expect_err("a copy");
    assert!(refused.to_string().contains("is a copy"), "{refused}");
    assert!(copy.renew_lease(7).await.is_err());

    compact(&mut client, revision).await;
    let state = pair.until("a comparison", |state, _| state.comparison.is_some()).await;
    assert_eq!(state.comparison.map(|last| (last.revision, last.is_equal)), Some((revision, true)));
    client.call(pb::AuthRoleAddRequest { name: "new".into() }).await.expect("a role");

    assert!(pair.must("switch").await.contains("--allow-new-cluster"));
    assert!(pair.must("switch").await.contains("already"));
    let roles = client.call(pb::AuthRoleListRequest {}).await.expect("the roles").roles;
    assert_eq!((roles, ttl(&mut client, 7).await), (vec!["new".into(), "root".into()], 600));
    client.call(pb::AuthRoleAddRequest { name: "late".into() }).await.expect_err("not yet");

    grant(&mut client, 8, 500).await;
    grant(&mut client, 9, 400).await;
    put_many(&mut client, "c", 8).await;
    put_many(&mut client, "d", 9).await;

    // Neither fits into a transaction of etcd, and the keys of the lease are no neighbours.
    client.call(pb::LeaseRevokeRequest { id: 8 }).await.expect("a revocation");
    delete(&mut client, "d010", "d290").await;
    let revision = put(&mut client, "e", 0).await;
    compact(&mut client, revision).await;

    assert!(pair.must("back").await.contains("--allow-new-cluster"));
    assert_eq!(
        [ttl(&mut client, 7).await, ttl(&mut client, 8).await, ttl(&mut client, 9).await],
        [600, 0, 400]
    );
    assert_eq!(put(&mut client, "f", 9).await, revision + 1);

    pair.refuses("finish", "comes first").await;
    pair.must("switch").await;
    pair.must("finish").await;
    pair.until("the alarm", |state, _| state.is_fenced).await;
    pair.refuses("back", "a backup").await;

    let refused = pair.client(pair.source.endpoints()).await.call(put_request("g", "v")).await;
    assert_eq!(refused.expect_err("it is stopped").to_string(), "etcdserver: corrupt cluster");

    // The usual flags of etcd are enough from now on.
    pair.copy.kill(0).expect("a kill");
    pair.copy.spawn(0).expect("a process");
    let mut copy = pair.client(pair.copy.endpoints()).await;
    assert_eq!(put(&mut copy, "g", 9).await, revision + 2);
    copy.call(pb::AuthRoleAddRequest { name: "late".into() }).await.expect("a role");
}

#[tokio::test]
async fn a_copy_goes_on_after_a_compaction_past_it_and_stops_at_another_history() {
    harness::binary("detcdctl");
    let mut pair = Pair::new(1);
    let mut source = pair.client(pair.source.endpoints()).await;
    put_many(&mut source, "a", 0).await;
    pair.follow().await;

    pair.copy.kill(0).expect("a kill");
    delete(&mut source, "a100", "a200").await;
    for key in ["a000", "a000", "a150", "a150"] {
        put(&mut source, key, 0).await;
    }
    let revision = put(&mut source, "b", 0).await;
    compact(&mut source, revision).await;
    put(&mut source, "a000", 0).await;

    pair.start_copy(0);
    pair.must("compare").await;

    // The same ids, and as many revisions.
    pair.copy.kill(0).expect("a kill");
    pair.source.kill(0).expect("a kill");
    pair.source.wipe(0).expect("no data");
    pair.start_source(0);
    let mut source = pair.client(pair.source.endpoints()).await;
    while put(&mut source, "other", 0).await <= revision {}

    pair.start_copy(0);
    pair.until("a reason", |state, _| state.divergence.contains("restored")).await;
    pair.refuses("switch", "restored").await;
    assert_eq!(put(&mut pair.client(pair.public.clone()).await, "c", 0).await, revision + 2);
}

#[tokio::test]
async fn a_switch_needs_every_member_and_forwarding_needs_no_quorum() {
    harness::binary("detcdctl");
    let mut pair = Pair::new(3);
    pair.follow().await;

    // Its address leads to the source without passing a member.
    pair.copy.kill(2).expect("a kill");
    pair.refuses("switch", "m2").await;

    let bypass = harness::forwarder::Forwarder::start(&pair.source.endpoints()[2], Duration::ZERO);
    let bypass = bypass.expect("a forwarder");
    pair.flags = vec![format!("--advertise-client-urls={},{}", pair.public[2], bypass.url)];
    pair.start_copy(2);
    pair.flags.clear();
    pair.copy.wait_ready(2, Duration::from_secs(60)).expect("ready");

    pair.refuses("switch", "without passing").await;
    pair.until("the old phase", |state, _| {
        state.phase() == Following && state.confirmed.len() == 3
    })
    .await;

    for member in 0..3 {
        pair.copy.kill(member).expect("a kill");
    }
    pair.start_copy(0);
    put(&mut pair.client(vec![pair.public[0].clone()]).await, "a", 0).await;

    for member in 1..3 {
        pair.start_copy(member);
    }
    for member in 1..3 {
        pair.copy.wait_ready(member, Duration::from_secs(60)).expect("ready");
    }
    pair.must("switch").await;

    for member in 0..3 {
        pair.copy.kill(member).expect("a kill");
    }
    pair.start_copy(0);

    // It replays the old phases, and must not forward in them.
    let alone = Config {
        command_timeout: Duration::from_secs(3),
        ..pair.config(vec![pair.public[0].clone()])
    };
    assert!(Client::connect(alone).await.is_err());
}

#[tokio::test]
async fn a_write_of_another_ends_the_write_back_and_stops_the_source() {
    harness::binary("detcdctl");
    let mut pair = Pair::new(1);
    pair.follow().await;
    pair.must("switch").await;

    let mut client = pair.client(pair.public.clone()).await;
    let revision = put(&mut client, "a", 0).await;
    pair.until("the write-back", |state, _| state.written == revision).await;

    put(&mut pair.client(pair.source.endpoints()).await, "b", 0).await;
    let state = pair.until("the alarm", |state, _| state.is_fenced).await;
    assert!(state.phase() == Serving && state.divergence.contains("another"), "{state:?}");

    pair.refuses("back", "a backup").await;
    assert_eq!(put(&mut client, "c", 0).await, revision + 1);
}
