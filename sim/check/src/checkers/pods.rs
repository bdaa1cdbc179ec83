//! Checks that the pods of a StatefulSet form one cluster, and that none reuses the ID of a member
//! whose votes and entries were lost.

use crate::checker::{Checked, Checker, Run};
use crate::guarantee::Guarantee;
use crate::observation::Observation;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub(super) struct Pods {
    cluster_id: Option<u64>,
    /// The ID with which each pod has last started.
    ids: BTreeMap<usize, u64>,
    /// The member IDs that were on lost volumes.
    lost_ids: BTreeSet<u64>,
}

impl Checker for Pods {
    fn observe(&mut self, observation: &Observation<'_>, run: &mut Run<'_>) -> Checked {
        match *observation {
            Observation::DiskLost { member, .. } => self.lost_ids.extend(self.ids.get(&member)),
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

                match self.ids.insert(member, member_id) {
                    Some(former) if self.lost_ids.contains(&former) => {
                        run.coverage.reach("pod replaced its former member");
                    }
                    Some(former) if former != member_id => {
                        run.coverage.reach("removed pod rejoined");
                    }
                    _ => {}
                }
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
    use sim_plan::fault::DiskLoss;
    use sim_plan::{Plan, World};

    #[test]
    fn pod_needs_the_first_cluster_id_and_a_new_member_id_after_a_loss() {
        let mut cluster = Fixture::stopped(Plan { world: World::StatefulSet, ..Plan::default() });
        let identified =
            |cluster_id, member_id| Observation::Identified { member: 1, cluster_id, member_id };
        cluster.accepts(identified(100, 7));

        cluster.accepts(Observation::DiskLost { member: 1, loss: DiskLoss::Wiped });
        cluster.accepts(identified(100, 8));
        cluster.rejects(Guarantee::MembershipSafety, identified(100, 7));
        cluster.rejects(Guarantee::OneCluster, identified(101, 8));
    }
}
