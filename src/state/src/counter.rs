//! The bound for counters that are read from files: revisions, versions, log indexes, terms and
//! sequence numbers.
//!
//! A checksum shows that a file is as it was written, but not that detcd wrote it. A revision of
//! `i64::MAX` in a backup would overflow at the first put. So decoders refuse such a number, and
//! all other code can add to a counter, or subtract two, without a check.

/// The highest value of a counter in a file. It leaves 2^60 to spare in an `i64`.
pub const COUNTER_MAX: i64 = 7 << 60;

/// Whether a number is within `0..=COUNTER_MAX`.
pub fn is_counter(number: impl TryInto<i64>) -> bool {
    number.try_into().is_ok_and(|number| (0..=COUNTER_MAX).contains(&number))
}

/// Whether a number can be the position of a change within its revision. Memory has 32 bits for
/// that, and a compaction steps beyond the last one.
pub fn is_sub_revision(number: i64) -> bool {
    (0..i64::from(u32::MAX)).contains(&number)
}
