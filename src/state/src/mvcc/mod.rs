//! The sans-I/O multi-version (MVCC) key-value store.
//!
//! Every write creates a new version of a key at a revision, and older versions are retained until
//! compaction. Readers therefore get a consistent snapshot despite concurrent writes, and watchers
//! can replay the changes they missed.
//!
//! For example, five writes to two keys. An empty store has revision 1.
//!
//! ```text
//! revision      2          3          4          5          6
//! write      put a=1    put b=7    put a=2    delete b   put a=3
//!
//! key a         1 ------------------- 2 ------------------- 3 ------>
//! key b                    7 ------------------- x (a tombstone)
//!                                     ^          ^
//!               a read at 4 sees a=2, b=7        a compaction at 5
//! ```
//!
//! A read looks down one column: at revision 4 it finds `a=2` and `b=7`, and at 6 only `a=3`. A
//! watcher goes along the row of writes: from revision 5 on, it gets `delete b` and `put a=3`.
//!
//! A compaction at 5 discards the columns before 5, so the read at 4 now fails. It removes `a=1`
//! and `b=7`, but keeps `a=2`, which is still visible at 5. The tombstone is kept for the watcher
//! until the next compaction.
//!
//! Some terms are used throughout:
//! - A *record* is one put or delete (a tombstone). Its revision is `(main, sub)`: the transaction,
//!   and the change within it.
//! - A key is *live* if its newest record is a put.
//! - A compaction *kills* the records that no reader can see any more. The *sweep* removes them
//!   from memory afterwards.
//! - A value is *resident* if it is in memory, and *cold* if it is on disk only.
//! - A *budget* is the number of keys that a call may visit before it must let other tasks run.
//!
//! Start reading at `store`. Its `Store` indexes the diagram along both axes: `log` holds records
//! in revision order, and `index` holds sorted keys, each with its revisions (`key_index`). The
//! main operations are `txn`, `range`, `history` and `compact`. They run in bounded steps, while
//! `pins` protect the versions being read.
//!
//! Work that spans all records has a type of its own: `Export` reads the records for a checkpoint
//! or a backup, `Restore` builds a store from them, `HashCursor` computes etcd's HashKV, and
//! `Recheck` detects memory corruption. `Totals` maintains the quota usage and the state hash.
//!
//! The semantics match etcd's, including revision numbers and HashKV results, apart from the
//! differences in `docs/reference/compatibility.md`.

mod branch;
pub(crate) mod change;
mod compact;
mod compare;
mod count;
mod crc;
mod digest;
pub(crate) mod events;
mod export;
pub mod fault_injection;
mod hash;
pub(crate) mod hash_cursor;
mod history;
mod index;
mod invariants;
pub(crate) mod jumps;
mod key_index;
mod key_table;
mod leaf;
mod log;
mod memory;
mod next_pages;
mod owned;
pub(crate) mod pins;
#[cfg(test)]
mod properties;
pub(crate) mod queue;
pub(crate) mod range;
mod recheck;
pub(crate) mod record;
mod record_meta;
#[cfg(test)]
mod reference_model;
pub(crate) mod response;
pub(crate) mod restore;
pub(crate) mod revision;
mod scan;
#[cfg(test)]
mod scripts;
mod sort;
pub(crate) mod store;
mod sums;
#[cfg(test)]
mod tests;
mod totals;
pub(crate) mod txn;
mod value_reads;
mod values;
#[cfg(test)]
mod work_tests;

pub use change::{Change, ColdValue, HistoryChunk, RangeResult};
pub use export::Export;
pub use hash_cursor::{HashCursor, HashResult};
pub use history::{HistoryQuery, Selection};
pub use jumps::{Jump, JumpFinder, Jumps, revision_at};
pub use memory::ResponseSize;
pub use range::{CreationOrder, RangeCursor};
pub use recheck::Recheck;
pub use record::{ColdValues, Location, Record, RecordRef, Swept, Value};
pub use response::{Operations, PendingResponse};
pub use restore::{BorrowedRecord, Restore, Restored};
pub use revision::{Revision, stored_key};
pub use scan::Scan;
pub use store::{STATE_HASH_VERSION, Store};
pub use txn::{Transaction, Written};
