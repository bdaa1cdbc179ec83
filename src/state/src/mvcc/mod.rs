//! The multi-version key-value store, without input or output of its own.
//!
//! Every write makes a version of a key at a revision. Earlier versions stay until a compaction. So
//! a reader at a revision sees the same state until that revision is compacted, whatever is written
//! meanwhile, and a watcher can be told what it missed.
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
//! A compaction at 5 gives up the columns before 5, so the read at 4 now fails. `a=1` and `b=7` are
//! removed. `a=2` stays, although it is older, because a read at 5 sees it. The tombstone stays for
//! that watcher, until the next compaction.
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
//! Begin with `store`, whose `Store` ties the other files together. It keeps the picture above both
//! ways: `log` has the records in the order of their revisions, and `index` has the keys in order,
//! each with its revisions (`key_index`). `txn`, `range`, `history` and `compact` are the main
//! operations. They work in bounded steps, and `pins` keep the versions that are being read.
//!
//! The semantics are those of etcd 3.5.30, to the revision and to the bit of HashKV.

mod branch;
pub(crate) mod change;
mod compact;
mod compare;
mod crc;
mod digest;
mod hash;
pub(crate) mod hash_cursor;
mod history;
mod index;
mod invariants;
mod key_index;
mod key_table;
mod leaf;
mod log;
mod memory;
mod numbers;
mod owned;
pub(crate) mod pins;
#[cfg(test)]
mod properties;
pub(crate) mod queue;
pub(crate) mod range;
mod recheck;
pub(crate) mod record;
#[cfg(test)]
mod reference_model;
pub(crate) mod response;
pub(crate) mod restore;
pub(crate) mod revision;
#[cfg(test)]
mod scripts;
mod sort;
pub(crate) mod store;
mod sums;
#[cfg(test)]
mod tests;
pub(crate) mod txn;
mod work;

pub use change::{Change, HistoryChunk, RangeResult};
pub use hash_cursor::{HashCursor, HashResult};
pub use memory::ResponseSize;
pub use range::{Creations, RangeCursor};
pub use recheck::Rechecked;
pub use record::{ColdValues, Location, Record, RecordRef, Swept, Value};
pub use response::{Operations, PendingResponse};
pub use restore::{BorrowedRecord, Restore, Restored};
pub use revision::{Revision, stored_key};
pub use store::{STATE_HASH_VERSION, Store};
pub use txn::{Transaction, Written};
