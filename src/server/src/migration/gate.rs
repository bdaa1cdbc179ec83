//! Decides on each member where the connections of clients go, and confirms each epoch.
//!
//! After a restart a member may replay old phases, and may have no quorum. So only its file
//! `forwarding` lets it forward. The file holds the epoch in which it was written.

use super::front::Mode;
use super::migrator::Migrator;

use crate::transport::source::Outcome;
use detcd_proto::raftpb::MigrationPhase::{
    Closing, Finished, Following, Retired, Returning, Serving,
};
use detcd_proto::raftpb::migration_step::Step;
use detcd_proto::raftpb::{MigrationCommand, MigrationState};
use futures::future::join_all;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// The pause after the log or the disk has failed.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The pause after the source has refused this member. A login costs it much.
const SOURCE_PAUSE: Duration = Duration::from_secs(2);

/// Runs until the server stops.
pub(super) async fn run(migrator: Arc<Migrator>) {
    let mut gate = Gate { path: migrator.wal_dir.join("forwarding"), opened_in: None, migrator };
    let migrator = gate.migrator.clone();
    let opened_in = gate.read().await.ok().flatten();
    gate.set_opened_in(opened_in);
    gate.resume().await;

    let key = |state: &MigrationState| (state.epoch, state.source_cluster_id);
    let now = || migrator.state.read().migration.get().map(key);
    let has_own_data = || {
        let state = migrator.state.read();
        state.migration.get().is_none() && state.store.revision() > 1
    };
    loop {
        if has_own_data() {
            return migrator.refuse_to_follow();
        }
        let seen = migrator.migration();
        if let Some(migration) = &seen
            && let Err(failure) = gate.act_on(migration).await
        {
            tracing::debug!(%failure, "cannot act on the phase of the migration now");
            migrator.clock.sleep(RETRY_PAUSE).await;
            continue;
        }
        let seen = seen.as_ref().map(key);
        migrator.until(|| now() != seen || has_own_data()).await;
    }
}

struct Gate {
    migrator: Arc<Migrator>,
    path: PathBuf,
    /// The epoch in the file, while it may exist.
    opened_in: Option<u64>,
}

impl Gate {
    fn set_opened_in(&mut self, epoch: Option<u64>) {
        self.opened_in = epoch;
        self.migrator.front.is_gate_closed.set(epoch.is_none());
    }

    /// Goes on forwarding after a restart, until this member has caught up with a leader.
    ///
    /// The directory may be an older copy, with a file from before a switch. So a leader has the
    /// last word, and without one any peer that has stopped forwarding.
    async fn resume(&mut self) {
        let Some(opened_in) = self.opened_in else { return };
        let migrator = self.migrator.clone();
        let caught_up = async {
            while migrator.consensus.linearizable_barrier().await.is_err() {
                migrator.clock.sleep(RETRY_PAUSE).await;
            }
        };
        tokio::select! {
            biased;
            () = caught_up => return,
            () = self.forward_while_undisputed(opened_in) => {}
        }

        tracing::warn!("a switch has begun or is over: clients wait until there is a leader");
        migrator.front.set(Mode::Hold).await;
        self.set_opened_in(None);
        if let Err(error) = self.remove().await {
            tracing::warn!(%error, path = %self.path.display(), "cannot change a file");
        }
    }

    /// Completes when this member's log or a peer says that forwarding has ended.
    async fn forward_while_undisputed(&self, opened_in: u64) {
        let migrator = &self.migrator;
        let timeout = migrator.settings.election_timeout;
        // Meanwhile the log is replayed, and a leader that runs gets through.
        migrator.clock.sleep(2 * timeout).await;

        loop {
            let members: Vec<u64> = migrator.state.read().members.iter().map(|it| it.id).collect();
            let asked =
                members.iter().map(|id| migrator.clock.within(timeout, migrator.peers.info(*id)));
            let mut responses = join_all(asked).await.into_iter().filter_map(|it| it??.ok());

            let has_left_phase = migrator
                .migration()
                .is_some_and(|state| state.epoch >= opened_in && state.phase() != Following);
            if has_left_phase || responses.any(|peer| peer.has_stopped_forwarding) {
                return;
            }

            migrator.front.set(Mode::Forward).await;
            migrator.clock.sleep(timeout).await;
        }
    }

    async fn act_on(&mut self, migration: &MigrationState) -> Outcome {
        let (migrator, epoch) = (self.migrator.clone(), migration.epoch);
        if self.opened_in.is_some_and(|opened_in| epoch < opened_in) {
            return Ok(());
        }
        let path = self.path.display().to_string();
        let failed = |error| {
            tracing::warn!(%error, path, "cannot change a file");
            format!("{path}: {error}")
        };
        match migration.phase() {
            Following if self.opened_in.is_some() => migrator.front.set(Mode::Forward).await,
            // The source may be one that was stopped for good.
            Following if migration.source_cluster_id == 0 => {}
            Following => {
                migrator.front.set(Mode::Hold).await;
                // If this is the present phase, no switch can complete without this member.
                migrator.consensus.linearizable_barrier().await?;
                if migrator.migration().is_none_or(|now| now.epoch != epoch) {
                    return Ok(());
                }
                self.set_opened_in(Some(epoch));
                migrator.front.set(Mode::Forward).await;
                // Without the file, a restarted member only waits for a leader.
                let _logged = self.write(epoch).await.map_err(failed);
            }
            phase @ (Closing | Serving | Returning | Finished | Retired) => {
                let serves = matches!(phase, Serving | Finished);
                migrator.front.set(if serves { Mode::Serve } else { Mode::Hold }).await;
                if self.opened_in.is_some() || phase == Closing {
                    self.set_opened_in(None);
                    self.remove().await.map_err(failed)?;
                }
            }
        }
        let id = migrator.settings.member_id;
        if matches!(migration.phase(), Following | Closing) && !migration.confirmed.contains(&id) {
            // Whoever has the flags to reach the source is guarded like it (`config/follow.rs`).
            let must_prove_guard = migration.phase() == Following
                && (migration.source_cluster_id == 0
                    || migration.command() == MigrationCommand::Switch);
            if must_prove_guard
                && let Err(failure) = migrator.source.connect(migration.source_cluster_id).await
            {
                migrator.clock.sleep(SOURCE_PAUSE).await;
                return Err(failure);
            }

            // The next epoch must not wait for a proposal that was lost with its leader.
            let is_over = || migrator.migration().is_none_or(|now| now.epoch != epoch);
            tokio::select! {
                biased;
                () = migrator.until(is_over) => {}
                confirmed = migrator.step(epoch, Step::Confirm(id)) => confirmed?,
            }
        }
        Ok(())
    }

    fn text(&self, epoch: u64) -> String {
        let settings = &self.migrator.settings;
        format!("{epoch} {:x} {:x}\n", settings.cluster_id, settings.member_id)
    }

    /// The epoch in the file; `None` if it is torn, or of another member.
    async fn read(&self) -> io::Result<Option<u64>> {
        let file = self.migrator.disk.open_to_read(&self.path)?;
        let bytes = file.read(0, file.len()?.min(64) as usize).await?;
        let text = String::from_utf8_lossy(&bytes);
        let epoch = text.split(' ').next().and_then(|epoch| epoch.parse().ok());
        Ok(epoch.filter(|epoch| text == self.text(*epoch)))
    }

    async fn write(&self, epoch: u64) -> io::Result<()> {
        self.remove().await?;
        let file = self.migrator.disk.create(&self.path)?;
        file.write(0, self.text(epoch).into()).await?;
        file.sync().await?;
        self.migrator.disk.sync_dir(&self.migrator.wal_dir).await
    }

    async fn remove(&self) -> io::Result<()> {
        match self.migrator.disk.remove(&self.path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            // An earlier process may have removed it without a sync.
            Ok(()) | Err(_) => self.migrator.disk.sync_dir(&self.migrator.wal_dir).await,
        }
    }
}
