//! Single-server membership changes.
//!
//! A change takes effect when its entry is applied. Three rules make that safe:
//!
//! 1. A leader proposes a change only after it has applied every earlier change in its log and
//!    committed an entry from its own term (Ongaro, raft-dev 2015).
//! 2. A member does not campaign while it has a committed but unapplied change, and applying a
//!    change ends its campaign.
//! 3. By rule 1, a second change in a log proves that the first is committed. When `Log` sees the
//!    second, it advances the commit index to the first, and rule 2 applies. A candidate's
//!    configuration is therefore at most one change behind its log, and majorities of successive
//!    configurations overlap.

use crate::message::{ConfChange, ConfState};

impl ConfState {
    /// The configuration after `change`. An invalid change, such as removing the last voter, is
    /// ignored, so that every member gets the same result.
    pub fn with_change(&self, change: &ConfChange) -> ConfState {
        let mut conf = self.clone();
        match *change {
            ConfChange::AddVoter(node) => {
                if node != 0 {
                    conf.learners.remove(&node);
                    conf.voters.insert(node);
                }
            }
            ConfChange::AddLearner(node) => {
                if node != 0 && !conf.voters.contains(&node) {
                    conf.learners.insert(node);
                }
            }
            ConfChange::Promote(node) => {
                if conf.learners.remove(&node) {
                    conf.voters.insert(node);
                }
            }
            ConfChange::Remove(node) => {
                let last_voter = conf.voters.len() == 1 && conf.voters.contains(&node);
                if !last_voter {
                    conf.voters.remove(&node);
                    conf.learners.remove(&node);
                }
            }
        }

        assert!(conf.voters.is_disjoint(&conf.learners), "both voter and learner: {conf:?}");
        conf
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::quorum::majority;

    fn any_change() -> impl Strategy<Value = ConfChange> {
        (0u64..7, 0..4).prop_map(|(node, kind)| match kind {
            0 => ConfChange::AddVoter(node),
            1 => ConfChange::AddLearner(node),
            2 => ConfChange::Promote(node),
            _ => ConfChange::Remove(node),
        })
    }

    proptest! {
        #[test]
        fn majorities_of_successive_configurations_overlap(
            changes in prop::collection::vec(any_change(), 1..20),
        ) {
            let mut conf = ConfState { voters: [1].into(), learners: [].into() };
            for change in changes {
                let next = conf.with_change(&change);

                // Two majorities must overlap if their sizes add up to more than all the voters.
                let union = conf.voters.union(&next.voters).count();
                prop_assert!(majority(conf.voters.len()) + majority(next.voters.len()) > union);
                prop_assert!(!next.voters.is_empty());
                conf = next;
            }
        }
    }
}
