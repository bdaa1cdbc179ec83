//! Reads the files of a real outage, and passes them to the plan builder for their kind.

use crate::what_if::{self, Change, Setting};
use crate::{etcd_plan, recorded};
use anyhow::{Result, bail, ensure};
use detcd_env::RealDisk;
use detcd_env::escape::printable;
use detcd_timeline::Input;
use detcd_timeline::recording::Skipped;
use futures::executor::block_on;
use std::fs::File;
use std::path::PathBuf;

/// A real outage, and what the user has stated about it.
pub(crate) struct RealOutage {
    input: Input,
    /// The timeout of the real clients, if known.
    timeout_ms: Option<u64>,
    /// What was assumed about an etcd cluster.
    guesses: Vec<String>,
}

impl RealOutage {
    /// Reads the files, and takes the settings that they lack out of `changes`.
    pub(crate) fn read(paths: &[PathBuf], changes: &mut Vec<Change>) -> Result<RealOutage> {
        let disk = RealDisk::blocking();
        let mut input = block_on(Input::read(&disk, File::open, paths, warn_of_skipped))?;
        let guesses = match &mut input {
            Input::Recordings(_) => Vec::new(),
            Input::EtcdLogs(clusters) => {
                let count = clusters.len();
                ensure!(count == 1, "the logs are from {count} clusters; pass the logs of one");
                if let Some(reason) = clusters[0].timeline.unread.first() {
                    bail!("the plan could lack faults: {}", printable(reason));
                }
                etcd_plan::set_timeouts(&mut clusters[0], changes)?
            }
        };
        Ok(RealOutage { input, timeout_ms: what_if::take(changes, Setting::TimeoutMs), guesses })
    }

    /// Returns an incident file. Prints progress and warnings to stderr.
    pub(crate) fn plan_text(self) -> Result<String> {
        match &self.input {
            Input::Recordings(observations) => recorded::plan_text(observations, self.timeout_ms),
            Input::EtcdLogs(clusters) => {
                etcd_plan::plan_text(&clusters[0], self.timeout_ms, self.guesses)
            }
        }
    }
}

fn warn_of_skipped(skipped: Skipped) {
    eprintln!("WARNING: {skipped}.");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recorded::is_recording;
    use std::path::Path;

    fn logs(case: &str) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../src/timeline/testdata/etcd").join(case)
    }

    #[test]
    fn impossible_timeout_is_rejected() {
        let mut too_short = vec!["election_ms=200".parse().unwrap()];
        assert!(RealOutage::read(&[logs("partition-3.7")], &mut too_short).is_err());
    }

    #[test]
    fn log_that_begins_with_a_line_from_systemd_is_not_a_plan() {
        let log = std::fs::read_to_string(logs("partition-3.7/etcd-1.log")).unwrap();
        let path = std::env::temp_dir().join(format!("detcd-journal-{}", std::process::id()));
        std::fs::write(&path, format!("Starting etcd...\n{log}")).unwrap();

        let is_recognized = is_recording(&path);
        std::fs::remove_file(path).unwrap();
        assert!(is_recognized);
    }
}
