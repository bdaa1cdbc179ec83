//! Whether this cluster follows another, and what its clients may do meanwhile (`docs/switch.md`).

use detcd_proto::raftpb::{MigrationPhase, MigrationState};
use detcd_proto::{Error, Result};

/// The refusal of a call that only the cluster which serves the clients may answer.
pub const IS_A_COPY: Error =
    Error::Migrating("this cluster is a copy: its source serves the clients (migrate status)");
/// The refusal of a read while there is nothing whole to read.
pub const IS_IMPORTING: Error =
    Error::Migrating("this cluster has no complete copy of its source yet (migrate status)");
/// The refusal of a cluster whose clients go back to a restore of its backup.
pub const IS_RETIRED: Error =
    Error::Migrating("this cluster has retired, and serves no more (migrate status)");

/// The replicated state of a migration. It is empty in a cluster that has never followed another.
#[derive(Clone, Debug, Default)]
pub struct Migration(pub(crate) Option<MigrationState>);

impl Migration {
    /// `None` if this cluster has never followed another.
    pub fn get(&self) -> Option<&MigrationState> {
        self.0.as_ref()
    }

    /// The phase. A cluster that has never followed another is `Finished`.
    pub fn phase(&self) -> MigrationPhase {
        self.get().map_or(MigrationPhase::Finished, MigrationState::phase)
    }

    /// Refuses what changes keys or leases, or tells the time of a lease, unless this cluster
    /// serves the clients.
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

    /// The revision after which the history is still to be written back; `None` without write-back.
    pub fn written(&self) -> Option<i64> {
        let writes = matches!(self.phase(), MigrationPhase::Serving | MigrationPhase::Returning);
        self.get().filter(|state| writes && state.divergence.is_empty()).map(|state| state.written)
    }
}
