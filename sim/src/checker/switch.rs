//! One history spans all switches between a source and its copy (`world/switch`).
//!
//! A watcher that resumes across all switches tells what each revision holds. Every response of
//! either cluster must fit that, and the order of time.

use super::{Guarantee, Violation};
use crate::time::Nanos;
use std::collections::{BTreeMap, BTreeSet};

/// A key with its new value; `None` for a deletion. No value is written twice.
pub(crate) type Event = (String, Option<String>);

/// A call that has succeeded.
#[derive(Clone, Debug)]
pub(crate) struct Call {
    pub(crate) called: Nanos,
    pub(crate) returned: Nanos,
    pub(crate) revision: i64,
    /// It has made `event`. Otherwise it has read it.
    pub(crate) is_write: bool,
    pub(crate) event: Event,
}

/// What the clients have seen.
#[derive(Default)]
pub(crate) struct History {
    /// The events of the watcher in order, with their revisions.
    pub(crate) events: Vec<(i64, Event)>,
    /// The events of a watcher on the copy's own port.
    pub(crate) copied: Vec<(i64, Event)>,
    pub(crate) calls: Vec<Call>,
    /// On the slow way back: the revision of the last backup, and the one that its restore gets.
    pub(crate) bump: Option<(i64, i64)>,
}

impl History {
    /// The last revision that the watcher has got.
    pub(crate) fn watched(&self) -> i64 {
        self.bumped(self.events.last().map_or(1, |(revision, _)| *revision))
    }

    /// The highest revision with the same keys as this one.
    fn bumped(&self, revision: i64) -> i64 {
        match self.bump {
            Some((saved, restored)) if saved == revision => restored,
            Some(_) | None => revision,
        }
    }
}

/// The watcher must have reached the revision of each call.
pub(crate) fn check(history: &History) -> Result<(), Violation> {
    let broken = |guarantee, text| Err(Violation::new(guarantee, None, text));
    let (mut last, mut values) = (1, BTreeSet::new());
    let mut versions: BTreeMap<(&str, i64), &Option<String>> = BTreeMap::new();
    for (revision, (key, value)) in &history.events {
        let is_repeated = versions.insert((key, *revision), value).is_some()
            || value.as_ref().is_some_and(|value| !values.insert(value));
        if is_repeated {
            return broken(Guarantee::Unique, format!("{key}={value:?} at {revision} is repeated"));
        }
        if ![last, history.bumped(last) + 1].contains(revision) {
            return broken(Guarantee::Reliable, format!("revision {revision} follows {last}"));
        }
        last = *revision;
    }
    let last = history.watched();
    for (revision, (key, value)) in history.copied.iter().filter(|(at, _)| *at <= last) {
        if versions.get(&(key, *revision)) != Some(&value) {
            let text = format!("only the copy has {key}={value:?} at {revision}");
            return broken(Guarantee::ReplicasAgree, text);
        }
    }
    for call in &history.calls {
        let (key, value) = (&call.event.0[..], &call.event.1);
        let from = if call.is_write { call.revision } else { 0 };
        let found = versions.range((key, from)..=(key, call.revision)).next_back();
        if found.map_or(&None, |(_, value)| *value) != value || call.revision > last {
            let text = format!("{call:?}, but the history has {found:?}, and ends at {last}");
            return broken(Guarantee::Linearizability, text);
        }
        let is_later = |other: &&Call| other.revision + i64::from(call.is_write) > call.revision;
        let mut before = history.calls.iter().filter(|other| other.returned < call.called);
        if let Some(other) = before.find(is_later) {
            return broken(Guarantee::Linearizability, format!("{call:?} comes after {other:?}"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(events: &[(i64, &str)], calls: &[(i64, bool, &str)]) -> Option<Guarantee> {
        let event = |value: &str| ("k".to_string(), Some(value.to_string()));
        let call = |(at, &(revision, is_write, value)): (u64, &(i64, bool, &str))| Call {
            called: 2 * at,
            returned: 2 * at + 1,
            revision,
            is_write,
            event: event(value),
        };
        let events = events.iter().map(|(revision, value)| (*revision, event(value))).collect();
        let calls = (0..).zip(calls).map(call).collect();
        let history = History { events, calls, bump: None, copied: vec![(2, event("a"))] };
        check(&history).err().map(|violation| violation.guarantee)
    }

    #[test]
    fn lost_doubled_and_stale_data_is_found() {
        let events = [(2, "a"), (3, "b")];
        assert_eq!(verdict(&events, &[(2, true, "a"), (2, false, "a"), (3, true, "b")]), None);
        for calls in [[(2, true, "a"), (3, true, "c")], [(3, true, "b"), (2, false, "a")]] {
            assert_eq!(verdict(&events, &calls), Some(Guarantee::Linearizability));
        }
        assert_eq!(verdict(&[(2, "a"), (3, "a")], &[]), Some(Guarantee::Unique));
        assert_eq!(verdict(&[(2, "a"), (4, "b")], &[]), Some(Guarantee::Reliable));
        assert_eq!(verdict(&[(2, "b")], &[]), Some(Guarantee::ReplicasAgree));
    }
}
