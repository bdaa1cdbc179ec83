//! The revision jump of `--force-new-cluster`, which a leftover flag must not repeat at every
//! restart.

use super::server_config::ServerConfig;
use detcd_env::Env;
use detcd_raft::{Entry, EntryKind, HardState, Loss};
use detcd_state::apply::forced_jump;
use detcd_state::apply::operations::REVISION_JUMPS;
use detcd_storage::{DataDir, FIRST_TERM, WalBatch, WalState};

/// An empty file next to the vote files, which shows that the member has started without the flag
/// since it was last forced.
const FLAG_REMOVED_FILE: &str = "forced.done";

/// What a startup knows about the revisions that the member may have lost.
pub(super) struct ForcedJump<'a> {
    pub(super) config: &'a ServerConfig,
    pub(super) env: &'a Env,
    pub(super) data_dir: &'a DataDir,
    /// Whether any earlier startup was forced.
    pub(super) was_forced: bool,
}

impl ForcedJump<'_> {
    /// Adds a committed jump to the `batch` of a forced startup, unless no write can be lost.
    pub(super) async fn add_to(&self, mut batch: WalBatch, log: &WalState, loss: Loss) -> WalBatch {
        let config = self.config;
        let is_enabled = config.flags.revision_jump && config.feature_version >= REVISION_JUMPS;
        let changes_members = batch.entries.iter().any(|entry| entry.kind == EntryKind::ConfChange);

        // A sole member may be starting on an old copy of its disk, unless it has never run.
        let has_run = log.hard_state.term > FIRST_TERM;
        let may_be_old = has_run && (!self.was_forced || self.was_flag_removed().await);
        if !is_enabled || !(changes_members || loss != Loss::None || may_be_old) {
            return batch;
        }

        let data = forced_jump(self.env.clock.wall(), self.env.clock.nonce());

        let hard_state = batch.hard_state.as_mut().expect("the batch commits the whole log");
        hard_state.commit += 1;
        let HardState { term, commit: index, .. } = *hard_state;
        batch.entries.push(Entry { term, index, kind: EntryKind::Normal, data });
        batch
    }

    /// Records whether this startup has the flag. Call it once any jump is in the WAL.
    pub(super) async fn record_flag(&self) {
        let is_forced = self.config.force_new_cluster;
        if !self.was_forced || self.was_flag_removed().await != is_forced {
            return;
        }

        // A full disk must not prevent the startup, and the next one tries again.
        let disk = self.data_dir.disk();
        let path = self.data_dir.vote_dir().join(FLAG_REMOVED_FILE);
        let changed =
            if is_forced { disk.remove(&path).await } else { disk.create(&path).await.map(drop) };
        if let Err(error) = changed.and(disk.sync_dir(&self.data_dir.vote_dir()).await) {
            tracing::warn!(%error, file = %path.display(), "cannot update a marker file");
        }
    }

    async fn was_flag_removed(&self) -> bool {
        // After a disk error, a needless jump is better than a missing one.
        let path = self.data_dir.vote_dir().join(FLAG_REMOVED_FILE);
        self.data_dir.disk().exists(&path).await.unwrap_or(true)
    }
}
