//! Checks that every non-resident value is in a data file that the member can read, even if no
//! client requests the value.

use crate::guarantee::{Guarantee, Violation};
use sim_machine::time::Nanos;

/// A value that is only in a data file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OnDisk {
    pub revision: i64,
    pub file: u64,
}

/// Checks that all values of `member` which are only in data files are in one of its open data
/// files.
///
/// # Errors
/// Returns a `ValuesReachable` violation if a value is in a closed file.
pub fn check(
    at: Nanos,
    member: usize,
    values: impl IntoIterator<Item = OnDisk>,
    is_open: impl Fn(u64) -> bool,
) -> Result<(), Violation> {
    let Some(OnDisk { revision, file }) = values.into_iter().find(|value| !is_open(value.file))
    else {
        return Ok(());
    };

    let text = format!(
        "the value of revision {revision} is in data file {file}, which m{member} has closed"
    );
    Err(Violation::new(Guarantee::ValuesReachable, Some(at), text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_in_a_closed_data_file_is_detected() {
        let left = |revision, file| OnDisk { revision, file };
        let is_open = |file| file > 3;
        check(0, 1, [left(7, 4), left(8, 5)], is_open).expect("all can be read");
        check(0, 1, [], is_open).expect("all is in memory");
        let broken = check(0, 1, [left(7, 4), left(8, 3)], is_open).expect_err("one is closed");
        assert_eq!(broken.guarantee, Guarantee::ValuesReachable);
    }
}
