//! Majority quorums: computing the value a quorum has reached, and tallying votes.

use std::collections::{BTreeMap, BTreeSet};

use crate::message::NodeId;

/// Returns the quorum size for `voters` voters. Any two quorums overlap.
pub fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

/// The highest value that a majority has reached, given one value for each voter.
///
/// Sorts `values` in place. Returns 0 if there are no voters.
pub(crate) fn majority_value(values: &mut [u64]) -> u64 {
    if values.is_empty() {
        return 0;
    }
    values.sort_unstable();
    values[values.len() - majority(values.len())]
}

/// The result of a vote so far.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Tally {
    /// The outcome depends on outstanding responses.
    Pending,
    Won,
    /// A majority is no longer possible.
    Lost,
}

/// Tallies the votes, ignoring responses from non-voters.
pub(crate) fn tally(voters: &BTreeSet<NodeId>, votes: &BTreeMap<NodeId, bool>) -> Tally {
    if voters.is_empty() {
        return Tally::Lost;
    }
    let granted = voters.iter().filter(|voter| votes.get(voter) == Some(&true)).count();
    let rejected = voters.iter().filter(|voter| votes.get(voter) == Some(&false)).count();
    let votes_needed = majority(voters.len());
    if granted >= votes_needed {
        Tally::Won
    } else if voters.len() - rejected < votes_needed {
        Tally::Lost
    } else {
        Tally::Pending
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A brute-force reference: for each value, counts the voters that have reached it.
    fn majority_value_by_counting(values: &[u64]) -> u64 {
        let reached = |value: u64| values.iter().filter(|v| **v >= value).count();
        let quorum = values.len() / 2 + 1;
        values.iter().copied().filter(|v| reached(*v) >= quorum).max().unwrap_or(0)
    }

    proptest! {
        #[test]
        fn majority_value_matches_brute_force(mut values in prop::collection::vec(0u64..20, 0..9)) {
            let expected = majority_value_by_counting(&values);
            prop_assert_eq!(majority_value(&mut values), expected);
        }

        #[test]
        fn tally_decides_exactly_when_no_response_can_change_it(
            voters in prop::collection::btree_set(1u64..9, 0..8),
            votes in prop::collection::btree_map(1u64..12, any::<bool>(), 0..10),
        ) {
            // A simple model: fill in the missing responses both ways and compare the results.
            let granted_if = |missing: bool| {
                let yes = voters
                    .iter()
                    .filter(|v| votes.get(v).copied().unwrap_or(missing))
                    .count();
                yes * 2 > voters.len()
            };
            let expected = match (granted_if(false), granted_if(true)) {
                (true, _) => Tally::Won,
                (false, true) => Tally::Pending,
                (false, false) => Tally::Lost,
            };
            prop_assert_eq!(tally(&voters, &votes), expected);
        }
    }
}
