//! The bound for counters that are read from files: revisions, versions, log indexes, terms and
//! sequence numbers.
//!
//! A checksum proves that a file is intact, but not that detcd wrote it. For example, a revision of
//! `i64::MAX` in a backup would overflow on the first put. Decoders reject such values, so that all
//! other code can add to and subtract counters without overflow checks.

/// The maximum value of a counter in a file. Leaves 2^60 of headroom in an `i64`.
pub const COUNTER_MAX: i64 = 7 << 60;

/// Whether a number is within `0..=COUNTER_MAX`.
pub fn is_counter(number: impl TryInto<i64>) -> bool {
    number.try_into().is_ok_and(|number| (0..=COUNTER_MAX).contains(&number))
}

/// Whether a number is a valid sub-revision (the position of a change within its revision).
/// Sub-revisions take 32 bits in memory, and compaction needs to step past the last one.
pub fn is_sub_revision(number: i64) -> bool {
    (0..i64::from(u32::MAX)).contains(&number)
}
