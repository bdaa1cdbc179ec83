//! Bounds the history of a run that may last for days, and checks it at the end.

use detcd_storage::data_file::HINT_DIR;
use sim_check::observation::Observation;
use sim_check::trace::clock;
use sim_cluster::caller::tap::Tap;
use sim_cluster::directories::{DATA_DIR, checkpoint_dir};
use sim_cluster::members::cluster::Cluster;
use sim_machine::time::{Nanos, SECOND};
use std::path::Path;

/// The history ends at this many calls and log entries, or at this much traffic.
const RECORDS_MAX: usize = 100_000;
const TRAFFIC_BYTES_MAX: u64 = 64 << 20;
/// Linux's default for dirty data.
const WRITEBACK_INTERVAL: Nanos = 30 * SECOND;

pub(super) struct Recording {
    cluster: Cluster,
    tap: Tap,
    /// When the history reached its limit.
    full_at: Option<Nanos>,
    written_back_at: Nanos,
}

impl Recording {
    pub(super) fn new(cluster: &Cluster, tap: &Tap) -> Recording {
        Recording { cluster: cluster.clone(), tap: tap.clone(), full_at: None, written_back_at: 0 }
    }

    /// Ends the history if it has reached its limit, and frees what is recorded besides it.
    pub(super) fn limit(&mut self) {
        self.free_removed_files();

        let event_log = self.cluster.event_log();
        let view = event_log.view();
        let records = view.history.calls.len() + view.history.entries.len();
        drop(view);

        let is_full = records >= RECORDS_MAX || self.tap.traffic().bytes >= TRAFFIC_BYTES_MAX;
        if is_full && self.full_at.is_none() {
            self.full_at = Some(event_log.now());
            event_log.note("the history is full: later responses are not checked");
        }
        if self.full_at.is_some() {
            event_log.observe(Observation::HistoryFull);
        }
    }

    /// Members never sync the directories of their flight recordings and hint files, so the
    /// simulated disk would keep each file that is removed there.
    fn free_removed_files(&mut self) {
        let now = self.cluster.event_log().now();
        if now < self.written_back_at + WRITEBACK_INTERVAL {
            return;
        }

        self.written_back_at = now;
        let dirs = [Path::new(DATA_DIR).join("flight"), checkpoint_dir().join(HINT_DIR)];
        for member in 0..self.cluster.slot_count() {
            for dir in &dirs {
                self.cluster.disk(member).write_back_names(dir);
            }
        }
    }

    /// Compares the responses with the model, and returns remarks about those that it lacks.
    pub(super) fn check(self) -> Vec<String> {
        self.cluster.event_log().check_history();

        let mut remarks = Vec::new();
        if let Some(at) = self.full_at {
            remarks.push(format!("responses after {} were not checked (size limit)", clock(at)));
        }
        if let count @ 1.. = self.tap.traffic().undecoded {
            remarks.push(format!(
                "responses or connections that were not checked, such as WebSockets or TLS: {count}"
            ));
        }
        remarks
    }
}
