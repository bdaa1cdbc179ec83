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
/// The pause after the source has refused this member. It is long, because logins are expensive.
const SOURCE_PAUSE: Duration = Duration::from_secs(2);

/// Forwards, holds or serves the source's clients as each phase of the migration demands. Stops the
/// member if its cluster has data of its own. Runs until the server stops.
pub(super) async fn run(migrator: Arc<Migrator>) {
    let mut gate = Gate { path: migrator.wal_dir.join("forwarding"), opened_in: None, migrator };
    let migrator = gate.migrator.clone();
    let opened_in = gate.read().await.ok().flatten();
    gate.set_opened_in(opened_in);
    gate.resume().await;

    loop {
        if has_own_data(&migrator) {
            return migrator.refuse_to_follow();
        }

        let seen = migrator.migration();
        if let Some(migration) = &seen
            && let Err(failure) = gate.act_on(migration).await
        {
            tracing::debug!(%failure, "cannot act on the phase of the migration now");
            migrator.context.clock.sleep(RETRY_PAUSE).await;
            continue;
        }

        let seen = seen.as_ref().map(epoch_and_source);
        migrator.until(|| has_changed(&migrator, seen) || has_own_data(&migrator)).await;
    }
}

/// Whether this cluster has taken writes without following another.
fn has_own_data(migrator: &Migrator) -> bool {
    let state = migrator.state.read();
    state.migration.get().is_none() && state.store.revision() > 1
}

/// The epoch of the migration and the id of the source cluster. `Gate::act_on` must run whenever
/// either changes.
fn epoch_and_source(state: &MigrationState) -> (u64, u64) {
    (state.epoch, state.source_cluster_id)
}

fn has_changed(migrator: &Migrator, seen: Option<(u64, u64)>) -> bool {
    migrator.state.read().migration.get().map(epoch_and_source) != seen
}

/// Decides whether this member forwards clients to the source (the gate is "open"), and keeps that
/// decision in the file `forwarding`.
struct Gate {
    migrator: Arc<Migrator>,
    path: PathBuf,
    /// The epoch in which forwarding began, as written to the file; `None` while the gate is
    /// closed.
    opened_in: Option<u64>,
}

impl Gate {
    fn set_opened_in(&mut self, epoch: Option<u64>) {
        self.opened_in = epoch;
        self.migrator.front.is_gate_closed.set(epoch.is_none());
    }

    /// Goes on forwarding after a restart, until this member has caught up with a leader.
    ///
    /// The directory may be an older copy, with a file from before a switch. So the leader's state
    /// overrules the file. Without a leader, so does any peer that has stopped forwarding.
    async fn resume(&mut self) {
        let Some(opened_in) = self.opened_in else { return };
        let migrator = self.migrator.clone();
        let caught_up = async {
            while migrator.consensus.linearizable_barrier().await.is_err() {
                migrator.context.clock.sleep(RETRY_PAUSE).await;
            }
        };
        tokio::select! {
            biased;
            () = caught_up => return,
            () = self.forward_while_undisputed(opened_in) => {}
        }

        tracing::warn!(
            "a switch may have begun, so clients are not forwarded to the source: they wait until \
             this cluster has a leader"
        );
        migrator.front.set(Mode::Hold).await;
        self.set_opened_in(None);
        if let Err(error) = self.remove().await {
            tracing::warn!(%error, path = %self.path.display(), "cannot change a file");
        }
    }

    /// Forwards clients to the source without a leader's confirmation. Completes when this member's
    /// log or a peer says that forwarding has ended.
    async fn forward_while_undisputed(&self, opened_in: u64) {
        let migrator = &self.migrator;
        let timeout = migrator.context.settings.election_timeout;
        // First give this member time to replay its log, and to hear from a leader.
        migrator.context.clock.sleep(2 * timeout).await;

        loop {
            let members: Vec<u64> =
                migrator.state.read().members.iter().map(|member| member.id).collect();
            let asked = members
                .iter()
                .map(|id| migrator.context.clock.within(timeout, migrator.peers.info(*id)));
            let mut responses =
                join_all(asked).await.into_iter().filter_map(|response| response.flatten()?.ok());

            let has_left_phase = migrator
                .migration()
                .is_some_and(|state| state.epoch >= opened_in && state.phase() != Following);
            if has_left_phase || responses.any(|peer| peer.has_stopped_forwarding) {
                return;
            }

            migrator.front.set(Mode::Forward).await;
            migrator.context.clock.sleep(timeout).await;
        }
    }

    /// Forwards, holds or serves clients as the phase demands, and writes or removes the file
    /// `forwarding`. Then confirms that to the leader, in the phases in which it waits for that.
    async fn act_on(&mut self, migration: &MigrationState) -> Outcome {
        let migrator = self.migrator.clone();
        let epoch = migration.epoch;
        // After a restart, the log replays epochs that are older than the file.
        if self.opened_in.is_some_and(|opened_in| epoch < opened_in) {
            return Ok(());
        }

        match migration.phase() {
            Following if self.opened_in.is_some() => migrator.front.set(Mode::Forward).await,
            // The leader has not checked the source yet. It may be one that was stopped for good.
            Following if migration.source_cluster_id == 0 => {}
            Following => {
                migrator.front.set(Mode::Hold).await;
                // Make sure that this epoch is current. Then forwarding is safe, because no switch
                // completes without this member's confirmation.
                migrator.consensus.linearizable_barrier().await?;
                if self.has_ended(epoch) {
                    return Ok(());
                }
                self.set_opened_in(Some(epoch));
                migrator.front.set(Mode::Forward).await;
                // A failure is harmless: after a restart, this member then waits for a leader.
                let _logged = self.write(epoch).await.map_err(|error| self.log_file_error(&error));
            }
            phase @ (Closing | Serving | Returning | Finished | Retired) => {
                let serves = matches!(phase, Serving | Finished);
                migrator.front.set(if serves { Mode::Serve } else { Mode::Hold }).await;
                if self.opened_in.is_some() || phase == Closing {
                    self.set_opened_in(None);
                    self.remove().await.map_err(|error| self.log_file_error(&error))?;
                }
            }
        }

        let id = migrator.context.settings.member_id;
        if matches!(migration.phase(), Following | Closing) && !migration.confirmed.contains(&id) {
            self.confirm(migration).await?;
        }
        Ok(())
    }

    /// Tells the leader, through the log, that this member has acted on the epoch.
    async fn confirm(&self, migration: &MigrationState) -> Outcome {
        let migrator = &self.migrator;
        let id = migrator.context.settings.member_id;
        let epoch = migration.epoch;

        // A member that can connect to the source has its credentials. The checks of the flags then
        // ensure that its own ports are protected as well (`config/follow.rs`).
        let must_reach_source = migration.phase() == Following
            && (migration.source_cluster_id == 0
                || migration.command() == MigrationCommand::Switch);
        if must_reach_source
            && let Err(failure) = migrator.source.connect(migration.source_cluster_id).await
        {
            migrator.context.clock.sleep(SOURCE_PAUSE).await;
            return Err(failure);
        }

        // The next epoch must not wait for a proposal that was lost with its leader.
        tokio::select! {
            biased;
            () = migrator.until(|| self.has_ended(epoch)) => {}
            confirmed = migrator.step(epoch, Step::Confirm(id)) => confirmed?,
        }
        Ok(())
    }

    fn has_ended(&self, epoch: u64) -> bool {
        self.migrator.migration().is_none_or(|current| current.epoch != epoch)
    }

    /// Logs that the file can't be changed, and returns a text that says so.
    fn log_file_error(&self, error: &io::Error) -> String {
        let path = self.path.display().to_string();
        tracing::warn!(%error, path, "cannot change a file");
        format!("{path}: {error}")
    }

    /// The content of the file for `epoch`.
    fn text(&self, epoch: u64) -> String {
        let settings = &self.migrator.context.settings;
        format!("{epoch} {:x} {:x}\n", settings.cluster_id, settings.member_id)
    }

    /// The epoch in the file; `None` if it is torn, or of another member.
    async fn read(&self) -> io::Result<Option<u64>> {
        let file = self.migrator.disk.open_to_read(&self.path).await?;
        // A valid file is shorter than 64 bytes.
        let bytes = file.read(0, file.len().await?.min(64) as usize).await?;
        let text = String::from_utf8_lossy(&bytes);
        let epoch = text.split(' ').next().and_then(|epoch| epoch.parse().ok());
        Ok(epoch.filter(|epoch| text == self.text(*epoch)))
    }

    /// Durably replaces the file `forwarding` by one for `epoch`.
    async fn write(&self, epoch: u64) -> io::Result<()> {
        self.remove().await?;
        let file = self.migrator.disk.create(&self.path).await?;
        file.write(0, self.text(epoch).into()).await?;
        file.sync().await?;
        self.migrator.disk.sync_dir(&self.migrator.wal_dir).await
    }

    /// Durably removes the file `forwarding`, if it exists.
    async fn remove(&self) -> io::Result<()> {
        match self.migrator.disk.remove(&self.path).await {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            // An earlier process may have removed it without a sync.
            Ok(()) | Err(_) => self.migrator.disk.sync_dir(&self.migrator.wal_dir).await,
        }
    }
}
