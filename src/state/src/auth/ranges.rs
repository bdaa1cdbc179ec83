//! A union of key ranges, specified using the API's `key` and `range_end` convention.

use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};

/// A union of key ranges.
///
/// Maps the start of each range to its exclusive end, or to `None` if it is unbounded.
///
/// Invariant: no two ranges overlap or touch, so a query takes a single map lookup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Ranges(BTreeMap<Bytes, Option<Bytes>>);

impl Ranges {
    /// Adds a range. As in the API, an empty `range_end` means a single key and `"\0"` means no
    /// upper bound. A range that ends before it starts is empty.
    pub(crate) fn insert(&mut self, key: &Bytes, range_end: &Bytes) {
        match &range_end[..] {
            [] => self.add(key.clone(), Some(successor(key))),
            [0] => self.add(key.clone(), None),
            end if end > &key[..] => self.add(key.clone(), Some(range_end.clone())),
            _ => {}
        }
    }

    /// Adds `begin..end`, and merges it with the ranges that it overlaps or touches.
    fn add(&mut self, mut begin: Bytes, mut end: Option<Bytes>) {
        // Extend the new range to the left if the range before it reaches it.
        if let Some((before, before_end)) = self.0.range(..=begin.clone()).next_back()
            && before_end.as_ref().is_none_or(|before_end| *before_end >= begin)
        {
            begin = before.clone();
        }

        // Absorb every range that begins within the new one.
        while let Some((next, next_end)) = self.0.range(begin.clone()..).next() {
            if end.as_ref().is_some_and(|end| next > end) {
                break;
            }
            let next = next.clone();
            end = match (end, next_end.clone()) {
                (Some(one), Some(other)) => Some(one.max(other)),
                _ => None,
            };
            self.0.remove(&next);
        }

        debug_assert!(self.is_separate(&begin, end.as_ref()), "{begin:?}..{end:?} touches a range");
        self.0.insert(begin, end);
    }

    /// Whether `begin..end` neither overlaps nor touches any range in the union.
    fn is_separate(&self, begin: &[u8], end: Option<&Bytes>) -> bool {
        let up_to_end = (Unbounded, end.map_or(Unbounded, Included));
        match self.0.range::<Bytes, _>(up_to_end).next_back() {
            None => true,
            Some((_, last_end)) => last_end.as_ref().is_some_and(|last_end| &last_end[..] < begin),
        }
    }

    pub(crate) fn union(&mut self, other: Ranges) {
        for (begin, end) in other.0 {
            self.add(begin, end);
        }
    }

    /// The number of disjoint ranges.
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.end_after(key).is_some()
    }

    /// The end of the range that contains `key`, if there is one.
    pub(crate) fn end_after(&self, key: &[u8]) -> Option<End<'_>> {
        match self.0.range::<[u8], _>((Unbounded, Included(key))).next_back()? {
            (_, None) => Some(End::Open),
            (_, Some(end)) if key < &end[..] => Some(End::Before(end)),
            (_, Some(_)) => None,
        }
    }
}

/// The end of a range. An open end sorts after all others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum End<'a> {
    Before(&'a [u8]),
    Open,
}

/// Returns the end of a permitted range that contains the key, or `None` if there is none. Unlike
/// in `Ranges`, another permitted range may touch or overlap that one.
pub(crate) type PermittedRangeLookup<'a, 'ranges> = &'a dyn Fn(&[u8]) -> Option<End<'ranges>>;

/// Whether all keys of a range are permitted. `range_end` is as for `Ranges::insert`. An empty
/// range is covered if `key` is.
pub(crate) fn covers(permitted: PermittedRangeLookup, key: &[u8], range_end: &[u8]) -> bool {
    let mut from = key;
    // Hop from the end of one permitted range into the next, until a gap or `range_end`.
    loop {
        match permitted(from) {
            None => return false,
            Some(End::Open) => return true,
            // An empty `range_end` (a single key) sorts before any `end`, so it succeeds here too.
            Some(End::Before(end)) if range_end != [0] && range_end <= end => return true,
            Some(End::Before(end)) => from = end,
        }
    }
}

/// Whether every key of a set is permitted. `first_from` returns the set's first key at or after
/// its argument.
///
/// Only one key per range is examined, regardless of the size of the set.
pub(crate) fn contains_all<'a>(
    permitted: PermittedRangeLookup,
    first_from: impl Fn(&[u8]) -> Option<&'a Bytes>,
) -> bool {
    let mut next = first_from(&[]);
    while let Some(key) = next {
        match permitted(key) {
            None => return false,
            Some(End::Open) => return true,
            Some(End::Before(end)) => next = first_from(end),
        }
    }
    true
}

/// The first key after `key`.
fn successor(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::cell::Cell;
    use std::collections::BTreeSet;

    fn bytes(text: &str) -> Bytes {
        Bytes::copy_from_slice(text.as_bytes())
    }

    impl Ranges {
        fn covers(&self, key: &[u8], range_end: &[u8]) -> bool {
            covers(&|key| self.end_after(key), key, range_end)
        }

        fn contains_all<'a>(&self, first_from: impl Fn(&[u8]) -> Option<&'a Bytes>) -> bool {
            contains_all(&|key| self.end_after(key), first_from)
        }
    }

    fn first_from<'a>(keys: &'a BTreeSet<Bytes>, from: &[u8]) -> Option<&'a Bytes> {
        keys.range::<[u8], _>((Included(from), Unbounded)).next()
    }

    #[test]
    fn contains_all_does_one_lookup_per_range() {
        let mut ranges = Ranges::default();
        ranges.insert(&bytes("a/"), &bytes("a0"));
        ranges.insert(&bytes("b/"), &bytes("b0"));
        let names = (0..1_000).flat_map(|number| [format!("a/{number}"), format!("b/{number}")]);
        let keys: BTreeSet<Bytes> = names.map(Bytes::from).collect();

        let lookups = Cell::new(0);
        let contains_all = ranges.contains_all(|from| {
            lookups.set(lookups.get() + 1);
            first_from(&keys, from)
        });

        assert!(contains_all);
        assert_eq!(lookups.get(), 3, "one in each range, and one after the last");
    }

    #[test]
    fn single_key_permission_does_not_cover_a_range() {
        let mut ranges = Ranges::default();
        ranges.insert(&bytes("a"), &Bytes::new());
        assert!(ranges.covers(b"a", b""));
        assert!(!ranges.covers(b"a", b"b") && !ranges.covers(b"a", &[0]));
    }

    #[test]
    fn adjacent_ranges_cover_their_union() {
        let mut ranges = Ranges::default();
        ranges.insert(&bytes("b"), &bytes("c"));
        ranges.insert(&bytes("c"), &bytes("d"));
        assert!(ranges.covers(b"b", b"d"));
        assert!(!ranges.covers(b"b", b"da"));
        ranges.insert(&bytes("d"), &Bytes::from_static(&[0]));
        assert!(ranges.covers(b"b", &[0]) && ranges.covers(b"z", b""));
    }

    proptest! {
        /// The model checks every range in turn.
        #[test]
        fn merged_ranges_match_linear_scan(
            ranges in prop::collection::vec(("[a-e]{1,2}", "[a-e]{0,2}|\0"), 0..12),
            probe in "[a-e]{1,3}",
        ) {
            let mut merged = Ranges::default();
            for (begin, end) in &ranges {
                merged.insert(&bytes(begin), &bytes(end));
            }
            let model = ranges.iter().any(|(begin, end)| {
                match end.as_str() {
                    "" => *begin == probe,
                    "\0" => *begin <= probe,
                    end => *begin <= probe && probe.as_str() < end,
                }
            });
            prop_assert_eq!(merged.contains(probe.as_bytes()), model);

            let list: Vec<_> = merged.0.iter().collect();
            for pair in list.windows(2) {
                let end = pair[0].1.as_ref().expect("only the last range has no end");
                prop_assert!(end < pair[1].0, "{:?} and {:?} touch", pair[0], pair[1]);
            }
        }

        #[test]
        fn contains_all_matches_per_key_checks(
            granted in prop::collection::vec(("[a-c]{1,2}", "[a-d]{0,2}|\0"), 0..6),
            keys in prop::collection::vec("[a-c]{1,2}\0?", 0..5),
        ) {
            let mut ranges = Ranges::default();
            for (begin, end) in &granted {
                ranges.insert(&bytes(begin), &bytes(end));
            }
            let keys: BTreeSet<Bytes> = keys.into_iter().map(Bytes::from).collect();

            let expected = keys.iter().all(|key| ranges.contains(key));
            prop_assert_eq!(ranges.contains_all(|from| first_from(&keys, from)), expected);
        }

        #[test]
        fn separate_ranges_cover_the_same_as_their_union(
            granted in prop::collection::vec(("[a-d]{1,2}", "[a-d]{0,2}|\0"), 0..6),
            key in "[a-d]{1,2}", end in "[a-d]{0,2}|\0",
        ) {
            let mut union = Ranges::default();
            let mut parts = Vec::new();
            for (begin, end) in &granted {
                let mut part = Ranges::default();
                part.insert(&bytes(begin), &bytes(end));
                union.union(part.clone());
                parts.push(part);
            }

            let permitted = |key: &[u8]| parts.iter().find_map(|part| part.end_after(key));
            let is_covered = covers(&permitted, key.as_bytes(), end.as_bytes());
            prop_assert_eq!(is_covered, union.covers(key.as_bytes(), end.as_bytes()));
        }

        /// A model with all keys of up to two letters.
        #[test]
        fn a_covered_range_has_no_key_outside_of_the_union(
            granted in prop::collection::vec(("[a-d]{1,2}", "[a-d]{0,2}|\0"), 0..5),
            key in "[a-d]{1,2}", end in "[a-d]{0,2}|\0",
        ) {
            let union = |ranges: &[(String, String)]| {
                let mut union = Ranges::default();
                ranges.iter().for_each(|(key, end)| union.insert(&bytes(key), &bytes(end)));
                union
            };
            let all = union(&granted);
            let asked = union(&[(key.clone(), end.clone())]);
            let covers = all.covers(key.as_bytes(), end.as_bytes());

            for first in b'a'..=b'e' {
                for other in [vec![first], vec![first, b'a'], vec![first, b'd'], vec![first, 0]] {
                    let is_outside = asked.contains(&other) && !all.contains(&other);
                    prop_assert!(!covers || !is_outside, "{:?}", other);
                }
            }
        }
    }
}
