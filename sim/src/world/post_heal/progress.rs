//! Demands on a calm cluster: each request succeeds at the first attempt, and a member that lags
//! catches up while writes go on.

use super::metrics::Scrape;
use crate::api::calls::Request as ApiRequest;
use crate::api::generator::Generator;
use crate::api::refusals::refusal;
use crate::checker::{Guarantee, Violation};
use crate::history::Outcome;
use crate::model::{Delete, Put, Range, Request, Span};
use crate::options::Mode;
use crate::random::SimRng;
use crate::timer;
use crate::world::actors::api_client::Session;
use crate::world::actors::client::Caller;
use crate::world::actors::scraper;
use crate::world::harness::addresses::{any_channel, client_address};
use crate::world::harness::cluster::Cluster;
use crate::world::harness::http;
use crate::world::harness::nodes::{CALM_NODE, CATCH_UP_NODE};
use crate::world::harness::waiting::{limit, wait_for_leader};
use detcd_proto::etcdserverpb::WatchRequest;
use detcd_proto::etcdserverpb::watch_client::WatchClient;
use std::time::Duration;
use tokio::time::sleep;

/// How long a request may take in a calm cluster.
const CALM_TIMEOUT: Duration = Duration::from_secs(1);
/// The time after which a member repeats a checkpoint that did not fit.
const CHECKPOINT_RETRY: Duration = Duration::from_secs(1);
/// The number of drawn requests that each member gets.
const DRAWN_REQUESTS: usize = 8;
/// The pause between two writes while a member catches up, and the number of those that it misses.
const WRITE_PAUSE: Duration = Duration::from_millis(20);
const MISSED_WRITES: u64 = 30;

/// Whether nothing that a plan has done can still refuse a request.
pub(super) fn is_calm(cluster: &Cluster) -> bool {
    let plan = cluster.plan();
    let is_intact = (0..cluster.members()).all(|member| !cluster.is_corrupt(member));
    is_intact
        && !plan.corrupts()
        && plan.options.quotas.is_empty()
        && !cluster.event_log().is_broken()
}

/// Whether all members run, and have been the same from the beginning.
pub(super) fn is_whole(cluster: &Cluster, core: &[usize]) -> bool {
    let plan = cluster.plan();
    let heals_all = matches!(plan.mode, Mode::Safety | Mode::Lite);
    heals_all && core.len() > 2 && core.len() == plan.options.members && !plan.changes_members()
}

fn reports_full_disk(cluster: &Cluster, member: usize) -> bool {
    let Some(server) = cluster.server(member) else { return false };
    let status = server.maintenance.status(&detcd_server::Caller::server()).unwrap_or_default();
    status.errors.iter().any(|error| error.starts_with("the disk of this member"))
}

/// Sends requests of all kinds to each member of the core, once each.
pub(super) async fn check_calm(cluster: &Cluster, core: &[usize]) {
    // A member takes writes while it decides whether to step aside. So the probes do not show that
    // it has noticed the end of a shortage.
    if core.iter().any(|member| reports_full_disk(cluster, *member)) {
        sleep(CHECKPOINT_RETRY + Duration::from_nanos(limit(&cluster.plan().options))).await;
    }

    let (own, core) = (cluster.clone(), core.to_vec());
    let asks = async move {
        for member in core.iter().copied().filter(|_| is_calm(&own)) {
            let called = own.event_log().now();
            // A change that was asked for during the faults may have removed it meanwhile.
            if let Err(text) = ask_all(&own, member).await
                && core.iter().all(|member| own.event_log().lock().voters().contains(member))
            {
                let text = format!("the cluster is calm, and m{member} fails {text}");
                own.event_log().violated(Violation::new(
                    Guarantee::CalmSucceeds,
                    Some(called),
                    text,
                ));
            }
        }
    };
    cluster.client_node(CALM_NODE).spawn(asks).await.expect("a client does not panic");
}

async fn ask_all(cluster: &Cluster, member: usize) -> Result<(), String> {
    let (plan, event_log) = (cluster.plan(), cluster.event_log());
    let mut caller = Caller::new(CALM_NODE, cluster.members(), CALM_TIMEOUT, event_log.clone());
    let put = |number| Request::Put(Put::of("calm", format!("calm-{member}-{number}")));
    let delete = Request::Delete(Delete { span: Span::one("calm"), prev_kv: true });
    let mut rng = SimRng::new(plan.seed, &format!("calm/{member}"));
    let before = if rng.chance(100) { Some(Scrape::of(member).await?) } else { None };
    for request in [put(0), Request::Range(Range::of(Span::one("calm"))), put(1), delete] {
        match caller.ask(member, request.clone()).await {
            Outcome::Done(_) => {}
            other => return Err(format!("{request:?}: {other:?}")),
        }
    }
    if let Some(before) = before {
        Scrape::of(member).await?.check(&before, cluster, member)?;
        event_log.reach("metrics compared");
    }
    let client = CALM_NODE + member as u64;
    let (session, mut generator) = (
        Session::new(cluster, client, member, any_channel(member)),
        Generator::new(plan.seed, client, false),
    );
    generator.revision = event_log.lock().acknowledged_revision;
    for _ in 0..if plan.workload.api_clients > 0 { DRAWN_REQUESTS } else { 0 } {
        let request = generator.request();
        // A renewal waits for the end of a lease that has expired, and members change one at a
        // time.
        if let ApiRequest::Alarm(_) | ApiRequest::LeaseKeepAlive(_) | ApiRequest::MemberRemove(_) =
            request
        {
            continue;
        }
        // Defragment waits until the disk has freed the space, perhaps behind another reclaim.
        let waits = if matches!(request, ApiRequest::Defragment(_)) { 2 } else { 0 };
        let timeout = CALM_TIMEOUT + waits * Duration::from_millis(plan.options.disks.freeing_ms);
        let failure = session.call(request.clone(), Some(timeout), true).await.err();
        if let Some(status) = failure.filter(|status| refusal(status.message()).is_none()) {
            return Err(format!("{request:?}: {}", status.message()));
        }
    }

    if plan.workload.api_clients > 0 && rng.chance(400) {
        let draw = |number| (Duration::ZERO, generator.watch_request(number == 0));
        session.watch((0..DRAWN_REQUESTS).map(draw).collect(), CALM_TIMEOUT, true).await;
    }
    if rng.chance(200) {
        scraper::read(cluster, member, &mut rng, true).await;
        await_deadline(member).await?;
    }
    event_log.reach("calm cluster asked");
    Ok(())
}

/// The member must end a call at its deadline, although the client does not.
async fn await_deadline(member: usize) -> Result<(), String> {
    let mut request = tonic::Request::new(futures::stream::pending::<WatchRequest>());
    request.set_timeout(CALM_TIMEOUT / 10);
    let mut client = WatchClient::new(http::channel(client_address(member), None));
    let ended = async { client.watch(request).await?.into_inner().message().await };
    match timer::timeout(CALM_TIMEOUT, Box::pin(ended)).await {
        Ok(Err(_)) => Ok(()),
        other => Err(format!("to end a stream at its deadline: {other:?}")),
    }
}

/// A follower misses writes, and must come close to the leader while they go on.
pub(super) async fn check_catch_up(cluster: &Cluster, core: &[usize]) {
    if !is_calm(cluster) || !is_whole(cluster, core) {
        return;
    }
    wait_for_leader(cluster, core).await;
    let Some(leader) = cluster.event_log().lock().members[core[0]].leader else { return };
    let follower = core[usize::from(core[0] == leader)];
    let writes = write_while_behind(cluster.clone(), leader, follower);
    cluster.client_node(CATCH_UP_NODE).spawn(writes).await.expect("a client does not panic");
    wait_for_leader(cluster, core).await;
}

async fn write_while_behind(cluster: Cluster, leader: usize, follower: usize) {
    let event_log = cluster.event_log();
    let mut caller = Caller::new(CATCH_UP_NODE, cluster.members(), CALM_TIMEOUT, event_log.clone());
    cluster.hold_down(follower, false);
    let mut until = u64::MAX;
    for number in 0.. {
        if number == MISSED_WRITES {
            cluster.release(follower);
            until = event_log.now() + limit(&cluster.plan().options);
        }
        let committed = event_log.lock().raft.highest_committed();
        let put = Request::Put(Put::of("busy", format!("busy-{number}")));
        let is_done = matches!(caller.ask(leader, put).await, Outcome::Done(_));
        sleep(WRITE_PAUSE).await;
        let has_caught_up = event_log.lock().members[follower].applied >= committed;
        if number >= MISSED_WRITES && is_done && has_caught_up {
            return event_log.reach("caught up beside writes");
        }
        if event_log.now() > until {
            let text = format!("m{follower} is still behind after {number} writes");
            return event_log.violated(Violation::new(Guarantee::CatchesUp, Some(until), text));
        }
    }
}
