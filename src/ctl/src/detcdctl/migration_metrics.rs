//! What the metrics of a member say about a migration, for `doctor` and `top`.

use crate::detcdctl::finding::Report;
use crate::detcdctl::finding::Severity::{Advice, Broken, Warning};
use crate::detcdctl::metrics::Metrics;
use detcd_proto::raftpb::MigrationPhase;

const PAGE: &str = "docs/switch.md";
const RUNBOOK: &str = "docs/runbooks/switch.md";
/// A greater lag is reported.
const LAG_REVISIONS_MAX: f64 = 1000.0;

/// The migration of one member.
#[derive(Clone, Debug)]
pub(crate) struct Migration {
    /// Such as `following, lag 0 revisions, equal at revision 7`.
    pub(crate) summary: String,
    pub(crate) differs: bool,
    pub(crate) is_held_up: bool,
    is_retired: bool,
}

impl Migration {
    /// `None` if the member follows no cluster, or has finished and stopped its source.
    pub(crate) fn of(metrics: &Metrics) -> Option<Migration> {
        let value = |name| metrics.value(&format!("detcd_migration_{name}"));
        let phase = MigrationPhase::try_from(value("phase")? as i32).ok();
        let is_held_up = value("held_up")? > 0.0;
        let phase = phase.filter(|phase| *phase != MigrationPhase::Finished || is_held_up)?;
        let (lag, differs) = (value("lag_revisions")?, value("differs")? > 0.0);
        let compared = match value("compared_revision")? {
            _ if differs => "DIFFERENT from the source".to_string(),
            _ if value("importing")? > 0.0 => "importing".to_string(),
            0.0 => "not compared yet".to_string(),
            revision => format!("equal at revision {revision}"),
        };
        let is_retired = phase == MigrationPhase::Retired;
        let phase = phase.as_str_name().to_lowercase();
        let shown = if is_held_up { "unknown".to_string() } else { format!("{lag} revisions") };
        let summary = format!("{phase}, lag {shown}, {compared}");
        let is_held_up = is_held_up || lag > LAG_REVISIONS_MAX;
        Some(Migration { summary, differs, is_held_up, is_retired })
    }

    /// The migration of the member that has most to report.
    pub(crate) fn worst(all: impl Iterator<Item = Migration>) -> Option<Migration> {
        all.max_by_key(|one| (one.differs, one.is_held_up))
    }

    pub(crate) fn report(&self, report: &mut Report) {
        let (what, reason) = (format!("Migration: {}.", self.summary), "detcdctl migrate status");
        if self.is_retired {
            report.add(
                Broken,
                RUNBOOK,
                "This cluster has retired, and serves no more.".into(),
                reason,
            );
        } else if self.differs {
            report.add(Broken, RUNBOOK, what, reason);
        } else if self.is_held_up {
            report.add(Warning, RUNBOOK, format!("{what} It is held up."), reason);
        } else {
            let remedy = "Name the own port of each member in --endpoints: until the switch, \
                          their advertised URLs may lead to the source.";
            report.add(Advice, PAGE, what, remedy);
        }
    }
}
