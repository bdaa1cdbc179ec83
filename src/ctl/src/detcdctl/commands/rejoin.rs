//! `member rejoin`: replaces the member on this machine with a new one that has a new ID.
//!
//! Every step can be interrupted, and the command repeated. The old data is moved only after the
//! cluster has accepted the new member, which is a learner until it has caught up, so no step
//! endangers the quorum.

use crate::detcdctl::commands::snapshot::Download;
use crate::detcdctl::failure::{Failure, Result};
use crate::detcdctl::options::Options;
use crate::detcdctl::probe::{Probe, probe_cluster};
use crate::detcdutl::move_aside::{Locks, MoveAside};
use crate::help::examples;
use detcd_client::{Client, Rpc};
use detcd_config::url::Url;
use detcd_proto::Error;
use detcd_proto::etcdserverpb::{
    Member, MemberAddRequest, MemberListRequest, MemberListResponse, MemberPromoteRequest,
    MemberRemoveRequest,
};
use detcd_storage::{StorageError, WalMetadata};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long to wait for the directory's lock. A supervisor may keep restarting a halted member.
const LOCK_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the cluster may take to notice that a member has stopped, or that the rest are healthy.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(15);
/// How long the new member may be unreachable while the command waits to promote it.
const START_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_millis(500);

#[derive(clap::Args)]
#[command(after_help = examples(&[
    "detcdctl member rejoin --data-dir m1 --peer-urls http://m1:2380 -- systemctl start detcd",
]))]
pub(crate) struct Rejoin {
    #[command(flatten)]
    directories: MoveAside,
    /// Comma-separated peer URLs of this machine's member.
    #[arg(long, value_name = "URLS")]
    pub(super) peer_urls: String,
    /// A command that starts the member and returns. Without one, start the member yourself, and
    /// repeat `member rejoin` to promote it.
    #[arg(last = true, value_name = "START_COMMAND")]
    start: Vec<String>,
}

/// Why a member does not rejoin.
#[derive(Debug, thiserror::Error)]
enum RejoinError {
    #[error("a process is using this data directory: stop it first. Nothing was changed")]
    DirectoryInUse,
    #[error(
        "member {0:x} is running in another process, so this data directory is a stale copy \
         (docs/operations/copies.md). Nothing was changed"
    )]
    RunsElsewhere(u64),
    #[error(
        "cannot tell whether member {0:x} is running, because no member serves /metrics. Nothing \
         was changed"
    )]
    NoMetrics(u64),
    #[error(
        "--peer-urls matches both member {0:x} and member {1:x}. List only this machine's peer \
         URLs. Nothing was changed"
    )]
    SeveralMembers(u64, u64),
    #[error(
        "this data directory belongs to member {id:x}, whose peer URLs are {urls}. Either it is a \
         stale copy (docs/operations/copies.md), or --peer-urls is wrong. Nothing was changed"
    )]
    OtherUrls { id: u64, urls: String },
    #[error(
        "--peer-urls belongs to member {listed:x}, but this data directory belongs to member \
         {own:x}. Nothing was changed. If both flags are correct, first run `detcdutl set-aside \
         move`"
    )]
    OtherMember { listed: u64, own: u64 },
    #[error(
        "this data directory belongs to member {0:x}, which has never run in the cluster at \
         --endpoints. That cluster may have been started anew on empty disks, so this directory \
         may hold data that it lacks: see docs/runbooks/disaster.md. Nothing was changed. To join \
         that cluster without this data, first run `detcdutl set-aside move`"
    )]
    OtherHistory(u64),
    #[error(
        "this data directory belongs to cluster {own:x}, but --endpoints leads to cluster \
         {listed:x}, which has no member at --peer-urls. Nothing was changed. To join that \
         cluster, first run `detcdutl set-aside move`"
    )]
    OtherCluster { listed: u64, own: u64 },
    #[error(
        "no member has these --peer-urls, but member {id:x} at {urls} is down. If that is this \
         machine's former member, correct --peer-urls or run `detcdctl member remove {id:x}`. \
         Otherwise start it first. Nothing was changed"
    )]
    OtherIsDown { id: u64, urls: String },
    #[error(
        "member {learner:x} is a learner, and by default a cluster accepts only one. Promote or \
         remove it first. Nothing was changed. If --max-learners allows another, run `detcdctl \
         member remove {old:x}` and repeat this command"
    )]
    OtherLearner { learner: u64, old: u64 },
    #[error("`{0}` failed. Start the member, and repeat this command to promote it")]
    StartFailed(String),
    #[error(
        "member {0:x} is not running, or the cluster cannot reach it at --peer-urls. Check its \
         log, and repeat this command to promote it"
    )]
    Unreachable(u64),
}

impl From<RejoinError> for Failure {
    fn from(error: RejoinError) -> Failure {
        Failure::of(error).explained()
    }
}

/// Runs `member rejoin` for the member with these peer URLs.
pub(super) async fn rejoin(args: Rejoin, peer_urls: Vec<String>, options: &Options) -> Result<()> {
    for url in &peer_urls {
        Url::parse(url).map_err(|error| Failure::usage(format!("bad --peer-urls: {error}")))?;
    }
    let mut client = options.connect().await?;

    // A linearizable request proves that the cluster has a quorum.
    let listed = client.call(MemberListRequest { linearizable: true }).await?;
    let cluster_id = listed.header.unwrap_or_default().cluster_id;
    let old = member_at(&listed.members, &peer_urls)?;

    let locks = lock(&args.directories).await?;
    let replaced = match args.directories.owner().await {
        Some(owner) => check_owner(owner, &listed, old, &mut client, options).await?,
        None if old.is_none() => {
            check_all_running(&listed.members, options).await.map(|()| None)?
        }
        None => old,
    };
    let Some(locks) = locks else { return finish_running(old, &mut client, options).await };
    args.directories.check_writable().map_err(anyhow::Error::new)?;

    if let Some(old) = replaced {
        check_stopped(old, options).await?;
        check_no_other_learner(old, &listed.members)?;
        call_when_healthy(&mut client, MemberRemoveRequest { id: old.id }).await?;
        println!("Member {:x} removed.", old.id);
    }

    let request = MemberAddRequest { peer_ur_ls: peer_urls, is_learner: true };
    let new = call_when_healthy(&mut client, request).await?.member.unwrap_or_default();
    println!("Member {:x} added as a learner.", new.id);

    let metadata = WalMetadata { cluster_id, member_id: new.id };
    args.directories.start_over(metadata, locks).await.map_err(anyhow::Error::new)?;

    if args.start.is_empty() {
        println!(
            "Start the member with its usual settings, and repeat this command to promote it."
        );
        return Ok(());
    }
    start(&args.start).await?;
    promote(&new, &mut client, options).await
}

/// The member that has any of these peer URLs. Fails if there are several, because the cluster
/// would reject the new member only after the old one had been removed.
fn member_at<'a>(members: &'a [Member], peer_urls: &[String]) -> Result<Option<&'a Member>> {
    let mut matching =
        members.iter().filter(|member| member.peer_ur_ls.iter().any(|url| peer_urls.contains(url)));

    match (matching.next(), matching.next()) {
        (Some(first), Some(second)) => Err(RejoinError::SeveralMembers(first.id, second.id).into()),
        (member, _) => Ok(member),
    }
}

/// Locks the directories. Returns `None` if a process keeps using them.
async fn lock(directories: &MoveAside) -> Result<Option<Locks>> {
    let deadline = Instant::now() + LOCK_TIMEOUT;
    loop {
        match directories.lock().await {
            Err(StorageError::Locked { .. }) if Instant::now() < deadline => {}
            Err(StorageError::Locked { .. }) => return Ok(None),
            locks => return Ok(Some(locks.map_err(anyhow::Error::new)?)),
        }
        sleep(RETRY_PAUSE / 5).await;
    }
}

/// Handles a data directory that is in use, as it is when the command is repeated.
async fn finish_running(
    member: Option<&Member>,
    client: &mut Client,
    options: &Options,
) -> Result<()> {
    let Some(member) = member else { return Err(RejoinError::DirectoryInUse.into()) };
    if member.is_learner {
        return promote(member, client, options).await;
    }
    if !is_running(member, &probe_cluster(options).await?) {
        return Err(RejoinError::DirectoryInUse.into());
    }

    println!(
        "Member {:x} is a running voter, so nothing was changed. To replace its data, stop it \
         first.",
        member.id
    );
    Ok(())
}

/// Checks that the directory, which belongs to `owner`, fits the cluster and the member that has
/// the given peer URLs (`old`). Returns the member to remove.
async fn check_owner<'a>(
    owner: WalMetadata,
    listed: &'a MemberListResponse,
    old: Option<&'a Member>,
    client: &mut Client,
    options: &Options,
) -> Result<Option<&'a Member>> {
    // A majority of the initial members that restart on empty disks form a new cluster with the
    // same IDs. It lists this member, but without the name that a member publishes when it starts.
    if old.is_some_and(|old| !old.is_learner && old.name.is_empty()) {
        return Err(RejoinError::OtherHistory(owner.member_id).into());
    }

    // A backup that was restored on this member alone leaves it with another cluster ID.
    let cluster_id = listed.header.unwrap_or_default().cluster_id;
    if owner.cluster_id != cluster_id {
        let error = RejoinError::OtherCluster { listed: cluster_id, own: owner.cluster_id };
        return if old.is_some() { Ok(old) } else { Err(error.into()) };
    }

    // An earlier attempt leaves a learner that has never started, and so has no name.
    let own = listed.members.iter().find(|member| member.id == owner.member_id);
    match (own, old) {
        (Some(own), Some(old)) if own.id == old.id => Ok(Some(own)),
        // That attempt had the wrong peer URLs.
        (Some(own), None) if own.is_learner && own.name.is_empty() => Ok(Some(own)),
        (Some(own), Some(_) | None) => {
            Err(RejoinError::OtherUrls { id: own.id, urls: own.peer_ur_ls.join(",") }.into())
        }
        (None, Some(old)) if !old.name.is_empty() => {
            Err(RejoinError::OtherMember { listed: old.id, own: owner.member_id }.into())
        }
        // An earlier attempt, an operator or `--force-new-cluster` may have removed the owner.
        (None, Some(_) | None) => {
            check_removed(owner.member_id, client, options).await?;
            Ok(old)
        }
    }
}

/// Checks that the cluster has once removed member `id`. A founder that restarts on an empty disk
/// has the same cluster ID and may reach any term and index, but knows none of the added members.
///
/// Clients can see removed IDs only in a snapshot, whose `members_removed` bucket stores each
/// directly before the value `removed`. Searching the stream needs no disk space.
async fn check_removed(id: u64, client: &mut Client, options: &Options) -> Result<()> {
    println!("Reading a snapshot to check that member {id:x} was removed from this cluster.");

    let download = Download::start_with_retries(client, options).await?;
    if download.contains(format!("{id:x}removed").as_bytes()).await? {
        Ok(())
    } else {
        Err(RejoinError::OtherHistory(id).into())
    }
}

/// Checks that no member is down. If neither the directory nor the peer URLs identify the old
/// member, it could be any that is, and would remain in the cluster for good.
async fn check_all_running(members: &[Member], options: &Options) -> Result<()> {
    let probes = probe_cluster(options).await?;
    match members.iter().find(|member| !is_running(member, &probes)) {
        Some(down) => {
            Err(RejoinError::OtherIsDown { id: down.id, urls: down.peer_ur_ls.join(",") }.into())
        }
        None => Ok(()),
    }
}

/// Checks that no process runs as `member`. Its peers may need a few seconds to notice a stop.
async fn check_stopped(member: &Member, options: &Options) -> Result<()> {
    let deadline = Instant::now() + SETTLE_TIMEOUT;
    loop {
        let probes = probe_cluster(options).await?;
        if probes.iter().all(|probe| probe.metrics.is_none()) {
            return Err(RejoinError::NoMetrics(member.id).into());
        }
        if !is_running(member, &probes) {
            return Ok(());
        }
        if responds(member, &probes) || Instant::now() >= deadline {
            return Err(RejoinError::RunsElsewhere(member.id).into());
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Checks that a learner can take the place of `old`, whose removal cannot be undone. Clients
/// cannot see `--max-learners`, so this assumes its default.
fn check_no_other_learner(old: &Member, members: &[Member]) -> Result<()> {
    match members.iter().find(|member| member.is_learner && member.id != old.id) {
        Some(learner) => Err(RejoinError::OtherLearner { learner: learner.id, old: old.id }.into()),
        None => Ok(()),
    }
}

fn responds(member: &Member, probes: &[Probe]) -> bool {
    probes.iter().any(|probe| probe.own_id() == Some(member.id))
}

/// Whether `member` responds, or a peer is in contact with it. This machine may be unable to reach
/// its client URLs, and after a move its peers may be unable to reach its listed peer URLs.
fn is_running(member: &Member, probes: &[Probe]) -> bool {
    let mut metrics = probes.iter().filter_map(|probe| probe.metrics.as_ref());
    let mut pages = probes.iter().filter_map(|probe| probe.page.as_ref());
    let are_all_connected =
        pages.any(|page| page.voters > 1 && page.connected_voters == page.voters);

    responds(member, probes)
        || metrics.any(|metrics| metrics.reaches_peer(member.id))
        || (are_all_connected && !member.is_learner)
}

/// Requests a membership change, and retries while the leader's peers have not been connected for
/// long enough. A member ID depends on the time in seconds, so one that is taken or was just
/// removed (`MemberNotFound`) is retried too.
async fn call_when_healthy<R: Rpc + Clone>(client: &mut Client, request: R) -> Result<R::Response> {
    let temporary = [Error::UnhealthyCluster, Error::MemberExists, Error::MemberNotFound];
    let deadline = Instant::now() + SETTLE_TIMEOUT;
    loop {
        match client.call(request.clone()).await {
            Err(error)
                if temporary.iter().any(|known| error.is(known.clone()))
                    && Instant::now() < deadline => {}
            response => return Ok(response?),
        }
        sleep(RETRY_PAUSE).await;
    }
}

async fn start(command: &[String]) -> Result<()> {
    let status = tokio::process::Command::new(&command[0]).args(&command[1..]).status().await;
    match status {
        Ok(status) if status.success() => return Ok(()),
        Ok(_) => {}
        Err(error) => eprintln!("{}: {error}", command[0]),
    }
    Err(RejoinError::StartFailed(command.join(" ")).into())
}

/// Promotes a learner once it has caught up, however long that takes while it is running.
async fn promote(learner: &Member, client: &mut Client, options: &Options) -> Result<()> {
    println!("Waiting for member {:x} to catch up.", learner.id);

    let mut seen_at = Instant::now();
    loop {
        match client.call(MemberPromoteRequest { id: learner.id }).await {
            Ok(_) => break,
            // `--auto-promote` or an attempt whose response was lost has promoted it.
            Err(error) if error.is(Error::MemberNotLearner) => break,
            Err(error) if error.is(Error::LearnerNotReady) => {}
            Err(error) => return Err(error.into()),
        }

        if is_running(learner, &probe_cluster(options).await?) {
            seen_at = Instant::now();
        } else if seen_at.elapsed() > START_TIMEOUT {
            return Err(RejoinError::Unreachable(learner.id).into());
        }
        sleep(RETRY_PAUSE).await;
    }

    println!("Member {:x} has rejoined as a voter.", learner.id);
    println!("If it founded the cluster, set its initial-cluster-state to `existing`.");
    Ok(())
}
