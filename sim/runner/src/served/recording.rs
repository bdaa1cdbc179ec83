//! Bounds the history of a run that may last for days, and checks it at the end.

use sim_check::api;
use sim_check::history::History;
use sim_check::trace::clock;
use sim_cluster::caller::tap::Tap;
use sim_cluster::event_log::EventLog;
use sim_cluster::members::cluster::Cluster;
use sim_machine::disk::DATA_DIR;
use sim_machine::time::{Nanos, SECOND};
use std::path::Path;

/// The history ends at this many calls and log entries, or at this much traffic.
const RECORDS_MAX: usize = 100_000;
const TRAFFIC_BYTES_MAX: u64 = 64 << 20;
/// After that, the Raft checker remembers this many entries.
const RAFT_ENTRIES_KEPT: u64 = 50_000;
/// Linux's default for dirty data.
const WRITEBACK_INTERVAL: Nanos = 30 * SECOND;

pub(super) struct Recording {
    cluster: Cluster,
    tap: Tap,
    /// When the history reached its limit, and its contents then. Checking it immediately would
    /// stall the cluster for seconds.
    full: Option<(Nanos, History)>,
    written_back_at: Nanos,
}

impl Recording {
    pub(super) fn new(cluster: &Cluster, tap: &Tap) -> Recording {
        Recording { cluster: cluster.clone(), tap: tap.clone(), full: None, written_back_at: 0 }
    }

    /// Ends the history if it has reached its limit, and frees what is recorded besides it.
    pub(super) fn limit(&mut self) {
        self.free_flight_recordings();

        let mut event_log = self.cluster.event_log().lock();
        if self.full.is_some() {
            event_log.raft.keep_last(RAFT_ENTRIES_KEPT);
            if event_log.leases.len() > RECORDS_MAX {
                event_log.leases.clear();
            }
            return;
        }

        let records = event_log.history.calls.len() + event_log.history.entries.len();
        if records >= RECORDS_MAX || self.tap.traffic().bytes >= TRAFFIC_BYTES_MAX {
            event_log.is_checked = true;
            self.full = Some((self.cluster.event_log().now(), event_log.history.clone()));
            drop(event_log);
            self.cluster.event_log().note("the history is full: later responses are not checked");
        }
    }

    /// A flight recorder never syncs its directory, so the simulated disk would keep each segment
    /// that it has removed.
    fn free_flight_recordings(&mut self) {
        let now = self.cluster.event_log().now();
        if now < self.written_back_at + WRITEBACK_INTERVAL {
            return;
        }

        self.written_back_at = now;
        let dir = Path::new(DATA_DIR).join("flight");
        for member in 0..self.cluster.slot_count() {
            self.cluster.disk(member).write_back_names(&dir);
        }
    }

    /// Compares the responses with the model, and returns remarks about those that it lacks.
    pub(super) fn check(self) -> Vec<String> {
        let mut event_log = self.cluster.event_log().lock_ledger();
        let EventLog { history, ledger, coverage, .. } = &mut *event_log;
        let history = self.full.as_ref().map_or(&*history, |(_, history)| history);
        let verdict = api::check::check_responses(history, &ledger.conditions, coverage);
        drop(event_log);
        if let Err(violation) = verdict {
            self.cluster.event_log().record_verdict(violation);
        }

        let mut remarks = Vec::new();
        if let Some((at, _)) = self.full {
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
