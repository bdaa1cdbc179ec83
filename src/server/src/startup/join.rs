//! Requests that a member without data sends to the other members. Before it bootstraps a cluster,
//! it asks whether it has been a member before. Before it joins a cluster, it asks for its member
//! ID.
//!
//! The rules and error messages match etcd's (`server/etcdserver/bootstrap.go`,
//! `api/membership/cluster.go`).

use super::peer_probe::PeerProbe;
use super::server_config::ServerConfig;
use super::start_error::StartError;
use crate::transport::dialer::first_ok;
use detcd_env::Env;
use detcd_net::{check_advertised, check_same_urls};
use detcd_proto::raftpb::{InfoResponse, Member};
use detcd_state::membership::{Members, has_run, member_id};
use detcd_storage::WalMetadata;
use futures::FutureExt;
use std::collections::BTreeSet;

/// The cluster's response to a joining member.
pub(crate) struct Joined {
    pub(crate) metadata: WalMetadata,
    /// The members of the cluster, including this one.
    pub(crate) members: Vec<Member>,
}

/// Refuses to bootstrap if the cluster already knows this member, which without its data could vote
/// twice in a term and would lack entries that it has acknowledged. Also refuses to bootstrap in
/// place of another cluster.
pub(crate) async fn check_bootstrap(
    config: &ServerConfig,
    env: &Env,
    metadata: WalMetadata,
) -> Result<(), StartError> {
    let own = own_urls(config)?;
    let advertised = config.peer_urls();
    // If `--initial-advertise-peer-urls` has its default, the URLs in `--initial-cluster` apply.
    if advertised != ["http://localhost:2380"] {
        let checked = check_advertised(&config.name, &own, &advertised, &config.dialer.resolver);
        checked.await.map_err(|error| StartError::Settings(error.to_string()))?;
    }

    let peers = PeerProbe::of_settings(config, env, Some(metadata)).await;
    peers.check_no_etcd()?;
    for (_, info) in &peers.members {
        if info.cluster_id != metadata.cluster_id {
            continue;
        }
        let known = info.members.iter().find(|member| member.id == metadata.member_id);
        if known.is_some_and(has_run) {
            return Err(already_bootstrapped(config, metadata.member_id));
        }
        if info.removed.contains(&metadata.member_id) {
            return Err(StartError::Removed(metadata.member_id));
        }
    }
    peers.check_no_data(metadata, &own)
}

/// Looks up this member's ID in the cluster that it is joining.
pub(crate) async fn join(config: &ServerConfig, env: &Env) -> Result<Joined, StartError> {
    // Fail early if `--initial-cluster` does not list this member.
    own_urls(config)?;
    let peers = PeerProbe::of_settings_with_retries(config, env, None).await;
    peers.check_no_etcd()?;

    let responses: Vec<_> = peers.members.into_iter().map(|(_, info)| info).collect();
    let clusters: BTreeSet<u64> = responses.iter().map(|info| info.cluster_id).collect();
    if clusters.len() > 1 {
        let ids = clusters.iter().map(|id| format!("{id:x}")).collect();
        return Err(StartError::SeveralClusters(ids));
    }

    // Use the response with the highest applied index, because this member may have been added
    // recently. A peer that is itself still joining has no member list.
    let responses = responses.into_iter().filter(|info| !info.members.is_empty());
    let Some(info) = responses.max_by_key(|info| info.applied) else {
        return Err(StartError::NoMemberList(peers.failures));
    };
    check_feature_version(config, &info)?;

    let names = match_members(config, &info.members).await?;
    let me = names.iter().position(|name| *name == config.name);
    let me = &info.members[me.expect("every initial cluster name should match a member")];
    if has_run(me) {
        return Err(already_bootstrapped(config, me.id));
    }
    let metadata = WalMetadata { cluster_id: info.cluster_id, member_id: me.id };
    Ok(Joined { metadata, members: info.members })
}

/// Refuses to join a cluster whose log this build may not understand.
pub(super) fn check_feature_version(
    config: &ServerConfig,
    info: &InfoResponse,
) -> Result<(), StartError> {
    if info.needed_feature_version <= config.feature_version {
        return Ok(());
    }
    reject(format!(
        "this version of detcd is too old for the cluster (it supports feature version {}, but \
         needs {}): install the same version as the other members",
        config.feature_version, info.needed_feature_version
    ))
}

/// Fetches this cluster's membership from the peers in `--initial-cluster`. Returns `None` if no
/// member of this cluster responds.
///
/// # Errors
/// Returns `Removed` if this member was removed.
pub(crate) async fn fetch_members(
    config: &ServerConfig,
    env: &Env,
    me: WalMetadata,
) -> Result<Option<Members>, StartError> {
    let peers = PeerProbe::of_settings_with_retries(config, env, Some(me)).await;
    let responses = peers.members.into_iter().map(|(_, info)| info);
    let ours =
        responses.filter(|info| info.cluster_id == me.cluster_id && !info.members.is_empty());
    let Some(info) = ours.max_by_key(|info| info.applied) else { return Ok(None) };
    if info.removed.contains(&me.member_id) {
        return Err(StartError::Removed(me.member_id));
    }
    Ok(Some(Members::of(info.members)))
}

/// Checks that the initial cluster names exactly the existing members. Returns the name of each.
async fn match_members<'a>(
    config: &'a ServerConfig,
    members: &[Member],
) -> Result<Vec<&'a str>, StartError> {
    let initial_cluster = &config.initial_cluster;
    if initial_cluster.len() != members.len() {
        return reject_peer_urls(config, "member count is unequal");
    }

    let mut names = Vec::new();
    for member in members {
        let mut comparisons = Vec::new();
        for (name, urls) in initial_cluster {
            // An entry with exactly the URLs of a member belongs to that member. Only the remaining
            // entries are matched by resolving their host names.
            let is_taken = members.iter().any(|other| has_urls(other, urls));
            let is_free = !is_taken && !names.contains(&name.as_str());
            if has_urls(member, urls) || is_free {
                let same = check_same_urls(&member.peer_urls, urls, &config.dialer.resolver);
                let same = same.map(|same| {
                    same.map(|()| name.as_str()).map_err(|cause| vec![cause.to_string()])
                });
                comparisons.push(same.boxed());
            }
        }

        match first_ok(comparisons).await {
            Ok(name) if !names.contains(&name) => names.push(name),
            unmatched => {
                return reject_peer_urls(
                    config,
                    &format!(
                        "PeerURLs: no match found for existing member ({:x}, [{}]), last resolver \
                     error ({})",
                        member.id,
                        member.peer_urls.join(" "),
                        unmatched.err().unwrap_or_default().pop().unwrap_or_default()
                    ),
                );
            }
        }
    }
    Ok(names)
}

/// Whether a member has exactly these peer URLs, in any order.
fn has_urls(member: &Member, urls: &[String]) -> bool {
    sorted(&member.peer_urls) == sorted(urls)
}

/// The error for an `--initial-cluster` that does not match the members of the cluster.
fn reject_peer_urls<T>(config: &ServerConfig, reason: &str) -> Result<T, StartError> {
    let entries = config.initial_cluster.iter();
    let entries: Vec<String> =
        entries.map(|(name, urls)| format!("{name}={}", urls.join(";"))).collect();
    Err(StartError::OtherMemberList { initial_cluster: entries.join(" "), reason: reason.into() })
}

/// The peer URLs of this member in the initial cluster.
fn own_urls(config: &ServerConfig) -> Result<Vec<String>, StartError> {
    let own = config.initial_cluster.iter().find(|(name, _)| *name == config.name);
    match own {
        Some((_, urls)) => Ok(sorted(urls)),
        None => reject(format!(
            "couldn't find local name \"{}\" in the initial cluster configuration",
            config.name
        )),
    }
}

fn sorted(urls: &[String]) -> Vec<String> {
    let mut urls = urls.to_vec();
    urls.sort_unstable();
    urls
}

/// The ID of this member if it is an initial member.
pub(crate) fn initial_member_id(config: &ServerConfig) -> Result<u64, StartError> {
    Ok(member_id(&own_urls(config)?, &config.initial_cluster_token, None))
}

/// The error for a member that has run under this ID before, and has lost its data.
fn already_bootstrapped(config: &ServerConfig, id: u64) -> StartError {
    StartError::Config(format!(
        "member {id:x} has already been bootstrapped: {} has lost the data it had under this ID; \
         to get a new ID, run `detcdctl member remove {id:x}` and then `detcdctl member rejoin`",
        config.name
    ))
}

fn reject<T>(text: String) -> Result<T, StartError> {
    Err(StartError::Settings(text))
}
