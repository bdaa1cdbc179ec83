//! Checks that a process takes part in the cluster only once it has properly joined.

use crate::checker::{Checked, Checker, Run};
use crate::guarantee::Guarantee;
use crate::history::calls::Response;
use crate::member_set::{MemberSet, each, has};
use crate::observation::{Fact, Observation};
use detcd_env::recorder::Event;
use std::collections::BTreeMap;

#[derive(Default)]
pub(super) struct Joining {
    /// The members that have applied their own addition.
    joined: MemberSet,
    /// For each member, the index at which it was first seen in a configuration.
    added_at: BTreeMap<usize, u64>,
}

impl Checker for Joining {
    fn observe(&mut self, observation: &Observation<'_>, run: &mut Run<'_>) -> Checked {
        match *observation {
            Observation::Fact { member, fact: Fact::Members { index, configuration } } => {
                let members = configuration.voters | configuration.learners;
                self.joined |= members & 1 << member;
                for added in each(members) {
                    self.added_at.entry(added).or_insert(index);
                }
            }
            // A member that crashed while it installed its first snapshot has joined without ever
            // reporting a configuration.
            Observation::Reported {
                member,
                event: &Event::Recovered { applied, is_lost: false, .. },
            } if self.added_at.get(&member).is_some_and(|index| *index <= applied) => {
                self.joined |= 1 << member;
            }
            Observation::Restored { ref ids, .. } => {
                self.joined = ids.values().map(|slot| 1 << slot).sum();
            }

            // A joining member starts with an empty state in which authentication is off, so it
            // could not have checked the client's permissions.
            Observation::Returned {
                ref context,
                outcome: Ok(Response::Range(_) | Response::Txn(_)),
                ..
            } => {
                let member = context.member;
                if member >= run.view.plan.options.members && !has(self.joined, member) {
                    let text =
                        format!("member {member} answered before it had the cluster's users");
                    return run.fail(Guarantee::Authorized, text);
                }
            }
            Observation::ImpostorGotData { member } => {
                let text = format!("a process with a wrong token got the data of m{member}");
                return run.fail(Guarantee::MembershipSafety, text);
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
    use crate::history::requests;
    use crate::observation::Configuration;

    #[test]
    fn added_member_serves_only_after_it_has_applied_its_addition() {
        let mut cluster = Fixture::healthy();
        let configuration = Configuration { voters: 0b111, learners: 0b1000, ..Default::default() };
        let fact = Fact::Members { index: 9, configuration };
        let number = cluster.call(3, requests::get("a"));
        let outcome = Ok(Response::Range(Default::default()));

        cluster.accepts(Observation::Fact { member: 0, fact });
        cluster.rejects(Guarantee::Authorized, cluster.returned(number, &outcome));
        cluster.accepts(Observation::Fact { member: 3, fact });
        cluster.accepts(cluster.returned(number, &outcome));
    }

    #[test]
    fn process_with_a_wrong_token_must_get_no_data() {
        let observation = Observation::ImpostorGotData { member: 1 };

        Fixture::healthy().rejects(Guarantee::MembershipSafety, observation);
    }
}
