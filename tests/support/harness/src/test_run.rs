//! Collects what the binaries of one `cargo test` report, so that its last binary can sum it up.
//!
//! Cargo has no hook before or after its tests, so the first and the last test binary take that
//! role. They share a file in the target directory with the binaries between them.

use crate::cargo::profile_dir;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::process::parent_id;
use std::path::PathBuf;

/// The arguments of cargo with which it still runs every test, and stops at the first failure.
const WHOLE_RUN_ARGUMENTS: [&str; 8] =
    ["test", "t", "--locked", "--offline", "--frozen", "--quiet", "-q", "--release"];
const SKIPPED: &str = "skipped ";
const SIMULATED: &str = "simulated ";

/// Whether the cargo that started this binary runs every test. If so, all earlier ones have passed.
pub fn is_whole() -> bool {
    let command_line = fs::read_to_string(format!("/proc/{}/cmdline", parent_id()));
    command_line.is_ok_and(|command_line| selects_every_test(&command_line))
}

fn selects_every_test(command_line: &str) -> bool {
    let arguments = Vec::from_iter(command_line.split_terminator('\0').skip(1));
    !arguments.is_empty() && arguments.iter().all(|word| WHOLE_RUN_ARGUMENTS.contains(word))
}

/// Starts collecting, and forgets what an earlier run has left.
///
/// # Errors
/// Fails if the target directory is not writable.
pub fn begin() -> io::Result<()> {
    fs::write(path(), "")
}

/// Records what the simulator has passed, such as `2000 seeds`.
pub fn record_simulated(passed: &str) {
    append(&format!("{SIMULATED}{passed}\n"));
}

pub(crate) fn record_skip(test: &str, reason: &str) {
    append(&format!("{SKIPPED}{test}: {reason}\n"));
}

/// Stops collecting, and returns the skipped tests, followed by one line with the verdict.
///
/// # Errors
/// Fails if [`begin`] was not called.
pub fn finish() -> io::Result<String> {
    let records = fs::read_to_string(path())?;
    fs::remove_file(path())?;
    Ok(summary(&records))
}

fn summary(records: &str) -> String {
    let with_prefix = |prefix| records.lines().filter_map(move |line| line.strip_prefix(prefix));
    let simulated = Vec::from_iter(with_prefix(SIMULATED)).join(" and ");

    let mut text = String::new();
    let mut skipped_tests = Vec::new();
    for skip in with_prefix(SKIPPED) {
        text += &format!("{SKIPPED}{skip}\n");
        skipped_tests.extend(skip.split(": ").next());
    }
    // One test may report several skipped parts.
    skipped_tests.sort_unstable();
    skipped_tests.dedup();

    text + &format!("PASSED, with {simulated} simulated. Tests skipped: {}.", skipped_tests.len())
}

/// Does nothing unless a whole run is collecting.
fn append(record: &str) {
    if let Ok(mut file) = File::options().append(true).open(path()) {
        file.write_all(record.as_bytes()).expect("the target directory should be writable");
    }
}

fn path() -> PathBuf {
    // A test binary that was copied into a VM has no target directory.
    profile_dir().unwrap_or_default().join("test-run.txt")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn run_with_a_selection_or_past_a_failure_gets_no_verdict() {
        assert!(selects_every_test("cargo\0test\0"));
        assert!(selects_every_test("cargo\0--locked\0test\0"));
        for partial in ["cargo\0test\0wal\0", "cargo\0test\0--no-fail-fast\0", "bash\0"] {
            assert!(!selects_every_test(partial), "{partial:?}");
        }
    }

    #[test]
    fn summary_lists_each_skip_and_ends_with_the_verdict() {
        let records = "skipped disk::full: no xfs\nsimulated 2000 seeds\n\
                       skipped disk::full: no btrfs\nsimulated 9 scenarios\n";

        assert_eq!(
            summary(records),
            "skipped disk::full: no xfs\nskipped disk::full: no btrfs\n\
             PASSED, with 2000 seeds and 9 scenarios simulated. Tests skipped: 1."
        );
    }
}
