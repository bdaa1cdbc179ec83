//! Compares the index with a sorted map.

use super::*;
use crate::mvcc::key_index::KeyRevision;
use proptest::prelude::*;
use std::collections::BTreeMap;

/// Keys with long common prefixes, keys with zero bytes, and one key that is a prefix of another.
fn key(number: u32) -> Bytes {
    let tail = number / 3;
    match number % 3 {
        0 => Bytes::from(format!("/registry/pods/{tail:05}")),
        1 => Bytes::from(format!("/registry/pods/{tail:05}\0")),
        _ => Bytes::from(tail.to_be_bytes().to_vec()),
    }
}

fn bounds(pair: &(Bound<Bytes>, Bound<Bytes>)) -> Bounds<'_> {
    (pair.0.as_ref().map(|key| key.as_ref()), pair.1.as_ref().map(|key| key.as_ref()))
}

#[derive(Clone, Debug)]
/// An operation on the index. Numbers stand for keys; see `key`.
enum Step {
    /// Inserts a key, or flips whether it is live.
    Toggle(u32),
    /// Toggles 200 consecutive numbers, starting at this one.
    Ascend(u32),
    /// Removes a run of keys, given its first number and its length.
    Remove(u32, u32),
    /// Queries a range; see `Harness::ask`.
    Ask(u32, u32, u8),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        20 => (0_u32..900).prop_map(Step::Toggle),
        2 => (0_u32..900).prop_map(Step::Ascend),
        2 => (0_u32..900, 1_u32..150).prop_map(|(from, count)| Step::Remove(from, count)),
        4 => (0_u32..900, 0_u32..900, 0_u8..18).prop_map(|(a, b, kind)| Step::Ask(a, b, kind)),
    ]
}

struct Harness {
    keys: Keys,
    index: Index,
    /// The ID of each key, and whether the key is live.
    model: BTreeMap<Bytes, (KeyId, bool)>,
}

impl Harness {
    /// Flips whether `key` is live. A new key is inserted, and is live if its ID is even.
    fn toggle(&mut self, key: Bytes) {
        match self.model.get_mut(&key) {
            Some((id, live)) => {
                *live = !*live;
                self.index.set_live(&self.keys, *id, *live);
            }
            None => {
                let mark = KeyRevision { main: 2, sub: 0, tombstone: false };
                let id = self.keys.add(&key, mark);
                let live = id.is_multiple_of(2);
                self.index.insert(&self.keys, id, live);
                self.model.insert(key, (id, live));
            }
        }
    }

    fn remove(&mut self, key: &Bytes) {
        if let Some((id, live)) = self.model.remove(key) {
            if live {
                self.index.set_live(&self.keys, id, false);
            }
            self.index.remove(&self.keys, id);
            self.keys.remove(id);
        }
    }

    /// Compares counts and visits between keys `a` and `b` with the model. `kind` (0 to 17) encodes
    /// the type of the lower bound, the type of the upper bound and the direction.
    fn ask(&self, a: u32, b: u32, kind: u8) {
        let bound = |key: Bytes, kind: u8| match kind {
            0 => Bound::Included(key),
            1 => Bound::Excluded(key),
            _ => Bound::Unbounded,
        };
        let low = key(a).min(key(b));
        let high = key(b).max(key(a));
        if low == high {
            return;
        }
        let pair = (bound(low, kind % 3), bound(high, kind / 3 % 3));
        let within: Vec<_> = self.model.range(pair.clone()).map(|(_, entry)| *entry).collect();
        let live = within.iter().filter(|entry| entry.1).count() as u64;
        assert_eq!(self.index.live_within(&self.keys, bounds(&pair)), live);
        let mut ids: Vec<_> = within.iter().map(|entry| entry.0).collect();
        let reverse = kind >= 9;
        if reverse {
            ids.reverse();
        }

        // Visits stop after 300 keys, which also tests stopping early.
        let visit = |walk| {
            let mut visited = Vec::new();
            self.index.visit(&self.keys, bounds(&pair), walk, &mut |id| {
                visited.push(id);
                visited.len() < 300
            });
            visited
        };
        ids.truncate(300);
        assert_eq!(visit(if reverse { Walk::Descending } else { Walk::Ascending }), ids);
        let living = within.iter().filter(|entry| entry.1).map(|entry| entry.0);
        assert_eq!(visit(Walk::Live), living.take(300).collect::<Vec<_>>());
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 64, failure_persistence: None, ..ProptestConfig::default()
    })]
    #[test]
    fn index_matches_sorted_map_model(steps in prop::collection::vec(step(), 1..300)) {
        let keys = Keys::default();
        let index = Index::default();
        let mut harness = Harness { keys, index, model: BTreeMap::new() };

        for step in &steps {
            match step {
                Step::Toggle(number) => harness.toggle(key(*number)),
                Step::Ascend(from) => (*from..*from + 200).for_each(|n| harness.toggle(key(n))),
                Step::Remove(from, count) => {
                    (*from..*from + *count).for_each(|n| harness.remove(&key(n)));
                }
                Step::Ask(a, b, kind) => harness.ask(*a, *b, *kind),
            }
            harness.index.assert_invariants(&harness.keys);
        }

        for (key, (id, _)) in &harness.model {
            prop_assert_eq!(harness.index.get(&harness.keys, key), Some(*id));
        }
        prop_assert_eq!(harness.index.get(&harness.keys, b"absent"), None);
    }
}

#[test]
fn ascending_keys_have_distinct_heads() {
    let mut keys = Keys::default();
    let mut index = Index::default();
    for number in 0..300 {
        let mark = KeyRevision { main: 2, sub: 0, tombstone: false };
        let id = keys.add(format!("/registry/pods/{number:05}").as_bytes(), mark);
        index.insert(&keys, id, true);
    }

    // The heads must skip the common prefix, or all of them would be "/registr".
    index.assert_invariants(&keys);
    let shared = index.leaves.iter().flatten().map(|leaf| leaf.prefix()).min();
    assert!(shared >= Some("/registry/pods/00".len()), "{shared:?}");
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 64, failure_persistence: None, ..ProptestConfig::default()
    })]
    #[test]
    fn cursor_operations_match_searches_from_the_root(
        stretches in prop::collection::vec((0_u32..900, 1_u32..150, any::<bool>()), 1..30),
    ) {
        let mut keys = Keys::default();
        let mut index = Index::default();
        let mut cursor = cursor::Cursor::default();

        for (from, count, live) in stretches {
            for number in from..from + count {
                let key = key(number);
                let found = index.get(&keys, &key);
                match index.find_near(&mut cursor, &keys, &key) {
                    Ok(id) => {
                        prop_assert_eq!(found, Some(id));
                        // Change the live counts now and then, which must not invalidate the
                        // cursor.
                        if number.is_multiple_of(7) {
                            let was = index.live();
                            let lives = index.live_within(&keys, (
                                Bound::Included(&key[..]), Bound::Included(&key[..]),
                            )) == 1;
                            index.set_live(&keys, id, !lives);
                            prop_assert_eq!(index.live() > was, !lives);
                        }
                    }
                    Err(slot) => {
                        prop_assert_eq!(found, None);
                        let mark = KeyRevision { main: 2, sub: 0, tombstone: !live };
                        let id = keys.add(&key, mark);
                        index.insert_near(&mut cursor, &keys, slot, id, live);
                        prop_assert_eq!(index.get(&keys, &key), Some(id));
                    }
                }
            }
            index.assert_invariants(&keys);
        }
    }
}

/// Keys in a scattered order, of which every third is deleted. A quarter of them differ only in
/// their number of trailing zeros, so that their heads always tie.
fn scattered_keys(count: u32) -> Harness {
    let mut keys = Keys::default();
    let mut model = BTreeMap::new();
    // 7919 is prime, so this visits each number once.
    for number in (0..count).map(|number| number * 7919 % count) {
        let key = if number % 4 == 0 { vec![0; 5 + number as usize].into() } else { key(number) };
        let live = number % 3 != 0;
        let id = keys.add(&key, KeyRevision { main: 2, sub: 0, tombstone: !live });
        model.insert(key, (id, live));
    }
    Harness { index: Index::build(&keys), keys, model }
}

#[test]
fn bulk_loaded_index_is_a_mutable_sorted_map() {
    // These include a last leaf with one key, and a last branch with one child.
    for count in [0, 1, 2, 56, 57, 900, 56 * 56, 56 * 56 + 1, 5000] {
        let mut harness = scattered_keys(count);
        harness.index.assert_invariants(&harness.keys);
        for (key, (id, _)) in &harness.model {
            assert_eq!(harness.index.get(&harness.keys, key), Some(*id));
        }
        (0..18).for_each(|kind| harness.ask(count / 3, count + 1, kind));

        (count / 2..count + 200).for_each(|number| harness.toggle(key(number)));
        harness.index.assert_invariants(&harness.keys);
        (0..18).for_each(|kind| harness.ask(count / 3, count + 1, kind));

        let all: Vec<Bytes> = harness.model.keys().cloned().collect();
        all.iter().rev().for_each(|key| harness.remove(key));
        harness.index.assert_invariants(&harness.keys);
        assert_eq!(harness.index.live(), 0);
    }
}
