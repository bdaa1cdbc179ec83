//! Maintenance, membership and user management.

use super::session::{Session, all_keys, expect};
use crate::breadth::meter::{Cost, Meter};
use crate::breadth::store::{CLIENTS, PODS, Store, concurrently, namespace};
use crate::client::auth::Token;
use crate::client::{connect, find_leader, requests};
use crate::members::ExpectedKeys;
use anyhow::{Context, Result, ensure};
use detcd_proto::authpb::{Permission, UserAddOptions};
use detcd_proto::etcdserverpb as pb;
use harness::usage;
use pb::auth_client::AuthClient;
use pb::cluster_client::ClusterClient;
use pb::maintenance_client::MaintenanceClient;

const REQUESTS_PER_ROUND: u64 = 200;
const TRANSFERS: u64 = 10;

#[derive(Clone, Copy)]
pub(in crate::breadth) enum Admin {
    Status,
    MemberList,
    AlarmList,
    Hash,
    HashKv,
    /// Streams a backup to the client.
    Snapshot,
    /// Logs in with a password.
    Authenticate,
    /// Adds a user with a role of its own. There is one user for every 500 keys.
    AddUser,
    /// Compacts all history, and waits until it is removed.
    Compact,
    Defragment,
    /// A leadership transfer.
    MoveLeader,
    /// The cost to one member, from its start after `SIGKILL` until it serves all keys.
    Restart,
    /// The cost to a member that replaces another, until it serves all keys.
    Join,
}

impl Admin {
    pub(super) async fn measure(
        self,
        session: &Session,
        store: &mut Store<'_>,
        meter: &Meter,
    ) -> Result<Cost> {
        let keys = ExpectedKeys { range: all_keys(), count: store.shape.keys as i64 };
        match self {
            Admin::Status | Admin::MemberList | Admin::AlarmList => {
                let send = async |_| self.query(session).await;
                meter.repeat(async |_| concurrently(REQUESTS_PER_ROUND, CLIENTS, send).await).await
            }
            Admin::Hash | Admin::HashKv | Admin::Snapshot | Admin::Authenticate => {
                meter.repeat(async |_| self.query(session).await.map(|()| 1)).await
            }
            Admin::AddUser => {
                let add = async |number| add_user(session, number).await;
                meter.once(concurrently(store.shape.keys / 500, 1, add)).await
            }
            Admin::Compact => {
                let work = async { requests::compact(&session.channel).await.map(|()| 1) };
                let cost = meter.once(work).await?;
                let old = pb::RangeRequest { revision: store.old_revision, ..all_keys() };
                ensure!(session.range(old).await.is_err(), "the history is still readable");
                Ok(cost)
            }
            Admin::Defragment => {
                let mut client = MaintenanceClient::new(session.channel.clone());
                let work =
                    async { Ok(client.defragment(pb::DefragmentRequest {}).await.map(|_| 1)?) };
                let cost = meter.once(work).await?;
                expect("keys", session.count(PODS).await?, store.shape.keys)?;
                Ok(cost)
            }
            Admin::MoveLeader => move_leader(session, store, meter).await,
            Admin::Restart => {
                let [seconds, cpu_seconds, peak_rss_mib] = store.members.restart_all(&keys).await?;
                Ok(cost_of_start(seconds, cpu_seconds, peak_rss_mib))
            }
            Admin::Join => {
                let [seconds, cpu_seconds] = store.members.replace_last(&keys).await?;
                let newest = *store.members.cluster.pids().last().context("no member runs")?;
                let peak_rss_mib = usage::peak_rss_mib(&[newest]);
                Ok(cost_of_start(seconds, cpu_seconds, peak_rss_mib))
            }
        }
    }

    /// Sends one of the requests that change nothing.
    async fn query(self, session: &Session) -> Result<()> {
        let channel = &session.channel;
        let mut client = MaintenanceClient::new(channel.clone());
        let is_plausible = match self {
            Admin::Status => client.status(pb::StatusRequest {}).await?.get_ref().db_size > 0,
            Admin::MemberList => !member_ids(session).await?.is_empty(),
            Admin::AlarmList => {
                client.alarm(pb::AlarmRequest::default()).await?.get_ref().alarms.is_empty()
            }
            Admin::Hash => client.hash(pb::HashRequest {}).await?.get_ref().hash != 0,
            Admin::HashKv => {
                client.hash_kv(pb::HashKvRequest::default()).await?.get_ref().hash != 0
            }
            Admin::Snapshot => {
                requests::receive_backup(channel.clone()).await? as u64 > session.shape.data_bytes()
            }
            Admin::Authenticate => Token::log_in(channel).await.map(|_| true)?,
            _ => unreachable!("the operation is not a query"),
        };
        ensure!(is_plausible, "the response does not match the store");
        Ok(())
    }
}

fn cost_of_start(seconds: f64, cpu_seconds: f64, peak_rss_mib: f64) -> Cost {
    let elapsed_us = seconds * 1e6;
    Cost { cpu_us: cpu_seconds * 1e6, elapsed_us, total_us: elapsed_us, peak_rss_mib }
}

async fn member_ids(session: &Session) -> Result<Vec<u64>> {
    let request = pb::MemberListRequest { linearizable: true };
    let response = ClusterClient::new(session.channel.clone()).member_list(request).await?;
    Ok(response.into_inner().members.iter().map(|member| member.id).collect())
}

async fn add_user(session: &Session, number: u64) -> Result<()> {
    let mut auth = AuthClient::new(session.channel.clone());
    let name = format!("tenant-{number}");
    let options = Some(UserAddOptions { no_password: true });
    auth.user_add(pb::AuthUserAddRequest { name: name.clone(), options, ..Default::default() })
        .await?;
    auth.role_add(pb::AuthRoleAddRequest { name: name.clone() }).await?;

    let perm = Some(Permission { key: namespace(number), ..Default::default() });
    let permit = pb::AuthRoleGrantPermissionRequest { name: name.clone(), perm };
    auth.role_grant_permission(permit).await?;
    let grant = pb::AuthUserGrantRoleRequest { user: name.clone(), role: name.clone() };
    auth.user_grant_role(grant).await?;

    let user = auth.user_get(pb::AuthUserGetRequest { name }).await?.into_inner();
    expect("roles", user.roles.len() as u64, 1)
}

/// Passes the leadership around the members.
async fn move_leader(session: &Session, store: &Store<'_>, meter: &Meter) -> Result<Cost> {
    let mut members = Vec::new();
    for url in store.members.urls() {
        let mut client = MaintenanceClient::new(connect(url).await?);
        let header = client.status(pb::StatusRequest {}).await?.into_inner().header;
        members.push((client, header.unwrap_or_default().member_id));
    }
    expect("members", members.len() as u64, member_ids(session).await?.len() as u64)?;

    let mut leader = find_leader(&store.members.cluster).await?;
    let work = async {
        for _ in 0..TRANSFERS {
            let next = (leader + 1) % members.len();
            let request = pb::MoveLeaderRequest { target_id: members[next].1 };
            // Only the leader accepts this request, which verifies the previous transfer.
            members[leader].0.move_leader(request).await?;
            leader = next;
        }
        Ok(TRANSFERS)
    };
    meter.once(work).await
}
