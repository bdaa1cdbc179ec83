//! Starts a member whose checkpoints are all corrupt. Its WAL is intact, so its votes and
//! acknowledgments remain valid, but its state must come from a peer.
//!
//! The member starts with an empty state positioned at an entry known to be committed, plus the log
//! after that entry. It is quarantined, applies no entries and has no Raft configuration, so it
//! never campaigns, but it still votes and acknowledges entries. `integrity/compare` triggers a
//! rebuild, which permanently replaces the empty state.

use super::join::fetch_members;
use super::server_config::ServerConfig;
use super::start_error::StartError;
use crate::integrity::repair::unrepairable_error;
use detcd_env::Env;
use detcd_state::apply::{Position, StateMachine, members_after, recorded_members};
use detcd_state::membership::{Members, cluster_id};
use detcd_storage::manifest::Manifest;
use detcd_storage::{
    Base, DataDir, StorageError, VoteFiles, Wal, WalMetadata, WalState, replay_without_checkpoint,
};

/// The result of opening a member without a usable checkpoint.
pub(crate) struct LostState {
    /// An empty placeholder state.
    pub(crate) state: StateMachine,
    pub(crate) wal: Wal,
    pub(crate) log: WalState,
}

/// Opens the log of a member whose checkpoints are corrupt, if other members can provide a state.
///
/// # Errors
/// Fails if the log has no usable position or no peer is known. Also fails if the WAL is corrupt or
/// has lost entries, because this member then can't know what it has promised.
pub(crate) async fn open(
    data_dir: &DataDir,
    votes: &VoteFiles,
    config: &ServerConfig,
    env: &Env,
    corruption: StorageError,
) -> Result<LostState, StartError> {
    let replayed = replay_without_checkpoint(&*env.disk, &data_dir.wal_dir()).await?;
    votes.check_end(&replayed)?;
    let readable = readable_manifests(data_dir).await?;

    // Exclude checkpoints that were installed from a snapshot, because they were not derived from
    // this member's log.
    let own: Vec<Position> =
        readable.iter().filter(|found| !found.installed).map(applied_position).collect();
    check_end(replayed.last_index, &own, data_dir)?;

    let base = replayed.base;
    let wal_dir = data_dir.wal_dir();
    let opened = Wal::from_replayed(env.disk.clone(), &wal_dir, config.wal_options(), replayed);
    let (wal, log) = opened.await?;

    // The errors below must not start a WAL repair, which would replace this intact log.
    let Some(position) = position(base, &log, &own) else {
        return Err(StartError::DataLost(corruption.to_string()));
    };

    let members = members(&readable, &log, config, env).await?;
    let own_id = log.metadata.member_id;
    if !members.iter().any(|member| member.id != own_id) {
        return Err(StartError::DataLost(unrepairable_error(corruption).to_string()));
    }

    tracing::error!(
        error = %corruption,
        index = position.index,
        "no checkpoint can be loaded: the state will be rebuilt from a peer"
    );
    let state = StateMachine::lost(position, members, config.lease_ttl_secs_min());
    Ok(LostState { state, wal, log })
}

/// The intact manifests, newest first. Only their data files are corrupt.
async fn readable_manifests(data_dir: &DataDir) -> Result<Vec<Manifest>, StorageError> {
    let disk = &**data_dir.disk();
    let dir = data_dir.checkpoint_dir();
    let mut readable = Vec::new();
    for sequence in Manifest::sequences(disk, &dir).await? {
        match Manifest::load(disk, &dir, sequence).await {
            Ok(manifest) => readable.push(manifest),
            Err(StorageError::Corrupt { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(readable)
}

fn applied_position(manifest: &Manifest) -> Position {
    Position { index: manifest.applied_index, term: manifest.applied_term }
}

/// Checks that the log reaches at least as far as the checkpoints that were made from it. Otherwise
/// it has lost entries, and perhaps a vote.
fn check_end(last: u64, own: &[Position], data_dir: &DataDir) -> Result<(), StorageError> {
    let highest_index = own.iter().map(|position| position.index).max().unwrap_or(0);
    if last >= highest_index {
        return Ok(());
    }
    let detail = format!("a checkpoint reaches index {highest_index}, but the log ends at {last}");
    Err(StorageError::missing(&data_dir.wal_dir(), detail))
}

/// Chooses the log position of the empty placeholder state, which must be a committed entry with a
/// known term.
///
/// Prefers `base`, the checkpointed entry just before the start of the log, taking its term from
/// the log or from one of this member's `own` checkpoints. Falls back to the first entry in the
/// log.
fn position(base: Base, log: &WalState, own: &[Position]) -> Option<Position> {
    if let Some(term) = base.term {
        return Some(Position { index: base.index, term });
    }
    if let Some(known) = own.iter().find(|known| known.index == base.index) {
        return Some(*known);
    }
    let highest_index = own.iter().map(|position| position.index).max().unwrap_or(0);
    let committed = log.hard_state.commit.max(highest_index);
    let first = log.entries.first().filter(|first| first.index <= committed)?;
    Some(Position { index: first.index, term: first.term })
}

/// Reconstructs the member list when no state is available. Starts from a manifest, a peer's
/// response or the bootstrap configuration, and then applies the membership changes in the log. The
/// result is used only to contact peers, and is empty if none of these sources is usable.
async fn members(
    readable: &[Manifest],
    log: &WalState,
    config: &ServerConfig,
    env: &Env,
) -> Result<Members, StartError> {
    let own_metadata = log.metadata;
    let recorded = readable.iter().find_map(|found| recorded_members(&found.sections));
    let members = match recorded {
        Some(members) => members,
        None => match fetch_members(config, env, own_metadata).await? {
            Some(members) => return Ok(members),
            None => initial_members(config, own_metadata),
        },
    };
    Ok(members_after(members, &log.entries))
}

/// Returns the members in `--initial-cluster` if they bootstrapped this cluster, as shown by a
/// matching cluster ID. A restored cluster has a different ID, so a matching member ID is also
/// sufficient.
fn initial_members(config: &ServerConfig, own_metadata: WalMetadata) -> Members {
    let initial_members =
        Members::bootstrap(&config.initial_cluster, &config.initial_cluster_token);
    let is_ours =
        cluster_id(initial_members.iter().map(|member| member.id)) == own_metadata.cluster_id;
    if is_ours || initial_members.get(own_metadata.member_id).is_some() {
        initial_members
    } else {
        Members::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use detcd_raft::{Entry, EntryKind, HardState};

    /// A log with three entries of term 4, starting at index `first`.
    fn log(first: u64, commit: u64) -> WalState {
        let entry = |index| Entry { term: 4, index, kind: EntryKind::Normal, data: Bytes::new() };
        WalState {
            metadata: WalMetadata { cluster_id: 1, member_id: 2 },
            hard_state: HardState { term: 5, vote: None, commit },
            entries: (first..first + 3).map(entry).collect(),
            covered: Vec::new(),
            term_at_checkpoint: None,
            repaired: None,
        }
    }

    #[test]
    fn empty_state_is_positioned_at_a_committed_entry() {
        let released = Base { index: 40, term: None };
        let at = |index, term| Some(Position { index, term });

        // If the term at the base is unknown, the position is the first entry, once it is
        // committed.
        assert_eq!(position(released, &log(41, 43), &[]), at(41, 4));
        assert_eq!(position(released, &log(41, 41), &[]), at(41, 4));
        assert_eq!(position(released, &log(41, 40), &[]), None, "entry 41 is not committed");

        // If the term at the base is known, the position is the base.
        assert_eq!(position(Base { index: 40, term: Some(3) }, &log(41, 40), &[]), at(40, 3));

        // A checkpoint's manifest gives the term at its index, and proves that earlier entries
        // are committed.
        let own = |index| [Position { index, term: 3 }];
        assert_eq!(position(released, &log(41, 40), &own(40)), at(40, 3));
        assert_eq!(position(released, &log(41, 40), &own(42)), at(41, 4));
        assert_eq!(position(released, &log(41, 40), &own(39)), None);
    }
}
