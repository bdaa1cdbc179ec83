//! Compares the ticks at which something happens with the ticks that a rule allows.

use std::fmt::Debug;
use std::ops::RangeInclusive;

pub(super) type Outcome = Result<(), Miss>;

/// A deviation from a timing rule.
#[derive(Debug, thiserror::Error)]
#[error("{what}: {actual} instead of {expected}")]
pub(super) struct Miss {
    what: &'static str,
    actual: String,
    expected: String,
}

/// Checks that `actual` equals `expected`.
pub(super) fn expect_eq<T: PartialEq + Debug>(
    what: &'static str,
    actual: T,
    expected: T,
) -> Outcome {
    if actual == expected {
        return Ok(());
    }
    Err(Miss { what, actual: format!("{actual:?}"), expected: format!("{expected:?}") })
}

/// Calls `tick` until it reports the event, which must take a number of calls within `expected`.
/// Returns that number.
pub(super) fn expect_within(
    what: &'static str,
    expected: RangeInclusive<u32>,
    mut tick: impl FnMut() -> bool,
) -> Result<u32, Miss> {
    let actual = match (1..=*expected.end()).find(|_| tick()) {
        Some(ticks) if expected.contains(&ticks) => return Ok(ticks),
        Some(ticks) => format!("too early, at tick {ticks}"),
        None => "too late".to_string(),
    };
    Err(Miss { what, actual, expected: format!("at ticks {expected:?}") })
}

/// Calls `tick` until it reports the event, which must take exactly `ticks` calls.
pub(super) fn expect_after(what: &'static str, ticks: u32, tick: impl FnMut() -> bool) -> Outcome {
    expect_within(what, ticks..=ticks, tick).map(drop)
}

/// Calls `tick` for each of the ticks from 1 to `ticks`, and checks that it returns exactly `due`
/// if `is_due`, and otherwise nothing.
pub(super) fn expect_schedule<T: Clone + Ord + Debug>(
    what: &'static str,
    ticks: u32,
    is_due: impl Fn(u32) -> bool,
    due: &[T],
    mut tick: impl FnMut() -> Vec<T>,
) -> Outcome {
    for now in 1..=ticks {
        let mut actual = tick();
        let mut expected = if is_due(now) { due.to_vec() } else { Vec::new() };
        actual.sort();
        expected.sort();
        if actual != expected {
            let actual = format!("{actual:?} at tick {now}");
            return Err(Miss { what, actual, expected: format!("{expected:?}") });
        }
    }
    Ok(())
}
