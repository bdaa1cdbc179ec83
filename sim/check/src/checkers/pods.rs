//! Checks that the pods of a StatefulSet form one cluster with one history, and that none reuses
//! the ID of a member whose votes and entries were lost.
//!
//! The Raft checker cannot follow pods, because a slot holds several members one after the other.

use crate::checker::{Checked, Checker, Run};
use crate::guarantee::Guarantee;
use crate::observation::Observation;
use detcd_env::recorder::{Event, RoleName};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub(super) struct Pods {
    cluster_id: Option<u64>,
    /// The member IDs that were on lost volumes.
    lost_ids: BTreeSet<u64>,
    /// The pod that has led each term.
    leaders: BTreeMap<u64, usize>,
}

impl Checker for Pods {
    fn observe(&mut self, observation: &Observation<'_>, run: &mut Run<'_>) -> Checked {
        match *observation {
            Observation::VolumeLost { member_id } => {
                self.lost_ids.insert(member_id);
            }
            Observation::Identified { member, cluster_id, member_id } => {
                run.coverage.mark_exercised(Guarantee::OneCluster);
                let first_id = *self.cluster_id.get_or_insert(cluster_id);
                if cluster_id != first_id {
                    let text =
                        format!("m{member} runs cluster {cluster_id:x} alongside {first_id:x}");
                    return run.fail(Guarantee::OneCluster, text);
                }
                if self.lost_ids.contains(&member_id) {
                    let text = format!("m{member} lost its volume but reused the ID {member_id:x}");
                    return run.fail(Guarantee::MembershipSafety, text);
                }
            }
            Observation::Reported { member, event } => return self.check_event(member, event, run),
            _ => {}
        }
        Ok(())
    }
}

impl Pods {
    /// Checks that each term has one leader and each index one state.
    fn check_event(&mut self, pod: usize, event: &Event, run: &mut Run<'_>) -> Checked {
        match *event {
            Event::RoleChanged { role: RoleName::Leader, term, .. } => {
                let first = *self.leaders.entry(term).or_insert(pod);
                if first != pod {
                    let text = format!("m{first} and m{pod} both lead term {term}");
                    return run.fail(Guarantee::ElectionSafety, text);
                }
            }
            Event::Applied { index, term, state_hash, .. }
                if let Some(first) = run.view.log.applied.get(&index)
                    && (first.term != term || first.state_hash != state_hash) =>
            {
                let text = format!("m{pod} reports {event:?}, unlike {first:?}");
                return run.fail(Guarantee::StateMachineSafety, text);
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::fixture::Fixture;
    use sim_plan::Plan;

    fn pods() -> Fixture {
        Fixture::stopped(Plan { statefulset: true, ..Plan::default() })
    }

    #[test]
    fn pod_needs_the_first_cluster_id_and_a_new_member_id_after_a_loss() {
        let mut cluster = pods();
        let identified =
            |cluster_id, member_id| Observation::Identified { member: 1, cluster_id, member_id };
        cluster.accepts(identified(100, 7));

        cluster.accepts(Observation::VolumeLost { member_id: 7 });
        cluster.accepts(identified(100, 8));
        cluster.rejects(Guarantee::MembershipSafety, identified(100, 7));
        cluster.rejects(Guarantee::OneCluster, identified(101, 8));
    }

    #[test]
    fn term_has_one_leader_and_index_has_one_state() {
        let mut cluster = pods();
        let leads = Event::RoleChanged { role: RoleName::Leader, term: 2, leader: 7 };
        let applied = |state_hash| Event::Applied { index: 3, term: 2, revision: 1, state_hash };

        cluster.report(0, leads.clone());
        cluster.rejects_report(Guarantee::ElectionSafety, 1, leads);
        cluster.report(0, applied(5));
        cluster.report(1, applied(5));
        cluster.rejects_report(Guarantee::StateMachineSafety, 2, applied(6));
    }
}
