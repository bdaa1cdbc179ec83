//! Locks and elections: there is one holder at a time, in the order of the queue.
//!
//! A client that is told that it has the lock must be first in the queue at the revision of the
//! response. Holders increment a counter, each time in a transaction that compares the creation
//! revision of their lock key. The value names the number and that revision. So the versions of the
//! counter show whether two clients ever had the lock at once.

use super::{Guarantee, Violation};
use crate::history::queues::{Acquisition, Observed, Queues};
use crate::history::{History, Operation, Outcome};
use crate::model::{Model, Range, ReplyBody, Request};
use crate::time::Nanos;

/// The key of the counter that the lock protects.
pub(crate) const COUNTER: &str = "lock-counter";

/// Makes a value of the counter.
pub(crate) fn count(number: u64, token: i64, tag: &str) -> String {
    format!("{number} {token} {tag}")
}

/// Reads a value of the counter: the number, and the creation revision of the writer's lock key.
pub(crate) fn counted(value: &str) -> Option<(u64, i64)> {
    let mut words = value.split(' ');
    Some((words.next()?.parse().ok()?, words.next()?.parse().ok()?))
}

/// Compares the lock holders, the counter and the announcements with the true states.
pub(crate) fn check(model: &Model, queues: &Queues) -> Result<(), Violation> {
    queues.acquisitions.iter().try_for_each(|acquisition| check_acquisition(model, acquisition))?;
    check_counter(model)?;
    queues.observed.iter().try_for_each(|observed| check_observed(model, observed))
}

/// Checks that a holder keeps its lock until it leaves or its lease ends, whatever became of its
/// earlier calls. Other clients may take the lock after that.
pub(crate) fn check_losses(model: &Model, history: &History) -> Result<(), Violation> {
    let ends = history.leases.deletions();
    history.queues.losses.iter().try_for_each(|loss| {
        let gone = |(at, kv): &&(i64, Option<_>)| *at > loss.taken && kv.is_none();
        let Some((at, _)) = model.versions(&loss.key).iter().find(gone) else { return Ok(()) };
        // Other clients may delete any keys, also whole ranges.
        let by_others = |operation: &Operation| {
            let may_have = match &operation.outcome {
                Outcome::Done(reply) => reply.revision == *at,
                Outcome::Unknown(_) => operation.client != loss.client,
                Outcome::Refused(_) | Outcome::Failed(_) => false,
            };
            may_have && deletes(&operation.request, &loss.key)
        };
        if ends.contains_key(at) || history.operations.iter().any(by_others) {
            return Ok(());
        }
        fail(Some(loss.at), format!("{loss:?}: its key was deleted at {at}, and by no client"))
    })
}

fn deletes(request: &Request, key: &str) -> bool {
    match request {
        Request::Delete(delete) => delete.span.contains(key),
        Request::Txn(txn) => txn.success.iter().chain(&txn.failure).any(|r| deletes(r, key)),
        Request::Put(_) | Request::Range(_) | Request::Compact { .. } => false,
    }
}

fn fail(at: Option<Nanos>, text: String) -> Result<(), Violation> {
    Err(Violation::new(Guarantee::LockFencing, at, text))
}

fn check_acquisition(model: &Model, acquisition: &Acquisition) -> Result<(), Violation> {
    if acquisition.revision > model.revision() {
        return Ok(());
    }
    let first =
        model.range_at(&Range::first_created(acquisition.queue.clone()), acquisition.revision);
    let ReplyBody::Range { kvs, .. } = first else { unreachable!("a range answers with a range") };
    match kvs.first() {
        Some(kv) if kv.key == acquisition.key => Ok(()),
        first => fail(
            Some(acquisition.at),
            format!("{acquisition:?}, but the first in its queue is {first:?}"),
        ),
    }
}

/// Checks that the numbers rise by one, and that the creation revisions never go back. (If a client
/// deletes the counter, it starts again from the number that its next writer had read.)
fn check_counter(model: &Model) -> Result<(), Violation> {
    let mut before: Option<(u64, i64)> = None;
    let mut token_max = 0;
    for (revision, kv) in model.versions(COUNTER) {
        let Some(kv) = kv else {
            before = None;
            continue;
        };
        let Some((number, token)) = counted(&kv.value) else { continue };
        if token < token_max {
            let text = format!(
                "at {revision} the holder of {token} writes after the holder of {token_max}"
            );
            return fail(None, text);
        }
        if before.is_some_and(|(last, _)| number != last + 1) {
            let text = format!("at {revision} the counter goes from {before:?} to {number}");
            return fail(None, text);
        }
        before = Some((number, token));
        token_max = token;
    }
    Ok(())
}

/// Checks that announcements come from leaders, in the order in which these were elected.
fn check_observed(model: &Model, observed: &Observed) -> Result<(), Violation> {
    let mut before = (0, 0);
    for (at, kv) in &observed.leaders {
        if kv.mod_revision > model.revision() {
            continue;
        }
        if model.get(&kv.key, kv.mod_revision) != Some(kv) {
            return fail(Some(*at), format!("an observer saw {kv:?}, which nobody announced"));
        }
        let place = (kv.create_revision, kv.mod_revision);
        if place < before {
            let client = observed.client;
            return fail(Some(*at), format!("observer {client} saw {kv:?} after {before:?}"));
        }
        before = place;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::leases::LeaseEnd;
    use crate::history::queues::LostLock;
    use crate::model::{Delete, Put, Request, Span};

    fn queue() -> Span {
        Span { key: "q/".into(), end: "q0".into() }
    }

    /// b enters at 2, a at 3; b counts to 1 and 2 and leaves at 6, a counts to 3 at 7.
    fn world(counts: [(u64, i64); 3]) -> Model {
        let mut model = Model::default();
        let count = |model: &mut Model, (number, token): (u64, i64)| {
            model.apply(&Request::Put(Put::of(COUNTER, super::count(number, token, "c"))));
        };
        model.apply(&Request::Put(Put::of("q/b", "")));
        model.apply(&Request::Put(Put::of("q/a", "")));
        count(&mut model, counts[0]);
        count(&mut model, counts[1]);
        model.apply(&Request::Delete(Delete { span: Span::one("q/b"), prev_kv: false }));
        count(&mut model, counts[2]);
        model
    }

    fn acquisition(key: &str, revision: i64) -> Queues {
        let acquisition =
            Acquisition { client: 0, queue: queue(), key: key.into(), revision, at: 0 };
        Queues { acquisitions: vec![acquisition], ..Queues::default() }
    }

    const TRUE: [(u64, i64); 3] = [(1, 2), (2, 2), (3, 3)];

    #[test]
    fn the_lock_goes_to_the_first_in_the_queue() {
        let model = world(TRUE);
        for (key, revision) in [("q/b", 2), ("q/b", 5), ("q/a", 6), ("q/a", 99)] {
            check(&model, &acquisition(key, revision)).expect("true");
        }
        for (key, revision) in [("q/a", 3), ("q/a", 5), ("q/b", 6), ("q/c", 6)] {
            let broken = check(&model, &acquisition(key, revision)).expect_err("false");
            assert_eq!(broken.guarantee, Guarantee::LockFencing);
        }
    }

    #[test]
    fn holders_that_interleave_are_seen() {
        for counts in [
            [(1, 2), (1, 2), (2, 3)],
            [(1, 2), (3, 2), (4, 3)],
            [(1, 3), (2, 2), (3, 3)],
            [(1, 2), (2, 3), (3, 2)],
        ] {
            check(&world(counts), &Queues::default()).expect_err("false");
        }
    }

    #[test]
    fn announcements_follow_the_turns() {
        let model = world(TRUE);
        let seen = |keys: [(&str, i64); 2]| {
            let kv = |(key, at)| (0, model.get(key, at).cloned().expect("it is there"));
            let observed = Observed { client: 0, leaders: keys.map(kv).into() };
            check(&model, &Queues { observed: vec![observed], ..Queues::default() })
        };
        seen([("q/b", 2), ("q/a", 6)]).expect("true");
        seen([("q/a", 6), ("q/b", 2)]).expect_err("back to an earlier leader");
        let mut ghost = model.get("q/b", 2).cloned().expect("it is there");
        ghost.value = "ghost".into();
        let observed = vec![Observed { client: 0, leaders: vec![(0, ghost)] }];
        let queues = Queues { observed, ..Queues::default() };
        check(&model, &queues).expect_err("nobody announced it");
    }

    #[test]
    fn a_lock_is_lost_only_to_its_own_client_or_with_its_lease() {
        let model = world(TRUE);
        let loss = LostLock { client: 7, key: "q/b".into(), taken: 2, seen: 6, at: 0 };
        let mut history = History::default();
        history.queues.losses = vec![loss];
        let by = |client, outcome| Operation {
            client,
            member: 0,
            request: Request::Delete(Delete { span: queue(), prev_kv: false }),
            called: 0,
            returned: 1,
            outcome,
        };
        // A service may clean up for its own client, and not for another one.
        history.push(by(7, Outcome::Unknown("a service may give the place up".into())));
        let broken = check_losses(&model, &history).expect_err("nobody else deleted it");
        assert_eq!(broken.guarantee, Guarantee::LockFencing);
        let mut expired = history.clone();
        let end = LeaseEnd { revision: 6, keys: 1, ..LeaseEnd::default() };
        expired.leases.ends.push(end);
        check_losses(&model, &expired).expect("its lease ended");
        history.push(by(3, Outcome::Unknown("timeout".into())));
        check_losses(&model, &history).expect("another client may have deleted it");
    }
}
