//! An independent linearizability checker for short histories that ignores revisions. It uses the
//! Wing and Gong algorithm with Lowe's memoization, and shares no logic with `linearizability`, so
//! the two can be cross-checked.

use crate::Nanos;
use crate::model::Model;
use crate::operations::{Operation, Outcome};
use kv_model::calls::Request;
use kv_model::requests;
use std::collections::BTreeSet;

/// What the search found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Finding {
    Linearizable,
    NotLinearizable,
    /// The step limit was exceeded.
    Inconclusive,
}

struct Search<'a> {
    operations: Vec<&'a Operation>,
    /// Whether each operation has been linearized.
    done: Vec<bool>,
    /// The number of acknowledged operations not yet linearized.
    left: usize,
    /// Each visited state: `done`, and the contents of the store.
    seen: BTreeSet<(Vec<bool>, String)>,
    steps_left: u64,
}

/// Whether there is an order of `operations` that the model could have produced.
///
/// Serializable reads and rejected requests do not constrain the order and are ignored.
pub(crate) fn search(operations: &[Operation], steps_max: u64) -> Finding {
    let operations: Vec<&Operation> = operations.iter().filter(|o| participates(o)).collect();
    let done = vec![false; operations.len()];
    let left = operations.iter().filter(|o| matches!(o.outcome, Outcome::Done(_))).count();

    let mut search =
        Search { operations, done, left, seen: BTreeSet::new(), steps_left: steps_max };
    match search.extend(&Model::default()) {
        Some(true) => Finding::Linearizable,
        Some(false) => Finding::NotLinearizable,
        None => Finding::Inconclusive,
    }
}

fn participates(operation: &Operation) -> bool {
    match (&operation.outcome, &operation.request) {
        (Outcome::Done(_), Request::Range(range)) => !range.serializable,
        (Outcome::Done(_), _) => true,
        (Outcome::Unknown(_), _) => operation.may_write(),
        (Outcome::Rejected(_) | Outcome::Failed(_), _) => false,
    }
}

impl Search<'_> {
    /// Whether the remaining operations can be linearized, or `None` at the step limit.
    fn extend(&mut self, model: &Model) -> Option<bool> {
        if self.left == 0 {
            return Some(true);
        }

        let state = format!("{:?}", model.clone().apply(&requests::get_all()).key_values());
        if !self.seen.insert((self.done.clone(), state)) {
            return Some(false);
        }

        let horizon = self.horizon();
        for i in 0..self.operations.len() {
            if self.done[i] || self.operations[i].called_at > horizon {
                continue;
            }

            self.steps_left = self.steps_left.checked_sub(1)?;
            let mut next = model.clone();
            let reply = next.apply(&self.operations[i].request);
            let known = match &self.operations[i].outcome {
                Outcome::Done(seen) if *seen != reply => continue,
                Outcome::Done(_) => true,
                Outcome::Unknown(_) | Outcome::Rejected(_) | Outcome::Failed(_) => false,
            };

            self.done[i] = true;
            self.left -= usize::from(known);
            if self.extend(&next)? {
                return Some(true);
            }
            self.left += usize::from(known);
            self.done[i] = false;
        }
        Some(false)
    }

    /// The earliest return among the remaining operations. An operation that was called after it
    /// comes later.
    fn horizon(&self) -> Nanos {
        let left = self.operations.iter().zip(&self.done).filter(|(_, done)| !**done);
        let known = left.filter(|(o, _)| matches!(o.outcome, Outcome::Done(_)));
        known.map(|(o, _)| o.returned_at).min().unwrap_or(Nanos::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::linearizability;
    use crate::operations::History;
    use detcd_proto::etcdserverpb::{DeleteRangeRequest, PutRequest};
    use rand::rngs::StdRng;
    use rand::seq::IndexedRandom;
    use rand::{RngExt, SeedableRng};

    /// A random history of overlapping operations on two keys: each takes effect at a moment
    /// between its call and its return, or its outcome is unknown.
    fn random_history(rng: &mut StdRng) -> History {
        let mut effects: Vec<(Nanos, u64, Request)> = Vec::new();
        for n in 0..rng.random_range(3..=9) {
            let key = *["a", "b"].choose(rng).unwrap();
            let request = match rng.random_range(0..4) {
                0 | 1 => Request::Put(PutRequest {
                    prev_kv: rng.random_bool(0.3),
                    key: key.into(),
                    value: format!("v{n}").into(),
                    ..Default::default()
                }),
                2 => Request::DeleteRange(DeleteRangeRequest {
                    key: key.into(),
                    prev_kv: true,
                    ..Default::default()
                }),
                _ => requests::get_all(),
            };
            effects.push((100 + rng.random_range(0..100), n, request));
        }

        effects.sort_by_key(|(at, n, _)| (*at, *n));

        let mut model = Model::default();
        let mut operations = Vec::new();
        for (at, client, request) in effects {
            let called_at = at - rng.random_range(0..60);
            let returned_at = at + rng.random_range(0..60);
            let outcome = if rng.random_bool(0.15) {
                if rng.random_bool(0.5) {
                    model.apply(&request);
                }
                Outcome::Unknown("timeout".into())
            } else {
                Outcome::Done(model.apply(&request))
            };
            operations.push(Operation {
                client,
                member: 0,
                request,
                called_at,
                returned_at,
                outcome,
            });
        }

        operations.sort_by_key(|o| o.returned_at);
        History { operations, ..History::default() }
    }

    /// Copies an outcome to another operation, delays an operation, or removes one.
    fn falsify(history: &mut History, rng: &mut StdRng) {
        let n = history.operations.len();
        let i = rng.random_range(0..n);
        let j = rng.random_range(0..n);
        match rng.random_range(0..3) {
            0 => {
                let outcome = history.operations[i].outcome.clone();
                history.operations[j].outcome = outcome;
            }
            1 => {
                let late = history.operations[i].returned_at + 200;
                history.operations[j].called_at += late;
                history.operations[j].returned_at += late;
            }
            _ => drop(history.operations.remove(i)),
        }
        history.operations.sort_by_key(|o| o.returned_at);
    }

    #[test]
    fn checkers_agree_on_valid_and_falsified_histories() {
        let mut rng = StdRng::seed_from_u64(11);
        let mut passed = 0;
        let mut rejected = 0;
        for round in 0..3000 {
            let mut history = random_history(&mut rng);
            if round % 2 == 1 {
                falsify(&mut history, &mut rng);
            }

            let by_revision = linearizability::check(&history);
            let by_search = search(&history.operations, 2_000_000);
            let expected = match &by_revision {
                Ok(_) => Finding::Linearizable,
                Err(_) => Finding::NotLinearizable,
            };
            assert_eq!(by_search, expected, "{by_revision:?} for {history:#?}");

            match by_search {
                Finding::Linearizable => passed += 1,
                Finding::NotLinearizable => rejected += 1,
                Finding::Inconclusive => panic!("search should finish on a short history"),
            }
        }

        assert!(passed > 1500 && rejected > 500, "{passed} passed, {rejected} rejected");
    }
}
