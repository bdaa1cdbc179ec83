//! One scenario for each part of the client API.

use sim_scenario::*;

#[test]
fn exactly_one_concurrent_transaction_creates_a_key() {
    Scenario::new().run(async |cluster| {
        let attempts = cluster.members().into_iter().map(async |member| {
            let create = Txn::new().if_absent("k").then_put("k", format!("m{member}"));
            cluster.client(member).txn(create).await.unwrap().succeeded
        });

        let outcomes = join_all(attempts).await;
        assert_eq!(outcomes.iter().filter(|succeeded| **succeeded).count(), 1);
    });
}

#[test]
fn watch_resumes_on_another_member_until_it_is_compacted() {
    Scenario::new().run(async |cluster| {
        let client = cluster.client(1);
        let mut watch = cluster.client(0).watch("k").await.unwrap();
        client.put("k", "v").await.unwrap();
        let seen = watch.next().await.unwrap().revision;

        // tonic reports a broken connection as `Unknown`.
        cluster.crash(0);
        assert_eq!(watch.next().await.unwrap_err().code, Code::Unknown);
        cluster.new_leader(0).await;
        let revision = client.delete("k").await.unwrap();

        let mut resumed = client.watch_from("k", seen + 1).await.unwrap();
        assert_eq!(resumed.next().await.unwrap(), Event { key: "k".into(), value: None, revision });
        assert_eq!(resumed.progress().await.unwrap(), revision);

        client.compact(revision).await.unwrap();
        let mut too_old = client.watch_from("k", seen).await.unwrap();
        assert_eq!(too_old.next().await.unwrap_err().code, Code::OutOfRange);
    });
}

#[test]
fn one_stream_renews_a_live_lease_and_reports_a_revoked_one() {
    Scenario::new().run(async |cluster| {
        let client = cluster.client(0);
        let live = client.grant(10).await.unwrap();
        let revoked = client.grant(10).await.unwrap();
        let stream = client.keep_alive_stream().await.unwrap();

        cluster.client(1).revoke(revoked).await.unwrap();
        assert_eq!(join(stream.renew(revoked), stream.renew(live)).await, (Ok(0), Ok(10)));
    });
}

#[test]
fn lock_passes_to_the_waiter_when_the_holder_is_partitioned() {
    Scenario::new().run(async |cluster| {
        cluster.move_leader(1).await.unwrap();
        let holder = cluster.client(0);
        let session = holder.grant(3).await.unwrap();
        holder.keep_alive(session);
        let held = holder.lock("lock", session).await.unwrap();

        let waiter = cluster.client(1);
        let lease = waiter.grant(60).await.unwrap();
        let waiting = cluster.spawn(async move { waiter.lock("lock", lease).await });
        sleep(secs(5)).await;
        assert!(!waiting.is_finished());

        cluster.isolate(0);
        waiting.await.unwrap();
        assert!(!cluster.client(1).get(held).await.unwrap().exists());
    });
}

/// Without leases, there is no key whose permissions could reject the request.
#[test]
fn listing_leases_requires_a_user_even_if_there_are_none() {
    Scenario::new().members(1).run(async |cluster| {
        let root = cluster.client(0);
        root.enable_auth().await.unwrap();

        let listed = root.anonymous().call(pb::LeaseLeasesRequest {}).await;
        assert_eq!(listed.unwrap_err(), "etcdserver: user name is empty");
    });
}

#[test]
fn revoked_permission_applies_on_every_member_and_ends_watches() {
    Scenario::new().background_load(20).run(async |cluster| {
        let root = cluster.client(0);
        root.enable_auth().await.unwrap();
        root.add_user("alice", "secret").await.unwrap();
        root.grant_permission("alice", Permission::Readwrite, "app/").await.unwrap();
        assert_eq!(root.anonymous().get("k").await.unwrap_err(), "etcdserver: user name is empty");

        let alice = cluster.client(1).login("alice", "secret").await.unwrap();
        let lease = alice.grant(60).await.unwrap();
        alice.lock("app/lock", lease).await.unwrap();
        assert_eq!(alice.lock("other", lease).await.unwrap_err(), "etcdserver: permission denied");
        let mut watch = alice.watch("app/").await.unwrap();

        root.revoke_permission("alice", "app/").await.unwrap();
        assert_eq!(alice.via(2).get("app/k").await.unwrap_err(), "etcdserver: permission denied");
        assert!(watch.next().await.unwrap_err().message.contains("permission denied"));
    });
}

#[test]
fn member_that_lost_its_disk_is_replaced_through_a_learner() {
    Scenario::new().spare_members(1).background_load(10).run(async |cluster| {
        let client = cluster.client(0);
        client.put("k", "v").await.unwrap();

        cluster.wipe_disk(2);
        cluster.heal().await;
        client.remove_member(2).await.unwrap();
        client.add_learner(3).await.unwrap();
        cluster.heal().await;
        client.promote(3).await.unwrap();

        cluster.heal().await;
        assert_eq!(cluster.members(), [0, 1, 3]);
        assert_eq!(cluster.client(3).get("k").await.unwrap(), "v");
    });
}

#[test]
fn member_flags_apply_only_to_that_member() {
    Scenario::new().member_flag(2, "election-timeout", 4_000).run(async |cluster| {
        // The minimum TTL is 1.5 election timeouts, rounded up.
        let grant = pb::LeaseGrantRequest { id: 0, ttl: 1 };
        assert_eq!(cluster.client(0).call(grant).await.unwrap().ttl, 2);
        assert_eq!(cluster.client(2).call(grant).await.unwrap().ttl, 6);
    });
}

#[test]
fn follower_recovers_from_a_power_cut_during_a_snapshot_transfer() {
    let scenario = Scenario::new().flag("snapshot-count", 10).flag("snapshot-catchup-entries", 1);
    scenario.run(async |cluster| {
        cluster.move_leader(0).await.unwrap();
        cluster.crash(2);
        sleep(secs(3)).await;
        for number in 0..50 {
            cluster.client(0).put(format!("k/{number}"), "v").await.unwrap();
        }

        cluster.restart(2);
        assert_eq!(cluster.wait_for(TriggerEvent::TransferBegun).await, 2);
        cluster.power_cut(2);

        cluster.heal().await;
        assert_eq!(cluster.client(2).get_prefix("k/").await.unwrap().len(), 50);
    });
}

#[test]
fn downgrade_is_validated_enabled_and_canceled() {
    Scenario::new().run(async |cluster| {
        use pb::downgrade_request::DowngradeAction::{self, Cancel, Enable, Validate};

        let downgrade = async |action: DowngradeAction, version: &str| {
            let request = pb::DowngradeRequest { action: action.into(), version: version.into() };
            cluster.client(0).call(request).await.map(|response| response.version)
        };
        let error = |code, text| Err(Error { code, message: format!("etcdserver: {text}") });
        let status = async || cluster.client(1).status().await.unwrap();

        eventually(secs(10), async || status().await.storage_version == "3.7.0").await;

        // Validation and a redundant cancellation succeed, and report the current version.
        for (action, version) in [(Validate, "3.6"), (Validate, "3.6.0"), (Cancel, "")] {
            assert_eq!(downgrade(action, version).await.unwrap(), "3.7");
        }

        let too_old = error(Code::InvalidArgument, "invalid downgrade target version");
        assert_eq!(downgrade(Validate, "3.5").await, too_old);
        let malformed = error(Code::InvalidArgument, "wrong downgrade target version format");
        assert_eq!(downgrade(Enable, "three").await, malformed);

        assert_eq!(downgrade(Enable, "3.6").await.unwrap(), "3.7");
        eventually(secs(10), async || status().await.storage_version == "3.6.0").await;
        let enabled = pb::DowngradeInfo { enabled: true, target_version: "3.6.0".into() };
        assert_eq!(status().await.downgrade_info, Some(enabled));
        let busy = error(Code::FailedPrecondition, "cluster has a downgrade job in progress");
        assert_eq!(downgrade(Validate, "3.5").await, busy);

        downgrade(Cancel, "").await.unwrap();
        eventually(secs(10), async || status().await.storage_version == "3.7.0").await;
        assert_eq!(status().await.downgrade_info, Some(pb::DowngradeInfo::default()));
    });
}

#[test]
fn lagging_member_authorizes_a_downgrade_after_catching_up() {
    Scenario::new().run(async |cluster| {
        cluster.move_leader(0).await.unwrap();
        cluster.inject(Fault::FsyncStall { target: Target::Member(2), for_ms: 2_000 });
        cluster.client(0).enable_auth().await.unwrap();

        let action = pb::downgrade_request::DowngradeAction::Cancel.into();
        let cancel = pb::DowngradeRequest { action, version: String::new() };
        let denied = cluster.client(2).anonymous().call(cancel).await;
        assert_eq!(denied.unwrap_err(), "etcdserver: user name is empty");
    });
}
