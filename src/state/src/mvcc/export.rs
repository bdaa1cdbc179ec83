//! `Export`: reads a store's records in chunks, for checkpoints, backups and repair.

use crate::mvcc::log::Version;
use crate::mvcc::record::{Record, RecordRef};
use crate::mvcc::record_meta::RecordMeta;
use crate::mvcc::revision::Revision;
use crate::mvcc::scan::Scan;
use crate::mvcc::store::Store;
use bytes::Bytes;

/// An export of the records that a store had at one revision, which `Restore` can load again.
///
/// Writes may continue between chunks, but the caller must block the sweep until it has read all
/// chunks.
#[derive(Debug)]
pub struct Export {
    scan: Scan,
    /// Records that a compaction at this revision discards are left out.
    compacted: i64,
    keeps_all_tombstones: bool,
}

impl Export {
    /// Exports the records from `from` to the end of revision `up_to` that a compaction at
    /// `compacted` keeps.
    pub fn new(from: Revision, up_to: i64, compacted: i64) -> Export {
        Export { scan: Scan::between(from, up_to), compacted, keeps_all_tombstones: false }
    }

    /// Also exports compacted tombstones. Older data files may still contain the deleted versions,
    /// which a restore would resurrect without these tombstones.
    pub fn keep_all_tombstones(&mut self) {
        self.keeps_all_tombstones = true;
    }

    /// The revision at which the next chunk begins, or `None` if the export is complete.
    pub fn position(&self) -> Option<Revision> {
        self.scan.position()
    }

    /// Visits up to `max_records` more records, and copies those that belong to the export. A chunk
    /// may be empty although more follow.
    pub fn next_chunk(&mut self, store: &Store, max_records: usize) -> Vec<Record> {
        let mut records = Vec::new();
        self.step(store, max_records, |record| records.push(copy_record(store, record)));
        records
    }

    /// Like `next_chunk`, but passes the records to `each` by reference.
    pub fn visit_chunk(
        &mut self,
        store: &Store,
        max_records: usize,
        mut each: impl FnMut(RecordRef),
    ) {
        self.step(store, max_records, |record| {
            let RecordMeta { create_revision, version, lease } = store.log.meta(record);
            each(RecordRef {
                revision: record.revision(),
                tombstone: record.tombstone(),
                key: store.keys.key(record.key),
                create_revision,
                version,
                lease,
                value: &record.value,
            });
        });
    }

    fn step(&mut self, store: &Store, max_records: usize, mut each: impl FnMut(&Version)) {
        self.scan.step(store, max_records, |record| {
            let is_kept_tombstone = self.keeps_all_tombstones && record.tombstone();
            if is_kept_tombstone || store.survives_at(record, self.compacted) {
                each(record);
            }
        });
    }
}

impl Store {
    /// Iterates over the uncompacted records in revision order, starting at `from`.
    pub fn records(&self, from: Revision) -> impl Iterator<Item = Record> + '_ {
        let sub = from.clamped_sub();
        // A write that is under way has records of the next revision.
        let written =
            self.log.from(from.main, sub).take_while(|record| record.main <= self.revision);
        let alive = written.filter(|record| self.survives_compaction(record));
        alive.map(|record| copy_record(self, record))
    }

    /// Iterates over the live keys that have a lease ID, with that ID. This visits every record.
    pub(crate) fn leased_keys(&self) -> impl Iterator<Item = (Bytes, i64)> + '_ {
        self.log.from(0, 0).filter_map(|record| {
            let lease = self.log.meta(record).lease;
            if lease == 0 || !self.is_newest_at(record, self.revision) {
                return None;
            }
            Some((self.keys.bytes(record.key), lease))
        })
    }
}

fn copy_record(store: &Store, record: &Version) -> Record {
    let RecordMeta { create_revision, version, lease } = store.log.meta(record);
    Record {
        revision: record.revision(),
        tombstone: record.tombstone(),
        key: store.keys.bytes(record.key),
        create_revision,
        version,
        lease,
        value: record.value.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::scan::STEP_BYTES;
    use detcd_proto::etcdserverpb::PutRequest;

    #[test]
    fn scan_step_is_bounded_even_if_all_records_are_compacted() {
        let mut store = Store::new();
        let mut put = |value: &[u8]| {
            let value = Bytes::copy_from_slice(value);
            let request = PutRequest { key: "a".into(), value, ..Default::default() };
            store.put(&request, &|_| true).expect("a put without a lease");
        };
        (0..500).for_each(|_| put(b"old"));
        (0..2).for_each(|_| put(&vec![7; STEP_BYTES.get()]));
        let mut found = Vec::new();
        let mut export = Export::new(Revision::default(), store.revision(), store.revision());
        let mut steps = 0;

        while export.position().is_some() {
            store.take_work();
            let records = export.next_chunk(&store, 100);
            assert!(store.take_work() < 500, "it looked at too many records");
            found.extend(records.into_iter().map(|record| record.revision.main));
            steps += 1;
        }

        // Five steps of a hundred records, and one for each of the large values.
        assert_eq!((found, steps), (vec![store.revision()], 7));
    }
}
