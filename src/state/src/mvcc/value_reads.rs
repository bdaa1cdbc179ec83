//! Reads the values of a response in the order in which they are stored.
//!
//! Data files hold values in revision order, in compressed blocks. If the keys were not written in
//! key order, reading their values in key order decompresses a whole block for each key. A response
//! therefore finds all of its keys first, and then reads the values by revision, which visits each
//! block once regardless of the cache size.

use crate::mvcc::change::ColdValue;
use crate::mvcc::log::Version;
use crate::mvcc::memory::ResponseSize;
use crate::mvcc::store::Store;
use crate::work::BYTES_PER_KEY;
use bytes::Bytes;
use detcd_env::Threshold;
use detcd_proto::Result;
use detcd_proto::mvccpb::KeyValue;
use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// The maximum number of values that are fetched from disk together.
const FETCHED_VALUES_MAX: Threshold = Threshold::new("value-reads/fetched-values-max", 256, 1);

/// A value to read. It is identified by its revision, because its location may change meanwhile.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ValueRead {
    main: i64,
    sub: u32,
    position: u32,
}

/// The values that have yet to be read. A heap sorts them incrementally, so that no step has to
/// sort a whole response.
#[derive(Clone, Debug, Default)]
pub(super) struct ValueReads(BinaryHeap<Reverse<ValueRead>>);

impl ValueReads {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The memory used by the list, in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.0.capacity() * size_of::<ValueRead>()
    }

    /// Adds the value of a revision. `read` returns it together with `position`.
    pub(super) fn push(&mut self, (main, sub): (i64, u32), position: usize) {
        let position = u32::try_from(position).expect("key count fits in u32");
        self.0.push(Reverse(ValueRead { main, sub, position }));
    }

    /// Forgets the values for whose position `keep` returns false.
    pub(super) fn retain(&mut self, mut keep: impl FnMut(usize) -> bool) {
        self.0.retain(|Reverse(read)| keep(read.position as usize));
    }

    /// Passes values to `each` until all are read or `budget` is spent. The caller must ensure that
    /// the sweep has not removed their records.
    ///
    /// # Errors
    /// `Unreadable` if the first value can't be read now. The following values are then requested
    /// too, so that they are fetched together. A later unreadable value only spends the budget,
    /// because a step that kept failing would have to read the whole response within one timeout.
    /// Also fails like `Store::record_found_earlier`.
    pub(super) fn read(
        &mut self,
        store: &Store,
        budget: &mut usize,
        mut each: impl FnMut(usize, &Version, Bytes),
    ) -> Result<()> {
        let mut outcome = Ok(());
        let mut unreadable = Vec::new();
        let mut is_first = true;
        while *budget > 0
            && unreadable.len() < FETCHED_VALUES_MAX.get()
            && let Some(Reverse(read)) = self.0.pop()
        {
            let record = match store.record_found_earlier(read.main, read.sub) {
                Ok(record) => record,
                Err(error) => {
                    unreadable.push(Reverse(read));
                    outcome = Err(error);
                    break;
                }
            };
            // One key for the lookup, and one for the block that may have to be decompressed.
            *budget = budget.saturating_sub(2 + record.value.len() / BYTES_PER_KEY);

            match store.value(&record.value) {
                Ok(value) => each(read.position as usize, record, value),
                Err(error) => {
                    unreadable.push(Reverse(read));
                    if is_first {
                        outcome = Err(error);
                    } else if outcome.is_ok() {
                        *budget = 0;
                    }
                }
            }
            is_first = false;
        }

        self.0.extend(unreadable);
        outcome
    }
}

/// The keys of a response. Their cold values are empty until `read_values` has returned true.
#[derive(Clone, Debug, Default)]
pub(super) struct FoundKeys {
    kvs: Vec<KeyValue>,
    unread: ValueReads,
    size: ResponseSize,
}

impl FoundKeys {
    /// The size of the keys and values, including the values that have yet to be read.
    pub(super) fn size(&self) -> ResponseSize {
        self.size
    }

    /// Whether all values have been read.
    pub(super) fn is_complete(&self) -> bool {
        self.unread.is_empty()
    }

    /// Adds a key. With `cold`, its value is empty and has yet to be read.
    pub(super) fn push(&mut self, kv: KeyValue, cold: Option<ColdValue>) {
        if let Some(ColdValue { sub, len }) = cold {
            self.unread.push((kv.mod_revision, sub), self.kvs.len());
            self.size.bytes += len as usize;
        }
        self.size += ResponseSize::of(std::slice::from_ref(&kv));
        self.kvs.push(kv);
    }

    /// Reads cold values, and returns true once all are read. See `ValueReads::read`.
    pub(super) fn read_values(&mut self, store: &Store, budget: &mut usize) -> Result<bool> {
        self.unread.read(store, budget, |position, _, value| self.kvs[position].value = value)?;
        Ok(self.is_complete())
    }

    /// Removes and returns all keys.
    pub(super) fn take(&mut self) -> Vec<KeyValue> {
        assert!(self.is_complete(), "{} values were not read", self.unread.0.len());
        std::mem::take(self).kvs
    }
}
