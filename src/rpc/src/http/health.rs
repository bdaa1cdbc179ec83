//! Health checks, named after those in etcd's probes.

use detcd_env::{Clock, DiskMonitor};
use detcd_proto::etcdserverpb::{AlarmType, RangeRequest};
use detcd_proto::to_status;
use detcd_server::admission::Admission;
use detcd_server::metrics::Metrics;
use detcd_server::{
    Caller, Internals, KvService, Lifecycle, MemberState, RaftStatus, RequestPolicy, Settings,
    State, WatchService,
};
use std::sync::Arc;
use std::time::Duration;

/// `/health` and `/readyz` fail once the WAL has been stalled for this long, or for the request
/// timeout if that is longer. In etcd, they fail after the request timeout, because reads there
/// block on the WAL.
const WAL_STALL_MAX: Duration = Duration::from_secs(10);

/// The server state used by probes and other plain HTTP endpoints.
pub(crate) struct Pages {
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) settings: Arc<Settings>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) state: Arc<State>,
    pub(crate) status: Arc<RaftStatus>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) admission: Arc<Admission>,
    pub(crate) kv: Arc<KvService>,
    pub(crate) watch: Arc<WatchService>,
    pub(crate) internals: Arc<Internals>,
    pub(crate) observes_process: bool,
    pub(crate) disk_monitor: Option<Arc<DiskMonitor>>,
}

/// One health check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Check {
    DataCorruption,
    SerializableRead,
    LinearizableRead,
    NonLearner,
}

impl Check {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Check::DataCorruption => "data_corruption",
            Check::SerializableRead => "serializable_read",
            Check::LinearizableRead => "linearizable_read",
            Check::NonLearner => "non_learner",
        }
    }

    /// Runs the check for the probe `kind`. Returns the reason if it fails.
    pub(crate) async fn run(self, kind: &str, pages: &Pages) -> Option<String> {
        let state = pages.lifecycle.member_state();
        match self {
            Check::DataCorruption if state == MemberState::Quarantined => not_serving(state),
            Check::DataCorruption => {
                let corrupt = pages.state.read().alarms.is_raised(AlarmType::Corrupt);
                if corrupt { Some("alarm activated: CORRUPT".to_string()) } else { None }
            }
            Check::SerializableRead | Check::LinearizableRead => match not_serving(state) {
                // A failed liveness probe causes a restart, so in some member states the probe
                // passes even though the member is not serving clients.
                Some(_) if kind == "livez" && state.rules().is_live => None,
                Some(reason) => Some(reason),
                None if self == Check::SerializableRead => read(pages, true).await,
                // While no quorum can commit, reads succeed even though every write hangs.
                None => match write_stall(pages) {
                    Some(reason) => Some(reason),
                    None => read(pages, false).await,
                },
            },
            Check::NonLearner => {
                let learner = pages.status.view().is_learner;
                if learner { Some("not supported for learner".to_string()) } else { None }
            }
        }
    }
}

/// Returns why a member in this state does not accept new clients, or `None` if it does.
pub(crate) fn not_serving(state: MemberState) -> Option<String> {
    match state.rules().calls {
        RequestPolicy::Served => None,
        RequestPolicy::Delayed | RequestPolicy::Drained | RequestPolicy::Rejected => {
            Some(format!("{}: this member {}", state.name(), state.reason()))
        }
    }
}

/// Performs a small read. Returns the reason if it fails.
async fn read(pages: &Pages, serializable: bool) -> Option<String> {
    let key = bytes::Bytes::from_static(b"health");
    let request =
        RangeRequest { key, limit: 1, keys_only: true, serializable, ..Default::default() };
    match pages.kv.range(&Caller::server(), request).await {
        Ok(_) => None,
        Err(error) => Some(to_status(error).message().to_string()),
    }
}

/// The result of `/health`: the first problem, if there is one.
pub(crate) async fn unhealthy(
    pages: &Pages,
    excluded: &[String],
    serializable: bool,
) -> Option<String> {
    if let Some(reason) = not_serving(pages.lifecycle.member_state()) {
        return Some(reason);
    }

    let alarms = pages.state.read().alarms.list(AlarmType::None);
    for alarm in alarms {
        let name = alarm.alarm().as_str_name();
        if !excluded.iter().any(|excluded| excluded == name) {
            return Some(format!("ALARM {name}"));
        }
    }
    if pages.internals.space.is_disk_full() && !excluded.iter().any(|name| name == "NOSPACE") {
        return Some("NOSPACE: the disk of this member is full".to_string());
    }

    // Liveness probes set `serializable`, and a restart would not fix a stalled disk.
    if !serializable && let Some(reason) = write_stall(pages) {
        return Some(reason);
    }
    if !serializable && !pages.status.has_leader() {
        return Some("RAFT NO LEADER".to_string());
    }
    read(pages, serializable).await.map(|error| format!("RANGE ERROR:{error}"))
}

/// Returns a probe's failure reason if writes are stalled, on this member's WAL or on a quorum.
/// Other disk operations do not count: a frozen disk blocks the flight recorder even on an idle
/// member, where etcd would write nothing.
fn write_stall(pages: &Pages) -> Option<String> {
    // A full disk also stalls the WAL, but `/health` reports it separately as `NOSPACE`.
    if pages.internals.space.is_disk_full() {
        return None;
    }

    let limit = WAL_STALL_MAX.max(pages.settings.request_timeout());
    let seconds = pages.metrics.wal_stall_seconds.get().unsigned_abs();
    if Duration::from_secs(seconds) >= limit {
        return Some(format!("DISK STALLED: a WAL write has been pending for {seconds} s"));
    }

    // The extra second lets a local stall, which is the more specific reason, be reported first.
    let view = pages.status.view();
    let seconds = (pages.clock.now() - view.committed_at).as_secs();
    if view.leader.is_some()
        && view.commit < view.last_index
        && Duration::from_secs(seconds) > limit
    {
        return Some(format!("COMMIT STALLED: no quorum has accepted a write for {seconds} s"));
    }
    None
}

/// Records a check's result in the metrics.
pub(crate) fn record(metrics: &Metrics, kind: &str, name: &str, healthy: bool) {
    metrics.healthcheck.with_label_values(&[kind, name]).set(i64::from(healthy));
    let status = if healthy { "success" } else { "error" };
    metrics.healthchecks_total.with_label_values(&[kind, name, status]).inc();
}
