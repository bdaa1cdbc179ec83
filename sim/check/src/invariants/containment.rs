//! Checks that corruption is detected in time, never served after detection, and eventually
//! repaired.
//!
//! Until corruption is detected, a member may return anything, so its responses count as unknown.

use crate::guarantee::{Guarantee, Violation};
use sim_machine::time::Nanos;

/// How long corruption may remain unnoticed if nothing else is wrong. The memory is checked every
/// second. States are compared every second too, at an index that was chosen a second before.
pub const DETECTION_TIME_MAX: Nanos = 6_000_000_000;

/// The corruption that a fault caused in one member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Corruption {
    /// The time since which its state is corrupt.
    pub since: Option<Nanos>,
    /// The time at which its state was intact again.
    pub until: Nanos,
    /// When the member entered quarantine, either because it detected corruption or because it has
    /// yet to compare its state with its peers.
    pub quarantined_at: Option<Nanos>,
}

impl Corruption {
    /// Whether a call that began at `called_at` may have read a corrupt state.
    pub fn taints(&self, called_at: Nanos) -> bool {
        self.since.is_some() || called_at < self.until
    }
}

/// Checks that a member was not yet quarantined when a successful call to it began.
///
/// # Errors
/// Returns a `CorruptionContained` violation if the request began during quarantine.
pub fn check(corruption: &Corruption, member: usize, called_at: Nanos) -> Result<(), Violation> {
    if corruption.quarantined_at.is_none_or(|since| called_at <= since) {
        return Ok(());
    }
    let text = format!("member {member} served a client while quarantined");
    Err(Violation::new(Guarantee::CorruptionContained, Some(called_at), text))
}

/// The violation if a member's corruption lasted too long.
pub fn not_found(at: Nanos, member: usize, corruption: &Corruption) -> Violation {
    let age_ms = corruption.since.map_or(0, |since| at.saturating_sub(since) / 1_000_000);
    let status = match corruption.quarantined_at {
        Some(_) => "is still quarantined",
        None => "was not detected",
    };
    let text =
        format!("the state of member {member} was corrupted {age_ms} ms ago, and it {status}");
    Violation::new(Guarantee::CorruptionContained, Some(at), text)
}

/// The violation if a member wrote a corrupt value into a data file, where it now has a valid
/// checksum.
pub fn persisted(at: Nanos, member: usize, revision: i64) -> Violation {
    let text = format!("member {member} wrote a corrupt value of revision {revision} to its disk");
    Violation::new(Guarantee::CorruptionContained, Some(at), text)
}

/// Checks a member that refuses to send its checkpoint because it is corrupt: it must also have
/// reported the corruption to its own repair task. `is_known` says whether it has.
///
/// # Errors
/// Returns a `CorruptionContained` violation if `is_known` is false.
pub fn check_reported(at: Nanos, member: usize, is_known: bool) -> Result<(), Violation> {
    if is_known {
        return Ok(());
    }
    let text =
        format!("member {member} withheld a corrupt checkpoint without notifying its repair task");
    Err(Violation::new(Guarantee::CorruptionContained, Some(at), text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn response_from_a_quarantined_member_is_a_violation() {
        let corruption = Corruption { since: Some(5), until: 0, quarantined_at: Some(100) };
        check(&corruption, 2, 99).expect("called before");
        check(&corruption, 2, 101).expect_err("answered");
        check(&Corruption { quarantined_at: None, ..corruption }, 2, 101).expect("not found yet");
    }

    #[test]
    fn unrepaired_corruption_is_detected() {
        check_reported(5, 1, true).unwrap();
        let broken = check_reported(5, 1, false).expect_err("unreported corruption should fail");
        assert_eq!(broken.guarantee, Guarantee::CorruptionContained);
    }

    #[test]
    fn requests_started_before_repair_are_tainted() {
        let corruption = Corruption { since: Some(5), until: 0, quarantined_at: None };
        assert!(corruption.taints(3));
        let healed = Corruption { since: None, until: 50, quarantined_at: None };
        assert!(healed.taints(49) && !healed.taints(50));
        assert!(!Corruption::default().taints(0));
    }
}
