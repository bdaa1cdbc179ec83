//! Recovers a server from its data directory: checks that the member may start on the files that
//! `open` has loaded, and applies `--force-new-cluster`.

use super::open::{Found, Opened, open_or_repair};
use super::peer_probe::{check_forced, check_no_other_cluster, check_restored};
use super::server_config::ServerConfig;
use super::start_error::StartError;
use super::{corrupt_wal, identity, other_volumes, unstamped_history};
use crate::data_files::table::DataFileTable;
use crate::integrity::set_aside_copies;
use crate::lifecycle::HaltFile;
use detcd_env::recorder::Recorder;
use detcd_env::{Env, recorder};
use detcd_proto::raftpb;
use detcd_proto::raftpb::ConfChangeKind;
use detcd_raft::{Entry, EntryKind, HardState, Lineage, Loss, Recovered};
use detcd_state::apply::operations::REVISION_JUMPS;
use detcd_state::apply::{
    Position, StateMachine, compatibility, forced_jump, lineage, members_after, recorded_hash,
    request,
};
use detcd_state::membership::Members;
use detcd_storage::checkpoint::{NextNumbers, next_numbers};
use detcd_storage::manifest::Manifest;
use detcd_storage::{
    DataDir, FIRST_TERM, SetAside, StorageError, Vote, VoteFiles, Wal, WalBatch, WalMetadata,
    WalState, manifest,
};
use std::sync::Arc;

/// An empty file next to the vote files, which shows that a startup used `--force-new-cluster`.
const FORCED_FILE: &str = "forced";

/// Everything that a server needs to start.
pub(crate) struct Recovery {
    pub(crate) data_dir: DataDir,
    pub(crate) wal: Wal,
    /// The vote files, and the vote that their next write stores.
    pub(crate) votes: (VoteFiles, Vote),
    pub(crate) cluster_id: u64,
    pub(crate) member_id: u64,
    pub(crate) state: StateMachine,
    /// Whether the state is missing or differs from the state that was checkpointed.
    pub(crate) is_corrupt: bool,
    /// Whether this or any earlier startup used `--force-new-cluster`.
    pub(crate) was_forced: bool,
    /// Whether no earlier process has run on this data directory.
    pub(crate) is_first_start: bool,
    /// The initial Raft state. It lists no voters if the state is lost, so that this member never
    /// campaigns.
    pub(crate) core: Recovered,
    /// The data files of the checkpoint that the state was loaded from.
    pub(crate) files: Arc<DataFileTable>,
    pub(crate) next: NextNumbers,
    /// The members that a joining member knows before it has applied its own addition.
    pub(crate) remotes: Vec<raftpb::Member>,
}

impl Recovery {
    /// Records what was recovered.
    pub(crate) fn report(&self, recorder: &dyn Recorder) {
        let state = &self.state;
        let core = &self.core;
        recorder.record(&recorder::Event::Recovered {
            member: self.member_id,
            term: core.hard_state.term,
            vote: core.hard_state.vote.unwrap_or(0),
            last_index: core.entries.last().map_or(core.snapshot_index, |entry| entry.index),
            commit: core.hard_state.commit,
            applied: core.applied,
            revision: state.store.revision(),
            state_hash: state.state_hash(),
            is_lost: state.is_lost(),
            is_recovering: core.loss != Loss::None,
        });
    }
}

/// Opens the data directory, or creates it on first startup.
pub(crate) async fn recover(config: &ServerConfig, env: &Env) -> Result<Recovery, StartError> {
    let wal_dir = config.wal_dir.as_deref();
    let data_dir = DataDir::open_with_wal(env.disk.clone(), &config.data_dir, wal_dir).await?;
    check_halted(&data_dir, config).await?;

    let opened = open_or_repair(&data_dir, config, env).await?;
    let Opened { found, mut votes, remotes, is_first_start } = opened;
    let Found { manifest, files, mut state, mut wal, mut log, has_skipped_checkpoint } = found;
    compatibility::check_entries(&log.entries, config.feature_version)?;
    let WalMetadata { cluster_id, member_id } = log.metadata;

    // Nothing ties the directory to the configured peers if its cluster never had another member,
    // or if `member rejoin` has created it. A member that has just joined has asked them already.
    let was_forced = was_forced(&data_dir).await;
    let is_rejoined = remotes.is_empty() && state.applied().index == 0 && log.entries.is_empty();
    let may_conflict = config.initial_cluster.len() > 1 && !was_forced && !config.force_new_cluster;
    if may_conflict && (is_rejoined || has_always_been_alone(&state, &log)) {
        check_no_other_cluster(config, env, log.metadata, is_rejoined).await?;
    }
    identity::check(config, member_id, &state.members)?;

    let next =
        next_numbers(&*env.disk, &data_dir.checkpoint_dir(), member_id, manifest.as_ref()).await?;

    if has_skipped_checkpoint {
        // The corrupt checkpoint must not count as one of the two retained checkpoints.
        files.corruption.report_manifest();
    }

    // A removed member may still start, because others may need its vote (see `removal_shutdown`).
    if config.force_new_cluster && last_members(&state, &log).is_removed(member_id) {
        return Err(StartError::Removed(member_id));
    }
    let is_corrupt = state.is_lost() || is_corrupt(&state, manifest.as_ref(), &data_dir)?;
    check_peers(config, env, manifest.as_ref(), &state, &log).await?;
    if !is_corrupt && !config.force_new_cluster {
        unstamped_history::check(config, env, &data_dir, &state, &log).await?;
    }

    // Do this after all startup checks, or every failed attempt would leave a copy. A member
    // without any checkpoint sets its files aside when it receives a peer's state.
    if has_skipped_checkpoint && !state.is_lost() {
        let saved = SetAside::new(&data_dir).save("its newest checkpoint was damaged").await;
        set_aside_copies::log_at_startup(&data_dir, &saved).await;
        saved?;
    }

    let mut vote = corrupt_wal::reconcile(&mut votes, &mut wal, &mut log).await?;
    if config.force_new_cluster {
        let batch = new_cluster_batch(&state, &log, vote.loss, config, env);
        warn_about_forced_cluster(&state, &log, vote.loss);
        wal.append(std::slice::from_ref(&batch)).await?;
        log.hard_state = batch.hard_state.unwrap_or(log.hard_state);
        log.entries.extend(batch.entries);

        // The operator has declared this log authoritative.
        let term = log.hard_state.term;
        vote = Vote { term, vote: None, loss: Loss::None, is_alone: true, ..vote };
        votes.store(vote).await?;
        clear_halt_marker(&data_dir).await?;
        record_forced_cluster(&data_dir, was_forced).await?;
    }

    let core = Recovered {
        loss: vote.loss,
        conf_state: manifest.map(|manifest| manifest.conf_state).unwrap_or_default(),
        removed: state.members.removed().collect(),
        ..raft_log(log, &mut state, config.checkpoints.keep_entries)
    };
    Ok(Recovery {
        was_forced: was_forced || config.force_new_cluster,
        data_dir,
        wal,
        votes: (votes, vote),
        cluster_id,
        member_id,
        state,
        is_corrupt,
        core,
        files,
        next,
        remotes,
        is_first_start,
    })
}

/// The log for the Raft core. It begins up to `keep_entries` before the checkpoint of `state`.
///
/// Each member takes a checkpoint at shutdown. Without these earlier entries, the first member to
/// stop would need a full snapshot after a cluster restart.
fn raft_log(log: WalState, state: &mut StateMachine, keep_entries: u64) -> Recovered {
    let applied = state.applied();
    let mut entries = log.covered;
    // `covered` holds the WAL entries up to the checkpoint. Unless they end exactly there, a
    // snapshot has replaced them.
    if entries.last().is_none_or(|last| last.index != applied.index || last.term != applied.term) {
        entries.clear();
    }

    // A version without stamps saves no lineage, but its WAL may still show the last terms.
    let mut covered = Lineage::of_entries(&entries);
    let covered_stamp = covered.stamp_at(applied.index);
    if state.lineage.term_at(applied.index).is_none() {
        covered.origin = state.lineage.origin;
        state.lineage = covered;
    }

    // The core needs the term just before its log, so the oldest retained entry serves as the base.
    // If only the stamp shows that a snapshot has replaced the entries, the core discards them.
    let mut base = applied;
    if covered_stamp.is_none_or(|stamp| state.lineage.stamp_at(applied.index) == Some(stamp)) {
        entries.retain(|entry| applied.index - entry.index <= keep_entries);
        if let Some(&Entry { index, term, .. }) = entries.first() {
            base = Position { index, term };
        }
    }

    // Peers are judged by the origin from the first message on, before the WAL has been replayed.
    // If the state is lost, the WAL lacks what came before it, and the origin stays unknown until a
    // snapshot arrives.
    let mut lineage = state.lineage.clone();
    if !state.is_lost() {
        let committed = log.entries.iter().take_while(|entry| entry.index <= log.hard_state.commit);
        lineage.origin = lineage::lineage_after(lineage.clone(), applied.term, committed).origin;
    }

    entries.extend(log.entries);
    Recovered {
        hard_state: log.hard_state,
        lineage,
        snapshot_index: base.index,
        snapshot_term: base.term,
        entries,
        applied: applied.index,
        ..Recovered::default()
    }
}

/// Refuses to start a member whose log was proven inconsistent, unless a new cluster is forced.
async fn check_halted(data_dir: &DataDir, config: &ServerConfig) -> Result<(), StartError> {
    let file = HaltFile::new(&data_dir.vote_dir());
    let text = file.read(&**data_dir.disk()).await;
    match text.map_err(|error| StorageError::io(&file.path(), "reading", error))? {
        Some(text) if !config.force_new_cluster => Err(StartError::Halted(format!(
            "this member has halted because its log can't be trusted ({}): {text}",
            file.path().display()
        ))),
        Some(_) | None => Ok(()),
    }
}

/// Removes the halt file once this is the cluster's only member.
async fn clear_halt_marker(data_dir: &DataDir) -> Result<(), StorageError> {
    let file = HaltFile::new(&data_dir.vote_dir());
    let disk = &**data_dir.disk();
    let removed = match disk.exists(&file.path()).await {
        Ok(true) => file.remove(disk).await,
        Ok(false) => Ok(()),
        Err(error) => Err(error),
    };
    removed.map_err(|error| StorageError::io(&file.path(), "removing", error))
}

/// Whether an earlier startup was forced. The log does not show this if there were no other members
/// to remove.
async fn was_forced(data_dir: &DataDir) -> bool {
    // On a disk error, assume a forced startup. A false negative is worse, because a vote request
    // from a former member could then halt this one.
    data_dir.disk().exists(&data_dir.vote_dir().join(FORCED_FILE)).await.unwrap_or(true)
}

/// Durably records the first forced startup.
async fn record_forced_cluster(data_dir: &DataDir, was_forced: bool) -> Result<(), StorageError> {
    if was_forced {
        return Ok(());
    }

    let disk = data_dir.disk();
    let path = data_dir.vote_dir().join(FORCED_FILE);

    disk.create(&path).await.map_err(|error| StorageError::io(&path, "making", error))?;
    let synced = disk.sync_dir(&data_dir.vote_dir()).await;
    synced.map_err(|error| StorageError::io(&path, "syncing", error))
}

/// Whether this member has run as the only member that its cluster has ever had.
fn has_always_been_alone(state: &StateMachine, log: &WalState) -> bool {
    let changes = log.entries.iter().filter(|entry| entry.kind == EntryKind::ConfChange);
    let members = members_after(state.members.clone(), changes);
    let is_alone = members.iter().map(|member| member.id).eq([log.metadata.member_id]);

    // A restored member that has not run yet gets a more specific error from `check_restored`.
    is_alone && members.removed().next().is_none() && log.hard_state.term > FIRST_TERM
}

/// Checks for a running cluster if starting could destroy or replace one.
async fn check_peers(
    config: &ServerConfig,
    env: &Env,
    manifest: Option<&Manifest>,
    state: &StateMachine,
    log: &WalState,
) -> Result<(), StartError> {
    // Only a restore leaves an installed checkpoint and no entries before the first election.
    let is_unused = log.entries.is_empty() && log.hard_state.term == FIRST_TERM;
    let is_restored =
        manifest.is_some_and(|manifest| manifest.installed && manifest.applied_term == FIRST_TERM);
    if is_unused && is_restored {
        check_restored(config, env, log.metadata, &state.members).await?;
        if let Some(set) = &config.statefulset {
            let checked = other_volumes::check_empty(set, &state.members, config, env).await;
            if let Err(cause) = checked {
                return Err(StartError::Config(format!(
                    "this restored member would bootstrap a new cluster. To join a running \
                     cluster, unset backup.restore, retain this volume \
                     (docs/operations/helm.md#set-a-volume-aside), and delete this pod and its \
                     own claim. Otherwise: {cause}"
                )));
            }
        }
    }

    if config.force_new_cluster {
        check_forced(config, env, log.metadata, &last_members(state, log)).await?;
    }
    Ok(())
}

/// Whether the loaded state differs from the state that was checkpointed. All block checksums have
/// passed at this point, so a mismatch means that a bug or another program wrote incorrect data.
/// Peers may still have the correct state.
///
/// # Errors
/// Fails if the state differs and there are no other voters.
fn is_corrupt(
    state: &StateMachine,
    manifest: Option<&Manifest>,
    data_dir: &DataDir,
) -> Result<bool, StartError> {
    let Some(manifest) = manifest else { return Ok(false) };
    if recorded_hash(&manifest.sections).is_none_or(|hash| hash == state.state_hash()) {
        state.debug_assert_invariants();
        return Ok(false);
    }

    let detail = "state hash does not match the hash recorded in this checkpoint";
    if state.members.voters().len() > 1 {
        tracing::error!("{detail}");
        return Ok(true);
    }
    let path = data_dir.checkpoint_dir().join(manifest::file_name(manifest.sequence));
    let detail = format!("{detail}, and there is no other member; restore a backup");
    Err(StorageError::corrupt(&path, 0, detail).into())
}

/// Returns the membership that results from applying the entire log.
fn last_members(state: &StateMachine, log: &WalState) -> Members {
    members_after(state.members.clone(), &log.entries)
}

/// Warns about what `--force-new-cluster` discards.
fn warn_about_forced_cluster(state: &StateMachine, log: &WalState, loss: Loss) {
    let last = log.entries.last().map_or(state.applied().index, |entry| entry.index);
    let mut others = Vec::new();
    for member in last_members(state, log).iter() {
        if member.id != log.metadata.member_id {
            others.push(format!("{:x} ({})", member.id, member.peer_urls.join(",")));
        }
    }

    if others.is_empty() {
        tracing::warn!("--force-new-cluster: there is no other member; remove the flag");
    } else {
        tracing::warn!(
            removed = others.join(", "),
            "--force-new-cluster removes all other members and discards every write that is not \
             in this log, which ends at entry {last}. Their data directories may have such \
             writes: do not delete them. Remove the flag before the next start \
             (docs/runbooks/disaster.md)"
        );
    }

    if loss != Loss::None {
        tracing::warn!(
            "--force-new-cluster abandons the entries that this member lost after entry {last}"
        );
    }
}

/// Builds the WAL batch that makes this the cluster's only member: committed entries that remove
/// all other members, including learners. This commits the entire local log. Its tail may hold
/// entries that never reached a quorum, but they are kept because they could equally have been
/// acknowledged.
///
/// The entries begin a stamped term. In the last leader's term, they would have the same names as
/// entries that other members may hold.
fn new_cluster_batch(
    state: &StateMachine,
    log: &WalState,
    loss: Loss,
    config: &ServerConfig,
    env: &Env,
) -> WalBatch {
    let own_id = log.metadata.member_id;
    let members = last_members(state, log);
    let mut changes = Vec::new();
    if members.learners().contains(&own_id) {
        changes.push((ConfChangeKind::Promote, own_id));
    }
    for other in members.iter().filter(|member| member.id != own_id) {
        changes.push((ConfChangeKind::Remove, other.id));
    }

    let last = log.entries.last().map_or(state.applied().index, |entry| entry.index);
    let last_term = log.entries.last().map_or(state.applied().term, |entry| entry.term);
    let term = last_term.max(log.hard_state.term) + 1;
    let data = lineage::stamp_entry(env.seed);
    let mut entries = vec![Entry { term, index: last + 1, kind: EntryKind::Normal, data }];
    for (index, (kind, id)) in (last + 2..).zip(changes) {
        let member = raftpb::Member { id, ..Default::default() };
        let change =
            raftpb::ConfChange { id: 0, nonce: 0, kind: kind.into(), member: Some(member) };
        let data = request::encode_conf_change(&change);
        entries.push(Entry { term, index, kind: EntryKind::ConfChange, data });
    }

    // Only a sole member that has never run can have lost nothing. A leftover flag jumps too,
    // because it looks the same as a deliberate start on an old copy of the disk.
    let may_lose_writes =
        entries.len() > 1 || loss != Loss::None || log.hard_state.term > FIRST_TERM;
    if may_lose_writes && config.flags.revision_jump && config.feature_version >= REVISION_JUMPS {
        let data = forced_jump(env.clock.wall(), env.clock.nonce());
        let index = last + 1 + entries.len() as u64;
        entries.push(Entry { term, index, kind: EntryKind::Normal, data });
    }

    let commit = last + entries.len() as u64;
    let hard_state = HardState { term, vote: None, commit };
    WalBatch { hard_state: Some(hard_state), entries, ..WalBatch::default() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use detcd_state::apply::operations::FEATURE_VERSION;
    use detcd_state::apply::request::Op;
    use detcd_state::auth::Identity;

    #[test]
    fn member_without_a_state_takes_no_origin_from_the_rest_of_its_log() {
        // Any later leader may set the version again, but only the first such entry is the origin.
        let version = Op::ClusterVersion(raftpb::ClusterVersion {
            version: "3.7.0".into(),
            feature_version: FEATURE_VERSION,
            ..Default::default()
        });
        let data = request::encode_with_nonce(1, 7, &Identity::Server, version);
        let log = WalState {
            metadata: WalMetadata { cluster_id: 1, member_id: 2 },
            hard_state: HardState { term: 4, vote: None, commit: 41 },
            entries: vec![Entry { term: 4, index: 41, kind: EntryKind::Normal, data }],
            covered: Vec::new(),
            term_at_checkpoint: None,
            repaired: None,
        };
        let mut state = StateMachine::lost(Position { index: 40, term: 4 }, Members::default(), 1);

        let recovered = raft_log(log, &mut state, 0);

        assert_eq!(recovered.lineage.origin, None);
    }
}
