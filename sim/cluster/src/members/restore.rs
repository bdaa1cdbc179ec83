//! Restores a backup to a new disk, as `detcdutl snapshot restore` does.

use super::cluster::{Cluster, id_of};
use crate::directories::DATA_DIR;
use crate::event_log::images::{AnyError, open_backup};
use crate::launcher::founder;
use crate::network::addresses::peer_url;
use detcd_storage::RestoreOptions;
use detcd_timeline::record::EventKind;
use sim_check::causes::Cause;
use sim_check::history::{History, Peer};
use sim_check::observation::Observation;
use sim_check::scope::RunKind;
use sim_machine::disk::SimDisk;
use sim_machine::disk::faults::DiskFaults;
use std::sync::Arc;

/// Gives the members of a cluster that has just been started the data of `backup`. The model does
/// not know that data, so responses are no longer checked.
///
/// # Errors
/// If `backup` is not a valid backup.
pub async fn start_from_backup(cluster: &Cluster, backup: &[u8]) -> Result<(), AnyError> {
    let voters = cluster.current();
    let _down = Vec::from_iter(voters.iter().map(|voter| cluster.hold_down(*voter, false)));
    cluster.event_log().observe(Observation::KindChanged(RunKind::Application));
    replace_data(cluster, &voters, backup, Arc::default()).await
}

/// Replaces the data of `voters`, which must be down, with `backup`. `history` led to the backup.
///
/// # Errors
/// If `backup` is not a valid backup.
pub async fn replace_data(
    cluster: &Cluster,
    voters: &[usize],
    backup: &[u8],
    history: Arc<History>,
) -> Result<(), AnyError> {
    begin_history(cluster, voters, history);
    for &voter in voters {
        let disk = restored_disk(backup, voter, voters).await?;
        cluster.disk(voter).roll_back_to(&disk);
        cluster.state(voter).log_corrupt = false;
        cluster.state(voter).checkpoints_corrupt = false;
        cluster.event_log().end(Cause::Damage, 1 << voter);
    }
    Ok(())
}

/// Tells the oracle that the log begins anew with `voters`, and with the state after `snapshot`.
fn begin_history(cluster: &Cluster, voters: &[usize], snapshot: Arc<History>) {
    let event_log = cluster.event_log();
    let note = "all members are restored from a snapshot";
    event_log.line(format_args!("{note}"));
    event_log.add_to_timeline(None, || EventKind::Note(note.into()));

    // A pending call holds an index into the history that is replaced below.
    let is_idle = event_log.view().history.calls.iter().all(|call| call.outcome.is_some());
    assert!(is_idle, "cannot restore while a request is in flight");

    let id = |voter: &usize| id_of(&cluster.plan().options, *voter);
    let peer = |voter: &usize| Peer { is_learner: false, urls: [peer_url(*voter)].into() };
    let ids = voters.iter().map(|voter| (id(voter), *voter)).collect();
    let members = voters.iter().map(|voter| (id(voter), peer(voter))).collect();
    event_log.keep_history();
    event_log.observe(Observation::Restored { snapshot, members, ids });
    cluster.run_state().root_token = None;
}

/// A new disk with the data directory of `member` in a cluster of `voters`.
///
/// # Errors
/// If `backup` is not a valid backup.
pub async fn restored_disk(
    backup: &[u8],
    member: usize,
    voters: &[usize],
) -> Result<SimDisk, AnyError> {
    let file = open_backup(backup.to_vec()).await?;
    let start = founder(member, voters);
    let options = RestoreOptions {
        name: start.name,
        initial_cluster: start.cluster,
        initial_cluster_token: start.token.into(),
        initial_advertise_peer_urls: start.peer_urls,
        data_dir: DATA_DIR.into(),
        wal_dir: None,
        skip_hash_check: false,
        bump_revision: None,
    };

    let disk = SimDisk::new(0, "restored", DiskFaults::none());
    detcd_storage::restore(Arc::new(disk.clone()), &file, &options).await?;
    Ok(disk)
}
