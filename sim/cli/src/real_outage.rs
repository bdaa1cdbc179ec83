//! Reads the files of a real outage, and passes them to the plan builder for their kind.

use crate::what_if::{self, Change, Setting};
use crate::{etcd_plan, recorded};
use anyhow::Result;
use detcd_env::RealDisk;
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
            Input::EtcdLogs(logs) => etcd_plan::set_timeouts(logs, changes)?,
        };
        Ok(RealOutage { input, timeout_ms: what_if::take(changes, Setting::TimeoutMs), guesses })
    }

    /// Returns an incident file. Prints progress and warnings to stderr.
    pub(crate) fn plan_text(self) -> Result<String> {
        match &self.input {
            Input::Recordings(observations) => recorded::plan_text(observations, self.timeout_ms),
            Input::EtcdLogs(logs) => etcd_plan::plan_text(logs, self.timeout_ms, self.guesses),
        }
    }
}

fn warn_of_skipped(skipped: Skipped) {
    eprintln!("WARNING: {skipped}.");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::incident::Incident;
    use crate::recorded::is_recording;
    use sim_plan::fault::{Fault, Target};
    use std::path::Path;

    fn logs(case: &str) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../src/timeline/testdata/etcd").join(case)
    }

    /// Returns the plan file, its incident, and how many of the `--set` arguments are left over.
    fn draft(case: &str, set: &[&str]) -> (String, Incident, usize) {
        let mut changes: Vec<Change> = set.iter().map(|text| text.parse().unwrap()).collect();
        let text = RealOutage::read(&[logs(case)], &mut changes).unwrap().plan_text().unwrap();
        let incident = Incident::parse(Path::new(case), &text).unwrap();
        (text, incident, changes.len())
    }

    #[test]
    fn logged_timeouts_are_used_and_a_set_timeout_remains_a_comparison() {
        let (text, incident, left) = draft("majority-killed-3.5", &["election_ms=3000"]);

        assert!(text.starts_with("# What detcd would have done"), "{text}");
        assert_eq!((incident.plan.options.election_ms, left), (1_000, 1));
        let actions = incident.plan.actions.iter();
        assert_eq!(actions.filter(|one| matches!(one.fault, Fault::Kill { .. })).count(), 2);
        assert!(incident.plan.expect.is_some() && !text.contains("GUESS: election_ms"), "{text}");
    }

    #[test]
    fn missing_timeouts_come_from_set_or_are_marked_as_guesses() {
        let (text, incident, left) = draft("partition-3.7", &["election_ms=1500"]);

        assert_eq!((incident.plan.options.election_ms, left), (1_500, 0));
        assert!(text.contains("# GUESS: heartbeat_ms is etcd's default of 100"), "{text}");
        assert!(!text.contains("GUESS: election_ms"), "{text}");

        let mut too_short = vec!["election_ms=200".parse().unwrap()];
        assert!(RealOutage::read(&[logs("partition-3.7")], &mut too_short).is_err());
    }

    #[test]
    fn replay_with_much_less_downtime_than_etcd_had_is_flagged() {
        const WARNING: &str = "# WARNING: etcd was down for at least";
        // detcd replaces a leader whose disk has stalled, and etcd does not.
        assert!(draft("stalled-disks-3.7", &[]).0.contains(WARNING));
        assert!(!draft("paused-followers-3.7", &[]).0.contains(WARNING));
    }

    #[test]
    fn fault_of_the_leader_is_replayed_on_the_leader() {
        for case in ["isolated-leader-3.5", "paused-leader-3.5"] {
            let (text, incident, _) = draft(case, &[]);

            let transfer = Fault::TransferLeader { to: Target::Member(0) };
            assert_eq!(incident.plan.actions[0].fault, transfer, "{text}");
        }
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
