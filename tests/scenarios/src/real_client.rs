//! The loops behind `detcdctl lease keep-alive`, `lock`, `watch` and `make-mirror`, with the
//! production client's failover and its default timeouts. Most of the faults depend on the seed.
//!
//! Mutual exclusion and exact watch events under random faults are checked by the sweep, in
//! `sim/cluster/src/clients/real`.

use detcd_client::{Config, KeyQueue, Mirror, MirrorError, ResumingWatch, Session};
use sim_scenario::*;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// The default TTL of `detcdctl lock`.
const TTL_SECS: i64 = 10;
const TTL: Duration = secs(TTL_SECS as u64);
const NO_DELAY: Duration = Duration::ZERO;

/// A client with all members as endpoints, on a machine of its own.
fn machine(cluster: &Cluster, name: &str) -> Client {
    cluster.failover_client(&cluster.members()).named(name)
}

/// Connects like the long-running commands, which have no command timeout.
async fn connect(config: Config) -> detcd_client::Client {
    detcd_client::Client::connect(Config { command_timeout: secs(3600), ..config }).await.unwrap()
}

/// Acquires the lock `jobs`. Returns `None` if the lease expires first.
async fn lock(client: &mut detcd_client::Client) -> Option<Session> {
    let mut session = Session::grant(client, TTL_SECS).await.unwrap();
    let held = KeyQueue::new(b"jobs").acquire(client, &mut session, "".into()).await.unwrap();
    held.map(|_| session)
}

/// Holds the lock for as long as possible, and returns the time at which the loss was reported.
async fn hold_lock(config: Config) -> Instant {
    lock(&mut connect(config).await).await.unwrap().lost().await;
    Instant::now()
}

/// Makes a random minority of the members useless to `client` for up to 1.5 TTLs.
async fn fail_minority(cluster: &Cluster, client: &Client, rng: &mut SimRng) {
    let mut members = cluster.members();
    rng.shuffle(&mut members);
    let (minority, majority) = members.split_at(members.len() / 2);

    let kind = rng.between(0, 4);
    for &member in minority {
        match kind {
            0 => drop(cluster.crash(member)),
            1 => drop(cluster.pause(member)),
            2 => drop(cluster.partition_client(client, member)),
            3 => drop(cluster.partition(&[member], majority)),
            _ => cluster.stop(member).await,
        }
    }
    sleep(millis(rng.between(1_000, 15_000))).await;
    cluster.heal().await;
}

/// Like [`fail_minority`], but sometimes leaves `client` without any usable member.
async fn fail_any(cluster: &Cluster, client: &Client, rng: &mut SimRng) {
    let kind = rng.between(0, 3);
    if kind > 1 {
        return fail_minority(cluster, client, rng).await;
    }

    for member in cluster.members() {
        if kind == 0 {
            cluster.crash(member);
        } else {
            cluster.partition_client(client, member);
        }
    }
    sleep(millis(rng.between(1_000, 15_000))).await;
    cluster.heal().await;
}

/// Puts and deletes keys below `data/` while three faults affect `victim`.
async fn write_during_faults(cluster: &Cluster, victim: &Client) {
    let writer = machine(cluster, "writer").with_timeout(secs(1));
    let mut rng = cluster.rng();
    let writes = cluster.spawn(async move {
        for number in 0..u32::MAX {
            let key = format!("data/{}", rng.between(0, 5));
            let txn = match rng.between(0, 3) {
                0 => Txn::new().then_delete(key),
                _ => Txn::new().then_put(key, number.to_string()),
            };

            // Two events share each revision. A write may fail during a fault.
            drop(writer.txn(txn.then_put("data/last", number.to_string())).await);
            sleep(millis(rng.between(0, 600))).await;
        }
    });

    let mut rng = cluster.rng();
    for _ in 0..3 {
        fail_any(cluster, victim, &mut rng).await;
    }
    writes.cancel();
    sleep(secs(2)).await;
}

#[test]
fn lock_survives_while_an_endpoint_can_reach_a_quorum() {
    for member_count in [3, 5] {
        Scenario::new().members(member_count).run(async |cluster| {
            let holder = machine(&cluster, "holder");
            let loss = holder.spawn_real(NO_DELAY, hold_lock);
            sleep(secs(1)).await;

            let mut rng = cluster.rng();
            for _ in 0..3 {
                fail_minority(&cluster, &holder, &mut rng).await;
            }
            assert!(!loss.is_finished());
            assert_eq!(holder.get_prefix("jobs/").await.unwrap().len(), 1);
        });
    }
}

#[test]
fn lock_survives_the_isolation_of_each_member() {
    Scenario::new().run(async |cluster| {
        let loss = machine(&cluster, "holder").spawn_real(NO_DELAY, hold_lock);
        for member in cluster.members() {
            sleep(secs(1)).await;
            cluster.isolate(member);
            sleep(TTL + secs(2)).await;
            cluster.heal().await;
        }
        assert!(!loss.is_finished());
    });
}

#[test]
fn holder_on_a_slow_link_keeps_the_lock_and_counts_the_ttl_from_its_request() {
    Scenario::new().run(async |cluster| {
        let holder = machine(&cluster, "holder");
        let loss = holder.spawn_real(secs(2), hold_lock);
        sleep(TTL).await;

        let waiter = machine(&cluster, "waiter").spawn_real(NO_DELAY, async |config| {
            lock(&mut connect(config).await).await.unwrap();
            Instant::now()
        });
        sleep(TTL * 2).await;
        assert!(!loss.is_finished());

        // The session allows for a leader whose clock is up to 1% fast.
        cluster.clock_skew(cluster.leader().await, Skew::Rate(1.009));
        for member in cluster.members() {
            cluster.partition_client(&holder, member);
        }
        assert!(loss.await < waiter.await);
    });
}

#[test]
fn waiter_keeps_its_place_through_an_outage_longer_than_its_ttl() {
    Scenario::new().members(1).run(async |cluster| {
        let admin = cluster.client(0);
        admin.put("jobs/holder", "").await.unwrap();
        let waiter = machine(&cluster, "waiter")
            .spawn_real(NO_DELAY, async |config| lock(&mut connect(config).await).await.is_some());
        sleep(secs(1)).await;

        cluster.crash(0);
        sleep(TTL * 2).await;
        cluster.heal().await;
        sleep(TTL * 2).await;

        admin.delete("jobs/holder").await.unwrap();
        assert!(waiter.await);
    });
}

#[test]
fn keep_alive_of_a_partitioned_client_ends_before_the_lease_expires() {
    Scenario::new().members(1).run(async |cluster| {
        let admin = cluster.client(0);
        let lease = admin.grant(TTL_SECS).await.unwrap();
        let holder = machine(&cluster, "holder");
        let loss = holder.spawn_real(NO_DELAY, async move |config| {
            Session::resume(connect(config).await, lease, secs(3)).lost().await;
        });
        sleep(TTL * 2 + millis(cluster.rng().between(0, 4_000))).await;
        assert!(!loss.is_finished());

        cluster.partition_client(&holder, 0);
        timeout(TTL, loss).await.expect("the loss should be reported within one TTL");
        assert!(admin.time_to_live(lease).await.unwrap() >= 0);
    });
}

#[test]
fn holder_and_waiter_log_in_when_authentication_is_enabled() {
    Scenario::new().members(1).run(async |cluster| {
        let as_root = |config| Config { user: "root".into(), password: "root".into(), ..config };
        let loss = machine(&cluster, "holder").spawn_real(NO_DELAY, |it| hold_lock(as_root(it)));
        sleep(secs(1)).await;
        let waiter = machine(&cluster, "waiter").spawn_real(NO_DELAY, async move |config| {
            lock(&mut connect(as_root(config)).await).await.is_some()
        });
        sleep(secs(1)).await;

        cluster.client(0).enable_auth().await.unwrap();
        sleep(TTL * 2).await;
        assert!(!loss.is_finished() && !waiter.is_finished());

        loss.cancel();
        assert!(waiter.await);
    });
}

#[test]
fn release_reports_a_revoked_lock_after_a_failover() {
    Scenario::new().run(async |cluster| {
        let was_held = machine(&cluster, "holder").spawn_real(NO_DELAY, async |config| {
            let mut client = connect(config).await;
            let mut session = Session::grant(&mut client, 600).await.unwrap();
            let queue = KeyQueue::new(b"jobs");
            queue.acquire(&mut client, &mut session, "".into()).await.unwrap();

            sleep(secs(30)).await;
            queue.release(&mut client, session).await.unwrap()
        });

        sleep(secs(5)).await;
        let admin = cluster.client(0);
        let held = admin.get_prefix("jobs/").await.unwrap();
        admin.revoke(held[0].lease).await.unwrap();
        cluster.crash(0);

        assert!(!was_held.await);
    });
}

#[test]
fn watch_resumes_after_its_last_progress_notification() {
    Scenario::new().members(1).run(async |cluster| {
        let admin = cluster.client(0);
        let response = machine(&cluster, "watcher").spawn_real(NO_DELAY, async |config| {
            let key = "k".into();
            let create =
                pb::WatchCreateRequest { key, progress_notify: true, ..Default::default() };
            let mut watch = ResumingWatch::new(connect(config).await, create);
            loop {
                let response = watch.next().await.unwrap();
                if response.canceled || !response.events.is_empty() {
                    return response;
                }
            }
        });

        sleep(secs(1)).await;
        for _ in 0..3 {
            admin.put("other", "").await.unwrap();
        }
        sleep(secs(3)).await;
        admin.compact(admin.revision().await.unwrap()).await.unwrap();
        cluster.crash(0);
        cluster.heal().await;

        eventually(secs(30), async || admin.put("k", "v").await.is_ok()).await;
        let response = response.await;
        assert_eq!((response.canceled, response.events.len()), (false, 1));
    });
}

/// A mirror from `data/` to `copy/` in the cluster of `client`.
fn mirror_within(client: detcd_client::Client) -> Mirror {
    Mirror {
        source: client.clone(),
        destination: client,
        source_prefix: "data/".into(),
        dest_prefix: "copy/".into(),
        ops_max: 128,
        next_revision: 0,
        copied: Arc::default(),
    }
}

#[test]
fn mirror_of_a_quiet_prefix_survives_compaction_and_quorum_loss() {
    Scenario::new().run(async |cluster| {
        let admin = cluster.client(0);
        cluster.failover_client(&[0]).named("mirror").spawn_real(NO_DELAY, async |config| {
            let Err(error) = mirror_within(connect(config).await).run().await;
            panic!("{error}");
        });

        sleep(secs(3)).await;
        for _ in 0..3 {
            admin.put("other", "").await.unwrap();
        }
        admin.compact(admin.revision().await.unwrap()).await.unwrap();
        cluster.crash(1);
        cluster.crash(2);
        sleep(secs(15)).await;
        cluster.heal().await;
        sleep(secs(10)).await;

        admin.put("data/k", "v").await.unwrap();
        eventually(secs(30), async || !admin.get_prefix("copy/").await.unwrap().is_empty()).await;
    });
}

#[test]
fn mirror_converges() {
    Scenario::new().run(async |cluster| {
        let admin = cluster.client(0);
        admin.put("data/before", "v").await.unwrap();

        let has_faults = Arc::new(AtomicBool::new(true));
        let must_wait = has_faults.clone();
        let mirror_machine = machine(&cluster, "mirror");
        mirror_machine.spawn_real(NO_DELAY, async move |config| {
            let mut mirror = mirror_within(connect(config).await);
            loop {
                // Only a write with an unknown outcome may stop the mirror. Like an operator with
                // `--rev`, restart it once that write can no longer be applied.
                let Err(error) = mirror.run().await;
                let MirrorError::Destination(error) = error else { panic!("{error}") };
                assert!(error.is_outage() && !error.is_unsent(), "{error}");
                while must_wait.load(Ordering::Relaxed) {
                    sleep(secs(1)).await;
                }
            }
        });

        write_during_faults(&cluster, &mirror_machine).await;
        has_faults.store(false, Ordering::Relaxed);

        let contents = async |prefix: &str| {
            let kvs = admin.get_prefix(prefix).await.unwrap().into_iter();
            Vec::from_iter(kvs.map(|kv| (kv.key.slice(prefix.len()..), kv.value)))
        };
        eventually(secs(60), async || contents("copy/").await == contents("data/").await).await;
    });
}

#[test]
fn writes_are_resent_only_if_a_stopping_member_rejected_them() {
    Scenario::new().run(async |cluster| {
        let is_running = Arc::new(AtomicBool::new(true));
        let should_write = is_running.clone();
        let count = machine(&cluster, "writer").spawn_real(NO_DELAY, async move |config| {
            let mut client = detcd_client::Client::connect(config).await.unwrap();
            let mut count = 0;
            while should_write.load(Ordering::Relaxed) {
                client
                    .call(pb::PutRequest { key: "k".into(), ..Default::default() })
                    .await
                    .unwrap();
                count += 1;
                sleep(millis(20)).await;
            }
            count
        });

        for member in cluster.members() {
            sleep(millis(500)).await;
            cluster.stop(member).await;
            cluster.restart(member);
            cluster.heal().await;
        }
        is_running.store(false, Ordering::Relaxed);

        let count = count.await;
        assert_eq!(cluster.client(0).get("k").await.unwrap().kv.unwrap().version, count);
    });
}
