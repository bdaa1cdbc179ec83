//! Range validation for numbers in plan files.
//!
//! Plans are edited by hand and shared, and the simulator uses their numbers unchecked for
//! allocation, time conversion and indexing. Every number is therefore bounded here by field name,
//! so new fields are covered automatically.

use crate::fault::parse_member;
use crate::world::PODS_MAX;
use serde::Serialize;
use serde_json::Value;
use std::ops::RangeInclusive;

/// Maximum number of members in a run, including those added later.
pub(crate) const MEMBERS_MAX: i64 = 32;
const DAY_MS: i64 = 24 * 60 * 60 * 1_000;
/// A clock that has lost its battery jumps by decades.
const CLOCK_JUMP_MS_MAX: i64 = 100 * 365 * DAY_MS;

/// A number that would cause overflow or memory exhaustion.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{field}` must be from {} to {}", .range.start(), .range.end())]
pub struct OutOfRange {
    /// The name of the field in the file.
    field: String,
    range: RangeInclusive<i64>,
}

/// Fails at the first number of a plan that is out of range in a run with this many slots.
pub(crate) fn check(plan: &impl Serialize, slots: i64) -> Result<(), OutOfRange> {
    let value = serde_json::to_value(plan).expect("plan should serialize to JSON");
    check_value("", &value, slots)
}

/// Checks all numbers in `value`. List items use the list's field name.
fn check_value(field: &str, value: &Value, slots: i64) -> Result<(), OutOfRange> {
    match value {
        Value::Object(fields) => {
            fields.iter().try_for_each(|(field, value)| check_value(field, value, slots))
        }
        Value::Array(items) => items.iter().try_for_each(|item| check_value(field, item, slots)),
        Value::Number(number) if field != "seed" => {
            let range = range(field, slots);
            if number.as_i64().is_some_and(|number| range.contains(&number)) {
                return Ok(());
            }
            Err(OutOfRange { field: field.to_string(), range })
        }
        Value::String(target)
            if matches!(field, "target" | "from" | "to")
                && let Some(member) = parse_member(target) =>
        {
            check_value("member", &member.into(), slots)
        }
        Value::Number(_) | Value::Null | Value::Bool(_) | Value::String(_) => Ok(()),
    }
}

/// The values that a field may have in a run with this many slots for members.
fn range(field: &str, slots: i64) -> RangeInclusive<i64> {
    match field {
        "members" => 1..=MEMBERS_MAX,
        "old_members" => 0..=MEMBERS_MAX,
        "slot" => 0..=MEMBERS_MAX - 1,
        "member" | "links" | "cuts" | "between" | "remove" | "long_timeout" => 0..=slots - 1,
        "replicas" => 1..=PODS_MAX as i64,
        // Zero would cause a division by zero or an endless run.
        "bytes_per_second" | "piece_bytes" => 1..=1 << 32,
        "lease_checkpoint_ms" | "scrub_interval_ms" => 1..=30 * DAY_MS,
        "by_ms" => -CLOCK_JUMP_MS_MAX..=CLOCK_JUMP_MS_MAX,
        "per_mille" => 0..=100_000,
        "sector_bytes" => 512..=1 << 16,
        "value_bytes" | "written_bytes" => 0..=64 << 20,
        "quotas" => -1..=1 << 40,
        "times" | "requests" => 0..=100_000,
        "watchers" | "lock_waiters" | "backups" => 0..=1_000,
        _ if field.ends_with("clients") => 0..=1_000,
        _ if field.ends_with("_per_mille") => 0..=1_000,
        _ if field.ends_with("ms") => 0..=30 * DAY_MS,
        _ => 0..=1 << 32,
    }
}
