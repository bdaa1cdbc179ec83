//! `member rejoin`: replaces the member on this machine with a new one that has a new ID.
//!
//! It removes only the member that the data directory names, or a learner at the given peer URLs
//! that has never started. The flags alone never select a member, because they may be mistyped.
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
use detcd_raft::Origin;
use detcd_storage::{StorageError, WalMetadata};
use std::collections::BTreeSet;
use std::fmt;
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
        "no member at --endpoints identifies itself as detcd at /version. If the cluster runs \
         etcd, a detcd member can't join it (docs/tutorials/migration.md). Nothing was changed"
    )]
    NotDetcd,
    #[error(
        "member {0:x} at --peer-urls is running, and this data directory does not name it. Check \
         both flags. Nothing was changed"
    )]
    OtherIsRunning(u64),
    #[error(
        "--wal-dir holds a member's log, but --data-dir has none of its other files. Check both \
         flags. Nothing was changed. If the data directory is lost, start the member instead, \
         which rebuilds it from its peers"
    )]
    NoDataDirectory,
    #[error(
        "this data directory is empty or unreadable, so it does not show which member to replace. \
         Nothing was changed. If the flags are correct, {0}"
    )]
    NoOwner(NextSteps),
    #[error(
        "this data directory belongs to etcd. Nothing was changed. If the flags are correct, {0}"
    )]
    EtcdDirectory(NextSteps),
    #[error(
        "this data directory belongs to member {own:x}, which does not have these --peer-urls. \
         Nothing was changed. If the flags are correct, {steps}"
    )]
    OtherMember { own: u64, steps: NextSteps },
    #[error(
        "this data directory belongs to member {own:x} of another history than the cluster at \
         --endpoints. That cluster was restored, or started on empty or old disks, so this \
         directory may hold data that it lacks: see docs/runbooks/disaster.md. Nothing was \
         changed. To join that cluster without this data, {steps}"
    )]
    OtherHistory { own: u64, steps: NextSteps },
    #[error(
        "this data directory belongs to cluster {own:x}, but --endpoints leads to cluster \
         {listed:x}. Nothing was changed. If the flags are correct, {steps}"
    )]
    OtherCluster { listed: u64, own: u64, steps: NextSteps },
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

/// The manual steps that confirm a replacement which the data directory does not.
#[derive(Debug)]
struct NextSteps {
    /// Whether the directory holds data that the command will not move.
    needs_move: bool,
    /// The member at the peer URLs, if the command will not remove it.
    blocking: Option<Member>,
}

impl NextSteps {
    fn new(needs_move: bool, at_urls: Option<&Member>) -> NextSteps {
        let blocking = at_urls.filter(|member| !is_new_learner(member)).cloned();
        NextSteps { needs_move, blocking }
    }
}

impl fmt::Display for NextSteps {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(Member { id, name, .. }) = &self.blocking {
            let name = if name.is_empty() { "not started" } else { name };
            let name = name.escape_debug();
            write!(f, "check that member {id:x} ({name}) at --peer-urls is this machine's, ")?;
            write!(f, "run `detcdctl member remove {id:x}`, ")?;
        }
        if self.needs_move {
            f.write_str("run `detcdutl set-aside move` on this directory, ")?;
        }
        f.write_str("and repeat this command")
    }
}

impl From<RejoinError> for Failure {
    fn from(error: RejoinError) -> Failure {
        Failure::of(error).explained()
    }
}

/// Runs `member rejoin` for the member with these peer URLs.
pub(super) async fn rejoin(args: Rejoin, peer_urls: Vec<String>, options: &Options) -> Result<()> {
    // The cluster lists URLs in their normalized form.
    let parsed = peer_urls.iter().map(|url| Url::parse(url).map(|url| url.text));
    let peer_urls = parsed
        .collect::<std::result::Result<Vec<_>, _>>()
        .map_err(|error| Failure::usage(format!("bad --peer-urls: {error}")))?;
    let mut client = options.connect().await?;
    let probes = probe_cluster(options).await?;
    check_is_detcd(&probes)?;

    // Lock first, so that a concurrent run can't change the members after they are listed. The
    // linearizable request proves that the cluster has a quorum.
    let directories = &args.directories;
    let locks = lock(directories).await?;
    let listed = client.call(MemberListRequest { linearizable: true }).await?;
    let cluster_id = listed.header.unwrap_or_default().cluster_id;
    let at_urls = member_at(&listed.members, &peer_urls)?;

    if directories.has_wal_without_member() {
        return Err(RejoinError::NoDataDirectory.into());
    }
    let owner = directories.owner().await;
    let replaced = match owner {
        Some(owner) => {
            let origins = directories.origin().await.zip(origin_of_leader(&probes));
            check_owner(owner, origins, &listed, at_urls, &mut client, options).await?
        }
        None if locks.is_none() => return Err(RejoinError::DirectoryInUse.into()),
        None => check_no_owner(directories, &listed.members, at_urls, options).await?,
    };
    let Some(locks) = locks else { return finish_running(at_urls, &mut client, options).await };

    // An earlier run has prepared this directory, and its member may be about to start.
    let is_prepared = |member: &&Member| {
        is_new_learner(member)
            && directories.is_unused()
            && owner.is_some_and(|owner| owner.member_id == member.id)
            && member.peer_ur_ls.iter().collect::<BTreeSet<_>>() == peer_urls.iter().collect()
    };
    let new = if let Some(learner) = replaced.filter(is_prepared) {
        drop(locks);
        println!("Member {:x} was already added as a learner.", learner.id);
        learner.clone()
    } else {
        directories.check_writable().map_err(anyhow::Error::new)?;
        let new = replace(replaced, &listed.members, peer_urls, &mut client, options).await?;
        let metadata = WalMetadata { cluster_id, member_id: new.id };
        directories.start_over(metadata, locks).await.map_err(anyhow::Error::new)?;
        new
    };

    if args.start.is_empty() {
        println!(
            "Start the member with its usual settings, and repeat this command to promote it."
        );
        return Ok(());
    }
    start(&args.start).await?;
    promote(&new, &mut client, options).await
}

/// Removes the stopped member `old`, if there is one, and returns the learner that was added.
async fn replace(
    old: Option<&Member>,
    members: &[Member],
    peer_urls: Vec<String>,
    client: &mut Client,
    options: &Options,
) -> Result<Member> {
    if let Some(old) = old {
        check_stopped(old, options).await?;
        check_no_other_learner(old, members)?;
        call_when_healthy(client, MemberRemoveRequest { id: old.id }).await?;
        println!("Member {:x} removed.", old.id);
    }

    let request = MemberAddRequest { peer_ur_ls: peer_urls, is_learner: true };
    let new = call_when_healthy(client, request).await?.member.unwrap_or_default();
    println!("Member {:x} added as a learner.", new.id);
    Ok(new)
}

/// Checks that the cluster does not run etcd. Every client port of detcd serves these pages.
fn check_is_detcd(probes: &[Probe]) -> Result<()> {
    let is_detcd = probes.iter().any(|probe| probe.version.is_some() || probe.page.is_some());
    if is_detcd { Ok(()) } else { Err(RejoinError::NotDetcd.into()) }
}

/// The origin of the history that has a leader. A member of another history has none.
fn origin_of_leader(probes: &[Probe]) -> Option<Origin> {
    let pages = probes.iter().filter_map(|probe| probe.page.as_ref());
    pages.filter(|page| page.leader != "0").find_map(|page| page.origin.as_ref()?.parse().ok())
}

/// Whether `member` is a learner that has never started, as an interrupted run leaves it. A member
/// has no name until its first startup.
fn is_new_learner(member: &Member) -> bool {
    member.is_learner && member.name.is_empty()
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

/// Checks that the directory, which belongs to `owner`, fits the cluster and the member at the
/// given peer URLs. `origins` are those of the directory and the cluster, if both are known.
/// Returns the member to remove.
async fn check_owner<'a>(
    owner: WalMetadata,
    origins: Option<(Origin, Origin)>,
    listed: &'a MemberListResponse,
    at_urls: Option<&'a Member>,
    client: &mut Client,
    options: &Options,
) -> Result<Option<&'a Member>> {
    let own = owner.member_id;
    let steps = NextSteps::new(/* needs_move */ true, at_urls);

    let cluster_id = listed.header.unwrap_or_default().cluster_id;
    if owner.cluster_id != cluster_id {
        let own = owner.cluster_id;
        return Err(RejoinError::OtherCluster { listed: cluster_id, own, steps }.into());
    }

    // Members that restart on empty disks form a new cluster with the same IDs. Without stamps, the
    // only sign is that it lacks the name that this member published when it first started.
    let is_other_history = match origins {
        None | Some((Origin::Unstamped, Origin::Unstamped | Origin::Upgraded(_))) => {
            at_urls.is_some_and(|member| !member.is_learner && member.name.is_empty())
        }
        Some((own, listed)) => own.conflicts_with(listed),
    };
    if is_other_history {
        return Err(RejoinError::OtherHistory { own, steps }.into());
    }

    match (listed.members.iter().find(|member| member.id == own), at_urls) {
        (Some(named), Some(at_urls)) if named.id == at_urls.id => Ok(Some(named)),
        // An earlier run had the wrong peer URLs.
        (Some(named), None) if is_new_learner(named) => Ok(Some(named)),
        (Some(named), Some(_) | None) => {
            Err(RejoinError::OtherUrls { id: own, urls: named.peer_ur_ls.join(",") }.into())
        }
        (None, Some(other)) if !is_new_learner(other) => {
            Err(RejoinError::OtherMember { own, steps }.into())
        }
        // An earlier run, an operator or `--force-new-cluster` may have removed the owner.
        (None, Some(_) | None) if was_removed(own, client, options).await? => Ok(at_urls),
        (None, Some(_) | None) => Err(RejoinError::OtherHistory { own, steps }.into()),
    }
}

/// Like `check_owner`, for a directory that names no detcd member.
async fn check_no_owner<'a>(
    directories: &MoveAside,
    members: &[Member],
    at_urls: Option<&'a Member>,
    options: &Options,
) -> Result<Option<&'a Member>> {
    if directories.is_etcd() {
        let steps = NextSteps::new(/* needs_move */ true, at_urls);
        return Err(RejoinError::EtcdDirectory(steps).into());
    }

    match at_urls {
        None => check_all_running(members, options).await.map(|()| None),
        Some(learner) if is_new_learner(learner) => Ok(at_urls),
        Some(other) if responds(other, &probe_cluster(options).await?) => {
            Err(RejoinError::OtherIsRunning(other.id).into())
        }
        Some(_) => {
            Err(RejoinError::NoOwner(NextSteps::new(/* needs_move */ false, at_urls)).into())
        }
    }
}

/// Whether the cluster has once removed member `id`. A founder's old disk has the same origin, and
/// so may its empty disk without stamps, but knows none of the members that were added later.
///
/// Clients can see removed IDs only in a snapshot, whose `members_removed` bucket stores each
/// directly before the value `removed`. Searching the stream needs no disk space.
async fn was_removed(id: u64, client: &mut Client, options: &Options) -> Result<bool> {
    println!("Reading a snapshot to check that member {id:x} was removed from this cluster.");

    let download = Download::start_with_retries(client, options).await?;
    download.contains(format!("{id:x}removed").as_bytes()).await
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
