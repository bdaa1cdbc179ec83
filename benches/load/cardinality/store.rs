//! The cluster under test, and sessions with its members.

use super::CardinalityOptions;
use super::case::{Case, Event};
use crate::cgroup::Cgroup;
use crate::client::objects::with_timeout;
use crate::client::{LARGE_QUOTA, connect, kv};
use anyhow::{Context, Result, bail};
use detcd_proto::etcdserverpb as pb;
use harness::{Cluster, Wait, retry_async};
use pb::auth_client::AuthClient;
use pb::maintenance_client::MaintenanceClient;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};
use tonic::Request;
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::Channel;

pub(super) const MEMBERS: usize = 3;
pub(super) const ROOT: &str = "root";
pub(super) const PASSWORD: &str = "cardinality";
pub(super) const WAIT: Wait = Wait::up_to(Duration::from_secs(300)).pause_ms(200);

/// Longer than the longest election timeout, so that a delayed election is still counted.
const QUIET_TIME: Duration = Duration::from_secs(3);
/// A token lifetime that outlasts the run, in seconds.
const LONG_TOKEN_TTL: u64 = 86_400;

/// The process ID of each member, or 0 while it is stopped.
pub(super) type Pids = Arc<[AtomicU32; MEMBERS]>;

/// A running cluster. Dropping it stops the members and removes their data.
pub(super) struct Store {
    pub(super) cluster: Cluster,
    /// Declared after `cluster`, because only an empty cgroup can be removed.
    _cgroups: Vec<Cgroup>,
    pub(super) pids: Pids,
    /// The member that holds the watchers, lock waiters and connections.
    pub(super) host: usize,
    /// A member that is stopped or suspended, and must not be contacted.
    pub(super) absent: Option<usize>,
    pub(super) is_auth_enabled: bool,
    /// When the leases expire, if the event is a mass expiry.
    pub(super) expires_at: Option<Instant>,
}

/// A connection to one member, with root's token if authentication is enabled.
#[derive(Clone)]
pub(super) struct Session {
    pub(super) channel: Channel,
    pub(super) token: Option<AsciiMetadataValue>,
}

impl Store {
    pub(super) fn start(server: &Path, case: Case, options: &CardinalityOptions) -> Result<Store> {
        let is_expiry = case.event == Event::Expiry;
        let token_ttl = if is_expiry { options.expiry_seconds } else { LONG_TOKEN_TTL };
        let token_ttl = format!("--auth-token-ttl={token_ttl}");
        let mut flags = vec![LARGE_QUOTA, "--bcrypt-cost=4", &token_ttl];
        flags.extend(options.flags.iter().map(String::as_str));

        let mut cgroups = Vec::new();
        let mut cluster = Cluster::prepare(server, MEMBERS, &flags)?;
        for member in &mut cluster.members {
            // Make the probe wait for detcd's main thread. etcd ignores the variable.
            member.launcher = vec!["env".into(), "ETCD_CONNECTION_THREADS=0".into()];
            if let Some(limit_mib) = options.memory_limit_mib {
                let cgroup = Cgroup::with_memory_limit(&member.name, limit_mib << 20)?;
                member.launcher.extend(cgroup.launcher());
                cgroups.push(cgroup);
            }
        }

        let cluster = cluster.start_all()?;
        let expires_at = Instant::now() + Duration::from_secs(options.expiry_seconds);
        let store = Store {
            cluster,
            _cgroups: cgroups,
            pids: Pids::default(),
            host: 0,
            absent: None,
            is_auth_enabled: false,
            expires_at: is_expiry.then_some(expires_at),
        };
        store.publish_pids();
        Ok(store)
    }

    pub(super) fn url(&self, index: usize) -> &str {
        &self.cluster.members[index].client_url
    }

    pub(super) fn kill(&mut self, index: usize) -> Result<()> {
        self.cluster.kill(index)?;
        self.publish_pids();
        Ok(())
    }

    pub(super) fn spawn(&mut self, index: usize) -> Result<()> {
        self.cluster.spawn(index)?;
        self.publish_pids();
        Ok(())
    }

    /// Connects to a member and logs in.
    pub(super) async fn session(&self, index: usize) -> Result<Session> {
        let mut session = Session { channel: connect(self.url(index)).await?, token: None };
        if self.is_auth_enabled {
            session.token = Some(session.log_in().await?);
        }
        Ok(session)
    }

    /// Waits for a leader, and returns its index.
    pub(super) async fn leader(&self) -> Result<usize> {
        let search = retry_async(WAIT, async || {
            for index in self.present() {
                let session = self.session(index).await?;
                let mut client = MaintenanceClient::new(session.channel.clone());
                let status =
                    with_timeout(client.status(session.request(pb::StatusRequest {}))).await?;
                let status = status.into_inner();
                if status.header.is_some_and(|header| header.member_id == status.leader) {
                    return Ok(index);
                }
            }
            bail!("there is no leader")
        });
        search.await
    }

    /// Waits until all present members serve linearizable reads in the same term twice, with
    /// `QUIET_TIME` in between. Returns that term, or fails if a member has exited.
    pub(super) async fn settle(&mut self) -> Result<u64> {
        let mut previous = None;
        loop {
            if let Some(index) = self.cluster.find_exited()? {
                let log = self.cluster.log(index)?;
                let last_line = log.lines().last().unwrap_or_default();
                bail!("m{index} exited or was OOM-killed after logging: {last_line}");
            }

            let term = self.term().await.ok();
            if let Some(term) = term
                && previous == Some(term)
            {
                return Ok(term);
            }

            previous = term;
            tokio::time::sleep(QUIET_TIME).await;
        }
    }

    /// The highest term in which a present member serves a linearizable read.
    async fn term(&self) -> Result<u64> {
        let mut term = 0;
        for index in self.present() {
            let session = self.session(index).await?;
            let read = session.request(pb::RangeRequest { key: "/".into(), ..Default::default() });
            let header = with_timeout(kv(&session.channel).range(read)).await?.into_inner().header;
            term = term.max(header.context("a response has no header")?.raft_term);
        }
        Ok(term)
    }

    fn present(&self) -> impl Iterator<Item = usize> {
        (0..MEMBERS).filter(|index| Some(*index) != self.absent)
    }

    fn publish_pids(&self) {
        let mut running = self.cluster.pids().into_iter();
        for (index, slot) in self.pids.iter().enumerate() {
            let pid = if self.cluster.is_running(index) { running.next() } else { None };
            slot.store(pid.unwrap_or(0), Ordering::Relaxed);
        }
    }
}

impl Session {
    /// Adds the session's token to a message.
    pub(super) fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.clone());
        }
        request
    }

    /// Obtains a new token for root.
    pub(super) async fn log_in(&self) -> Result<AsciiMetadataValue> {
        let login = pb::AuthenticateRequest { name: ROOT.into(), password: PASSWORD.into() };
        let mut client = AuthClient::new(self.channel.clone());
        Ok(with_timeout(client.authenticate(login)).await?.into_inner().token.parse()?)
    }
}
