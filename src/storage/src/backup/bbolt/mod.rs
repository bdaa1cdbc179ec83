//! Reads and writes bbolt files. bbolt is the B+tree in which etcd stores its state and its
//! backups.
//!
//! A file is a sequence of pages. Pages 0 and 1 are meta pages, and the valid one with the higher
//! transaction ID is current. It points to the root bucket, whose items are the other buckets. A
//! bucket is a tree of branch and leaf pages, but a small bucket is stored inline in its item.
//!
//! ```text
//! page      id u64 | flags u16 | items u16 | overflow pages u32 | item headers | keys and values
//! meta      magic u32 | version u32 | page size u32 | flags u32 | root page u64 | sequence u64 |
//!           freelist page u64 | pages u64 | transaction u64 | FNV-1a-64 of all before
//! leaf      an item: flags u32 (1: a bucket) | position u32 | length of key, of value 2 x u32
//! branch    an item: position u32 | length of key u32 | page u64
//! bucket    its value: root page u64 (0: inline, a page follows) | sequence u64
//! ```
//!
//! All numbers are little-endian. A position is relative to the header of its item. Data pages have
//! no checksum, so a reader checks everything else: that pages are within the file and used only
//! once, that items are within their page, and that keys ascend.

pub(crate) mod reader;
pub(crate) mod writer;

use std::io;

/// The page size for writing. A reader uses the page size in the meta page.
pub(crate) const PAGE_BYTES: usize = 4096;
const MAGIC: u32 = 0xed0c_daed;
const VERSION: u32 = 2;
const PAGE_HEADER_BYTES: usize = 16;
const META_BYTES: usize = 64;
/// The size of an item header in both leaf and branch pages.
const ITEM_BYTES: usize = 16;
/// The size of the header at the beginning of a bucket's value.
const BUCKET_BYTES: usize = 16;
const BRANCH: u16 = 0x01;
const LEAF: u16 = 0x02;
const META: u16 = 0x04;
/// Marks an item in a leaf as a bucket.
const IS_BUCKET: u32 = 0x01;
/// The freelist page ID that means "no freelist". A program that writes to such a file must scan
/// for free pages.
const NO_FREELIST: u64 = u64::MAX;

/// Why a file can't be read as a database.
#[derive(Debug, thiserror::Error)]
pub enum BboltError {
    /// Reading failed.
    #[error("read failed: {0}")]
    Io(io::Error),
    /// The file is not in bbolt format or has an unknown version.
    #[error("not an etcd database: {0}")]
    Foreign(MetaError),
    /// The file is shorter than its meta page specifies.
    #[error("file is truncated: found {bytes} of {declared_bytes} bytes")]
    Truncated {
        /// The actual size in bytes.
        bytes: u64,
        /// The size in bytes according to the meta page.
        declared_bytes: u64,
    },
    /// A page is invalid.
    #[error("page {page} is corrupt: {detail}")]
    Corrupt {
        /// The zero-based page number.
        page: u64,
        /// The failed check, for the operator.
        detail: String,
    },
}

impl BboltError {
    fn corrupt(page: u64, detail: impl Into<String>) -> BboltError {
        BboltError::Corrupt { page, detail: detail.into() }
    }
}

impl From<io::Error> for BboltError {
    fn from(error: io::Error) -> BboltError {
        BboltError::Io(error)
    }
}

/// Why a meta page is invalid.
#[derive(Debug, thiserror::Error)]
pub enum MetaError {
    /// The file is empty.
    #[error("the file is empty")]
    EmptyFile,
    /// The file ends within the meta page.
    #[error("file is too short for a meta page")]
    TooShort,
    /// The page lacks bbolt's magic number.
    #[error("invalid magic number {found:#x}, expected {:#x}", MAGIC)]
    Magic {
        /// The value found instead.
        found: u32,
    },
    /// The file uses an unsupported bbolt format version.
    #[error("unsupported version {found}, expected {}", VERSION)]
    Version {
        /// The version in the page.
        found: u32,
    },
    /// The page was torn or corrupted.
    #[error("meta page checksum mismatch")]
    Checksum,
    /// This page size, in bytes, is out of range.
    #[error("invalid page size {0}")]
    PageSize(u64),
    /// This number of pages is out of range.
    #[error("invalid page count {0}")]
    PageCount(u64),
}

/// 64-bit FNV-1a, the meta page checksum.
fn fnv1a(bytes: &[u8]) -> u64 {
    const OFFSET: u64 = 0xcbf2_9ce4_8422_2325;
    const PRIME: u64 = 0x0000_0100_0000_01b3;
    bytes.iter().fold(OFFSET, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(PRIME))
}

fn u16_at(bytes: &[u8], at: usize) -> u16 {
    u16::from_le_bytes(bytes[at..at + 2].try_into().expect("two bytes"))
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

#[cfg(test)]
mod properties;

pub use writer::{Payload, Plan, Writer};
