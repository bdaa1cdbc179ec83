//! Starts a member whose WAL is corrupt. If it still knows its vote and its last entry, it keeps
//! its ID and its intact entries, and the Raft core recovers the rest from peers
//! (`docs/internals/raft.md`). Otherwise it does not start.

use super::server_config::ServerConfig;
use super::start_error::StartError;
use crate::integrity::set_aside_copies;
use crate::lifecycle::replacement_advice;
use detcd_raft::{HardState, Loss};
use detcd_storage::{DataDir, Salvage, StorageError, Vote, VoteFiles, Wal, WalBatch, WalState};

/// The first thing to try after damage is found.
const RESTART: &str = "Nothing was changed. A read error may be temporary, so first start the \
    member again";

/// Checks that neither `detcdutl salvage --write` nor an older release has recorded a loss of
/// unknown extent. Such a directory is good only for `--force-new-cluster`.
pub(crate) fn check_recorded_loss(
    votes: &VoteFiles,
    config: &ServerConfig,
) -> Result<(), StartError> {
    if config.force_new_cluster || votes.get().is_none_or(|vote| vote.loss != Loss::Unknown) {
        return Ok(());
    }
    Err(StartError::DataLost(format!(
        "this data directory records that the member has lost its vote or the end of its log, so \
         it can't take part again under its ID. {}",
        replacement_advice(&config.flags)
    )))
}

/// Finds out what is left of a log that can't be opened because of `damage`. Returns `None` if the
/// files do not identify their member.
///
/// # Errors
/// Fails without changing anything if the vote or the end of the log is lost, or if entries are
/// lost and there is no other voter to recover from.
pub(crate) async fn examine(
    data_dir: &DataDir,
    votes: &VoteFiles,
    config: &ServerConfig,
    damage: &StorageError,
) -> Result<Option<Salvage>, StartError> {
    let Some(salvage) = Salvage::read(data_dir, votes).await? else { return Ok(None) };

    // Lost data can be recovered only from other voters.
    let own_id = salvage.metadata.member_id;
    let voters = &salvage.members.voters;
    // Prefer what was recorded, then the salvaged membership, and finally the configuration.
    let has_others = match salvage.is_alone {
        Some(is_alone) => !is_alone,
        None if voters.is_empty() => config.initial_cluster.len() > 1,
        None => voters.iter().any(|voter| *voter != own_id),
    };
    let damage = damage.summary();
    if salvage.loss != Loss::None && (!has_others || config.force_new_cluster) {
        let dir = config.data_dir.display();
        return Err(StartError::DataLost(format!(
            "{damage}. {RESTART}. There is no other member to recover from: restore a backup, or \
             see what is left with `detcdutl salvage --data-dir {dir}` \
             (docs/runbooks/corruption.md)"
        )));
    }

    if salvage.loss == Loss::Unknown {
        return Err(StartError::DataLost(format!(
            "this member can't read its vote or the end of its log: {damage}. {RESTART}. If the \
             error remains, the member can't take part again under its ID. {}",
            replacement_advice(&config.flags)
        )));
    }
    Ok(Some(salvage))
}

/// Sets the damaged log aside, and replaces it with the `salvage` that `examine` has accepted.
pub(crate) async fn repair(
    data_dir: &DataDir,
    votes: &mut VoteFiles,
    config: &ServerConfig,
    salvage: Salvage,
    damage: &StorageError,
) -> Result<(), StartError> {
    let damage = damage.summary();
    if salvage.loss == Loss::None {
        tracing::warn!(error = damage, "WAL is damaged, but no required entries were lost");
    } else {
        tracing::error!(
            error = damage,
            kept_index = salvage.last_kept_entry().1,
            last_index = salvage.last_index,
            "WAL is damaged; the lost entries will be recovered from the leader"
        );
    }

    let loss = salvage.loss.max(salvage.earlier_loss);
    let saved = salvage.write(data_dir, votes, loss, config.wal_options()).await;
    set_aside_copies::log_at_startup(data_dir, &saved).await;
    saved?;
    Ok(())
}

/// Merges the term and the vote of the log with those of the vote files, and returns the new
/// content for the files. Both are written concurrently, so either may be ahead after a crash.
pub(crate) async fn reconcile(
    votes: &mut VoteFiles,
    wal: &mut Wal,
    log: &mut WalState,
) -> Result<Vote, StorageError> {
    if let Some(corruption) = votes.corruption() {
        tracing::warn!("{}; rewriting it", corruption.summary());
    }

    // Ignore vote files that belong to another member or cluster.
    let found = votes.get().filter(|vote| vote.metadata == log.metadata);
    let merged = found.map_or(log.hard_state, |vote| vote.merged_into(log.hard_state));
    if merged != log.hard_state {
        log.hard_state = merged;
        wal.append(&[WalBatch { hard_state: Some(merged), ..WalBatch::default() }]).await?;
    }

    let loss = found.map_or(Loss::None, |vote| vote.loss);
    let is_alone = found.is_some_and(|vote| vote.is_alone);
    let HardState { term, vote, .. } = merged;
    let vote = Vote { metadata: log.metadata, term, vote, loss, is_alone, end: wal.end() };
    // Write the vote files now only if there is a loss to record. Otherwise wait for the first WAL
    // write, so that a full disk does not prevent startup.
    if loss != Loss::None {
        votes.store(vote).await?;
    }
    Ok(vote)
}
