//! Finds a cluster for a member without data (`--auto-join`).
//!
//! If the cluster has a leader, this member asks it to remove any previous member at the same peer
//! URLs and to add this one as a learner. A member that has lost its votes and log therefore never
//! returns under its old ID.
//!
//! An empty disk does not show whether a cluster exists, and a member list may be outdated, so this
//! member never bootstraps a cluster unless it is pod 0 of a StatefulSet whose other volumes are
//! known to be empty (`other_volumes.rs`), and that has no record of an earlier cluster.

use super::etcd_import::import_if_needed;
use super::join::check_feature_version;
use super::other_volumes::check_empty;
use super::peer_probe::PeerProbe;
use super::server_config::ServerConfig;
use super::start_error::StartError;
use super::statefulset::StatefulSetError;
use crate::service::rejected;
use crate::transport::dialer::{EmptyMember, cause};
use crate::transport::peer::PROTOCOL_VERSION;
use crate::transport::timeout::AdaptiveTimeout;
use detcd_config::settings::ClusterState;
use detcd_env::{Env, RateLimiter, Signal};
use detcd_proto::raftpb::{
    Caller, ChangeMembersRequest, ConfChange, ConfChangeKind, InfoResponse, Joiner, Member,
    PeerHeader,
};
use detcd_proto::{Error, to_status};
use detcd_state::membership::{Members, member_id};
use detcd_storage::{DataDir, FORCE_FILE, StorageError, VoteFiles, Wal, WalMetadata};
use futures::future::BoxFuture;
use std::io;
use std::path::Path;
use std::time::Duration;

/// The delay between join attempts. A new member's ID is derived from the time in seconds, so each
/// attempt gets a different ID.
const PAUSE: Duration = Duration::from_secs(1);
/// The interval between log lines that say what this member is waiting for.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// How long a name lookup or a membership change may take. The latter includes the leader's call
/// back to this member.
const TIMEOUT: Duration = Duration::from_secs(30);
/// How long to wait for the other pods to report that they are empty before forcing a new cluster.
/// They are often new, and CoreDNS may cache negative responses for 30 seconds.
const FORCE_TIMEOUT: Duration = Duration::from_secs(60);
const NO_DATA: &str = "has no data and is waiting to join a cluster";

/// The identity that this process reports while it has no data.
pub fn empty_member(config: &ServerConfig, env: &Env) -> EmptyMember {
    // The seed is hashed, so that other members do not learn it.
    let process = member_id(&config.peer_urls(), &env.seed.to_string(), None);
    EmptyMember { name: config.name.clone(), process: format!("{process:x}") }
}

/// Waits until this member can start, and returns the configuration to start with. A member with
/// data can start immediately.
///
/// While waiting, this polls `serve_empty`, which tells peers that this member has no data. It
/// stores the reason for waiting in `waits`, phrased to complete the sentence "this member ...".
///
/// # Errors
/// Fails if the data directory can't be opened, converted or initialized. Failed join attempts are
/// retried indefinitely.
pub fn find_cluster<'a>(
    mut config: ServerConfig,
    env: &'a Env,
    serve_empty: BoxFuture<'a, ()>,
    waits: &'a Signal<Option<String>>,
) -> BoxFuture<'a, Result<ServerConfig, StartError>> {
    Box::pin(async move {
        import_if_needed(&env.disk, &config).await?;
        let wal_dir = config.wal_dir.as_deref();
        let data_dir = DataDir::open_with_wal(env.disk.clone(), &config.data_dir, wal_dir).await?;
        let is_forced = take_force_file(&config, env).await?;

        // Any leftover member files count as data, even a lone vote file. Recovery then either
        // repairs the member or refuses to start.
        let votes = VoteFiles::open(env.disk.clone(), &data_dir.vote_dir()).await?;
        let has_data = match data_dir.check_log(&votes).await {
            Err(error) if error.is_corruption() => true,
            checked => checked?,
        };
        if has_data {
            config.force_new_cluster |= is_forced;
            return Ok(config);
        }

        waits.set(Some(NO_DATA.to_string()));
        let timeout = AdaptiveTimeout::new(Duration::from_millis(config.election_ms));
        let found = tokio::select! {
            biased;
            found = Search { config: &config, env, added: None, timeout }.run(waits) => found,
            () = serve_empty => unreachable!("future never completes"),
        };
        waits.set(None);

        match found {
            Found::Added(metadata) => {
                // The leader will send the entire log, along with its own address.
                let dir = data_dir.wal_dir();
                let options = config.wal_options();
                Wal::create_with(env.disk.clone(), &dir, metadata, options, &[]).await?;
                Ok(config)
            }
            Found::AllEmpty => {
                tracing::info!(
                    "no member has data: bootstrapping a cluster for the others to join"
                );
                // A random token yields a new cluster ID, so data from an earlier cluster at these
                // URLs can't be mistaken for this cluster's.
                config.initial_cluster_token =
                    format!("{}-{:x}", config.initial_cluster_token, env.seed);
                config.initial_cluster = vec![(config.name.clone(), config.peer_urls())];
                config.initial_cluster_state = ClusterState::New;
                Ok(config)
            }
        }
    })
}

/// Consumes the marker file left by `detcdutl force-new-cluster`. Returns true, meaning that a new
/// cluster should be forced, if the file existed and all other pods are confirmed to be empty
/// within [`FORCE_TIMEOUT`].
async fn take_force_file(config: &ServerConfig, env: &Env) -> Result<bool, StorageError> {
    let Some(set) = &config.statefulset else { return Ok(false) };
    let path = config.data_dir.join(FORCE_FILE);
    if !env.disk.exists(&path).await.map_err(|error| not_removed(&path, error))? {
        return Ok(false);
    }

    // The request applies only to this startup. Otherwise it could take effect weeks later.
    env.disk.remove(&path).await.map_err(|error| not_removed(&path, error))?;
    env.disk.sync_dir(&config.data_dir).await.map_err(|error| not_removed(&path, error))?;

    tracing::info!("checking that no other pod has data, for up to {FORCE_TIMEOUT:?}");
    let deadline = env.clock.now() + FORCE_TIMEOUT;
    while let Err(cause) = check_empty(set, &Members::default(), config, env).await {
        if env.clock.now() >= deadline {
            tracing::error!("not forcing a new cluster: {cause}");
            return Ok(false);
        }
        env.clock.sleep(PAUSE).await;
    }
    Ok(true)
}

/// Why this member can't join a cluster yet.
#[derive(Debug, thiserror::Error)]
enum WaitReason {
    #[error("this pod's ordinal is outside its StatefulSet's replica count")]
    NotListed,
    #[error(
        "no pod is running a cluster yet, and only pod 0 may bootstrap it: {failures}. If no pod \
         is ready and you have since corrected their image or settings, Kubernetes will not \
         replace the others automatically: run `kubectl delete pod {earlier_pods}`"
    )]
    NoPodRuns { failures: String, earlier_pods: String },
    #[error(
        "no member of --initial-cluster is running a cluster. Start them, or list them. Only if \
         there is no cluster yet, start its first members once without --auto-join. {0}"
    )]
    NoMemberRuns(String),
    #[error("another member is running at its peer URL {0}")]
    UrlInUse(String),
    #[error("{0} and {1} are members of different clusters")]
    SeveralClusters(String, String),
    #[error(
        "{url} has data but no responsive leader. Start the members that have data, or see \
         docs/operations/{page}.md#a-majority-is-lost-for-good"
    )]
    NoLeader { url: String, page: &'static str },
    #[error("{url} has not removed this member's former ID: {cause}")]
    NotRemoved { url: String, cause: ChangeError },
    #[error("it would get the same member ID as before it lost its data")]
    SameId,
    #[error("{url} has not added it: {cause}")]
    NotAdded { url: String, cause: ChangeError },
    #[error(transparent)]
    StatefulSet(#[from] StatefulSetError),
    #[error(transparent)]
    Incompatible(#[from] StartError),
}

/// Why a membership change request failed.
#[derive(Debug, thiserror::Error)]
enum ChangeError {
    #[error("{0}")]
    Unreachable(String),
    #[error("{0}")]
    Rejected(String),
    #[error("--max-learners is reached. Start the learners {0}, or use `detcdctl member remove`")]
    TooManyLearners(String),
}

/// The outcome of the search for a cluster.
enum Found {
    /// This member was added to a cluster as a learner.
    Added(WalMetadata),
    /// This is pod 0, and no volume has data.
    AllEmpty,
}

/// State carried across attempts to find a cluster.
struct Search<'a> {
    config: &'a ServerConfig,
    env: &'a Env,
    /// The member ID used in the last add request, which may have succeeded even if no response
    /// arrived.
    added: Option<u64>,
    /// The timeout for a member's status response.
    timeout: AdaptiveTimeout,
}

impl Search<'_> {
    /// Repeats `attempt` until it succeeds. The reason for each failure goes into `waits`.
    async fn run(mut self, waits: &Signal<Option<String>>) -> Found {
        let clock = &self.env.clock;
        let logged = RateLimiter::every(LOG_INTERVAL);
        loop {
            match self.attempt().await {
                Ok(found) => return found,
                Err(cause) => {
                    if logged.allows(clock.now()).is_some() {
                        tracing::warn!("this member {NO_DATA}: {cause}");
                    }
                    waits.set(Some(format!("{NO_DATA}: {cause}")));
                }
            }
            clock.sleep(PAUSE).await;
        }
    }

    /// Tries once to join a cluster, or to prove that there is none.
    async fn attempt(&mut self) -> Result<Found, WaitReason> {
        let config = self.config;
        let listed = match &config.statefulset {
            Some(set) => set.members().await?,
            None => config.initial_cluster.clone(),
        };
        let position = listed.iter().position(|(name, _)| *name == config.name);
        let position = position.ok_or(WaitReason::NotListed)?;

        let peers = self.probe_peers(listed.iter().map(|(_, urls)| urls.clone()).collect()).await?;
        if let Some((url, leader)) = self.find_leader(&peers).await? {
            return self.join(&url, &leader).await.map(Found::Added);
        }

        let failures = peers.failures.join("; ");
        match &config.statefulset {
            Some(set) if position == 0 => {
                check_empty(set, &Members::default(), config, self.env).await?;
                set.check_no_earlier_cluster().await?;
                Ok(Found::AllEmpty)
            }
            Some(_) => {
                // A rolling update proceeds to pods with lower ordinals only after this pod is
                // ready.
                let earlier: Vec<&str> =
                    listed[..position].iter().map(|(name, _)| name.as_str()).collect();
                Err(WaitReason::NoPodRuns { failures, earlier_pods: earlier.join(" ") })
            }
            None => Err(WaitReason::NoMemberRuns(failures)),
        }
    }

    /// Probes these peer URLs. Fails if etcd is running at any of them, or another member is
    /// running at this member's URL. After a timeout, the next call waits longer, unless a leader
    /// responded.
    async fn probe_peers(&self, members: Vec<Vec<String>>) -> Result<PeerProbe, WaitReason> {
        let config = self.config;
        let timeout = self.timeout.get();
        let mut peers = PeerProbe::run(config, self.env, None, members, timeout).await;
        if peers.members.iter().any(|(_, info)| info.member_id == info.leader) {
            self.timeout.reset();
        } else if peers.has_timed_out {
            self.timeout.double();
        }

        peers.check_no_etcd()?;
        let own = config.peer_urls();
        // This process may have a copy of a running member's settings, and must not replace it.
        if let Some((url, _)) = peers.members.iter().find(|(url, _)| own.contains(url)) {
            return Err(WaitReason::UrlInUse(url.clone()));
        }
        // No member is expected at this process's own URLs, so those failures are not reported.
        peers.failures.retain(|failure| !own.iter().any(|url| failure.starts_with(url)));
        Ok(peers)
    }

    /// The peer URL and the response of the leader; `None` if no member has responded.
    async fn find_leader(
        &self,
        peers: &PeerProbe,
    ) -> Result<Option<(String, InfoResponse)>, WaitReason> {
        let Some((url, newest)) = most_up_to_date(&peers.members) else {
            return Ok(None);
        };
        if let Some((other, _)) =
            peers.members.iter().find(|(_, info)| info.cluster_id != newest.cluster_id)
        {
            return Err(WaitReason::SeveralClusters(url.clone(), other.clone()));
        }

        // The leader may not be among those asked so far, so ask it at its own URLs.
        let leaders = newest.members.iter().filter(|member| member.id == newest.leader);
        let leaders =
            self.probe_peers(leaders.map(|member| member.peer_urls.clone()).collect()).await?;
        let leader = leaders.members.into_iter().find(|(_, info)| {
            info.cluster_id == newest.cluster_id && info.leader == info.member_id
        });
        let page = if self.config.statefulset.is_some() { "helm" } else { "members" };
        leader.map(Some).ok_or_else(|| WaitReason::NoLeader { url: url.clone(), page })
    }

    /// Asks the leader to remove any member that has this one's peer URLs, and to add this one as a
    /// learner with a new ID.
    async fn join(&mut self, url: &str, leader: &InfoResponse) -> Result<WalMetadata, WaitReason> {
        check_feature_version(self.config, leader)?;
        let cluster_id = leader.cluster_id;
        let mut own = self.config.peer_urls();
        own.sort_unstable();

        for former in &leader.members {
            if !former.peer_urls.iter().any(|url| own.contains(url)) {
                continue;
            }
            // An earlier attempt may have added this member already.
            if Some(former.id) == self.added {
                return Ok(WalMetadata { cluster_id, member_id: former.id });
            }
            let member = Member { id: former.id, ..Member::default() };
            let removed = self.change(url, leader, ConfChangeKind::Remove, member).await;
            removed.map_err(|cause| WaitReason::NotRemoved { url: url.to_string(), cause })?;
            let id = format!("{:x}", former.id);
            tracing::warn!(id, "this member lost its data and has removed its former ID");
        }

        let id = member_id(&own, "", Some(self.env.clock.wall().as_secs()));
        // Member IDs are derived from the current time, so if the clock was set back, the new ID
        // may equal the one just removed.
        if leader.members.iter().any(|member| member.id == id) {
            return Err(WaitReason::SameId);
        }
        self.added = Some(id);
        let member = Member { id, peer_urls: own, is_learner: true, ..Member::default() };
        let added = self.change(url, leader, ConfChangeKind::AddLearner, member).await;
        added.map_err(|cause| WaitReason::NotAdded { url: url.to_string(), cause })?;
        tracing::info!(id = format!("{id:x}"), "this member has added itself as a learner");
        Ok(WalMetadata { cluster_id, member_id: id })
    }

    /// Sends a membership change to the leader, trying each of its addresses until one responds.
    /// The change specifies a member ID, so it takes effect at most once.
    async fn change(
        &self,
        url: &str,
        leader: &InfoResponse,
        kind: ConfChangeKind,
        member: Member,
    ) -> Result<(), ChangeError> {
        let request = ChangeMembersRequest {
            header: Some(PeerHeader {
                protocol_version: PROTOCOL_VERSION,
                cluster_id: leader.cluster_id,
                to: leader.member_id,
                ..PeerHeader::default()
            }),
            change: Some(ConfChange { id: 0, nonce: 0, kind: kind.into(), member: Some(member) }),
            caller: Some(Caller { is_member: true, ..Caller::default() }),
            joiner: Some(Joiner {
                token: self.config.flags.initial_cluster_token.clone(),
                process: empty_member(self.config, self.env).process,
            }),
        };

        let dialer = &self.config.dialer;
        let routes = dialer.routes(url, TIMEOUT).await;
        let routes = routes.map_err(|error| ChangeError::Unreachable(error.to_string()))?;
        let mut failure = "no response".to_string();
        for route in routes {
            let Some(mut client) = dialer.dial(&route, TIMEOUT) else { continue };
            match self.env.clock.within(TIMEOUT, client.change_members(request.clone())).await {
                Some(Ok(response)) => {
                    let response = response.into_inner();
                    return match rejected(response.rejection) {
                        None => Ok(()),
                        Some(_) if !response.reason.is_empty() => {
                            Err(ChangeError::Rejected(response.reason))
                        }
                        Some(Error::TooManyLearners) => Err(too_many_learners(leader)),
                        Some(error) => {
                            Err(ChangeError::Rejected(to_status(error).message().into()))
                        }
                    };
                }
                Some(Err(status)) => failure = cause(&status),
                None => {}
            }
        }
        Err(ChangeError::Unreachable(failure))
    }
}

/// The response that is most likely to name the leader. In an idle cluster all members have applied
/// the same entries, including a follower that has lost contact with the leader.
fn most_up_to_date(responses: &[(String, InfoResponse)]) -> Option<&(String, InfoResponse)> {
    responses.iter().max_by_key(|(_, info)| (info.applied, info.leader != 0))
}

fn too_many_learners(leader: &InfoResponse) -> ChangeError {
    let learners = leader.members.iter().filter(|member| member.is_learner);
    let ids: Vec<String> = learners.map(|member| format!("{:x}", member.id)).collect();
    ChangeError::TooManyLearners(ids.join(", "))
}

fn not_removed(path: &Path, error: io::Error) -> StorageError {
    StorageError::io(path, "removing", error)
}

#[cfg(test)]
mod tests {
    use super::{InfoResponse, most_up_to_date};

    fn response(url: &str, applied: u64, leader: u64) -> (String, InfoResponse) {
        (url.to_string(), InfoResponse { applied, leader, ..InfoResponse::default() })
    }

    #[test]
    fn most_up_to_date_prefers_highest_index_then_known_leader() {
        let idle = [response("connected", 7, 1), response("partitioned", 7, 0)];
        assert_eq!(most_up_to_date(&idle), Some(&idle[0]));

        let one_is_behind = [response("behind", 6, 1), response("newest", 7, 0)];
        assert_eq!(most_up_to_date(&one_is_behind), Some(&one_is_behind[1]));
    }
}
