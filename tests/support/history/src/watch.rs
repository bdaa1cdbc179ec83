//! Checks that watch streams are ordered, unique, atomic, resumable, reliable and bookmarkable.
//!
//! Replaying the history yields the expected changes at every revision. Each stream is compared
//! with them from its start revision to the last one it reported, which ensures that a client
//! resuming from there sees neither gaps nor duplicates.
//!
//! | guarantee | an event ... |
//! |---|---|
//! | Ordered | never arrives after a later event |
//! | Unique | is never delivered twice |
//! | Atomic | arrives in the same message as the rest of its revision |
//! | Resumable | that starts a stream is the first one at or after the requested revision |
//! | Reliable | is correct, and no earlier event is missing |
//! | Bookmarkable | always arrives before any progress notification that covers it |
//! | PrevKv | includes the previous version of its key |

use crate::Nanos;
use crate::model::Model;
use crate::streams::{Stream, WatchEvent};
use crate::violation::{Guarantee, Violation};
use std::collections::BTreeSet;

/// Checks a stream against the expected changes in `model`.
///
/// # Errors
/// Returns the first violated watch guarantee.
pub fn check(model: &Model, stream: &Stream) -> Result<(), Violation> {
    if let Some(at) = stream.canceled_at {
        return Err(broken(stream, Guarantee::Reliable, Some(at), "canceled without being asked"));
    }

    check_order(stream)?;
    check_final_revision(stream)?;
    check_events(model, stream)?;
    check_complete(model, stream)
}

fn broken(stream: &Stream, guarantee: Guarantee, at: Option<Nanos>, text: &str) -> Violation {
    let watcher = format!("watcher {} at member {}", stream.client, stream.member);
    Violation::new(guarantee, at, format!("{watcher}: {text}"))
}

/// Runs the checks that need no model: ordering, duplicates, split revisions, and events already
/// covered by a progress notification.
fn check_order(stream: &Stream) -> Result<(), Violation> {
    let mut seen: BTreeSet<(i64, &[u8])> = BTreeSet::new();
    let mut reached = 0;
    let mut promised = stream.start - 1;

    for delivery in &stream.deliveries {
        let fail =
            |guarantee, text: String| Err(broken(stream, guarantee, Some(delivery.at), &text));

        let reached_earlier = reached;
        for event in &delivery.events {
            let revision = event.revision;
            if !seen.insert((revision, &event.key)) {
                return fail(Guarantee::Unique, format!("{event:?} came twice"));
            }
            if revision < stream.start {
                let start = stream.start;
                return fail(Guarantee::Resumable, format!("{event:?} before the start {start}"));
            }
            if revision <= promised {
                let text = format!("{event:?} after the promise of {promised}");
                return fail(Guarantee::Bookmarkable, text);
            }
            if revision < reached {
                return fail(Guarantee::Ordered, format!("{event:?} after revision {reached}"));
            }
            if revision == reached_earlier {
                return fail(Guarantee::Atomic, format!("{event:?} in a message of its own"));
            }
            reached = revision;
        }

        if let Some(progress) = delivery.progress
            && progress < stream.start - 1
        {
            let text = format!("a promise of {progress} before the start {}", stream.start);
            return fail(Guarantee::Bookmarkable, text);
        }
        promised = promised.max(delivery.progress.unwrap_or(0));
    }
    Ok(())
}

/// Checks that a watcher that waited for the final revision reached it.
fn check_final_revision(stream: &Stream) -> Result<(), Violation> {
    let Some(final_revision) = stream.final_revision else { return Ok(()) };
    let seen = stream.seen();
    if seen >= final_revision {
        return Ok(());
    }

    let last_message = stream.deliveries.last().map_or(stream.opened, |delivery| delivery.at);
    let ms = stream.closed.saturating_sub(last_message) / 1_000_000;
    let text =
        format!("knows of revision {seen}, and not of {final_revision}, after {ms} ms of silence");
    Err(broken(stream, Guarantee::Reliable, Some(stream.closed), &text))
}

/// Checks that each event matches the model.
fn check_events(model: &Model, stream: &Stream) -> Result<(), Violation> {
    for delivery in &stream.deliveries {
        let fail =
            |guarantee, text: String| Err(broken(stream, guarantee, Some(delivery.at), &text));
        for event in &delivery.events {
            let true_events = model.changes(event.revision, &stream.span);
            let Some(due) = true_events.into_iter().find(|due| due.key == event.key) else {
                return fail(Guarantee::Reliable, format!("{event:?}, which no write explains"));
            };
            if due.kv != event.kv {
                return fail(Guarantee::Reliable, format!("{event:?} where {due:?} was due"));
            }

            let expected = if stream.prev_kv { due.prev } else { None };
            if event.prev != expected {
                let text = format!("{event:?}, but the version before was {expected:?}");
                return fail(Guarantee::PrevKv, text);
            }
        }
    }
    Ok(())
}

/// Checks that no event is missing, and that events of one revision are in the order of the writes.
fn check_complete(model: &Model, stream: &Stream) -> Result<(), Violation> {
    let delivered: Vec<&WatchEvent> = stream.deliveries.iter().flat_map(|d| &d.events).collect();
    let last = stream.final_revision.unwrap_or(0).max(stream.seen()).min(model.revision());
    let all_due = (stream.start..=last).flat_map(|revision| model.changes(revision, &stream.span));

    for (index, due) in all_due.enumerate() {
        if !delivered.get(index).is_some_and(|event| is_same_change(event, &due)) {
            return Err(explain_missing(stream, &delivered, &due));
        }
    }
    Ok(())
}

/// Determines which guarantee is violated when the event `due` is missing or misplaced.
fn explain_missing(stream: &Stream, delivered: &[&WatchEvent], due: &WatchEvent) -> Violation {
    if delivered.iter().any(|event| is_same_change(event, due)) {
        let text = format!("{due:?} is not in the order of the writes");
        return broken(stream, Guarantee::Ordered, None, &text);
    }

    let text = format!("{due:?} was never delivered");
    let delivered_revisions: BTreeSet<i64> = delivered.iter().map(|event| event.revision).collect();
    if delivered_revisions.contains(&due.revision) {
        return broken(stream, Guarantee::Atomic, None, &text);
    }

    let reports = stream.deliveries.iter().filter_map(|d| Some((d.progress?, d.at)));
    if let Some((promised, at)) = reports.max()
        && due.revision <= promised
    {
        return broken(stream, Guarantee::Bookmarkable, Some(at), &text);
    }

    if delivered_revisions.first().is_some_and(|first| due.revision < *first) {
        return broken(stream, Guarantee::Resumable, None, &text);
    }
    broken(stream, Guarantee::Reliable, None, &text)
}

fn is_same_change(one: &WatchEvent, other: &WatchEvent) -> bool {
    one.revision == other.revision && one.key == other.key
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::streams::{Delivery, Span};
    use kv_model::requests::{delete, put, txn};

    // The positions of the deliveries in `valid_stream`.
    const FIRST_PUT: usize = 0;
    const TXN: usize = 1;
    const DELETE: usize = 2;
    const PROGRESS: usize = 3;
    const LAST_PUT: usize = 4;

    fn five_writes() -> Model {
        let mut model = Model::default();
        model.apply(&put("a", "1".into()));
        model.apply(&put("z", "2".into()));
        let success = [put("a", "3".into()), put("b", "4".into())];
        model.apply(&txn(Vec::new(), &success, &[]));
        model.apply(&delete("a"));
        model.apply(&put("b", "5".into()));
        model
    }

    /// The correct stream for keys a and b from revision 2: 2, 4 (two events), 5, 6.
    fn valid_stream(model: &Model) -> Stream {
        let span = Span { key: "a".into(), end: "c".into() };
        let delivery =
            |revision| Delivery { at: 7, events: model.changes(revision, &span), progress: None };
        let mut deliveries: Vec<Delivery> = [2, 4, 5].into_iter().map(delivery).collect();
        deliveries.push(Delivery { at: 7, events: vec![], progress: Some(5) });
        deliveries.push(delivery(6));
        Stream {
            client: 0,
            member: 0,
            span,
            prev_kv: true,
            start: 2,
            opened: 1,
            closed: 9,
            deliveries,
            final_revision: Some(6),
            canceled_at: None,
        }
    }

    #[test]
    fn valid_stream_passes() {
        let model = five_writes();
        check(&model, &valid_stream(&model)).unwrap();

        // Without a required final revision, the stream may stop after any revision.
        let mut shortened = valid_stream(&model);
        shortened.final_revision = None;
        shortened.deliveries.truncate(2);
        check(&model, &shortened).unwrap();
    }

    /// Asserts that applying `change` to the correct stream violates `guarantee`.
    #[track_caller]
    fn assert_violates(guarantee: Guarantee, change: impl Fn(&mut Stream)) {
        let model = five_writes();
        let mut stream = valid_stream(&model);
        change(&mut stream);

        let violation = check(&model, &stream).expect_err("stream should be rejected");
        assert_eq!(violation.guarantee, guarantee, "{violation}");
    }

    #[test]
    fn stream_must_begin_at_its_start_revision() {
        assert_violates(Guarantee::Resumable, |stream| {
            stream.deliveries.remove(PROGRESS);
            stream.deliveries.remove(FIRST_PUT);
        });
        assert_violates(Guarantee::Resumable, |stream| stream.start = 3);
    }

    #[test]
    fn progress_notification_must_not_overtake_an_event() {
        assert_violates(Guarantee::Bookmarkable, |stream| drop(stream.deliveries.remove(TXN)));
        assert_violates(Guarantee::Bookmarkable, |stream| {
            stream.deliveries[PROGRESS].progress = Some(6);
        });
    }

    #[test]
    fn progress_notification_must_not_precede_the_start_revision() {
        assert_violates(Guarantee::Bookmarkable, |stream| {
            let early = Delivery { at: 7, events: vec![], progress: Some(stream.start - 2) };
            stream.deliveries.insert(0, early);
        });
    }

    #[test]
    fn missing_or_wrong_event_is_a_violation() {
        assert_violates(Guarantee::Reliable, |stream| {
            stream.deliveries.remove(PROGRESS);
            stream.deliveries.remove(TXN);
        });
        assert_violates(Guarantee::Reliable, |stream| {
            stream.deliveries[FIRST_PUT].events[0].kv = None;
        });
    }

    #[test]
    fn stream_must_stay_open_until_its_final_revision() {
        assert_violates(Guarantee::Reliable, |stream| drop(stream.deliveries.pop()));
        assert_violates(Guarantee::Reliable, |stream| stream.canceled_at = Some(5));
        assert_violates(Guarantee::Reliable, |stream| {
            stream.final_revision = Some(7);
            stream.closed = 108;
        });
    }

    #[test]
    fn reordered_events_are_a_violation() {
        assert_violates(Guarantee::Ordered, |stream| stream.deliveries.swap(FIRST_PUT, TXN));
        assert_violates(Guarantee::Ordered, |stream| stream.deliveries[TXN].events.swap(0, 1));
    }

    #[test]
    fn duplicate_event_is_a_violation() {
        for position in [FIRST_PUT + 1, LAST_PUT + 1] {
            assert_violates(Guarantee::Unique, |stream| {
                stream.deliveries.insert(position, stream.deliveries[FIRST_PUT].clone());
            });
        }
    }

    #[test]
    fn events_of_one_revision_must_arrive_together() {
        assert_violates(Guarantee::Atomic, |stream| drop(stream.deliveries[TXN].events.pop()));
        assert_violates(Guarantee::Atomic, |stream| {
            let late = stream.deliveries[TXN].events.pop().unwrap();
            let at = stream.deliveries[TXN].at;
            stream.deliveries.insert(TXN + 1, Delivery { at, events: vec![late], progress: None });
        });
    }

    #[test]
    fn missing_stale_or_unrequested_previous_value_is_a_violation() {
        assert_violates(Guarantee::PrevKv, |stream| {
            stream.deliveries[DELETE].events[0].prev = None;
        });
        assert_violates(Guarantee::PrevKv, |stream| {
            let first_version = stream.deliveries[FIRST_PUT].events[0].kv.clone();
            stream.deliveries[DELETE].events[0].prev = first_version;
        });
        assert_violates(Guarantee::PrevKv, |stream| stream.prev_kv = false);
    }
}
