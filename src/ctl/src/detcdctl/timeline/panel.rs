//! What the live page shows above its timeline: the diagnosis, the links, and six metrics.

use crate::detcdctl::doctor::diagnosis::{
    QUOTA_RATIO_MAX, ROUND_TRIP_SECONDS_MAX, SYNC_SECONDS_MAX,
};
use crate::detcdctl::doctor::remedy::open_faults;
use crate::detcdctl::probe::metrics::Metrics;
use crate::detcdctl::probe::recordings::ClientPorts;
use crate::detcdctl::top::rates::{Counters, Rates};
use crate::detcdctl::top::units::{bytes, percent, time};
use detcd_timeline::diagnosis::Diagnosis;
use detcd_timeline::fetch::{Fetched, Network};
use detcd_timeline::recording::Recording;
use futures::future::join_all;
use serde::Serialize;
use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

/// The window for computing percentiles and counting leader changes.
const METRICS_WINDOW: Duration = Duration::from_mins(1);
/// If a latency has had no new samples for this long, it is shown with its age and is no longer
/// marked as healthy.
const STALE_AFTER: Duration = Duration::from_secs(5);
/// The threshold for backend commits in `alerts.yaml`.
const COMMIT_SECONDS_MAX: f64 = 0.25;
const LEADER_CHANGES_MAX: f64 = 2.0;

/// The panel's contents. Tables are lists of rows, with headings in the first row and column.
#[derive(Serialize)]
pub(super) struct Panel {
    headline: Cell,
    causes: Vec<OpenFault>,
    members: Vec<Vec<Cell>>,
    metrics: Vec<Vec<Cell>>,
}

#[derive(Serialize)]
struct OpenFault {
    message: String,
    remedy: &'static str,
}

#[derive(Serialize)]
struct Cell {
    text: String,
    level: Level,
}

/// A cell's CSS class.
#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "lowercase")]
enum Level {
    Plain,
    Good,
    Warn,
    Bad,
    Unknown,
}

impl Level {
    fn cell(self, text: impl Into<String>) -> Cell {
        Cell { text: text.into(), level: self }
    }

    fn bad_if(is_bad: bool) -> Level {
        if is_bad { Level::Bad } else { Level::Good }
    }
}

/// Recent metrics of the responding members, keyed by name.
#[derive(Default)]
pub(super) struct MetricHistory(BTreeMap<String, MemberMetrics>);

struct MemberMetrics {
    newest: Metrics,
    /// The samples of the last `METRICS_WINDOW`, oldest first.
    samples: VecDeque<Counters>,
    rates: Rates,
}

impl MetricHistory {
    /// Reads the members' metrics. `addresses` is keyed by member name.
    pub(super) async fn update(
        &mut self,
        ports: &ClientPorts,
        addresses: &BTreeMap<String, String>,
    ) {
        let pages =
            join_all(addresses.values().map(|address| ports.get(address, "/metrics"))).await;
        let mut earlier = std::mem::take(&mut self.0);
        for (name, page) in addresses.keys().zip(pages) {
            let Ok(page) = page else { continue };
            let newest = Metrics::parse(&page);
            let counters = Counters::of(&newest, Instant::now());

            // Rates can't be computed from samples taken before a restart.
            let mut samples = earlier.remove(name).map(|member| member.samples).unwrap_or_default();
            samples.retain(|sample| sample.at.elapsed() <= METRICS_WINDOW);
            let rates =
                samples.iter().find_map(|sample| counters.since(sample)).unwrap_or_default();
            samples.push_back(counters);
            self.0.insert(name.clone(), MemberMetrics { newest, samples, rates });
        }
    }
}

impl MemberMetrics {
    /// This member's column in the table.
    fn cells(&self) -> [Cell; 6] {
        let MemberMetrics { newest, rates, .. } = self;
        let has_leader = newest.value_or_zero("etcd_server_has_leader") > 0.0;
        let changes = rates.leader_changes;
        let size = newest.value_or_zero("etcd_mvcc_db_total_size_in_bytes");
        let quota = newest.value_or_zero("etcd_server_quota_backend_bytes");
        let ratio = if quota > 0.0 { size / quota } else { 0.0 };

        // A hung fsync does not appear in the histogram.
        let stall = newest.value_or_zero("detcd_wal_stall_seconds");
        let sync = if stall > 0.0 {
            Level::Bad.cell(format!("over {stall} s"))
        } else {
            self.latency(|rates| rates.sync, SYNC_SECONDS_MAX)
        };
        [
            Level::bad_if(!has_leader).cell(if has_leader { "yes" } else { "no" }),
            Level::bad_if(changes > LEADER_CHANGES_MAX).cell(changes.to_string()),
            sync,
            self.latency(|rates| rates.commit, COMMIT_SECONDS_MAX),
            Level::bad_if(ratio > QUOTA_RATIO_MAX).cell(format!(
                "{} ({})",
                bytes(size),
                percent(ratio)
            )),
            self.latency(|rates| rates.trip, ROUND_TRIP_SECONDS_MAX),
        ]
    }

    /// The cell for the percentile that `select` picks, with an alert threshold of `max` seconds.
    fn latency(&self, select: fn(Rates) -> Option<f64>, max: f64) -> Cell {
        let Some(seconds) = select(self.rates) else { return Level::Unknown.cell("-") };

        // Histograms count only completed operations, so a partition leaves the old values intact.
        let newest = self.samples.back().expect("a member should have a sample");
        let unchanged = self.samples.iter().rev();
        let unchanged = unchanged.take_while(|old| newest.since(old).and_then(select).is_none());
        let age = unchanged.last().map_or(Duration::ZERO, |oldest| newest.at - oldest.at);
        if age < STALE_AFTER {
            return Level::bad_if(seconds > max).cell(time(seconds));
        }

        let level = if seconds > max { Level::Warn } else { Level::Unknown };
        level.cell(format!("{} ({} s ago)", time(seconds), age.as_secs()))
    }
}

impl Panel {
    pub(super) fn new(fetched: &Fetched, diagnosis: &Diagnosis, history: &MetricHistory) -> Panel {
        let mut causes = Vec::new();
        if !fetched.addresses.is_empty() {
            for finding in open_faults(diagnosis) {
                causes.push(OpenFault { message: finding.message, remedy: finding.remedy });
            }
        }
        Panel {
            headline: headline(fetched, diagnosis, history),
            causes,
            members: member_table(fetched, diagnosis),
            metrics: metric_table(diagnosis, history),
        }
    }
}

fn headline(fetched: &Fetched, diagnosis: &Diagnosis, history: &MetricHistory) -> Cell {
    let metrics: Vec<&Metrics> = history.0.values().map(|member| &member.newest).collect();
    let alarm = ["NOSPACE", "CORRUPT"]
        .into_iter()
        .find(|alarm| metrics.iter().any(|member| member.has_alarm(alarm)));
    let has_leader =
        metrics.iter().any(|member| member.value_or_zero("etcd_server_has_leader") > 0.0);

    if fetched.addresses.is_empty() {
        Level::Bad.cell("No member is responding. The timeline ends at the last response.")
    } else if let Some(outage) = diagnosis.headline() {
        Level::Bad.cell(outage)
    } else if let Some(alarm) = alarm {
        Level::Bad.cell(format!("The {alarm} alarm is active. Run detcdctl doctor for advice."))
    } else if !has_leader {
        Level::Bad.cell("No member reports a leader.")
    } else if diagnosis.open().next().is_some() {
        Level::Warn.cell("A fault is active, but there is no outage now.")
    } else if !fetched.observations.unreached.is_empty() {
        Level::Warn.cell("No known faults, but some members are not responding to detcdctl.")
    } else {
        Level::Good.cell("No member, disk or network faults.")
    }
}

fn member_table(fetched: &Fetched, diagnosis: &Diagnosis) -> Vec<Vec<Cell>> {
    let member_list = &diagnosis.member_list;
    let mut head = Vec::from(
        ["member", "role", "disk", "failed writes"].map(|title| Level::Plain.cell(title)),
    );
    head.extend(
        member_list.names.iter().map(|name| Level::Plain.cell(format!("link from {name}"))),
    );
    let columns = head.len();

    let mut rows = vec![head];
    for (member, name) in member_list.names.iter().enumerate() {
        let mut row = vec![Level::Plain.cell(name)];
        if let Some(position) = member_list.recordings[member]
            && fetched.addresses.contains_key(name)
        {
            let cells = member_cells(&fetched.observations.recordings[position], member, diagnosis);
            row.extend(cells.unwrap_or_else(|| vec![Level::Warn.cell("starting")]));
        } else if member_list.removed.contains(&member) {
            row.push(Level::Unknown.cell("removed"));
        } else {
            row.push(Level::Bad.cell("no response"));
        }
        row.resize_with(columns, || Level::Unknown.cell("?"));
        rows.push(row);
    }
    rows
}

/// The current state of a member and its links, or `None` while it is loading its data.
fn member_cells(recording: &Recording, member: usize, diagnosis: &Diagnosis) -> Option<Vec<Cell>> {
    let member_list = &diagnosis.member_list;
    let summary = recording.summaries().next_back()?;
    let vitals = summary.vitals.as_ref()?;

    let role = match member_list.position(&vitals.leader) {
        Some(leader) if leader == member => Level::Good.cell("leader"),
        Some(_) if member_list.voters.contains(&member) => Level::Plain.cell("follower"),
        Some(_) => Level::Plain.cell("learner"),
        None => Level::Bad.cell("no leader"),
    };
    let disk = match &summary.disk_wait {
        _ if vitals.disk_full => Level::Bad.cell("full"),
        Some(wait) => Level::Bad.cell(format!("waiting {}", time(wait.for_us as f64 / 1e6))),
        None => Level::Good.cell("ok"),
    };
    let mut cells = vec![role, disk, Level::Plain.cell(recording.failed_writes().to_string())];

    for peer in 0..member_list.names.len() {
        let link = vitals.silent_ms.iter().find(|(id, _)| member_list.position(id) == Some(peer));
        cells.push(match link {
            Some((id, ms))
                if *ms >= recording.writer.election_ms || vitals.refused.contains(id) =>
            {
                Level::Bad.cell(format!("silent for {} s", ms / 1_000))
            }
            Some(_) => Level::Good.cell("yes"),
            None => Level::Plain.cell(""),
        });
    }
    Some(cells)
}

fn metric_table(diagnosis: &Diagnosis, history: &MetricHistory) -> Vec<Vec<Cell>> {
    let titles = [
        ("metric", "alert if".to_string()),
        ("has a leader", "no".to_string()),
        ("leader changes", format!("> {LEADER_CHANGES_MAX}")),
        ("WAL fsync p99", format!("> {}", time(SYNC_SECONDS_MAX))),
        ("backend commit p99", format!("> {}", time(COMMIT_SECONDS_MAX))),
        ("size (% of quota)", format!("> {}", percent(QUOTA_RATIO_MAX))),
        ("peer round trip p99", format!("> {}", time(ROUND_TRIP_SECONDS_MAX))),
    ];
    let mut rows =
        titles.map(|(title, limit)| vec![Level::Plain.cell(title), Level::Unknown.cell(limit)]);

    for name in &diagnosis.member_list.names {
        let cells = match history.0.get(name) {
            Some(member) => member.cells(),
            None => std::array::from_fn(|_| Level::Unknown.cell("?")),
        };
        rows[0].push(Level::Plain.cell(name));
        for (row, cell) in rows[1..].iter_mut().zip(cells) {
            row.push(cell);
        }
    }
    rows.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The round-trip cell after `idle_secs` in which no round trip completed.
    fn round_trip_cell(idle_secs: u64) -> Cell {
        let start = Instant::now();
        let mut samples = VecDeque::new();
        for second in 0..=10 + idle_secs {
            let bucket = "etcd_network_peer_round_trip_time_seconds_bucket{le=\"0.001\"}";
            let metrics = Metrics::parse(&format!("{bucket} {}\n", second.min(10)));
            samples.push_back(Counters::of(&metrics, start + Duration::from_secs(second)));
        }

        let rates = samples.back().unwrap().since(&samples[0]).unwrap();
        let [.., cell] = MemberMetrics { newest: Metrics::parse(""), samples, rates }.cells();
        cell
    }

    #[test]
    fn round_trips_from_before_a_partition_are_not_shown_as_healthy() {
        assert!(matches!(round_trip_cell(1).level, Level::Good));

        let stale = round_trip_cell(40);
        assert!(matches!(stale.level, Level::Unknown));
        assert!(stale.text.ends_with("(40 s ago)"), "{}", stale.text);
    }
}
