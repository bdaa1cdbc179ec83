//! Checks that corruption is never served after detection, never written to disk, and eventually
//! repaired.
//!
//! Until corruption is detected, a member may return anything, so its responses count as unknown.

use crate::checker::{Checked, Checker, Run};
use crate::guarantee::Guarantee::CorruptionContained;
use crate::guarantee::Violation;
use crate::history::Context;
use crate::history::calls::Response;
use crate::observation::Observation;
use detcd_env::recorder::Event;
use sim_machine::time::{MILLISECOND, Nanos};
use std::collections::BTreeMap;

#[derive(Default)]
pub(super) struct Containment {
    /// When each member last noticed or replaced each corrupt data file, by member and file ID.
    reported_at: BTreeMap<(usize, u64), Nanos>,
}

impl Checker for Containment {
    fn observe(&mut self, observation: &Observation<'_>, run: &mut Run<'_>) -> Checked {
        match *observation {
            Observation::Answered {
                number,
                response: Response::Range(_) | Response::Put(_) | Response::Txn(_),
                ..
            } => {
                let Context { member, called_at, .. } = run.view.history.calls[number].context;
                if run.view.corruption[member].quarantined_at.is_some_and(|at| at < called_at) {
                    let text = format!("member {member} served a client while quarantined");
                    return Err(Violation::new(CorruptionContained, Some(called_at), text));
                }
            }
            Observation::Reported {
                member,
                event: &(Event::Corrupt { file } | Event::FileRepaired { file }),
            } => {
                self.reported_at.insert((member, file), run.now);
            }
            Observation::SnapshotWithheld { member, requested_at, files, is_pending: false } => {
                // While the member is still trying to open its older checkpoint, the repair task
                // may replace the file, or find that a rewrite has already done so.
                let mut reports =
                    files.iter().filter_map(|file| self.reported_at.get(&(member, *file)));
                if !reports.any(|at| *at >= requested_at) {
                    let text = format!(
                        "member {member} withheld a corrupt checkpoint, but repairs nothing"
                    );
                    return run.fail(CorruptionContained, text);
                }
            }
            // In a data file, the value has a valid checksum.
            Observation::CorruptValueOnDisk { member, revision } => {
                let text =
                    format!("member {member} wrote a corrupt value of revision {revision} to disk");
                return run.fail(CorruptionContained, text);
            }
            Observation::RepairTimeOver { members } => {
                run.coverage.mark_exercised(CorruptionContained);
                members.iter().try_for_each(|member| check_repaired(*member, run))?;
            }
            _ => {}
        }
        Ok(())
    }
}

/// Checks that a member's state is intact, and that it has left quarantine.
pub(super) fn check_repaired(member: usize, run: &Run<'_>) -> Checked {
    let corruption = &run.view.corruption[member];
    if corruption.is_over() {
        return Ok(());
    }

    let age_ms = corruption.since.map_or(0, |since| (run.now - since) / MILLISECOND);
    let status = match corruption.quarantined_at {
        Some(_) => "is still quarantined",
        None => "was not detected",
    };
    let text =
        format!("the state of member {member} was corrupted {age_ms} ms ago, and it {status}");
    run.fail(CorruptionContained, text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::causes::Cause;
    use crate::checkers::fixture::Fixture;
    use crate::history::requests;
    use crate::observation::Fact;
    use detcd_env::recorder::Integrity;

    #[test]
    fn quarantined_member_may_finish_only_earlier_calls() {
        let mut cluster = Fixture::healthy();
        let response = &Response::Range(Default::default());
        let answered = |number| Observation::Answered { number, response, backlogs: [None; 2] };

        let earlier = cluster.call(2, requests::get("a"));
        cluster.begin(Cause::Damage, 2);
        cluster.report(2, Event::Integrity { integrity: Integrity::Quarantined, index: 0 });
        cluster.wait(1);
        let later = cluster.call(2, requests::get("a"));

        cluster.accepts(answered(earlier));
        cluster.rejects(CorruptionContained, answered(later));
    }

    #[test]
    fn withheld_checkpoint_must_be_reported_for_repair() {
        let mut cluster = Fixture::healthy();
        let requested_at = cluster.now();
        let withheld = |is_pending| Observation::SnapshotWithheld {
            member: 0,
            requested_at,
            files: &[7],
            is_pending,
        };

        cluster.accepts(withheld(true));
        cluster.rejects(CorruptionContained, withheld(false));
        cluster.begin(Cause::Damage, 0);
        cluster.report(0, Event::FileRepaired { file: 7 });
        cluster.accepts(withheld(false));
    }

    #[test]
    fn corruption_taints_calls_until_it_is_repaired_and_must_not_reach_the_disk() {
        let mut cluster = Fixture::healthy();
        cluster.accepts(Observation::Fact { member: 1, fact: Fact::Corrupted });
        cluster.rejects(CorruptionContained, Observation::RepairTimeOver { members: &[0, 1] });
        cluster.rejects(
            CorruptionContained,
            Observation::CorruptValueOnDisk { member: 1, revision: 4 },
        );

        cluster.accepts(Observation::Fact { member: 1, fact: Fact::Intact });
        cluster.accepts(Observation::RepairTimeOver { members: &[0, 1] });
        let corruption = cluster.oracle.view().corruption[1];
        assert!(corruption.taints(cluster.now() - 1) && !corruption.taints(cluster.now()));
    }
}
