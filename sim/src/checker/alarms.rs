//! Alarms: none is raised without a cause. An alarm stops the writes of the whole cluster.

use super::{Guarantee, Violation};
use crate::time::Nanos;

/// Checks a CORRUPT alarm. Corruption of a minority is repaired without one. `corrupt` is the
/// number of members whose state was ever corrupted.
pub(crate) fn check_corrupt(at: Nanos, corrupt: usize, voters: usize) -> Result<(), Violation> {
    if 2 * corrupt >= voters {
        return Ok(());
    }
    let text = format!("CORRUPT was raised, and {corrupt} of {voters} voters were ever corrupted");
    Err(Violation::new(Guarantee::NoNeedlessAlarm, Some(at), text))
}

/// Checks a NOSPACE alarm that `member` has raised for itself.
pub(crate) fn check_nospace(at: Nanos, member: usize, has_quota: bool) -> Result<(), Violation> {
    if has_quota {
        return Ok(());
    }
    let text = format!("member {member} raised NOSPACE, and has no quota that it could reach");
    Err(Violation::new(Guarantee::NoNeedlessAlarm, Some(at), text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_alarm_without_a_cause_is_seen() {
        check_corrupt(1, 0, 3).expect_err("nobody is corrupt");
        check_corrupt(1, 2, 5).expect_err("three agree");
        check_corrupt(1, 1, 2).expect("one is no majority of two");
        check_nospace(1, 0, false).expect_err("there is no quota");
        check_nospace(1, 0, true).expect("it may be reached");
    }
}
