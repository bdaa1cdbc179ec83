//! A leaf of the index: up to 64 keys in order, with a bitmap of those that are not deleted.

use crate::mvcc::key_index::{KeyId, Keys};
use std::cmp::Ordering;

pub(super) const LEAF_KEYS: usize = 64;

/// The head of a key: its eight bytes after the first `skip`, as a big-endian number. For keys that
/// share their first `skip` bytes, different heads compare like the keys themselves.
pub(super) fn head(key: &[u8], skip: usize) -> u64 {
    let rest = key.get(skip..).unwrap_or_default();
    match rest.first_chunk::<8>() {
        Some(chunk) => u64::from_be_bytes(*chunk),
        None => {
            let mut chunk = [0; 8];
            chunk[..rest.len()].copy_from_slice(rest);
            u64::from_be_bytes(chunk)
        }
    }
}

/// The length of the common prefix of two keys.
pub(super) fn shared_prefix(left: &[u8], right: &[u8]) -> usize {
    left.iter().zip(right).take_while(|(left, right)| left == right).count()
}

/// Whether `key` sorts before, after or among the keys that begin with `prefix`.
pub(super) fn compare_to_prefix(key: &[u8], prefix: &[u8]) -> Ordering {
    key[..key.len().min(prefix.len())].cmp(prefix)
}

/// The ids of a leaf's keys, in key order. Eight bytes of each key (its *head*) are kept here, so
/// that most comparisons need not read the key itself.
///
/// Invariants: `heads[i]` is the head of key i after `prefix` bytes, which all keys share; bit i of
/// `live` says whether key i lives; bits from `len` on are zero.
#[derive(Debug)]
pub(super) struct Leaf {
    len: usize,
    prefix: usize,
    live: u64,
    heads: [u64; LEAF_KEYS],
    ids: [KeyId; LEAF_KEYS],
}

impl Leaf {
    pub(super) fn new() -> Box<Leaf> {
        Box::new(Leaf { len: 0, prefix: 0, live: 0, heads: [0; LEAF_KEYS], ids: [0; LEAF_KEYS] })
    }

    /// Builds a leaf from keys that are in ascending order and fit in one leaf. Each key's newest
    /// record determines whether it is live.
    pub(super) fn from_sorted(keys: &Keys, ids: impl Iterator<Item = KeyId>) -> Box<Leaf> {
        let mut leaf = Leaf::new();
        for (slot, id) in ids.enumerate() {
            leaf.ids[slot] = id;
            leaf.live |= u64::from(!keys.entry(id).newest().tombstone) << slot;
            leaf.len += 1;
        }
        leaf.rebuild_heads(keys);
        leaf
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn ids(&self) -> &[KeyId] {
        &self.ids[..self.len]
    }

    pub(super) fn live(&self) -> u64 {
        u64::from(self.live.count_ones())
    }

    pub(super) fn is_live(&self, slot: usize) -> bool {
        self.live >> slot & 1 == 1
    }

    /// The number of live keys among the first `count`.
    pub(super) fn live_among(&self, count: usize) -> u64 {
        u64::from((self.live & low_bits(count)).count_ones())
    }

    /// The position of `key`, or the position where it would be inserted.
    pub(super) fn search(&self, keys: &Keys, key: &[u8]) -> Result<usize, usize> {
        let heads = &self.heads[..self.len];
        let key_head = head(key, self.prefix);
        let first = heads.partition_point(|&head| head < key_head);
        let equal = heads[first..].iter().take_while(|&&head| head == key_head).count();

        // If the key is here, it has this head. Keys with the same head are compared in full.
        let mut slot = first;
        for &id in &self.ids[first..first + equal] {
            match keys.key(id).cmp(key) {
                Ordering::Less => slot += 1,
                Ordering::Equal => return Ok(slot),
                Ordering::Greater => break,
            }
        }

        // Heads leave out the shared prefix, so `slot` is right only if `key` has that prefix.
        if self.len == 0 || self.prefix == 0 {
            return Err(slot);
        }
        match compare_to_prefix(key, &keys.key(self.ids[0])[..self.prefix]) {
            Ordering::Less => Err(0),
            Ordering::Equal => Err(slot),
            Ordering::Greater => Err(self.len),
        }
    }

    /// The number of keys below `key`, or with `inclusive` the number up to and including it.
    pub(super) fn rank(&self, keys: &Keys, key: &[u8], inclusive: bool) -> usize {
        match self.search(keys, key) {
            Ok(slot) if inclusive => slot + 1,
            Ok(slot) | Err(slot) => slot,
        }
    }

    /// Recomputes the common prefix and the heads. The keys are sorted, so the prefix depends only
    /// on the first and last key.
    fn rebuild_heads(&mut self, keys: &Keys) {
        let Some((first, last)) = self.ids().first().zip(self.ids().last()) else { return };
        self.prefix = shared_prefix(keys.key(*first), keys.key(*last));
        for slot in 0..self.len {
            self.heads[slot] = head(keys.key(self.ids[slot]), self.prefix);
        }
    }

    /// Inserts a key at a position. The leaf must have space.
    pub(super) fn insert(&mut self, keys: &Keys, slot: usize, id: KeyId, live: bool) {
        assert!(self.len < LEAF_KEYS && slot <= self.len, "no space at {slot} of {}", self.len);

        // Shift the later keys, and their bits in `live`, up by one.
        self.heads.copy_within(slot..self.len, slot + 1);
        self.ids.copy_within(slot..self.len, slot + 1);
        let low = low_bits(slot);
        self.live = (self.live & low) | (self.live & !low) << 1 | u64::from(live) << slot;
        self.ids[slot] = id;
        self.len += 1;

        // The new key may shorten the common prefix. Insertions only ever shrink the prefix, so the
        // first key must initialize it to that key's full length.
        let key = keys.key(id);
        let other_slot = if slot == 0 && self.len > 1 { 1 } else { 0 };
        let other = keys.key(self.ids[other_slot]);
        if self.len == 1 || shared_prefix(key, other) < self.prefix {
            self.rebuild_heads(keys);
        } else {
            self.heads[slot] = head(key, self.prefix);
        }
    }

    pub(super) fn remove(&mut self, slot: usize) {
        assert!(slot < self.len, "no key at {slot} of {}", self.len);

        // Shift the later keys, and their bits in `live`, down by one.
        self.heads.copy_within(slot + 1..self.len, slot);
        self.ids.copy_within(slot + 1..self.len, slot);
        let low = low_bits(slot);
        self.live = (self.live & low) | (self.live >> 1 & !low);
        self.len -= 1;
    }

    pub(super) fn set_live(&mut self, slot: usize, live: bool) {
        let bit = 1 << slot;
        assert!((self.live & bit != 0) != live, "liveness of key {slot} must change");
        self.live ^= bit;
    }

    /// Moves the keys from `slot` on into a new leaf.
    pub(super) fn split(&mut self, keys: &Keys, slot: usize) -> Box<Leaf> {
        let mut right = Leaf::new();
        right.len = self.len - slot;
        right.ids[..right.len].copy_from_slice(&self.ids[slot..self.len]);
        // Shifting by 64 would overflow. In that case the new leaf is empty.
        if slot < LEAF_KEYS {
            right.live = self.live >> slot;
        }

        self.len = slot;
        self.live &= low_bits(slot);
        self.rebuild_heads(keys);
        right.rebuild_heads(keys);
        right
    }

    /// Appends the keys of the next leaf.
    pub(super) fn append(&mut self, keys: &Keys, right: &Leaf) {
        let len = self.len + right.len;
        assert!(len <= LEAF_KEYS, "{} and {} keys in one leaf", self.len, right.len);
        self.ids[self.len..len].copy_from_slice(right.ids());
        // Shifting by 64 would overflow. In that case `right` is empty.
        if self.len < LEAF_KEYS {
            self.live |= right.live << self.len;
        }
        self.len = len;
        self.rebuild_heads(keys);
    }

    /// The number of leading bytes that all keys share and the heads leave out.
    #[cfg(test)]
    pub(super) fn prefix(&self) -> usize {
        self.prefix
    }

    /// Checks the order and the heads of the keys.
    pub(super) fn assert_invariants(&self, keys: &Keys) {
        assert!(self.ids().is_sorted_by(|a, b| keys.key(*a) < keys.key(*b)));
        assert_eq!(self.live & !low_bits(self.len), 0);
        for (slot, id) in self.ids().iter().enumerate() {
            assert_eq!(self.heads[slot], head(keys.key(*id), self.prefix));
            assert!(shared_prefix(keys.key(*id), keys.key(self.ids[0])) >= self.prefix);
        }
    }
}

/// A mask of the lowest `count` bits.
fn low_bits(count: usize) -> u64 {
    if count >= 64 { u64::MAX } else { (1 << count) - 1 }
}
