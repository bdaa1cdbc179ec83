//! Executes an `Outage`, and fetches the recordings over the client ports as `detcdctl` does.

use detcd_proto::etcdserverpb::StatusResponse;
use detcd_timeline::diagnosis::diagnose;
use detcd_timeline::fetch::{Depth, FetchError, Network, fetch};
use detcd_timeline::record::EventKind;
use detcd_timeline::recording::{Observations, WallMicros};
use futures::future::{BoxFuture, join, join_all, join3};
use sim_check::diagnosis::{Examination, SAMPLE_MS};
use sim_check::history::calls::{Request, Response};
use sim_check::history::rejections::NOT_SENT;
use sim_cluster::caller::{Caller, Metadata};
use sim_cluster::event_log::SharedEventLog;
use sim_cluster::launcher::EPOCH;
use sim_cluster::members::cluster::{self, Cluster};
use sim_cluster::network::addresses::client_url;
use sim_cluster::network::http;
use sim_cluster::{clients, runtime};
use sim_faults::schedule;
use sim_machine::time::MILLISECOND;
use sim_machine::timer;
use sim_plan::outage::Outage;
use std::time::Duration;
use tokio::time::sleep;

/// Longer than any of these runs.
const WINDOW: Duration = Duration::from_secs(300);
/// Matches the timeout of `top` and the live page.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs the outage in a new runtime. The history of its clients is not checked.
pub fn examine(outage: &Outage) -> Examination {
    runtime::block_on(&outage.plan, WINDOW, simulate(outage.clone()))
}

/// Runs the plan's clients and faults, and fetches the recordings at both `examined_at_ms`.
async fn simulate(Outage { plan, examined_at_ms, .. }: Outage) -> Examination {
    let ids = cluster::ids(&plan);
    let event_log = SharedEventLog::new(&plan, ids, /* keep_trace */ false);
    let (cluster, _stops) = Cluster::start(&plan, &event_log);
    cluster.run_state().phase_end = plan.duration_ms * MILLISECOND;
    clients::start(&cluster);

    let faults = schedule::run_actions(&cluster, &plan.actions, 0, plan.duration_ms);

    // The tool's node exists from the start, so that faults can cut its links too.
    let tool = cluster.run_client(|caller| async move {
        let tool = Tool(caller.cluster);
        [tool.fetch_at(examined_at_ms[0]).await, tool.fetch_at(examined_at_ms[1]).await]
    });
    let (observations, syncs, ()) = join3(tool, count_syncs(&cluster), faults).await;

    // madsim frees a killed task only when it is next due to run.
    cluster.kill_all();
    sleep(Duration::from_secs(1)).await;
    cluster.prune();
    Examination { observations, syncs, epoch: EPOCH.as_micros() as u64 }
}

/// Investigates the cluster at `at_ms` as an operator would, and adds each member's status and the
/// diagnosis to the trace and the timeline.
pub(crate) async fn investigate_at(cluster: Cluster, at_ms: u64) {
    sleep_until(&cluster, at_ms).await;
    cluster.spawn_client(|caller| investigate(caller, at_ms));
}

/// Reports each member's status, and the diagnosis of the recordings that can be fetched.
async fn investigate(caller: Caller, at_ms: u64) {
    let cluster = &caller.cluster;
    let members = cluster.current().into_iter();
    let statuses = join_all(members.map(|member| report_status(caller.fork(), member)));
    let (_, observations) = join(statuses, Tool(cluster.clone()).fetch_at(at_ms)).await;

    let diagnosis = diagnose(&observations);
    let headline = match diagnosis.headline() {
        _ if observations.recordings.is_empty() => "No member responds.".to_string(),
        Some(headline) => headline,
        None if diagnosis.open().next().is_some() => "Faults detected.".to_string(),
        None => "No faults detected.".to_string(),
    };
    report(cluster, None, format!("diagnosis: {headline}"));
    for cause in diagnosis.open() {
        report(cluster, None, format!("diagnosis: {}", diagnosis.describe(cause)));
    }
}

async fn report_status(mut caller: Caller, member: usize) {
    // A random `hasleader` would make a leaderless member reject the request.
    let mut caller = caller.scripted(member, Metadata::default());
    caller.timeout = REQUEST_TIMEOUT;
    let text = match caller.call(member, Request::Status(Default::default())).await {
        Ok(Response::Status(StatusResponse { leader, raft_term, raft_index, errors, .. })) => {
            let leader = caller.event_log().view().ids.get(&leader).copied();
            let leader = leader.map_or("none".to_string(), |leader| format!("m{leader}"));
            format!("leader {leader}, term {raft_term}, index {raft_index}, errors {errors:?}")
        }
        Ok(other) => unreachable!("Status returned {other:?}"),
        Err(error) => format!("unavailable ({})", error.message()),
    };
    report(&caller.cluster, Some(member), format!("status: {text}"));
}

/// Adds `text` to the trace and the timeline.
fn report(cluster: &Cluster, member: Option<usize>, text: String) {
    let prefix = member.map_or(String::new(), |member| format!("m{member} "));
    cluster.event_log().line(format_args!("{prefix}{text}"));
    cluster.event_log().add_to_timeline(member, || EventKind::Note(text));
}

/// Samples how many fsyncs each member has begun, every `SAMPLE_MS`. The result is indexed by
/// sample, and then by member.
async fn count_syncs(cluster: &Cluster) -> Vec<Vec<u64>> {
    let mut samples = Vec::new();
    for at_ms in (0..=cluster.plan().duration_ms).step_by(SAMPLE_MS as usize) {
        sleep_until(cluster, at_ms).await;
        let disks = (0..cluster.plan().options.members).map(|member| cluster.disk(member));
        samples.push(disks.map(|disk| disk.counters().begun_syncs).collect());
    }
    samples
}

async fn sleep_until(cluster: &Cluster, at_ms: u64) {
    let left = (at_ms * MILLISECOND).saturating_sub(cluster.event_log().now());
    sleep(Duration::from_nanos(left)).await;
}

/// A stand-in for `detcdctl`.
struct Tool(Cluster);

impl Tool {
    async fn fetch_at(&self, at_ms: u64) -> Observations {
        sleep_until(&self.0, at_ms).await;
        let endpoints: Vec<String> = (0..self.0.plan().options.members).map(client_url).collect();
        fetch(self, &endpoints, WINDOW, Depth::Files).await.observations
    }
}

impl Network for Tool {
    fn get<'a>(
        &'a self,
        address: &'a str,
        path: &'a str,
    ) -> BoxFuture<'a, Result<String, FetchError>> {
        Box::pin(async move {
            let address =
                address.trim_start_matches("http://").parse().expect("address should be numeric");
            match timer::timeout(REQUEST_TIMEOUT, http::get(&http::http1(address), path)).await {
                Ok(Ok(page)) if page.status().is_success() => {
                    Ok(String::from_utf8_lossy(page.body()).into_owned())
                }
                Ok(Ok(page)) => Err(FetchError::Other(page.status().to_string())),
                Ok(Err(status)) if status.message() == NOT_SENT => Err(FetchError::Refused),
                Ok(Err(status)) => Err(FetchError::Other(status.to_string())),
                Err(_) => Err(FetchError::Timeout),
            }
        })
    }

    fn now(&self) -> WallMicros {
        EPOCH.as_micros() as u64 + self.0.event_log().now() / 1_000
    }
}
