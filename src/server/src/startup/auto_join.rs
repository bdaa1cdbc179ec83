//! Finds a cluster for a member without data (`--auto-join`).
//!
//! If the other members have a leader, this one asks it to remove the member that was at its peer
//! URLs before, and to add it as a learner. So a member that has lost its votes and its log never
//! comes back under its old id.
//!
//! An empty disk does not tell whether a cluster exists, and a list of members may be outdated. So
//! this member never bootstraps one, unless it is pod 0 of a StatefulSet whose other volumes are
//! known to be empty (`other_volumes.rs`).

use super::adopt::adopt;
use super::join::check_feature_version;
use super::neighbors::Neighbors;
use super::other_volumes::check_empty;
use super::server_config::ServerConfig;
use super::start_error::StartError;
use crate::service::refused;
use crate::transport::dialer::{EmptyMember, cause};
use crate::transport::peer::PROTOCOL_VERSION;
use crate::transport::timeout::AdaptiveTimeout;
use detcd_env::{Env, RateLimiter, Signal};
use detcd_proto::raftpb::{
    Caller, ChangeMembersRequest, ConfChange, ConfChangeKind, InfoResponse, Joiner, Member,
    PeerHeader,
};
use detcd_proto::{Error, to_status};
use detcd_state::membership::{Members, member_id};
use detcd_storage::{DataDir, FORCE_FILE, StorageError, VoteFiles, Wal, WalMetadata};
use std::time::Duration;

/// The pause between two attempts. The id of a new member changes once a second.
const PAUSE: Duration = Duration::from_secs(1);
/// The time between two log lines that say what this member waits for.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// How long a name lookup or a call may take. The leader calls back meanwhile.
const TIMEOUT: Duration = Duration::from_secs(30);
const NO_DATA: &str = "has no data, and waits to join a cluster";

/// How this process names itself while it has no data.
pub(crate) fn empty_member(config: &ServerConfig, env: &Env) -> EmptyMember {
    // A hash, because the seed is not for others to know.
    let process = member_id(&config.advertise_peer_urls, &env.seed.to_string(), None);
    EmptyMember { name: config.name.clone(), process: format!("{process:x}") }
}

/// Completes when the server can start, with the settings for that: at once if it has data.
/// Meanwhile it polls `say_empty`, which tells the other members that it has none, and `waits` has
/// a text that continues "this member".
pub(crate) async fn find_cluster(
    config: ServerConfig,
    env: &Env,
    say_empty: impl Future<Output = ()>,
    waits: &Signal<Option<String>>,
) -> Result<ServerConfig, StartError> {
    adopt(&env.disk, &config).await?;
    let wal_dir = config.wal_dir.as_deref();
    let data_dir = DataDir::open_with_wal(env.disk.clone(), &config.data_dir, wal_dir).await?;
    let is_forced = take_force_file(&config, env).await?;
    // Whatever is left of a member is data, if only its vote. The start repairs it, or refuses.
    let votes = VoteFiles::open(env.disk.clone(), &data_dir.beside_wal()).await?;
    let has_data = match data_dir.check_log(&votes) {
        Err(error) if error.is_damage() => true,
        checked => checked?,
    };
    if has_data {
        let force_new_cluster = config.force_new_cluster || is_forced;
        return Ok(ServerConfig { force_new_cluster, ..config });
    }
    waits.set(Some(NO_DATA.to_string()));
    let timeout = AdaptiveTimeout::new(Duration::from_millis(config.election_ms));
    let found = tokio::select! {
        biased;
        found = Search { config: &config, env, added: None, timeout }.run(waits) => found,
        () = say_empty => unreachable!("it never completes"),
    };
    waits.set(None);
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

/// Whether `detcdutl force-new-cluster` has asked this pod to go on alone, and it may. The request
/// counts for one start.
async fn take_force_file(config: &ServerConfig, env: &Env) -> Result<bool, StorageError> {
    let Some(set) = &config.statefulset else { return Ok(false) };
    let path = config.data_dir.join(FORCE_FILE);
    let failed = |error| StorageError::io(&path, "removing", error);
    if !env.disk.exists(&path).map_err(failed)? {
        return Ok(false);
    }
    env.disk.remove(&path).map_err(failed)?;
    env.disk.sync_dir(&config.data_dir).await.map_err(failed)?;
    let checked = check_empty(set, &Members::default(), config, env).await;
    Ok(checked.inspect_err(|why| tracing::error!("no new cluster is forced: {why}")).is_ok())
}

enum Found {
    /// This member is a learner of a cluster now.
    Added(WalMetadata),
    /// It is pod 0, and no volume has data.
    AllEmpty,
}

/// The attempts of one process. Their errors say what it waits for.
struct Search<'a> {
    config: &'a ServerConfig,
    env: &'a Env,
    /// The id that was last asked for. The response may have been lost.
    added: Option<u64>,
    /// How long a member may take to tell its status.
    timeout: AdaptiveTimeout,
}

impl Search<'_> {
    async fn run(mut self, waits: &Signal<Option<String>>) -> Found {
        let (clock, logged) = (&self.env.clock, RateLimiter::every(LOG_INTERVAL));
        loop {
            match self.attempt().await {
                Ok(found) => return found,
                Err(why) => {
                    if logged.allows(clock.now()).is_some() {
                        tracing::warn!("this member {NO_DATA}: {why}");
                    }
                    waits.set(Some(format!("{NO_DATA}: {why}")));
                }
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
        let failures = neighbors.failures.join("; ");
        match &config.statefulset {
            Some(set) if position == 0 => {
                check_empty(set, &Members::default(), config, self.env).await?;
                Ok(Found::AllEmpty)
            }
            Some(_) => Err(format!("no pod runs one, and only pod 0 may bootstrap it: {failures}")),
            None => Err(format!(
                "no member of --initial-cluster runs one. Start them, or list them. Only if there \
                 is no cluster yet, start its first members once without --auto-join. {failures}"
            )),
        }
    }

    /// Asks who runs at these peer URLs.
    async fn ask(&self, members: Vec<Vec<String>>) -> Result<Neighbors, String> {
        let config = self.config;
        let timeout = self.timeout.get();
        let mut neighbors = Neighbors::ask(config, self.env, None, members, timeout).await;
        if neighbors.members.iter().any(|(_, info)| info.member_id == info.leader) {
            self.timeout.reset();
        } else if neighbors.has_timed_out {
            self.timeout.double();
        }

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
        let page = if self.config.statefulset.is_some() { "helm" } else { "members" };
        leader.map(Some).ok_or_else(|| {
            format!(
                "{url} has data, and no leader that responds. Start the members that have data, or \
                 see docs/{page}.md#a-majority-is-lost-for-good"
            )
        })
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
            joiner: Some(Joiner {
                token: self.config.flags.initial_cluster_token.clone(),
                process: empty_member(self.config, self.env).process,
            }),
        };
        let (dialer, mut failure) = (&self.config.dialer, "no response".to_string());
        for route in dialer.routes(url, TIMEOUT).await? {
            let Some(mut client) = dialer.dial(&route, TIMEOUT) else { continue };
            match self.env.clock.within(TIMEOUT, client.change_members(request.clone())).await {
                Some(Ok(response)) => {
                    let response = response.into_inner();
                    return match refused(response.refusal) {
                        None => Ok(()),
                        Some(_) if !response.reason.is_empty() => Err(response.reason),
                        Some(Error::TooManyLearners) => Err(too_many_learners(leader)),
                        Some(error) => Err(to_status(error).message().into()),
                    };
                }
                Some(Err(status)) => failure = cause(&status),
                None => {}
            }
        }
        Err(failure)
    }
}

fn too_many_learners(leader: &InfoResponse) -> String {
    let learners = leader.members.iter().filter(|member| member.is_learner);
    let ids: Vec<String> = learners.map(|member| format!("{:x}", member.id)).collect();
    format!(
        "--max-learners is reached. Start the learners {}, or use `detcdctl member remove`",
        ids.join(", ")
    )
}
