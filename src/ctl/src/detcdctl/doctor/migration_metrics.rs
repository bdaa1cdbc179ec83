//! What the metrics of a member say about a migration, for `doctor` and `top`.

use crate::detcdctl::doctor::finding::Report;
use crate::detcdctl::doctor::finding::Severity::{Advice, Broken, Warning};
use crate::detcdctl::probe::metrics::Metrics;
use detcd_proto::raftpb::MigrationPhase;

const PAGE: &str = "docs/tutorials/switch.md";
const RUNBOOK: &str = "docs/runbooks/switch.md";
/// `doctor` and `top` warn if the copying lags by more revisions than this.
const LAG_REVISIONS_MAX: f64 = 1000.0;

/// The migration of one member.
#[derive(Clone, Debug)]
pub(crate) struct Migration {
    /// A one-line status, such as `following, lag 0 revisions, equal at revision 7`.
    pub(crate) summary: String,
    /// Whether the data differs from that of the source.
    pub(crate) differs: bool,
    /// Whether the copying is blocked, or lags too far behind.
    pub(crate) is_held_up: bool,
    is_retired: bool,
}

impl Migration {
    /// `None` if the member follows no cluster, or has finished and stopped its source.
    pub(crate) fn of(metrics: &Metrics) -> Option<Migration> {
        let phase =
            MigrationPhase::try_from(metrics.value("detcd_migration_phase")? as i32).ok()?;
        let is_held_up = metrics.value("detcd_migration_held_up")? > 0.0;
        if phase == MigrationPhase::Finished && !is_held_up {
            return None;
        }

        let differs = metrics.value("detcd_migration_differs")? > 0.0;
        let compared_revision = metrics.value("detcd_migration_compared_revision")?;
        let comparison = if differs {
            "DIFFERENT from the source".to_string()
        } else if metrics.value("detcd_migration_importing")? > 0.0 {
            "importing".to_string()
        } else if compared_revision == 0.0 {
            "not compared yet".to_string()
        } else {
            format!("equal at revision {compared_revision}")
        };

        let lag = metrics.value("detcd_migration_lag_revisions")?;
        let lag_text = if is_held_up { "unknown".to_string() } else { format!("{lag} revisions") };
        let phase_name = phase.as_str_name().to_lowercase();
        Some(Migration {
            summary: format!("{phase_name}, lag {lag_text}, {comparison}"),
            differs,
            is_held_up: is_held_up || lag > LAG_REVISIONS_MAX,
            is_retired: phase == MigrationPhase::Retired,
        })
    }

    /// The migration of the member with the most serious problem.
    pub(crate) fn worst(all: impl Iterator<Item = Migration>) -> Option<Migration> {
        all.max_by_key(|one| (one.differs, one.is_held_up))
    }

    /// Adds the finding about this migration to the report of `doctor`.
    pub(crate) fn report(&self, report: &mut Report) {
        let what = format!("Migration: {}.", self.summary);
        let see_status = "detcdctl migrate status";
        if self.is_retired {
            report.add(
                Broken,
                RUNBOOK,
                "This cluster has retired, and serves no more.".into(),
                see_status,
            );
        } else if self.differs {
            report.add(Broken, RUNBOOK, what, see_status);
        } else if self.is_held_up {
            report.add(Warning, RUNBOOK, format!("{what} It is held up."), see_status);
        } else {
            let remedy = "Name the own port of each member in --endpoints: until the switch, \
                          their advertised URLs may lead to the source.";
            report.add(Advice, PAGE, what, remedy);
        }
    }
}
