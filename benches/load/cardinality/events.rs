//! Prepares and applies each event.

use super::CardinalityOptions;
use super::case::{Case, Count, Event};
use super::counts::{self, Clients, KEYS_PER_LEASE, PREFIX, PREFIX_END, SHARED};
use super::store::{MEMBERS, Session, Store, WAIT};
use crate::client::{key, kv, requests, value};
use anyhow::{Context, Result, ensure};
use detcd_proto::etcdserverpb as pb;
use harness::{metrics, retry_async};
use pb::lease_client::LeaseClient;
use std::time::{Duration, Instant};

/// The unrelated puts overwrite this many keys, so that they do not become a count of their own.
const UNRELATED_KEYS: u64 = 100;
const UNRELATED_VALUE_BYTES: usize = 16;
/// Before a disconnection, the watched key is written this often while the clients do not read.
const UNREAD_PUTS: u64 = 3;
const VALUE_BYTES: usize = 256;
/// The time that the cluster needs to settle before a mass expiry.
const EXPIRY_LEAD: Duration = Duration::from_secs(5);

/// Does the unmeasured work that precedes the event.
pub(super) async fn prepare(
    store: &mut Store,
    case: Case,
    options: &CardinalityOptions,
) -> Result<()> {
    if case.event == Event::Snapshot {
        if case.count.is_connection_bound() {
            store.cluster.freeze(store.host)?;
        } else {
            store.kill(store.host)?;
        }
        store.absent = Some(store.host);

        // Let the leader notice first, or the entries would wait in a suspended member's sockets.
        store.settle().await?;
        put_unrelated(&store.session(store.leader().await?).await?, options.puts).await?;
    }

    if case.event == Event::Disconnect {
        let session = store.session(store.host).await?;
        for _ in 0..UNREAD_PUTS {
            kv(&session.channel).put(requests::put(key(0), value(VALUE_BYTES))).await?;
        }
    }

    if let Some(expires_at) = store.expires_at {
        let left = expires_at.saturating_duration_since(Instant::now());
        let idle = left.checked_sub(EXPIRY_LEAD).context("--expiry-seconds is too short")?;
        tokio::time::sleep(idle).await;
    }
    Ok(())
}

/// Applies the event, and waits for the effects that clients can see.
pub(super) async fn apply(
    store: &mut Store,
    clients: &mut Clients,
    case: Case,
    options: &CardinalityOptions,
) -> Result<()> {
    let leader = store.leader().await?;
    let follower = (leader + 1) % MEMBERS;
    let session = store.session(leader).await?;

    match case.event {
        Event::Write => write(&session, clients, case).await?,
        Event::Delete => delete(&session, clients, case).await?,
        Event::Checkpoint => put_unrelated(&session, options.puts).await?,
        Event::Failover => {
            store.kill(leader)?;
            store.absent = Some(leader);
        }
        Event::Restart => {
            store.kill(follower)?;
            store.spawn(follower)?;
        }
        Event::ColdStart => {
            (0..MEMBERS).try_for_each(|index| store.kill(index))?;
            (0..MEMBERS).try_for_each(|index| store.spawn(index))?;
        }
        Event::Snapshot => install_snapshot(store).await?,
        Event::Expiry => wait_for_expiry(store, leader, case, options).await?,
        Event::Disconnect => *clients = Clients::default(),
    }
    Ok(())
}

async fn write(session: &Session, clients: &mut Clients, case: Case) -> Result<()> {
    let put = requests::put(key(0), value(VALUE_BYTES));
    match case.count {
        Count::Keys | Count::LeasedKeys | Count::Leases => {
            let lease = i64::from(case.count != Count::Keys);
            kv(&session.channel).put(pb::PutRequest { lease, ..put }).await?;
        }
        Count::OneKeyWatchers | Count::KeyWatchers | Count::PrefixWatchers | Count::Connections => {
            kv(&session.channel).put(put).await?;
            let events = if case.count == Count::OneKeyWatchers { case.size } else { 1 };
            receive_events(clients, events).await?;
        }
        Count::LockWaiters => {
            // The first request that was sent normally holds the lock.
            let revoke = pb::LeaseRevokeRequest { id: 1 };
            LeaseClient::new(session.channel.clone()).lease_revoke(revoke).await?;
        }
        Count::Users | Count::Roles | Count::Permissions | Count::Tokens => {
            counts::grant_permission(session, SHARED, u64::MAX).await?;
        }
    }
    Ok(())
}

async fn delete(session: &Session, clients: &mut Clients, case: Case) -> Result<()> {
    if matches!(case.count, Count::Users | Count::Permissions) {
        let delete = pb::AuthRoleDeleteRequest { role: SHARED.into() };
        counts::auth(session).role_delete(session.request(delete)).await?;
    } else if case.count == Count::Roles {
        let delete = pb::AuthUserDeleteRequest { name: SHARED.into() };
        counts::auth(session).user_delete(session.request(delete)).await?;
    } else {
        let delete = pb::DeleteRangeRequest {
            key: PREFIX.into(),
            range_end: PREFIX_END.into(),
            prev_kv: false,
        };
        kv(&session.channel).delete_range(delete).await?;
    }
    receive_events(clients, case.size).await
}

/// Waits until each watch stream has received this many events.
async fn receive_events(clients: &mut Clients, count: u64) -> Result<()> {
    for watch in &mut clients.watches {
        let mut received = 0;
        while received < count {
            let response = watch.responses.message().await?.context("the watch stream ended")?;
            ensure!(!response.canceled, "a watcher was canceled: {}", response.cancel_reason);
            received += response.events.len() as u64;
        }
    }
    Ok(())
}

async fn put_unrelated(session: &Session, count: u64) -> Result<()> {
    counts::send_all(0..count, counts::REQUESTS_IN_FLIGHT, async |number| {
        let key = format!("/unrelated/{}", number % UNRELATED_KEYS);
        let put = requests::put(key.into(), value(UNRELATED_VALUE_BYTES));

        // An election fails the puts in flight, and should be reported rather than end the run.
        retry_async(WAIT, async || kv(&session.channel).put(session.request(put.clone())).await)
            .await?;
        Ok(())
    })
    .await
}

/// Brings back the absent member, and checks that it caught up from a snapshot.
async fn install_snapshot(store: &mut Store) -> Result<()> {
    let index = store.absent.take().context("no member is absent")?;
    if store.cluster.is_running(index) {
        store.cluster.signal(index, "-CONT")?;
    } else {
        store.spawn(index)?;
    }

    store.settle().await?;
    metrics::value_async(store.url(index), "etcd_network_snapshot_receive_success")
        .await
        .with_context(|| format!("cannot confirm that m{index} needed a snapshot; raise --puts"))?;
    Ok(())
}

async fn wait_for_expiry(
    store: &Store,
    leader: usize,
    case: Case,
    options: &CardinalityOptions,
) -> Result<()> {
    // A token's lifetime starts when it is issued, so the last one can have all of it left.
    if case.count == Count::Tokens {
        tokio::time::sleep(Duration::from_secs(options.expiry_seconds)).await;
        return Ok(());
    }

    let keys_per_lease = if case.count == Count::LeasedKeys { KEYS_PER_LEASE } else { 1 };
    let leases = case.size.div_ceil(keys_per_lease) as f64;
    retry_async(WAIT.pause_ms(1000), async || {
        let revoked =
            metrics::value_async(store.url(leader), "etcd_debugging_lease_revoked_total").await?;
        ensure!(revoked >= leases, "only {revoked} of {leases} leases have expired");
        Ok(())
    })
    .await
}
