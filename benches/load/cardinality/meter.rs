//! Measures the cost of an event from outside the members, in the same way for detcd and etcd.
//!
//! A member cannot answer during a step, so each member is probed with serializable reads. The CPU
//! time that its busiest thread uses while one probe is outstanding estimates the longest step.
//! Unlike latency, this excludes the time spent waiting for a core or the disk.
//!
//! The estimate can span consecutive steps, misses steps shorter than the pause between probes, and
//! excludes startup. etcd can serve reads while another thread is busy, so its figure covers only
//! the work that delays them.

use super::store::{MEMBERS, Pids, Session, Store};
use crate::client::{connect, kv};
use anyhow::Result;
use detcd_proto::etcdserverpb as pb;
use harness::usage;
use std::collections::BTreeMap;
use std::error::Error;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::runtime::Builder;
use tokio::sync::oneshot;
use tonic::metadata::AsciiMetadataValue;

/// The pause between probes. A step can be underestimated by this much.
const PROBE_PAUSE: Duration = Duration::from_millis(20);
/// The time for the probes to connect before the event begins.
const WARM_UP: Duration = Duration::from_millis(300);
const MIB: f64 = 1_048_576.0;

/// What an event cost. A member that the event leaves stopped counts only toward the longest step.
pub(super) struct Cost {
    /// The maximum over all members.
    pub(super) longest_step_ms: f64,
    /// The sum over all members.
    pub(super) cpu_seconds: f64,
    /// The maximum over all members.
    pub(super) peak_rss_mib: f64,
    /// The maximum over all members.
    pub(super) written_mib: f64,
    /// The increase in the Raft term.
    pub(super) elections: u64,
}

/// A measurement in progress.
pub(super) struct Meter {
    pids: Pids,
    before: BTreeMap<u32, Counters>,
    longest_step_ns: Arc<AtomicU64>,
    /// Dropping these stops the probes.
    _probes: Vec<oneshot::Sender<()>>,
}

/// A process's cumulative usage.
#[derive(Clone, Copy, Default)]
struct Counters {
    cpu_seconds: f64,
    written_bytes: u64,
}

/// Probes one member across its restarts.
struct Probe {
    url: String,
    token: Option<AsciiMetadataValue>,
    pids: Pids,
    index: usize,
    longest_step_ns: Arc<AtomicU64>,
}

impl Meter {
    pub(super) async fn start(store: &mut Store) -> Result<Meter> {
        let token = store.session(store.leader().await?).await?.token;
        let longest_step_ns = Arc::new(AtomicU64::new(0));

        let mut probes = Vec::new();
        for index in 0..MEMBERS {
            let probe = Probe {
                url: store.url(index).to_string(),
                token: token.clone(),
                pids: store.pids.clone(),
                index,
                longest_step_ns: longest_step_ns.clone(),
            };
            probes.push(probe.spawn()?);
        }
        tokio::time::sleep(WARM_UP).await;

        let running = store.cluster.pids();
        usage::reset_peak_rss(&running);
        longest_step_ns.store(0, Ordering::Relaxed);
        let before = running.into_iter().map(|pid| (pid, Counters::read(pid))).collect();
        Ok(Meter { pids: store.pids.clone(), before, longest_step_ns, _probes: probes })
    }

    pub(super) fn finish(self, elections: u64) -> Cost {
        let mut cost = Cost {
            longest_step_ms: self.longest_step_ns.load(Ordering::Relaxed) as f64 / 1e6,
            cpu_seconds: 0.0,
            peak_rss_mib: 0.0,
            written_mib: 0.0,
            elections,
        };

        for pid in self.pids.iter().map(|pid| pid.load(Ordering::Relaxed)) {
            let before = self.before.get(&pid).copied().unwrap_or_default();
            let after = Counters::read(pid);
            let written_bytes = after.written_bytes.saturating_sub(before.written_bytes);

            cost.cpu_seconds += after.cpu_seconds - before.cpu_seconds;
            cost.peak_rss_mib = cost.peak_rss_mib.max(usage::peak_rss_mib(&[pid]));
            cost.written_mib = cost.written_mib.max(written_bytes as f64 / MIB);
        }
        cost
    }
}

impl Counters {
    /// Returns zeros if there is no such process.
    fn read(pid: u32) -> Counters {
        let io = fs::read_to_string(format!("/proc/{pid}/io")).unwrap_or_default();
        let written = io.lines().find_map(|line| line.strip_prefix("write_bytes: ")?.parse().ok());
        Counters { cpu_seconds: usage::cpu_seconds(&[pid]), written_bytes: written.unwrap_or(0) }
    }
}

impl Probe {
    /// Runs until the result is dropped, on its own thread so that the clients cannot delay it.
    fn spawn(self) -> Result<oneshot::Sender<()>> {
        let (stop, stopped) = oneshot::channel();
        let runtime = Builder::new_current_thread().enable_all().build()?;
        std::thread::Builder::new().spawn(move || {
            runtime.block_on(async {
                tokio::select! {
                    biased;
                    _ = stopped => {}
                    () = self.run() => {}
                }
            });
        })?;
        Ok(stop)
    }

    async fn run(&self) {
        loop {
            if let Ok(channel) = connect(&self.url).await {
                self.run_until_disconnected(&Session { channel, token: self.token.clone() }).await;
            }
            tokio::time::sleep(PROBE_PAUSE).await;
        }
    }

    async fn run_until_disconnected(&self, session: &Session) {
        // The first probe is not measured, because it may wait for the member's whole startup.
        if !gets_response(session).await {
            return;
        }

        let pid = self.pids[self.index].load(Ordering::Relaxed);
        loop {
            tokio::time::sleep(PROBE_PAUSE).await;
            let before = thread_cpu_ns(pid);
            if !gets_response(session).await || self.pids[self.index].load(Ordering::Relaxed) != pid
            {
                return;
            }

            for (thread, after_ns) in thread_cpu_ns(pid) {
                let used_ns = after_ns - before.get(&thread).unwrap_or(&after_ns);
                self.longest_step_ns.fetch_max(used_ns, Ordering::Relaxed);
            }
        }
    }
}

/// Sends one probe. An error from the member is an answer too, unlike a transport error.
async fn gets_response(session: &Session) -> bool {
    let read = pb::RangeRequest { key: "/".into(), serializable: true, ..Default::default() };
    match kv(&session.channel).range(session.request(read)).await {
        Ok(_) => true,
        Err(status) => status.source().is_none(),
    }
}

/// The CPU time of each thread of a process, in nanoseconds.
fn thread_cpu_ns(pid: u32) -> BTreeMap<PathBuf, u64> {
    let times = usage::threads(&[pid]).into_iter().filter_map(|thread| {
        let schedstat = fs::read_to_string(thread.join("schedstat")).ok()?;
        Some((thread, schedstat.split(' ').next()?.parse().ok()?))
    });
    times.collect()
}
