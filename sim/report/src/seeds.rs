//! Reads madsim's environment variables, which select the seeds of a test.

use std::ops::RangeInclusive;

/// A madsim environment variable has an invalid value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{name} must be a number from {} to {}", allowed.start(), allowed.end())]
pub struct InvalidVariable {
    pub name: &'static str,
    allowed: RangeInclusive<u64>,
}

/// The first seed and the number of seeds, as far as the environment sets them.
pub fn requested(
    variable: &dyn Fn(&str) -> Option<String>,
) -> Result<(Option<u64>, Option<u64>), InvalidVariable> {
    let first = number(variable, "MADSIM_TEST_SEED", 0..=1 << 62)?;
    let count = number(variable, "MADSIM_TEST_NUM", 1..=1 << 40)?;
    Ok((first, count))
}

/// The number of threads, or 0 for one on each core.
pub fn jobs(variable: &dyn Fn(&str) -> Option<String>) -> Result<usize, InvalidVariable> {
    Ok(number(variable, "MADSIM_TEST_JOBS", 0..=4_096)?.unwrap_or(0) as usize)
}

/// The value of a variable; `None` if it is not set, or empty.
pub fn number(
    variable: &dyn Fn(&str) -> Option<String>,
    name: &'static str,
    allowed: RangeInclusive<u64>,
) -> Result<Option<u64>, InvalidVariable> {
    let text = variable(name).unwrap_or_default();
    if text.is_empty() {
        return Ok(None);
    }

    match text.parse() {
        Ok(number) if allowed.contains(&number) => Ok(Some(number)),
        _ => Err(InvalidVariable { name, allowed }),
    }
}
