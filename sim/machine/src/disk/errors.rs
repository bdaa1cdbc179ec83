//! Errors that are aimed at single disk operations, such as the second rename of a manifest.

use crate::disk::filesystem::Tree;
use crate::disk::{DiskState, SimDisk, is_caller_blocking};
use serde::{Deserialize, Serialize};
use std::io;
use std::ops::Range;
use std::path::Path;

/// A group of system calls that can fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Syscall {
    /// Needs a file descriptor: opens or creates a file, or lists a directory.
    Open,
    /// Creates a file, a hard link or a directory.
    Create,
    Rename,
    Unlink,
    /// A failure is temporary, and the data stays intact.
    Read,
    /// Writes to a file, or changes its length. A failure has no effect.
    Write,
    /// A failure persists only some of the data but marks all of it clean, so a retry succeeds
    /// without writing the rest.
    Fsync,
    /// A failure persists only some of the directory's changes. The others stay visible, and are
    /// persisted by a later fsync or lost in a power cut.
    DirectoryFsync,
}

/// The error that a system call returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Errno {
    /// The device failed. A create, rename or unlink may still have taken effect.
    Eio,
    /// There is no space. With delayed allocation or thin provisioning, an fsync reports this
    /// although the writes succeeded.
    Enospc,
    /// The process has too many open files.
    Emfile,
}

impl From<Errno> for io::Error {
    fn from(errno: Errno) -> io::Error {
        io::Error::from_raw_os_error(match errno {
            Errno::Eio => 5,
            Errno::Emfile => 24,
            Errno::Enospc => 28,
        })
    }
}

/// Selects the calls that fail.
#[derive(Clone, Debug)]
pub struct ErrorRule {
    pub syscall: Syscall,
    pub errno: Errno,
    /// Only calls on a path that contains this string match.
    pub path_part: String,
    /// The matching calls that fail, numbered from 0.
    pub failing: Range<u64>,
}

/// A rule that is in effect.
pub(super) struct ActiveRule {
    rule: ErrorRule,
    matched_calls: u64,
}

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
