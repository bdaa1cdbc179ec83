//! Probes the other members' peer URLs before startup, and refuses to start if doing so could
//! destroy or replace a running cluster.
//!
//! An unresponsive member is treated as absent, which is the usual case after a disaster.

use super::server_config::ServerConfig;
use super::start_error::StartError;
use crate::transport::dialer::{cause, first_ok};
use crate::transport::peer::PROTOCOL_VERSION;
use crate::transport::timeout::AdaptiveTimeout;
use detcd_env::Env;
use detcd_net::{Route, advice};
use detcd_proto::raftpb::{InfoRequest, InfoResponse, Member, PeerHeader};
use detcd_raft::majority;
use detcd_state::membership::{Members, cluster_id, has_run};
use detcd_storage::WalMetadata;
use futures::FutureExt;
use futures::future::{join, join_all};
use std::collections::BTreeSet;
use std::time::Duration;

/// The DNS lookup timeout at startup. A slow name server must not make a member seem absent.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(15);
/// The timeout for a peer's response over TLS at startup, as in etcd. The peer may have to resolve
/// the names in this member's certificate.
const SECURE_TIMEOUT: Duration = Duration::from_secs(10);

/// What was found at the peer URLs of the other members.
#[derive(Default)]
pub struct PeerProbe {
    /// The peer URL and response of each member that responded.
    pub members: Vec<(String, InfoResponse)>,
    /// The servers that are etcd and not detcd, with their versions.
    etcds: Vec<(String, String)>,
    /// Operator-facing explanations of why the remaining members did not respond.
    pub(crate) failures: Vec<String>,
    /// Whether any probe timed out, and so might succeed given more time.
    pub(crate) has_timed_out: bool,
}

/// Why no member has responded at one peer URL.
struct UrlFailure {
    /// One for each address of the URL.
    errors: Vec<NoResponse>,
    /// The version of the server there, if it is etcd.
    etcd_version: Option<String>,
}

/// Why there was no response from an address.
struct NoResponse {
    /// The address, the error and some advice, for the operator.
    text: String,
    is_timeout: bool,
}

impl NoResponse {
    fn new(at: &str, error: &str, is_timeout: bool) -> NoResponse {
        NoResponse { text: format!("{at}: {error} ({})", advice(error)), is_timeout }
    }
}

impl PeerProbe {
    /// Probes the other members of the initial cluster. `own_metadata` is `None` for a joining
    /// member.
    pub(crate) async fn of_settings(
        config: &ServerConfig,
        env: &Env,
        own_metadata: Option<WalMetadata>,
    ) -> Self {
        let timeout = Duration::from_millis(config.election_ms);
        PeerProbe::run(config, env, own_metadata, configured_urls(config), timeout).await
    }

    /// Like `of_settings`, for a member that can't start without the member list. Retries slow
    /// members with a doubled timeout until one sends the list.
    pub(crate) async fn of_settings_with_retries(
        config: &ServerConfig,
        env: &Env,
        own_metadata: Option<WalMetadata>,
    ) -> Self {
        let timeout = AdaptiveTimeout::new(Duration::from_millis(config.election_ms));
        loop {
            let urls = configured_urls(config);
            let peers = PeerProbe::run(config, env, own_metadata, urls, timeout.get()).await;

            let has_list = peers.members.iter().any(|(_, info)| !info.members.is_empty());
            let is_decided = has_list || !peers.etcds.is_empty();
            if is_decided || !peers.has_timed_out || timeout.is_at_cap() {
                return peers;
            }
            timeout.double();
            tracing::warn!(timeout = ?timeout.get(), "no member has responded; retrying");
        }
    }

    /// Probes all members in parallel, using the first response from any of a member's URLs.
    pub async fn run(
        config: &ServerConfig,
        env: &Env,
        own_metadata: Option<WalMetadata>,
        members: Vec<Vec<String>>,
        timeout: Duration,
    ) -> PeerProbe {
        // With this header, a member of another cluster can log who has asked.
        let header = own_metadata.map(|own_metadata| PeerHeader {
            protocol_version: PROTOCOL_VERSION,
            cluster_id: own_metadata.cluster_id,
            from: own_metadata.member_id,
            to: 0,
            peer_urls: config.peer_urls(),
        });

        let mut requests = Vec::new();
        for urls in &members {
            let mut attempts = Vec::new();
            for url in urls {
                let probe = probe_url(config, env, url, &header, timeout);
                let outcome = probe.map(move |outcome| match outcome {
                    Ok(info) => Ok((url.clone(), info)),
                    Err(failure) => Err(vec![(url.clone(), failure)]),
                });
                attempts.push(outcome.boxed());
            }
            requests.push(first_ok(attempts));
        }

        let mut peers = PeerProbe::default();
        for outcome in join_all(requests).await {
            match outcome {
                Ok(member) => peers.members.push(member),
                Err(failures) => {
                    for (url, failure) in failures {
                        peers.record_failure(url, failure);
                    }
                }
            }
        }
        peers
    }

    fn record_failure(&mut self, url: String, failure: UrlFailure) {
        for error in failure.errors {
            self.has_timed_out |= error.is_timeout;
            self.failures.push(error.text);
        }
        if let Some(version) = failure.etcd_version {
            self.etcds.push((url, version));
        }
    }

    /// Refuses to start if any peer is running etcd.
    pub(crate) fn check_no_etcd(&self) -> Result<(), StartError> {
        if self.etcds.is_empty() {
            return Ok(());
        }
        let named = self.etcds.iter().map(|(url, version)| format!("{url} (etcd {version})"));
        Err(StartError::Config(format!(
            "these members are etcd, not detcd: {}. The two can't be members of the same cluster \
             because their peer protocols differ. To keep that cluster, start etcd here. To \
             migrate it, save a snapshot (etcdctl snapshot save FILE), stop all etcd members, and \
             restore that file on each of them (detcdutl snapshot restore); see \
             docs/tutorials/migration.md",
            named.collect::<Vec<_>>().join(", ")
        )))
    }

    /// The members of other clusters that have a member at one of these peer URLs. A cluster that
    /// has removed this member's ID counts too, because a wiped founder gets its old IDs again.
    fn conflicts<'a>(
        &'a self,
        own_metadata: WalMetadata,
        own_urls: &'a [String],
    ) -> impl Iterator<Item = &'a (String, InfoResponse)> {
        self.members.iter().filter(move |(_, info)| {
            let is_other_cluster = info.cluster_id != own_metadata.cluster_id
                || info.removed.contains(&own_metadata.member_id);
            is_other_cluster && member_at(info, own_urls).is_some()
        })
    }

    /// The first of the `conflicts` that has a leader.
    fn running_conflict<'a>(
        &'a self,
        own_metadata: WalMetadata,
        own_urls: &'a [String],
    ) -> Option<&'a (String, InfoResponse)> {
        self.conflicts(own_metadata, own_urls).find(|(_, info)| info.leader != 0)
    }

    /// Refuses to bootstrap an empty cluster in place of one that has data.
    pub(crate) fn check_no_data(
        &self,
        own_metadata: WalMetadata,
        own_urls: &[String],
    ) -> Result<(), StartError> {
        // If the conflicting member has no data, it was merely bootstrapped with different
        // settings. No data is at risk, so it must not block startup.
        let Some((url, info)) =
            self.conflicts(own_metadata, own_urls).find(|(_, info)| has_data(info))
        else {
            return Ok(());
        };
        Err(StartError::Config(format!(
            "this member has no data and would bootstrap the empty cluster {:x}, but {url} is a \
             member of cluster {:x}, which has data and expects a member at this peer URL. If \
             that cluster was restored from a backup, restore the same backup here, or start with \
             --initial-cluster-state existing to get the data from it. If it is no longer wanted, \
             stop its members first",
            own_metadata.cluster_id, info.cluster_id
        )))
    }
}

/// Whether a member has more than the entries that bootstrapped its cluster, one for each member.
fn has_data(info: &InfoResponse) -> bool {
    // The ID of a newly bootstrapped cluster is derived from its member IDs alone.
    let is_restored = info.cluster_id != cluster_id(info.members.iter().map(|member| member.id));
    is_restored || info.applied > info.members.len() as u64
}

/// Refuses to start a newly restored member while the cluster that it replaces still accepts
/// writes. Those writes would be lost, and clients would see two histories.
pub(crate) async fn check_restored(
    config: &ServerConfig,
    env: &Env,
    own_metadata: WalMetadata,
    members: &Members,
) -> Result<(), StartError> {
    // Members without data that start at the same time wait a full election timeout. Wait only half
    // as long, to be up in time to respond to them.
    let timeout = Duration::from_millis(config.election_ms) / 2;
    let urls = other_urls(config, own_metadata, members);
    let peers = PeerProbe::run(config, env, Some(own_metadata), urls, timeout).await;
    peers.check_no_etcd()?;

    // This data directory has never been used. If a member with its ID has already run, the same
    // backup must have been restored before.
    let mut ours =
        peers.members.iter().filter(|(_, info)| info.cluster_id == own_metadata.cluster_id);
    let own_id = own_metadata.member_id;
    let ran = ours.find(|(_, info)| info.members.iter().any(|it| it.id == own_id && has_run(it)));
    if let Some((url, _)) = ran {
        return Err(StartError::Config(format!(
            "{} was restored from the same backup and with the same token as the cluster at \
             {url}, which has run since then. To roll back to that backup, stop all members, and \
             restore it on each with a new --initial-cluster-token. To keep the cluster, run \
             `detcdctl member rejoin`",
            config.data_dir.display()
        )));
    }

    // A restore without flags records etcd's default URL, not the one at which this member runs.
    let recorded = members.get(own_metadata.member_id).map_or(&[][..], |member| &member.peer_urls);
    let own_urls = &[recorded, &config.peer_urls()].concat();
    let Some((url, info)) = peers.running_conflict(own_metadata, own_urls) else { return Ok(()) };
    Err(StartError::Config(format!(
        "{} was restored from a backup as a member of the new cluster {:x}, but {url} is a member \
         of cluster {:x}, which has a leader and expects a member at this peer URL. To replace \
         that cluster, stop all its members, restore the same backup on each, and start them. To \
         keep it, {}",
        config.data_dir.display(),
        own_metadata.cluster_id,
        info.cluster_id,
        rejoin_steps(info, own_urls)
    )))
}

/// Refuses to start if the configured peers run another cluster that expects a member at this peer
/// URL. Its clients would otherwise be served from the wrong data.
///
/// The old member is removed before a rejoin on an empty disk. If `is_rejoined`, any running
/// cluster therefore conflicts, unless a configured peer belongs to this member's own.
pub(crate) async fn check_no_other_cluster(
    config: &ServerConfig,
    env: &Env,
    own_metadata: WalMetadata,
    is_rejoined: bool,
) -> Result<(), StartError> {
    let peers = PeerProbe::of_settings(config, env, Some(own_metadata)).await;
    let own_urls = config.peer_urls();

    let mut conflict = peers.running_conflict(own_metadata, &own_urls);
    if is_rejoined
        && peers.members.iter().all(|(_, info)| info.cluster_id != own_metadata.cluster_id)
    {
        conflict = conflict.or(peers.members.iter().find(|(_, info)| info.leader != 0));
    }
    let Some((url, info)) = conflict else { return Ok(()) };
    let is_expected = member_at(info, &own_urls).is_some();

    Err(StartError::OtherCluster(format!(
        "{dir} belongs to member {id:x} of cluster {own:x}, but {url} in --initial-cluster is a \
         member of cluster {other:x}, which has a leader{expects}. \
         This machine may have been started without its configuration, or rejoined with the wrong \
         --endpoints, in which case that cluster still lists {id:x}. If the data directory is the \
         right one, correct --initial-cluster. To join the cluster at {url}, {steps}",
        dir = config.data_dir.display(),
        id = own_metadata.member_id,
        own = own_metadata.cluster_id,
        other = info.cluster_id,
        expects = if is_expected { " and expects a member at this peer URL" } else { "" },
        steps = rejoin_steps(info, &own_urls),
    )))
}

/// The member that a peer lists at any of these URLs.
fn member_at<'a>(info: &'a InfoResponse, urls: &[String]) -> Option<&'a Member> {
    info.members.iter().find(|member| member.peer_urls.iter().any(|url| urls.contains(url)))
}

/// The commands that join a conflicting cluster, replacing the member that it lists at `own_urls`.
fn rejoin_steps(info: &InfoResponse, own_urls: &[String]) -> String {
    let removal = member_at(info, own_urls)
        .map_or(String::new(), |listed| format!(", `detcdctl member remove {:x}`", listed.id));
    format!(
        "run `detcdutl set-aside move`{removal} and `detcdctl member rejoin` \
         (docs/runbooks/disaster.md)"
    )
}

/// Rejects `--force-new-cluster` if the cluster works without it, because the other members would
/// learn that they were removed and stop.
pub(crate) async fn check_forced(
    config: &ServerConfig,
    env: &Env,
    own_metadata: WalMetadata,
    members: &Members,
) -> Result<(), StartError> {
    let timeout = Duration::from_millis(config.election_ms);
    let urls = other_urls(config, own_metadata, members);
    let mut running = PeerProbe::run(config, env, Some(own_metadata), urls, timeout).await.members;
    running.retain(|(_, info)| {
        info.cluster_id == own_metadata.cluster_id && info.member_id != own_metadata.member_id
    });

    // This member's own list of members may be outdated, so the newest one is used.
    let Some((_, newest)) = running.iter().max_by_key(|(_, info)| info.applied) else {
        return Ok(());
    };
    let voters = Members::of(newest.members.iter().cloned()).voters();
    let mut running_ids: Vec<u64> = running.iter().map(|(_, info)| info.member_id).collect();
    running_ids.push(own_metadata.member_id);
    let running_voters = voters.iter().filter(|id| running_ids.contains(id)).count();
    let has_leader =
        running.iter().any(|(_, info)| ![0, own_metadata.member_id].contains(&info.leader));
    // Allow `--force-new-cluster` on a sole voter even though it forms a quorum, because its
    // learners cannot continue without it.
    let is_alone = voters == [own_metadata.member_id];
    if !has_leader && (is_alone || running_voters < majority(voters.len())) {
        return Ok(());
    }

    let urls: Vec<&str> = running.iter().map(|(url, _)| url.as_str()).collect();
    Err(StartError::Config(format!(
        "--force-new-cluster would destroy a running cluster: {} responded, and {}. If that \
         cluster has your data, start without the flag. If its members have lost their data, do \
         not start this one alongside them: stop them, and follow docs/runbooks/disaster.md",
        urls.join(", "),
        if has_leader {
            "there is a leader"
        } else {
            "together with this member they form a quorum"
        }
    )))
}

/// The peer URLs of the other members of the initial cluster.
fn configured_urls(config: &ServerConfig) -> Vec<Vec<String>> {
    let others = config.initial_cluster.iter().filter(|(name, _)| *name != config.name);
    others.map(|(_, urls)| urls.clone()).collect()
}

/// The peer URLs of all other members in the data or the configuration.
fn other_urls(
    config: &ServerConfig,
    own_metadata: WalMetadata,
    members: &Members,
) -> Vec<Vec<String>> {
    let others = members.iter().filter(|member| member.id != own_metadata.member_id);
    let mut all: Vec<_> = others.map(|member| member.peer_urls.clone()).collect();
    all.extend(configured_urls(config));

    // Leave out duplicates, and this member's own URLs.
    let mut seen: BTreeSet<String> = config.peer_urls().into_iter().collect();
    for urls in &mut all {
        urls.retain(|url| seen.insert(url.clone()));
    }
    all
}

/// Probes all addresses of a URL for a detcd member's status or an etcd server's version.
async fn probe_url(
    config: &ServerConfig,
    env: &Env,
    url: &str,
    header: &Option<PeerHeader>,
    timeout: Duration,
) -> Result<InfoResponse, UrlFailure> {
    let dialer = &config.dialer;
    let routes = match dialer.routes(url, LOOKUP_TIMEOUT).await {
        Ok(routes) => routes,
        Err(error) => {
            let errors = vec![NoResponse::new(url, &error.to_string(), false)];
            return Err(UrlFailure { errors, etcd_version: None });
        }
    };

    let mut infos = Vec::new();
    let mut versions = Vec::new();
    for route in &routes {
        infos.push(probe_address(config, env, route, header, timeout).boxed());
        let version = env.clock.within(timeout, dialer.etcd_version(route));
        versions.push(version.map(|version| version.flatten().ok_or(Vec::<()>::new())).boxed());
    }

    let (info, version) = join(first_ok(infos), first_ok(versions)).await;
    info.map_err(|errors| UrlFailure { errors, etcd_version: version.ok() })
}

/// Requests the member status from one address. The error is wrapped in a list for `first_ok`.
async fn probe_address(
    config: &ServerConfig,
    env: &Env,
    route: &Route,
    header: &Option<PeerHeader>,
    timeout: Duration,
) -> Result<InfoResponse, Vec<NoResponse>> {
    let dialer = &config.dialer;
    let request = InfoRequest { header: header.clone(), process: None };
    let call = async { Some(dialer.dial(route, timeout)?.info(request).await) };
    // The connection and its handshake must succeed within `timeout` in any case.
    let limit = if route.url.is_secure() { timeout.max(SECURE_TIMEOUT) } else { timeout };
    let started = env.clock.now();
    let error = match env.clock.within(limit, call).await.flatten() {
        Some(Ok(info)) => return Ok(info.into_inner()),
        Some(Err(status)) => cause(&status),
        None => format!("no response within {limit:?}"),
    };

    let known_error = dialer.failure(route);
    let is_timeout = known_error.is_none() && env.clock.now() - started >= timeout;
    Err(vec![NoResponse::new(&route.to_string(), &known_error.unwrap_or(error), is_timeout)])
}
