//! The settings of the `disk-error` fault.

use super::Target;
use serde::{Deserialize, Serialize};
use sim_machine::disk::errors::{Errno, ErrorRule, Syscall};

/// For `for_ms`, chosen calls of `syscall` on the target fail with `errno`. A process that exits
/// meanwhile restarts with its page cache intact.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DiskError {
    pub target: Target,
    pub syscall: Syscall,
    pub errno: Errno,
    /// Only calls on a path that contains this string match.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub path: String,
    /// The number of matching calls that succeed first.
    #[serde(default)]
    pub skip: u64,
    /// The number of matching calls that then fail.
    pub count: u64,
    /// Whether the fault begins by killing the target, so that the errors hit its startup.
    #[serde(default)]
    pub restarts: bool,
    pub for_ms: u64,
    /// If a call has failed, the fault ends with a power cut of this length, which reveals any data
    /// that the member mistook for durable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub down_ms: Option<u64>,
}

impl DiskError {
    /// The rule for the target's disk.
    pub fn rule(&self) -> ErrorRule {
        ErrorRule {
            syscall: self.syscall,
            errno: self.errno,
            path_part: self.path.clone(),
            failing: self.skip..self.skip.saturating_add(self.count),
        }
    }

    /// The requirement that these settings violate, if any.
    pub(crate) fn violated_rule(&self) -> Option<&'static str> {
        if self.count == 0 {
            Some("`count` must be above 0")
        } else if self.syscall == Syscall::Read {
            Some("use the fault `failing-reads` for reads")
        } else if (self.syscall == Syscall::Open) != (self.errno == Errno::Emfile) {
            Some("`open` fails only with `emfile`, and no other `syscall` does")
        } else {
            None
        }
    }
}
