//! Loads the newest checkpoint and the log after it, creating or repairing the log if necessary.
//!
//! A read error may be temporary, so no file is given up after a single pass over the directory. A
//! pass that works around damage has also read the end of the log, which shows that a burst of
//! errors is over, and only damage that the next pass finds too is repaired.

use super::corrupt_wal;
use super::join::{check_bootstrap, initial_member_id, join};
use super::lost_state::{self, LostState};
use super::server_config::ServerConfig;
use super::start_error::StartError;
use crate::data_files::hint_file::HintFiles;
use crate::data_files::restore::{LoadBudget, build_state, restore};
use crate::data_files::table::DataFileTable;
use detcd_env::{Env, recorder};
use detcd_proto::raftpb;
use detcd_proto::raftpb::ConfChangeKind;
use detcd_raft::{Entry, EntryKind, HardState, Loss};
use detcd_state::alarm::Alarms;
use detcd_state::apply::{StateMachine, compatibility, request};
use detcd_state::lease::Lessor;
use detcd_state::membership::{Members, cluster_id};
use detcd_state::mvcc::{Restored, Store};
use detcd_storage::checkpoint::Checkpoint;
use detcd_storage::manifest::Manifest;
use detcd_storage::{
    DataDir, StorageError, Vote, VoteFiles, Wal, WalBatch, WalMetadata, WalState, checkpoint,
};
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

/// The maximum number of WAL repairs per startup.
const REPAIRS_MAX: usize = 3;

/// A member's open files.
pub(super) struct Opened {
    pub(super) found: Found,
    pub(super) votes: VoteFiles,
    /// The cluster's members if this member has just joined it, and otherwise empty.
    pub(super) remotes: Vec<raftpb::Member>,
    /// Whether no earlier process has written the vote files.
    pub(super) is_first_start: bool,
}

/// Opens the state and the WAL, creating the WAL on first startup and repairing it if it is
/// corrupt.
pub(super) async fn open_or_repair(
    data_dir: &DataDir,
    config: &ServerConfig,
    env: &Env,
) -> Result<Opened, StartError> {
    let mut votes = open_votes(data_dir, config).await?;
    let is_first_start = votes.get().is_none();
    let mut is_first_pass = true;
    let mut repairs = 0;

    // A failing disk may also damage the repaired log, so this can take several rounds.
    loop {
        let opened = if repairs == 0 {
            open_or_create(data_dir, &mut votes, config, env).await
        } else {
            open(data_dir, &votes, config, env).await.map(|found| (found, Vec::new()))
        };
        let has_bad_votes = votes.corruption().is_some();

        match opened {
            Ok((found, _)) if is_first_pass && (found.has_skipped_checkpoint || has_bad_votes) => {}
            Ok((found, remotes)) => {
                if found.has_skipped_checkpoint && !found.state.is_lost() {
                    env.recorder.record(&recorder::Event::CheckpointFallback);
                }
                return Ok(Opened { found, votes, remotes, is_first_start });
            }
            Err(StartError::Storage(error)) if error.is_corruption() && repairs < REPAIRS_MAX => {
                // The salvage repeats its own reads, except those of the vote files.
                let salvage = corrupt_wal::examine(data_dir, &votes, config, &error).await?;
                let Some(salvage) = salvage else { return Err(error.into()) };
                let is_confirmed = !is_first_pass || !(salvage.damage.is_empty() || has_bad_votes);
                if is_confirmed {
                    corrupt_wal::repair(data_dir, &mut votes, config, salvage, &error).await?;
                    env.recorder.record(&recorder::Event::LogRepaired);
                    repairs += 1;
                    continue;
                }
            }
            Err(error) => return Err(error),
        }

        tracing::warn!("reading the data directory again, because a read error may be temporary");
        is_first_pass = false;
        if repairs == 0 {
            votes = open_votes(data_dir, config).await?;
        }
    }
}

async fn open_votes(data_dir: &DataDir, config: &ServerConfig) -> Result<VoteFiles, StartError> {
    let votes = VoteFiles::open(data_dir.disk().clone(), &data_dir.vote_dir()).await?;
    corrupt_wal::check_recorded_loss(&votes, config)?;
    Ok(votes)
}

/// Opens the state and the WAL, creating the WAL on first startup.
async fn open_or_create(
    data_dir: &DataDir,
    votes: &mut VoteFiles,
    config: &ServerConfig,
    env: &Env,
) -> Result<(Found, Vec<raftpb::Member>), StartError> {
    let has_log = data_dir.check_log(votes).await?;
    let remotes = if has_log {
        Vec::new()
    } else {
        create_log(config, env, &data_dir.wal_dir(), votes).await?
    };

    Ok((open(data_dir, votes, config, env).await?, remotes))
}

/// Opens the newest state and the log after it, or the log alone if no checkpoint is intact.
async fn open(
    data_dir: &DataDir,
    votes: &VoteFiles,
    config: &ServerConfig,
    env: &Env,
) -> Result<Found, StartError> {
    let found = newest_state(data_dir, votes, config).await;

    // An error in the WAL says nothing about the checkpoints, even if the next read succeeds.
    let is_wal_error = matches!(
        &found,
        Err(StartError::Storage(StorageError::Corrupt { path, .. }))
            if path.parent() == Some(&data_dir.wal_dir())
    );
    match found {
        // `--force-new-cluster` requires an intact local state.
        Err(StartError::Storage(corruption @ StorageError::Corrupt { .. }))
            if !is_wal_error && !config.force_new_cluster =>
        {
            lost_state::open(data_dir, votes, config, env, corruption)
                .await
                .map(Found::without_state)
        }
        found => found,
    }
}

/// Creates the WAL on first startup. For a joining member, returns the cluster's members.
async fn create_log(
    config: &ServerConfig,
    env: &Env,
    dir: &Path,
    votes: &mut VoteFiles,
) -> Result<Vec<raftpb::Member>, StartError> {
    let (metadata, batches, remotes) = if config.joins() {
        let joined = join(config, env).await?;
        // A joining member gets its whole log from the others.
        (joined.metadata, Vec::new(), joined.members)
    } else {
        let (metadata, batch) = bootstrap(config)?;
        check_bootstrap(config, env, metadata).await?;
        (metadata, vec![batch], Vec::new())
    };

    let wal = Wal::create_with(env.disk.clone(), dir, metadata, config.wal_options(), &batches);
    let wal = wal.await?;

    // Store the IDs in the vote files immediately. Otherwise corruption in the WAL's first sector
    // would leave this member without its identity.
    let term = wal.hard_state().term;
    let is_alone = !config.joins() && config.initial_cluster.len() == 1;
    let vote = Vote { metadata, term, vote: None, loss: Loss::None, is_alone, end: wal.end() };
    votes.store(vote).await?;
    Ok(remotes)
}

/// The newest state on the disk, with the log after it.
pub(super) struct Found {
    pub(super) manifest: Option<Manifest>,
    pub(super) files: Arc<DataFileTable>,
    pub(super) state: StateMachine,
    pub(super) wal: Wal,
    pub(super) log: WalState,
    /// Whether a newer checkpoint exists, but could not be loaded.
    pub(super) has_skipped_checkpoint: bool,
}

impl Found {
    fn without_state(lost: LostState) -> Found {
        let LostState { mut state, wal, log } = lost;
        let files = Arc::new(DataFileTable::new(Vec::new()));
        state.store.set_cold(files.clone());
        Found { manifest: None, files, state, wal, log, has_skipped_checkpoint: true }
    }
}

/// Loads the newest checkpoint. If one of its data files is corrupt, an older checkpoint is tried,
/// as long as the log reaches back to it without a gap.
async fn newest_state(
    data_dir: &DataDir,
    votes: &VoteFiles,
    config: &ServerConfig,
) -> Result<Found, StartError> {
    let sequences = Manifest::sequences(&**data_dir.disk(), &data_dir.checkpoint_dir()).await?;
    let newest = sequences.first().copied();

    // Only manifests with a lower sequence number are considered. Each failure lowers this bound.
    let mut before = u64::MAX;
    let mut corrupt: Option<StorageError> = None;
    loop {
        let found = checkpoint::recover_before(data_dir, votes, config.wal_options(), before).await;
        if matches!(found, Err(StorageError::Missing { .. }))
            && let Some(corruption) = corrupt
        {
            // There is a gap between the older checkpoint and the log, so report the corruption
            // that caused the fallback.
            return Err(corruption.into());
        }
        let checkpoint::Recovery { checkpoint, wal, log, notes } = found?;
        for note in notes {
            tracing::warn!("startup recovery: {note}");
        }
        let sequence = checkpoint.as_ref().map(|found| found.manifest.sequence);
        let has_skipped_checkpoint = sequence != newest;

        let Some(Checkpoint { manifest, files }) = checkpoint else {
            // There is no checkpoint yet, so the whole state comes from the log.
            let files = Arc::new(DataFileTable::new(Vec::new()));
            let store = Store::new();
            let lessor = Lessor::new(config.lease_ttl_secs_min());
            let mut state = StateMachine::new(store, lessor, Members::default(), Alarms::default());
            state.store.set_cold(files.clone());
            return Ok(Found { manifest: None, files, state, wal, log, has_skipped_checkpoint });
        };

        let files = Arc::new(DataFileTable::new(files));
        let hint_files = hint_files(&manifest, data_dir).await?;
        match load(&manifest, &files, config, &hint_files).await {
            Ok(state) => {
                let manifest = Some(manifest);
                return Ok(Found { manifest, files, state, wal, log, has_skipped_checkpoint });
            }
            Err(StartError::Storage(error @ StorageError::Corrupt { .. })) => {
                tracing::error!(%error, "cannot load the newest checkpoint; trying an older one");
                before = manifest.sequence;
                corrupt.get_or_insert(error);
            }
            Err(error) => return Err(error),
        }
    }
}

/// Selects the data files that may be loaded from their hint files: those that the previous
/// checkpoint has too. Newer ones are read in full, so that their corruption is found while falling
/// back to that checkpoint still helps.
async fn hint_files(manifest: &Manifest, data_dir: &DataDir) -> Result<HintFiles, StorageError> {
    let disk = data_dir.disk().clone();
    let checkpoint_dir = data_dir.checkpoint_dir();
    let mut files = BTreeSet::new();
    let sequences = Manifest::sequences(&*disk, &checkpoint_dir).await?;
    if let Some(before) = sequences.into_iter().find(|number| *number < manifest.sequence)
        && let Ok(before) = Manifest::load(&*disk, &checkpoint_dir, before).await
    {
        files.extend(before.files.iter().map(|file| file.id));
    }
    Ok(HintFiles { disk, checkpoint_dir, files })
}

/// Loads the state machine from a checkpoint.
async fn load(
    manifest: &Manifest,
    files: &Arc<DataFileTable>,
    config: &ServerConfig,
    hint_files: &HintFiles,
) -> Result<StateMachine, StartError> {
    compatibility::check_sections(&manifest.sections, config.feature_version)?;

    let Manifest { revision, compact_revision, .. } = *manifest;
    let restored = Restored { revision, compact_revision };
    let budget = LoadBudget {
        value_bytes: config.checkpoints.resident_bytes,
        limit: config.limits.memory(),
        old_key_bytes: 0,
    };
    let store = restore(files, &manifest.files, restored, budget, Some(hint_files)).await?;

    let state = build_state(store, manifest, config.lease_ttl_secs_min()).await;
    state.map_err(|bad| StartError::Config(bad.to_string()))
}

/// The first records in the log of an initial member: its IDs, and the initial members as committed
/// entries of term 1. They are the same on every initial member, as in etcd
/// (`etcdserver/bootstrap.go`).
fn bootstrap(config: &ServerConfig) -> Result<(WalMetadata, WalBatch), StartError> {
    // If discovery were just ignored, each member would bootstrap a cluster of its own.
    if let Some(flag) = config.flags.discovery_flag() {
        return Err(StartError::Discovery(flag));
    }

    let token = &config.initial_cluster_token;
    let members = Members::bootstrap(&config.initial_cluster, token);
    let metadata = WalMetadata {
        cluster_id: cluster_id(members.iter().map(|member| member.id)),
        member_id: initial_member_id(config)?,
    };

    let mut entries = Vec::new();
    for (position, member) in members.iter().enumerate() {
        let change = raftpb::ConfChange {
            id: 0,
            nonce: 0,
            kind: ConfChangeKind::AddVoter.into(),
            member: Some(raftpb::Member { name: String::new(), ..member.clone() }),
        };
        entries.push(Entry {
            term: 1,
            index: position as u64 + 1,
            kind: EntryKind::ConfChange,
            data: request::encode_conf_change(&change),
        });
    }

    let hard_state = HardState { term: 1, vote: None, commit: entries.len() as u64 };
    Ok((metadata, WalBatch { hard_state: Some(hard_state), entries, ..WalBatch::default() }))
}
