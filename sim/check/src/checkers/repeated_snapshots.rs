//! Checks that one snapshot is enough without a new fault, because the leader retains the log
//! entries that follow it.

use super::snapshot_offers::entry_bytes;
use crate::checker::{Checked, Checker, Run};
use crate::guarantee::Guarantee;
use crate::observation::Observation;
use crate::view::View;
use detcd_env::recorder::{Event, Transfer};
use sim_machine::time::Nanos;
use std::collections::BTreeMap;

#[derive(Default)]
pub(super) struct RepeatedSnapshots {
    members: BTreeMap<usize, Transfers>,
}

/// The snapshot transfers of one process.
#[derive(Default)]
struct Transfers {
    /// How many bytes of new entries it must retain for a snapshot that it is sending.
    retained_bytes_max: u64,
    /// When it last began to receive a snapshot.
    began_at: Nanos,
    /// The share of the leader's retention for that transfer that writes have used up since.
    used_retention: f64,
    /// Writes used up the retention for the transfer before that one.
    was_outrun: bool,
    /// When it began to receive the last snapshot that it has installed.
    install_began_at: Nanos,
}

impl Checker for RepeatedSnapshots {
    fn observe(&mut self, observation: &Observation<'_>, run: &mut Run<'_>) -> Checked {
        match *observation {
            Observation::Started { member, options, .. } => {
                let retained_bytes_max = 4 * options.checkpoints.log_bytes;
                self.members
                    .insert(member, Transfers { retained_bytes_max, ..Transfers::default() });
            }
            Observation::Applying { member, data_bytes, .. }
                if run.view.members[member].is_leader =>
            {
                let retained = self.members.entry(member).or_default().retained_bytes_max;
                for transfers in self.members.values_mut() {
                    transfers.used_retention += entry_bytes(data_bytes) as f64 / retained as f64;
                }
            }
            Observation::Reported { member, event: Event::Transfer(Transfer::Begun) } => {
                let transfers = self.members.entry(member).or_default();
                transfers.began_at = run.now;
                transfers.was_outrun = std::mem::take(&mut transfers.used_retention) > 1.0;
            }
            Observation::Reported { member, event: event @ Event::Installed { .. } } => {
                run.coverage.mark_exercised(Guarantee::NoSpuriousSnapshot);
                let transfers = self.members.entry(member).or_default();
                let is_explained = transfers.explains_install(run.view, member);
                transfers.install_began_at = transfers.began_at;
                if !is_explained {
                    let text = format!("unexplained {event:?} on m{member}");
                    return run.fail(Guarantee::NoSpuriousSnapshot, text);
                }
            }
            _ => {}
        }
        Ok(())
    }
}

impl Transfers {
    fn explains_install(&self, view: &View, member: usize) -> bool {
        if view.ledger.last_fault_at >= self.install_began_at {
            return true;
        }

        // Peers keep reconnecting for a while after a fault. A member that resumed log replication
        // after its snapshot can miss entries during that time, and the leader may not retain them.
        if view.members[member].applied > view.members[member].installed {
            return !view.condition().is_fault_free(member);
        }
        // The leader's retention is bounded, so heavy writes can outrun a transfer.
        self.was_outrun
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::causes::Cause;
    use crate::checkers::fixture::Fixture;

    /// A cluster in which m1 has installed a snapshot and begun to receive another, while the
    /// leader applied `data_bytes`.
    fn in_second_transfer(data_bytes: usize) -> Fixture {
        let mut cluster = Fixture::healthy();
        cluster.report(1, Event::Transfer(Transfer::Begun));
        cluster.report(1, INSTALLED);
        cluster.accepts(Observation::Applying { member: 0, index: 1, data_bytes, request: None });
        cluster.report(1, Event::Transfer(Transfer::Begun));
        cluster
    }

    const INSTALLED: Event = Event::Installed { index: 0, term: 0, revision: 1, state_hash: 0 };

    #[test]
    fn second_snapshot_needs_a_fault_or_heavy_writes() {
        in_second_transfer(10).rejects_report(Guarantee::NoSpuriousSnapshot, 1, INSTALLED);
        in_second_transfer(1 << 30).report(1, INSTALLED);

        let mut cluster = in_second_transfer(10);
        cluster.begin(Cause::Paused, 1);
        cluster.report(1, INSTALLED);
    }

    #[test]
    fn spare_slot_does_not_explain_a_second_snapshot() {
        let mut cluster = in_second_transfer(10);
        cluster.begin(Cause::Down, 4);

        cluster.rejects_report(Guarantee::NoSpuriousSnapshot, 1, INSTALLED);
    }
}
