//! The state of a migration from a source cluster to this one, and which client requests each phase
//! allows (`docs/tutorials/switch.md`).

use detcd_proto::raftpb::{MigrationPhase, MigrationState};
use detcd_proto::{Error, Result};

/// The error for a write or a lease call while the source cluster serves the clients.
pub const IS_A_COPY: Error =
    Error::Migrating("this cluster is a copy: its source serves the clients (migrate status)");
/// The error for a read while a snapshot of the source is being imported.
pub const IS_IMPORTING: Error =
    Error::Migrating("this cluster has no complete copy of its source yet (migrate status)");
/// The error after this cluster has retired. Its clients move to an etcd restored from its backup.
pub const IS_RETIRED: Error =
    Error::Migrating("this cluster has retired, and serves no more (migrate status)");

/// The replicated state of a migration to this cluster. It is empty if there never was one.
#[derive(Clone, Debug, Default)]
pub struct Migration(pub(crate) Option<MigrationState>);

impl Migration {
    /// The migration's state; `None` if no migration to this cluster was ever started.
    pub fn get(&self) -> Option<&MigrationState> {
        self.0.as_ref()
    }

    /// The migration's phase; `Finished` if none was ever started.
    pub fn phase(&self) -> MigrationPhase {
        self.get().map_or(MigrationPhase::Finished, MigrationState::phase)
    }

    /// Fails unless this cluster, and not its source, serves the clients. Calls that change keys or
    /// leases, or that ask for a lease's remaining time, must check this.
    pub fn check_serving(&self) -> Result<()> {
        match self.phase() {
            MigrationPhase::Serving | MigrationPhase::Finished => Ok(()),
            MigrationPhase::Retired => Err(IS_RETIRED),
            MigrationPhase::Following | MigrationPhase::Closing | MigrationPhase::Returning => {
                Err(IS_A_COPY)
            }
        }
    }

    /// Refuses reads while the store has only a part of a snapshot.
    pub fn check_imported(&self) -> Result<()> {
        if self.get().is_some_and(|state| state.is_importing) { Err(IS_IMPORTING) } else { Ok(()) }
    }

    /// The last revision that was written back to the source; `None` if no write-back is running.
    pub fn written(&self) -> Option<i64> {
        let state = self.get()?;
        let writes_back =
            matches!(state.phase(), MigrationPhase::Serving | MigrationPhase::Returning);
        if writes_back && state.divergence.is_empty() { Some(state.written) } else { None }
    }
}
