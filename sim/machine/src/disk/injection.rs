//! Applies an [`ErrorRule`] to the calls that a disk receives.

use crate::disk::errors::{ActiveRule, Errno, ErrorRule, Syscall};
use crate::disk::filesystem::Tree;
use crate::disk::{DiskState, SimDisk, is_caller_blocking};
use std::io;
use std::path::Path;

/// Keeps an [`ErrorRule`] in effect, also across restarts, until it is dropped.
#[must_use = "dropping it ends the errors"]
pub struct InjectedErrors {
    disk: SimDisk,
    id: u64,
}

impl InjectedErrors {
    /// Whether a call has failed because of the rule.
    pub fn has_fired(&self) -> bool {
        let active = &self.disk.state().error_rules[&self.id];
        active.matched_calls > active.rule.failing.start
    }
}

impl Drop for InjectedErrors {
    fn drop(&mut self) {
        self.disk.state().error_rules.remove(&self.id);
    }
}

impl SimDisk {
    /// Fails the calls that `rule` selects. Checkers and faults that inspect the disk under
    /// `block_on` are not affected.
    pub fn inject_errors(&self, rule: ErrorRule) -> InjectedErrors {
        let rules = &mut self.state().error_rules;
        let id = rules.last_key_value().map_or(0, |(last, _)| last + 1);
        rules.insert(id, ActiveRule { rule, matched_calls: 0 });
        InjectedErrors { disk: self.clone(), id }
    }

    /// Whether a rule for reads is in effect.
    pub fn may_fail_reads(&self) -> bool {
        self.state().error_rules.values().any(|active| active.rule.syscall == Syscall::Read)
    }
}

impl DiskState {
    /// Counts a call, and fails it if a rule selects it.
    pub(super) fn check_call(&mut self, syscall: Syscall, path: &Path) -> Result<(), Errno> {
        if self.error_rules.is_empty() || is_caller_blocking() {
            return Ok(());
        }

        let name = path.to_string_lossy();
        for ActiveRule { rule, matched_calls } in self.error_rules.values_mut() {
            if rule.syscall != syscall || !name.contains(&rule.path_part) {
                continue;
            }
            let fails = rule.failing.contains(matched_calls);
            *matched_calls += 1;
            if fails {
                self.counters.count_error(syscall, rule.errno, path);
                return Err(rule.errno);
            }
        }
        Ok(())
    }

    /// Changes a directory, unless a rule fails the call. As POSIX specifies for `rename`, `EIO`
    /// leaves it open whether the change was made.
    pub(super) fn change_names(
        &mut self,
        syscall: Syscall,
        path: &Path,
        change: impl FnOnce(&mut Tree),
    ) -> io::Result<()> {
        let result = self.check_call(syscall, path);
        if result.is_ok() || result == Err(Errno::Eio) && self.rng.chance(500) {
            change(&mut self.tree);
        }
        Ok(result?)
    }
}
