//! Leases over gRPC, and the locks and elections that are built on them.

use super::session::{Session, expect, unused_prefix};
use super::watches;
use crate::breadth::meter::{Cost, Meter};
use crate::breadth::store::{CLIENTS, concurrently};
use crate::client::requests::{self, LEASE_GRANT};
use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use detcd_proto::v3electionpb::election_client::ElectionClient;
use detcd_proto::v3lockpb::lock_client::LockClient;
use detcd_proto::{etcdserverpb as pb, prefix_end, v3electionpb, v3lockpb};
use futures::{StreamExt, TryStreamExt, stream};
use pb::lease_client::LeaseClient;
use pb::watch_create_request::FilterType;
use std::cell::Cell;
use tonic::transport::Channel;

/// The shortest TTL that etcd grants with its default election timeout.
const SHORT_TTL: i64 = 2;
const CONTENDERS: u64 = 5;
const TURNS: u64 = 30;

/// One request or event. Where leases or keys are counted, they are a fiftieth of the store's keys.
#[derive(Clone, Copy)]
pub(in crate::breadth) enum Lease {
    Grant,
    KeepAlive,
    /// Lists the keys of a lease.
    TimeToLive,
    List,
    /// Revokes a lease that has one key.
    Revoke,
    /// The grant of a lease, the put of its key, and their expiry.
    Expiry,
    /// Acquires and releases a contended lock.
    Lock,
    /// Wins a contended election, proclaims a value, reads the leader and resigns.
    Election,
}

impl Lease {
    pub(super) async fn measure(self, session: &Session, meter: &Meter) -> Result<Cost> {
        let count = session.shape.keys / 50;
        let prefix = &unused_prefix();
        match self {
            Lease::Grant => {
                meter.once(async { Ok(grant(session, count).await?.len() as u64) }).await
            }
            Lease::KeepAlive => {
                let leases = grant(session, count).await?;
                meter.repeat(async |_| renew(session, &leases).await).await
            }
            Lease::TimeToLive => {
                let id = grant(session, 1).await?[0];
                concurrently(count, CLIENTS, async |key| attach(session, prefix, key, id).await)
                    .await?;
                let list_keys = async |_| {
                    let request = pb::LeaseTimeToLiveRequest { id, keys: true };
                    let keys = client(session).lease_time_to_live(request).await?.into_inner().keys;
                    expect("leased keys", keys.len() as u64, count).map(|()| 1)
                };
                meter.repeat(list_keys).await
            }
            Lease::List => {
                let expected = list(session).await? + grant(session, count).await?.len() as u64;
                meter
                    .repeat(async |_| expect("leases", list(session).await?, expected).map(|()| 1))
                    .await
            }
            Lease::Revoke => revoke(session, meter, prefix, count).await,
            Lease::Expiry => meter.once(expire(session, prefix, count)).await,
            Lease::Lock | Lease::Election => {
                let leases = grant(session, CONTENDERS).await?;
                let name = Bytes::from(format!("{prefix}name"));
                let is_held = Cell::new(false);
                let contend = async |contender| {
                    let lease = leases[contender as usize];
                    for _ in 0..TURNS {
                        match self {
                            Lease::Lock => lock(session, name.clone(), lease, &is_held).await?,
                            _ => elect(session, name.clone(), lease).await?,
                        }
                    }
                    Ok(())
                };
                let all = concurrently(CONTENDERS, CLIENTS, contend);
                meter.once(async { Ok(all.await? * TURNS) }).await
            }
        }
    }
}

/// Grants leases that outlast the run, and returns their IDs.
pub(super) async fn grant(session: &Session, count: u64) -> Result<Vec<i64>> {
    let grants = stream::iter(0..count)
        .map(async |_| anyhow::Ok(client(session).lease_grant(LEASE_GRANT).await?.into_inner().id));
    grants.buffer_unordered(CLIENTS).try_collect().await
}

fn client(session: &Session) -> LeaseClient<Channel> {
    LeaseClient::new(session.channel.clone())
}

async fn attach(session: &Session, prefix: &str, number: u64, lease: i64) -> Result<()> {
    let put = requests::put(format!("{prefix}{number}").into(), "holder".into());
    session.put(pb::PutRequest { lease, ..put }).await.map(drop)
}

async fn list(session: &Session) -> Result<u64> {
    let response = client(session).lease_leases(pb::LeaseLeasesRequest {}).await?;
    Ok(response.into_inner().leases.len() as u64)
}

/// Renews each lease once, on one stream.
async fn renew(session: &Session, leases: &[i64]) -> Result<u64> {
    let renewals: Vec<_> = leases.iter().map(|&id| pb::LeaseKeepAliveRequest { id }).collect();
    let requests = session.request(stream::iter(renewals).chain(stream::pending()));
    let mut responses = client(session).lease_keep_alive(requests).await?.into_inner();

    for _ in leases {
        let response = responses.message().await?.context("a keepalive stream ended")?;
        ensure!(response.ttl > 0, "a lease was not renewed");
    }
    Ok(leases.len() as u64)
}

async fn revoke(session: &Session, meter: &Meter, prefix: &str, count: u64) -> Result<Cost> {
    let leases = grant(session, count).await?;
    let put = async |number| attach(session, prefix, number, leases[number as usize]).await;
    concurrently(count, CLIENTS, put).await?;

    let revoke = async |number| {
        client(session)
            .lease_revoke(pb::LeaseRevokeRequest { id: leases[number as usize] })
            .await?;
        Ok(())
    };
    let cost = meter.once(concurrently(count, CLIENTS, revoke)).await?;
    expect("keys of revoked leases", session.count(prefix).await?, 0)?;
    Ok(cost)
}

async fn expire(session: &Session, prefix: &str, count: u64) -> Result<u64> {
    let deletions = pb::WatchCreateRequest {
        key: prefix.to_string().into(),
        range_end: prefix_end(prefix.as_bytes()),
        filters: vec![FilterType::Noput.into()],
        ..Default::default()
    };
    let mut stream = watches::open(session, vec![deletions]).await?;

    let create = async |number| {
        let grant = pb::LeaseGrantRequest { ttl: SHORT_TTL, id: 0 };
        let id = client(session).lease_grant(grant).await?.into_inner().id;
        attach(session, prefix, number, id).await
    };
    concurrently(count, CLIENTS, create).await?;
    watches::receive(&mut stream, count, false).await?;
    Ok(count)
}

async fn lock(session: &Session, name: Bytes, lease: i64, is_held: &Cell<bool>) -> Result<()> {
    let mut client = LockClient::new(session.channel.clone());
    let key = client.lock(v3lockpb::LockRequest { name, lease }).await?.into_inner().key;
    ensure!(!is_held.replace(true), "two clients hold the same lock");
    tokio::task::yield_now().await;

    is_held.set(false);
    client.unlock(v3lockpb::UnlockRequest { key }).await?;
    Ok(())
}

async fn elect(session: &Session, name: Bytes, lease: i64) -> Result<()> {
    let mut client = ElectionClient::new(session.channel.clone());
    let campaign = v3electionpb::CampaignRequest { name: name.clone(), lease, value: "".into() };
    let leader = client.campaign(campaign).await?.into_inner().leader;

    let value = Bytes::from(lease.to_string());
    let proclaim = v3electionpb::ProclaimRequest { leader: leader.clone(), value: value.clone() };
    client.proclaim(proclaim).await?;
    let current = client.leader(v3electionpb::LeaderRequest { name }).await?.into_inner().kv;
    ensure!(current.is_some_and(|pair| pair.value == value), "the winner is not the leader");

    client.resign(v3electionpb::ResignRequest { leader }).await?;
    Ok(())
}
