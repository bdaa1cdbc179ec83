//! Finds a cluster for a member without data (`--auto-join`).
//!
//! If the other members have a leader, this one asks it to remove the member that was at its peer
//! URLs before, and to add it as a learner. So a member that has lost its votes and its log never
//! comes back under its old id.
//!
//! Only the first member of the list may bootstrap a cluster, as its only member, and only when
//! every other one says that it has no data either. A member that does not respond may have data.

use super::adopt::adopt;
use super::join::check_feature_version;
use super::neighbors::Neighbors;
use super::server_config::ServerConfig;
use super::start_error::StartError;
use crate::service::refused;
use crate::transport::dialer::cause;
use crate::transport::streams::PROTOCOL_VERSION;
use detcd_env::{Env, RateLimiter};
use detcd_proto::raftpb::{
    Caller, ChangeMembersRequest, ConfChange, ConfChangeKind, InfoResponse, Member, PeerHeader,
};
use detcd_proto::to_status;
use detcd_state::membership::member_id;
use detcd_storage::{DataDir, Wal, WalMetadata};
use futures::future::join_all;
use std::time::Duration;

/// The pause between two attempts. The id of a new member changes once a second.
const PAUSE: Duration = Duration::from_secs(1);
/// The time between two log lines that say what this member waits for.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// How long a name lookup or a call may take.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Completes when the server can start, with the settings for that: at once if it has data.
/// Meanwhile it polls `say_empty`, which tells the other members that it has none.
pub(crate) async fn find_cluster(
    config: ServerConfig,
    env: &Env,
    say_empty: impl Future<Output = ()>,
) -> Result<ServerConfig, StartError> {
    adopt(&env.disk, &config).await?;
    let wal_dir = config.wal_dir.as_deref();
    let data_dir = DataDir::open_with_wal(env.disk.clone(), &config.data_dir, wal_dir).await?;
    if data_dir.is_initialised()? {
        return Ok(config);
    }
    let found = tokio::select! {
        biased;
        found = Search { config: &config, env, added: None }.run() => found,
        () = say_empty => unreachable!("it never completes"),
    };
    match found {
        Found::Added(metadata) => {
            // Its whole log comes from the leader, which also tells its own address.
            let (dir, options) = (data_dir.wal_dir(), config.wal_options());
            Wal::create_with(env.disk.clone(), &dir, metadata, options, &[]).await?;
            Ok(config)
        }
        Found::AllEmpty => {
            tracing::info!("no member has data: bootstrapping a cluster, which the others join");
            // Data of an earlier cluster at these URLs must not pass for that of this one.
            let token = format!("{}-{:x}", config.initial_cluster_token, env.seed);
            Ok(ServerConfig {
                initial_cluster: vec![(config.name.clone(), config.advertise_peer_urls.clone())],
                initial_cluster_token: token,
                joins: false,
                ..config
            })
        }
    }
}

enum Found {
    /// This member is a learner of a cluster now.
    Added(WalMetadata),
    /// It is the first of the list, and no member has data.
    AllEmpty,
}

/// The attempts of one process. Their errors say what it waits for.
struct Search<'a> {
    config: &'a ServerConfig,
    env: &'a Env,
    /// The id that was last asked for. The response may have been lost.
    added: Option<u64>,
}

impl Search<'_> {
    async fn run(mut self) -> Found {
        let (clock, logged) = (&self.env.clock, RateLimiter::every(LOG_INTERVAL));
        loop {
            match self.attempt().await {
                Ok(found) => return found,
                Err(why) if logged.allows(clock.now()).is_some() => {
                    tracing::warn!("this member has no data, and waits to join a cluster: {why}");
                }
                Err(_) => {}
            }
            clock.sleep(PAUSE).await;
        }
    }

    async fn attempt(&mut self) -> Result<Found, String> {
        let config = self.config;
        let listed = match &config.statefulset {
            Some(set) => set.members().await?,
            None => config.initial_cluster.clone(),
        };
        let position = listed.iter().position(|(name, _)| *name == config.name);
        let position = position.ok_or("its StatefulSet has no place for it")?;
        let neighbors = self.ask(listed.iter().map(|(_, urls)| urls.clone()).collect()).await?;
        if let Some((url, leader)) = self.find_leader(&neighbors).await? {
            return self.join(&url, &leader).await.map(Found::Added);
        }
        if position > 0 {
            let (first, failures) = (&listed[0].0, neighbors.failures.join("; "));
            return Err(format!(
                "no member runs one, and only {first} may bootstrap it: {failures}"
            ));
        }
        let search = &*self;
        let others = listed[1..].iter().map(|(name, urls)| async move {
            (!search.is_empty(name, urls).await).then_some(name.as_str())
        });
        let silent: Vec<&str> = join_all(others).await.into_iter().flatten().collect();
        if silent.is_empty() {
            return Ok(Found::AllEmpty);
        }
        Err(format!(
            "it bootstraps one only when all others say that they have no data; start {}, with \
             --auto-join: {}",
            silent.join(", "),
            neighbors.failures.join("; ")
        ))
    }

    /// Asks who runs at these peer URLs.
    async fn ask(&self, members: Vec<Vec<String>>) -> Result<Neighbors, String> {
        let (config, timeout) = (self.config, Duration::from_millis(self.config.election_ms));
        let mut neighbors = Neighbors::ask(config, self.env, None, members, timeout).await;
        neighbors.check_no_etcd().map_err(|error| error.to_string())?;
        let own = &config.advertise_peer_urls;
        // The settings of a running member may have been copied. It must not be replaced.
        if let Some((url, _)) = neighbors.members.iter().find(|(url, _)| own.contains(url)) {
            return Err(format!("another member runs at its peer URL {url}"));
        }
        neighbors.failures.retain(|failure| !own.iter().any(|url| failure.starts_with(url)));
        Ok(neighbors)
    }

    /// The peer URL and the response of the leader; `None` if no member has responded.
    async fn find_leader(
        &self,
        neighbors: &Neighbors,
    ) -> Result<Option<(String, InfoResponse)>, String> {
        let responses = neighbors.members.iter();
        let Some((url, newest)) = responses.clone().max_by_key(|(_, info)| info.applied) else {
            return Ok(None);
        };
        if let Some((other, _)) = responses.clone().find(|(_, i)| i.cluster_id != newest.cluster_id)
        {
            return Err(format!("{url} and {other} are members of different clusters"));
        }
        // The list of this member may lack the leader.
        let leaders = newest.members.iter().filter(|member| member.id == newest.leader);
        let leaders = self.ask(leaders.map(|member| member.peer_urls.clone()).collect()).await?;
        let leads = |(_, info): &(String, InfoResponse)| {
            info.cluster_id == newest.cluster_id && info.leader == info.member_id
        };
        let leader = leaders.members.into_iter().find(leads);
        leader.map(Some).ok_or_else(|| format!("{url} has data, and no leader that responds"))
    }

    /// Replaces whatever member the cluster has at the peer URLs of this one.
    async fn join(&mut self, url: &str, leader: &InfoResponse) -> Result<WalMetadata, String> {
        check_feature_version(self.config, leader).map_err(|error| error.to_string())?;
        let (cluster_id, mut own) = (leader.cluster_id, self.config.advertise_peer_urls.clone());
        own.sort_unstable();
        let is_here = |member: &&Member| member.peer_urls.iter().any(|url| own.contains(url));
        for former in leader.members.iter().filter(is_here) {
            if Some(former.id) == self.added {
                return Ok(WalMetadata { cluster_id, member_id: former.id });
            }
            let member = Member { id: former.id, ..Member::default() };
            let removed = self.change(url, leader, ConfChangeKind::Remove, member).await;
            removed.map_err(|why| format!("{url} has not removed its former id: {why}"))?;
            let id = format!("{:x}", former.id);
            tracing::warn!(id, "this member has lost its data, and has removed its former id");
        }
        let id = member_id(&own, "", Some(self.env.clock.wall().as_secs()));
        // With a clock that stands or was set back, this may be the id that was just removed.
        if leader.members.iter().any(|member| member.id == id) {
            return Err("its new id would be its former one".to_string());
        }
        self.added = Some(id);
        let member = Member { id, peer_urls: own, is_learner: true, ..Member::default() };
        let added = self.change(url, leader, ConfChangeKind::AddLearner, member).await;
        added.map_err(|why| format!("{url} has not added it: {why}"))?;
        tracing::info!(id = format!("{id:x}"), "this member has added itself as a learner");
        Ok(WalMetadata { cluster_id, member_id: id })
    }

    /// Asks the leader for a change, at each of its addresses until it responds. The change names
    /// an id, so it takes effect at most once.
    async fn change(
        &self,
        url: &str,
        leader: &InfoResponse,
        kind: ConfChangeKind,
        member: Member,
    ) -> Result<(), String> {
        let request = ChangeMembersRequest {
            header: Some(PeerHeader {
                protocol_version: PROTOCOL_VERSION,
                cluster_id: leader.cluster_id,
                to: leader.member_id,
                ..PeerHeader::default()
            }),
            change: Some(ConfChange { id: 0, kind: kind.into(), member: Some(member) }),
            caller: Some(Caller { is_member: true, ..Caller::default() }),
        };
        let (dialer, mut failure) = (&self.config.dialer, "no response".to_string());
        for route in dialer.routes(url, TIMEOUT).await? {
            let Some(mut client) = dialer.dial(&route, TIMEOUT) else { continue };
            match self.env.clock.within(TIMEOUT, client.change_members(request.clone())).await {
                Some(Ok(response)) => {
                    let refusal = refused(response.into_inner().refusal);
                    return refusal.map_or(Ok(()), |error| Err(to_status(error).message().into()));
                }
                Some(Err(status)) => failure = cause(&status),
                None => {}
            }
        }
        Err(failure)
    }

    /// Whether the member with this name says at one of its URLs that it has no data.
    async fn is_empty(&self, name: &str, urls: &[String]) -> bool {
        let dialer = &self.config.dialer;
        for url in urls {
            for route in dialer.routes(url, TIMEOUT).await.unwrap_or_default() {
                let said = self.env.clock.within(TIMEOUT, dialer.empty_member(&route)).await;
                if said.flatten().is_some_and(|said| said == name) {
                    return true;
                }
            }
        }
        false
    }
}
