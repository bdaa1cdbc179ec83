//! The metrics of one server, with etcd's names, so that existing dashboards and alerts continue to
//! work.
//!
//! Metrics are never global, because the simulator runs five servers in one process. This module
//! does not query the operating system: each value is set by the code that measures it (a port sets
//! `process_*`).

use bytes::Bytes;
use detcd_env::log::Lines;
use detcd_env::{Clock, MonotonicTime};
use prometheus::{
    Counter, Encoder, Gauge, Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec,
    IntGauge, IntGaugeVec, Opts, Registry, TextEncoder, core::Collector, exponential_buckets,
};
use prost::Message;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, OnceLock};
use tonic::{Code, Status};

/// The cluster version and the storage version, in etcd's sense.
pub(crate) const CLUSTER_VERSION: &str = "3.7.0";

/// Formats a member or cluster ID in hexadecimal, for labels and logs.
pub fn hex(id: u64) -> String {
    format!("{id:x}")
}

/// The names of the labels in [`CallLabels`].
const BY_METHOD: [&str; 3] = ["grpc_method", "grpc_service", "grpc_type"];
/// The gRPC status code names, in numeric order.
pub(crate) const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

/// A histogram's first bucket bound and bucket count. Each bound is twice the previous one.
#[derive(Clone, Copy)]
struct Buckets(f64, usize);

/// Buckets for disk latencies, in seconds: from 1 ms to about 8 s.
const DISK: Buckets = Buckets(0.001, 14);

/// Generates the `Metrics` struct. A metric's name is its group prefix plus its field name. A
/// `Registrar` method creates it from its help text and any buckets and labels.
macro_rules! family {
    ($($prefix:literal {
        $($(#[$about:meta])* $field:ident: $kind:ident($help:literal $(, $with:expr)*),)*
    })*) => {
        /// All metrics of one server.
        pub struct Metrics {
            registry: Registry,
            grpc: GrpcMetrics,
            /// Counters of dropped log lines, each with the log queues that it covers.
            losses: Mutex<Vec<(IntCounter, Vec<Arc<Lines>>)>>,
            /// The most recent renderings of these metrics.
            pub page: Page,
            $($(#[doc = $help] $(#[$about])* pub $field: made_by!($kind),)*)*
        }

        /// The names of all metrics except `grpc_server_*`.
        pub const NAMES: &[&str] = &[$($(concat!($prefix, stringify!($field)),)*)*];

        impl Metrics {
            /// Creates all metrics in a new registry.
            pub fn new() -> Metrics {
                let registry = Registry::new();
                let registrar = Registrar(&registry);
                Metrics {
                    $($($field: registrar.$kind(
                        concat!($prefix, stringify!($field)), $help $(, $with)*
                    ),)*)*
                    grpc: GrpcMetrics::new(&registrar),
                    losses: Mutex::default(),
                    page: Page::default(),
                    registry,
                }
            }
        }
    };
}

/// The type that each method of `Registrar` returns.
macro_rules! made_by {
    (counter) => {
        IntCounter
    };
    (counters) => {
        IntCounterVec
    };
    (float_counter) => {
        Counter
    };
    (gauge) => {
        IntGauge
    };
    (gauges) => {
        IntGaugeVec
    };
    (float_gauge) => {
        Gauge
    };
    (histogram) => {
        Histogram
    };
    (histograms) => {
        HistogramVec
    };
}

family! {
    "etcd_server_" {
        has_leader: gauge("1 if a leader is known, 0 if not."),
        is_leader: gauge("1 if this member is the leader, 0 if not."),
        is_learner: gauge("1 if this member is a learner, 0 if not."),
        leader_changes_seen_total: counter("Leader changes seen."),
        heartbeat_send_failures_total: counter("Heartbeat send failures."),
        proposals_committed_total: gauge("Index of the last committed entry."),
        proposals_applied_total: gauge("Index of the last applied entry."),
        proposals_pending: gauge("Proposals waiting to commit."),
        proposals_failed_total: counter("Failed proposals."),
        slow_apply_total: counter("Slow applies."),
        slow_read_indexes_total: counter("Slow ReadIndex requests."),
        read_indexes_failed_total: counter("Failed ReadIndex requests."),
        learner_promote_successes: counter("Learner promotions while leader."),
        /// By reason.
        learner_promote_failures: counters(
            "Learner promotions rejected while leader.", &["Reason"]
        ),
        snapshot_apply_in_progress_total: gauge("1 while a snapshot is being installed."),
        quota_backend_bytes: gauge("Storage quota in bytes."),
        health_success: counter("Health checks passed."),
        health_failures: counter("Health checks failed."),
        /// By type (livez, readyz) and name of the check.
        healthcheck: gauges("Result of each check.", &["type", "name"]),
        /// By type, name and status (success, error).
        healthchecks_total: counters("Results of each check.", &["type", "name", "status"]),
        /// By RPC type and client API version.
        client_requests_total: counters(
            "Requests by client API version.", &["type", "client_api_version"]
        ),
        /// By version, operation and success.
        apply_duration_seconds: histograms(
            "Apply latency.", Buckets(0.0001, 20), &["version", "op", "success"]
        ),
        /// By success.
        range_duration_seconds: histograms(
            "Range request latency.", Buckets(0.0001, 20), &["success"]
        ),
        /// By type, named as in etcd's log, and by success.
        request_duration_seconds: histograms(
            "Request latency.", DISK, &["type", "success"]
        ),
        /// By name and stage.
        feature_enabled: gauges("1 if the feature gate is enabled.", &["name", "stage"]),
        /// By member ID in hexadecimal.
        id: gauges("1, labeled with the member ID in hex.", &["server_id"]),
        version: gauges("1, labeled with the server version.", &["server_version"]),
    }
    "etcd_" {
        cluster_version: gauges(
            "1, labeled with the cluster version.", &["cluster_version"]
        ),
    }
    "etcd_debugging_server_" {
        /// By member and type of alarm.
        alarms: gauges("Active alarms, by member and type.", &["server_id", "alarm_type"]),
    }
    "detcd_" {
        disk_full: gauge("1 while this member's disk is full."),
        disk_stall_seconds: gauge("Age of the oldest unfinished disk operation, in whole seconds."),
        wal_stall_seconds: gauge("Duration of the current WAL write stall, in whole seconds."),
        unsafe_no_fsync: gauge("1 if this member runs with --unsafe-no-fsync."),
        set_aside_bytes: gauge("Bytes of old data set aside by repairs."),
        foreign_members: gauge("Members last seen with a different cluster ID."),
        misaddressed_members: gauge("Live members that can't be dialed at their peer URLs."),
        feature_version: gauge("The cluster's feature version."),
        rollback_remaining_seconds: gauge("Time left to roll back a completed upgrade, or 0."),
        /// By port: clients, members, probes.
        connections: gauges("Open connections, by port.", &["port"]),
        rejected_connections_total: counters(
            "Connections over the limit, by port.", &["port"]
        ),
        /// By port.
        failed_handshakes_total: counters("Failed TLS handshakes, by port.", &["port"]),
        /// Labeled by the flag that specifies the certificate file.
        certificate_expiry_timestamp_seconds: gauges(
            "Certificate expiry as Unix time, by file.", &["file"]
        ),
        /// Labeled by the flag that specifies the TLS file.
        tls_reload_failed: gauges(
            "1 while a TLS file is unusable, and its previous contents stay in use.", &["file"]
        ),
        log_lost_lines_total: counter("Log lines dropped."),
        audit_lost_lines_total: counter("Audit log lines dropped."),
        memory_limit_bytes: gauge("This member's memory limit."),
        key_memory_bytes: gauge("Memory used by keys, versions and leases, not values."),
        key_memory_quota_bytes: gauge("Key memory usage at which a leader raises NOSPACE."),
        client_budget_bytes: gauge("Memory budget shared by all clients."),
        admitted_bytes: gauges("Client memory usage, by pool.", &["pool"]),
        limited_total: counters("Requests and connections that hit a limit.", &["action"]),
        client_bytes: gauges("Memory usage of the top five clients.", &["client"]),
        client_requests: gauges(
            "Requests in the last second for the top five clients.", &["client"]
        ),
        client_limited: gauges(
            "1 for up to ten clients that were limited in the last minute.", &["client", "action"]
        ),
        member_state: gauges("1 for the current member state.", &["state"]),
        quarantined: gauge("1 while this member's data is known to be corrupt."),
        raft_violations_total: counter("Raft safety violations detected."),
        quarantines_total: counter("Times this member's state was found corrupt."),
        corrupt_data_files: gauge("Corrupt data files awaiting repair."),
        repaired_values_total: counter("Values repaired from peers."),
        value_reads_total: gauge("Values read from disk."),
        scrubs_total: counter("Completed scrub passes."),
        scrub_bytes_total: counter("Bytes scrubbed."),
        scrub_corruptions_total: counter("Times the scrub detected corruption."),
    }
    "etcd_disk_" {
        wal_fsync_duration_seconds: histogram("WAL fsync latency.", DISK),
        wal_write_duration_seconds: histogram(
            "WAL write latency, including fsync.", DISK
        ),
        wal_write_bytes_total: gauge("Bytes written to the WAL."),
        /// The time to write and sync the manifest of a checkpoint, which corresponds to etcd's
        /// commit to its B-tree file.
        backend_commit_duration_seconds: histogram("Commit latency.", DISK),
        backend_snapshot_duration_seconds: histogram(
            "Backup duration.", Buckets(0.01, 17)
        ),
        backend_defrag_duration_seconds: histogram(
            "Defragmentation duration.", Buckets(0.1, 13)
        ),
        defrag_inflight: gauge("1 while defragmenting."),
    }
    "etcd_debugging_" {
        snap_save_total_duration_seconds: histogram("Checkpoint duration.", DISK),
    }
    "etcd_" {
        snap_fsync_duration_seconds: histogram("Manifest fsync latency.", DISK),
        snap_db_fsync_duration_seconds: histogram("Data file fsync latency.", DISK),
        snap_db_save_total_duration_seconds: histogram(
            "Time taken to receive a snapshot.", Buckets(0.1, 10)
        ),
    }
    "etcd_" {
        mvcc_range_total: counter("Reads seen by this member."),
        mvcc_put_total: counter("Puts seen by this member."),
        mvcc_delete_total: counter("Deletes seen by this member."),
        mvcc_txn_total: counter("Transactions seen by this member."),
        mvcc_db_total_size_in_bytes: gauge("Size of the store."),
        mvcc_db_total_size_in_use_in_bytes: gauge("Size of live data in the store."),
        mvcc_db_open_read_transactions: gauge("Pinned revisions."),
        mvcc_hash_duration_seconds: histogram("Hash duration.", Buckets(0.01, 15)),
        mvcc_hash_rev_duration_seconds: histogram(
            "Duration of hashing at a revision.", Buckets(0.01, 15)
        ),
    }
    "etcd_debugging_" {
        mvcc_keys_total: gauge("Keys."),
        mvcc_watch_stream_total: gauge("Watch streams."),
        mvcc_watcher_total: gauge("Watchers."),
        mvcc_slow_watcher_total: gauge("Lagging watchers."),
        mvcc_events_total: counter("Events sent."),
        mvcc_pending_events_total: gauge("Events to be sent."),
        mvcc_current_revision: gauge("Current store revision."),
        mvcc_compact_revision: gauge("The last compacted revision."),
        mvcc_total_put_size_in_bytes: gauge("Bytes of all puts seen by this member."),
        mvcc_db_compaction_keys_total: counter("Records removed by compactions."),
        mvcc_db_compaction_last: gauge("Unix time of the last compaction, or 0."),
        mvcc_db_compaction_total_duration_milliseconds: histogram(
            "Compaction duration.", Buckets(100.0, 14)
        ),
        mvcc_db_compaction_pause_duration_milliseconds: histogram(
            "Compaction pause duration.", Buckets(1.0, 13)
        ),
        mvcc_index_compaction_pause_duration_milliseconds: histogram(
            "Index compaction pause duration.", Buckets(0.5, 14)
        ),
    }
    "etcd_network_" {
        peer_round_trip_time_seconds: histograms(
            "Round trip times between members.", Buckets(0.0001, 16), &["To"]
        ),
        peer_sent_bytes_total: counters("Bytes sent to members.", &["To"]),
        peer_received_bytes_total: counters("Bytes received from members.", &["From"]),
        peer_sent_failures_total: counters("Failures to send to members.", &["To"]),
        peer_received_failures_total: counters("Failures to receive from members.", &["From"]),
        /// By local and remote ID.
        active_peers: gauges("Open connections to members.", &["Local", "Remote"]),
        known_peers: gauges("Known members.", &["Local", "Remote"]),
        disconnected_peers_total: counters(
            "Peer disconnections.", &["Local", "Remote"]
        ),
        client_grpc_sent_bytes_total: counter("Bytes sent to clients."),
        client_grpc_received_bytes_total: counter("Bytes received from clients."),
        /// By type (receive, send) and API.
        server_stream_failures_total: counters(
            "Client stream failures.", &["Type", "API"]
        ),
        snapshot_send_success: counters("Sent snapshots.", &["To"]),
        snapshot_send_failures: counters("Failed snapshot sends.", &["To"]),
        snapshot_send_inflights_total: gauges("Snapshots being sent.", &["To"]),
        snapshot_send_total_duration_seconds: histograms(
            "Time taken to send a snapshot.", Buckets(0.1, 10), &["To"]
        ),
        snapshot_receive_success: counters("Received snapshots.", &["From"]),
        snapshot_receive_failures: counters("Failed snapshot receives.", &["From"]),
        snapshot_receive_inflights_total: gauges("Snapshots being received.", &["From"]),
        snapshot_receive_total_duration_seconds: histograms(
            "Time taken to receive a snapshot.", Buckets(0.1, 10), &["From"]
        ),
    }
    "etcd_debugging_" {
        lease_granted_total: counter("Granted leases."),
        lease_revoked_total: counter("Revoked leases."),
        lease_renewed_total: counter("Lease renewals while leader."),
        lease_ttl_total: histogram("TTLs of granted leases.", Buckets(1.0, 24)),
    }
    "etcd_debugging_server_" {
        lease_expired_total: counter("Expired leases."),
    }
    "etcd_debugging_" {
        auth_revision: gauge("The revision of the auth store."),
    }
    "" {
        process_cpu_seconds_total: float_counter("CPU time used."),
        process_start_time_seconds: float_gauge("Process start as Unix time."),
        process_resident_memory_bytes: gauge("Resident memory."),
        process_virtual_memory_bytes: gauge("Virtual memory."),
        process_open_fds: gauge("Open file descriptors."),
        process_max_fds: gauge("Maximum open file descriptors."),
    }
    "" {
        os_fd_used: gauge("Open file descriptors."),
        os_fd_limit: gauge("Maximum open file descriptors."),
    }
}

/// The rendered text of `/metrics`, which concurrent requests on all ports share.
#[derive(Default)]
pub struct Page {
    /// The number of renderings that have started.
    pub renderings: AtomicU64,
    /// Locked during a rendering.
    pub texts: Arc<tokio::sync::Mutex<Renderings>>,
}

/// The renderings of `/metrics` that are in memory.
#[derive(Default)]
pub struct Renderings {
    /// The text of the last rendering.
    pub newest: Bytes,
    /// The sequence number of the rendering that produced `newest` (see `Page::renderings`).
    pub number: u64,
    /// When `newest` was rendered.
    pub rendered_at: MonotonicTime,
    /// Older renderings that are still in memory because clients have not read them.
    pub unread: Vec<Bytes>,
}

/// `grpc_server_*`, by type, service and method.
#[derive(Clone)]
pub(crate) struct GrpcMetrics {
    started_total: IntCounterVec,
    handled_total: IntCounterVec,
    msg_received_total: IntCounterVec,
    msg_sent_total: IntCounterVec,
    /// Only with `--metrics=extensive`.
    handling_seconds: Arc<OnceLock<HistogramVec>>,
}

/// Identifies an RPC in the `grpc_server_*` metrics.
#[derive(Clone, Copy)]
pub struct CallLabels {
    /// The service name, such as `etcdserverpb.KV`.
    pub service: &'static str,
    /// The method name, such as `Put`.
    pub method: &'static str,
    /// `unary`, `server_stream` or `bidi_stream`.
    pub kind: &'static str,
}

/// The counters of one RPC method. They are looked up on first use, after which counting a success
/// is a single increment.
#[derive(Clone)]
pub struct CallCounters(Arc<Method>);

struct Method {
    labels: CallLabels,
    grpc: GrpcMetrics,
    counters: OnceLock<Counters>,
    clock: Arc<dyn Clock>,
    /// Shared by all RPCs, like `sent_bytes`.
    received_bytes: IntCounter,
    sent_bytes: IntCounter,
}

struct Counters {
    started: IntCounter,
    received: IntCounter,
    sent: IntCounter,
    succeeded: IntCounter,
    seconds: Option<Histogram>,
}

impl CallCounters {
    #[inline]
    fn counters(&self) -> &Counters {
        self.0.counters.get_or_init(|| self.0.grpc.counters(self.0.labels))
    }

    /// The method's gRPC path, without the leading slash.
    pub fn path(&self) -> String {
        let CallLabels { service, method, .. } = self.0.labels;
        format!("{service}/{method}")
    }

    /// Counts the start of a call: a stream, or a unary call whose request has arrived.
    #[inline]
    pub fn begin(&self, at: MonotonicTime) -> OpenCall {
        self.counters().started.inc();
        OpenCall { call: self.clone(), started_at: at, code: Code::Cancelled }
    }

    /// Counts a received message of this size.
    #[inline]
    pub fn received(&self, bytes: usize) {
        self.counters().received.inc();
        self.0.received_bytes.inc_by(bytes as u64);
    }

    /// Counts a sent message of this size.
    #[inline]
    pub fn sent(&self, bytes: usize) {
        self.counters().sent.inc();
        self.0.sent_bytes.inc_by(bytes as u64);
    }
}

/// An in-flight RPC. Completion is counted on drop, so canceled RPCs are counted too.
pub struct OpenCall {
    /// The counters of its RPC.
    pub call: CallCounters,
    /// When the call began.
    pub started_at: MonotonicTime,
    /// `Cancelled` until the call has a result.
    pub code: Code,
}

impl OpenCall {
    /// Counts the next item in a response stream.
    pub fn count(&mut self, next: &Option<Result<impl Message, Status>>) {
        match next {
            Some(Ok(response)) => self.call.sent(response.encoded_len()),
            Some(Err(status)) => self.code = status.code(),
            None if self.code == Code::Cancelled => self.code = Code::Ok,
            None => {}
        }
    }
}

impl Drop for OpenCall {
    fn drop(&mut self) {
        let counters = self.call.counters();
        let Method { labels, grpc, clock, .. } = &*self.call.0;
        if let Some(seconds) = &counters.seconds {
            seconds.observe((clock.now() - self.started_at).as_secs_f64());
        }

        if self.code == Code::Ok {
            counters.succeeded.inc();
        } else {
            grpc.handled(*labels, CODES[self.code as usize]).inc();
        }
    }
}

impl Default for Metrics {
    fn default() -> Self {
        Metrics::new()
    }
}

impl Metrics {
    /// The counters of one RPC. `clock` times its calls.
    pub fn call_counters(&self, labels: CallLabels, clock: Arc<dyn Clock>) -> CallCounters {
        CallCounters(Arc::new(Method {
            labels,
            grpc: self.grpc.clone(),
            counters: OnceLock::new(),
            clock,
            received_bytes: self.client_grpc_received_bytes_total.clone(),
            sent_bytes: self.client_grpc_sent_bytes_total.clone(),
        }))
    }

    /// Initializes an RPC's missing series to 0, so that Prometheus can always compute a rate.
    /// Looking up a series creates it.
    pub fn create_series(&self, labels: CallLabels) {
        self.grpc.counters(labels);
        for code in CODES {
            self.grpc.handled(labels, code);
        }
    }

    /// Enables `grpc_server_handling_seconds` with the default Prometheus buckets. Must be called
    /// before the first RPC.
    pub fn time_calls(&self) {
        let options = HistogramOpts::new("grpc_server_handling_seconds", "RPC latency.");
        self.grpc
            .handling_seconds
            .get_or_init(|| Registrar(&self.registry).add(HistogramVec::new(options, &BY_METHOD)));
    }

    /// Makes `counter` report the number of lines that these log queues have dropped.
    pub fn count_losses(&self, counter: &IntCounter, queues: Vec<Arc<Lines>>) {
        self.losses.lock().expect("lock poisoned").push((counter.clone(), queues));
    }

    /// Renders all metrics in the Prometheus text format, sorted by name.
    pub fn render(&self) -> String {
        for (counter, queues) in &*self.losses.lock().expect("lock poisoned") {
            let lost: u64 = queues.iter().map(|lines| lines.lost()).sum();
            counter.inc_by(lost - counter.get());
        }

        let mut text = Vec::new();
        let families = self.registry.gather();
        TextEncoder::new().encode(&families, &mut text).expect("metrics should encode");
        String::from_utf8(text).expect("the text format is UTF-8")
    }

    /// Deletes every series that member `local` keeps about the removed member `remote`.
    pub(crate) fn remove_peer(&self, local: u64, remote: u64) {
        let local = hex(local);
        let remote = hex(remote);

        // The only possible error is that a series does not exist.
        let _absent = self.active_peers.remove_label_values(&[&local, &remote]);
        let _absent = self.disconnected_peers_total.remove_label_values(&[&local, &remote]);
        for counters in [
            &self.peer_sent_bytes_total,
            &self.peer_received_bytes_total,
            &self.peer_sent_failures_total,
            &self.peer_received_failures_total,
            &self.snapshot_send_success,
            &self.snapshot_send_failures,
            &self.snapshot_receive_success,
            &self.snapshot_receive_failures,
        ] {
            let _absent = counters.remove_label_values(&[&remote]);
        }
        for gauges in [&self.snapshot_send_inflights_total, &self.snapshot_receive_inflights_total]
        {
            let _absent = gauges.remove_label_values(&[&remote]);
        }
        for histograms in [
            &self.peer_round_trip_time_seconds,
            &self.snapshot_send_total_duration_seconds,
            &self.snapshot_receive_total_duration_seconds,
        ] {
            let _absent = histograms.remove_label_values(&[&remote]);
        }
    }
}

/// Creates metrics and registers them.
struct Registrar<'a>(&'a Registry);

impl Registrar<'_> {
    fn add<C: Collector + Clone + 'static>(&self, result: prometheus::Result<C>) -> C {
        let collector = result.expect("names and buckets are well formed");
        self.0.register(Box::new(collector.clone())).expect("metric names should be unique");
        collector
    }

    fn counter(&self, name: &str, help: &str) -> IntCounter {
        self.add(IntCounter::new(name, help))
    }

    fn counters(&self, name: &str, help: &str, labels: &[&str]) -> IntCounterVec {
        self.add(IntCounterVec::new(Opts::new(name, help), labels))
    }

    fn float_counter(&self, name: &str, help: &str) -> Counter {
        self.add(Counter::new(name, help))
    }

    fn gauge(&self, name: &str, help: &str) -> IntGauge {
        self.add(IntGauge::new(name, help))
    }

    fn gauges(&self, name: &str, help: &str, labels: &[&str]) -> IntGaugeVec {
        self.add(IntGaugeVec::new(Opts::new(name, help), labels))
    }

    fn float_gauge(&self, name: &str, help: &str) -> Gauge {
        self.add(Gauge::new(name, help))
    }

    fn histogram(&self, name: &str, help: &str, buckets: Buckets) -> Histogram {
        self.add(Histogram::with_opts(histogram_opts(name, help, buckets)))
    }

    fn histograms(
        &self,
        name: &str,
        help: &str,
        buckets: Buckets,
        labels: &[&str],
    ) -> HistogramVec {
        self.add(HistogramVec::new(histogram_opts(name, help, buckets), labels))
    }
}

fn histogram_opts(name: &str, help: &str, Buckets(first, count): Buckets) -> HistogramOpts {
    let bounds = exponential_buckets(first, 2.0, count).expect("first and count are positive");
    HistogramOpts::new(name, help).buckets(bounds)
}

impl GrpcMetrics {
    fn new(registrar: &Registrar) -> GrpcMetrics {
        let by_code = ["grpc_code", "grpc_method", "grpc_service", "grpc_type"];
        GrpcMetrics {
            started_total: registrar.counters(
                "grpc_server_started_total",
                "RPCs started.",
                &BY_METHOD,
            ),
            handled_total: registrar.counters(
                "grpc_server_handled_total",
                "RPCs completed, by code.",
                &by_code,
            ),
            msg_received_total: registrar.counters(
                "grpc_server_msg_received_total",
                "Messages received.",
                &BY_METHOD,
            ),
            msg_sent_total: registrar.counters(
                "grpc_server_msg_sent_total",
                "Messages sent.",
                &BY_METHOD,
            ),
            handling_seconds: Arc::default(),
        }
    }

    fn counters(&self, labels: CallLabels) -> Counters {
        let values = [labels.method, labels.service, labels.kind];
        Counters {
            started: self.started_total.with_label_values(&values),
            received: self.msg_received_total.with_label_values(&values),
            sent: self.msg_sent_total.with_label_values(&values),
            succeeded: self.handled(labels, CODES[Code::Ok as usize]),
            seconds: self.handling_seconds.get().map(|all| all.with_label_values(&values)),
        }
    }

    /// The counter of calls to this method that completed with `code`.
    fn handled(&self, labels: CallLabels, code: &str) -> IntCounter {
        self.handled_total.with_label_values(&[code, labels.method, labels.service, labels.kind])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PUT: CallLabels = CallLabels { service: "etcdserverpb.KV", method: "Put", kind: "unary" };

    #[test]
    fn metrics_start_at_zero_and_use_etcd_names() {
        let metrics = Metrics::new();
        metrics.create_series(CallLabels { method: "Range", ..PUT });
        metrics.create_series(CallLabels {
            service: "etcdserverpb.Watch",
            method: "Watch",
            kind: "bidi_stream",
        });
        let text = metrics.render();
        let expected = [
            "etcd_server_has_leader 0",
            "etcd_server_leader_changes_seen_total 0",
            "etcd_server_proposals_failed_total 0",
            "etcd_disk_wal_fsync_duration_seconds_bucket{le=\"0.001\"} 0",
            "etcd_disk_wal_fsync_duration_seconds_bucket{le=\"8.192\"} 0",
            "etcd_disk_backend_commit_duration_seconds_count 0",
            "etcd_mvcc_db_total_size_in_bytes 0",
            "etcd_debugging_mvcc_current_revision 0",
            "etcd_debugging_server_lease_expired_total 0",
            "process_resident_memory_bytes 0",
            "grpc_server_handled_total{grpc_code=\"OK\",grpc_method=\"Range\",\
             grpc_service=\"etcdserverpb.KV\",grpc_type=\"unary\"} 0",
            "grpc_server_started_total{grpc_method=\"Watch\",\
             grpc_service=\"etcdserverpb.Watch\",grpc_type=\"bidi_stream\"} 0",
        ];
        for line in expected {
            assert!(text.lines().any(|found| found == line), "{line} is missing");
        }
        let handled = text.lines().filter(|line| line.starts_with("grpc_server_handled_total{"));
        assert_eq!(handled.count(), 2 * CODES.len());
    }

    #[test]
    fn servers_in_one_process_have_independent_metrics() {
        let one = Metrics::new();
        let other = Metrics::new();
        one.mvcc_put_total.inc();
        one.peer_round_trip_time_seconds.with_label_values(&["8e9e"]).observe(0.0003);
        let call = one.call_counters(PUT, Arc::new(detcd_env::ManualClock::new()));
        call.begin(MonotonicTime::ZERO).code = Code::InvalidArgument;
        assert!(one.render().contains("etcd_mvcc_put_total 1\n"));

        let bucket =
            "etcd_network_peer_round_trip_time_seconds_bucket{To=\"8e9e\",le=\"0.0004\"} 1";
        assert!(one.render().contains(bucket));
        assert!(one.render().contains(
            "grpc_server_handled_total{grpc_code=\"InvalidArgument\",grpc_method=\"Put\",\
             grpc_service=\"etcdserverpb.KV\",grpc_type=\"unary\"} 1"
        ));
        assert!(other.render().contains("etcd_mvcc_put_total 0\n"));
    }
}
