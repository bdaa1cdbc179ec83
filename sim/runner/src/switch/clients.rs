//! The clients of a simulated migration, which are unaware of it. Most call the public addresses.
//! Two directly call a member of the copy, the cluster that follows the source.

use super::World;
use super::machines::{COPY, SOURCE, own_address, public_address};
use detcd_proto::Channel;
use detcd_proto::etcdserverpb::lease_client::LeaseClient;
use detcd_proto::etcdserverpb::watch_client::WatchClient;
use detcd_proto::etcdserverpb::{self as pb, watch_request::RequestUnion};
use futures::{Stream, StreamExt, stream};
use sim_check::generator::Generator;
use sim_check::guarantee::Guarantee;
use sim_check::history::calls::{self, Request};
use sim_check::history::{Call, Context};
use sim_cluster::network::http;
use sim_machine::random::SimRng;
use sim_machine::time::Nanos;
use sim_machine::timer::{sleep, timeout};
use sim_plan::clients::Workload;
use std::time::Duration;
use tonic::{Response, Status};

pub(super) type Task = tokio::task::JoinHandle<()>;

const TIMEOUT: Duration = Duration::from_secs(1);
const TTL_SECS: i64 = 4;

/// Starts all clients. Returns their tasks, except that of the main watcher, which runs to the end.
pub(super) fn start(world: &World) -> Vec<Task> {
    // Client node 0 is the operator's.
    let machines = &world.machines;
    let mut tasks = Vec::new();
    for member in SOURCE {
        tasks.push(machines.client_node(member as u8 + 1).spawn(call(world.clone(), member)));
    }
    tasks.push(machines.client_node(4).spawn(hold_leases(world.clone())));
    machines.client_node(5).spawn(watch(world.clone()));

    let copy_member = COPY.start + (world.seed % 3) as usize;
    tasks.push(machines.client_node(7).spawn(call(world.clone(), copy_member)));
    tasks.push(machines.client_node(8).spawn(watch_copy(world.clone(), copy_member)));
    tasks
}

/// A channel to a random one of the public addresses.
fn any_channel(rng: &mut SimRng) -> Channel {
    http::channel(public_address(rng.index(SOURCE.len())), None)
}

/// The response of a call; `None` if it fails or takes longer than [`TIMEOUT`].
async fn with_timeout<T>(call: impl Future<Output = Result<Response<T>, Status>>) -> Option<T> {
    timeout(TIMEOUT, call).await.ok()?.ok().map(Response::into_inner)
}

/// Sends a request, and enters it into the history.
async fn record(world: &World, member: usize, channel: Channel, request: Request) {
    let context = Context { member, called: world.event_log.now(), ..Context::default() };
    let number = world.history().calls.len();
    world.history().calls.push(Call { context, request: request.clone(), outcome: None });

    let sent = calls::send(channel, tonic::Request::new(request));
    let Ok(outcome) = timeout(TIMEOUT, sent).await else { return };

    let call = &mut world.history().calls[number];
    call.context.returned = Some(world.event_log.now());
    call.outcome = Some(outcome.map_err(|status| (status.code(), status.message().to_string())));
    world.event_log.line(format_args!("m{member} {call}"));
}

/// Sends drawn requests for keys and leases. It stays with one address, so that a member which is
/// cut off has a client too.
async fn call(world: World, member: usize) {
    let mut rng = SimRng::new(world.seed, &format!("switch/client/{member}"));
    let workload = Workload { users: false, keys: 9, ..world.workload.clone() };
    let mut generator = Generator::new(world.seed, member as u64, &workload);
    let address = if COPY.contains(&member) { own_address(member) } else { public_address(member) };
    let channel = http::channel(address, None);

    loop {
        // Most pauses are short, so that some writes are in flight at the moment of a switch.
        sleep(Duration::from_millis(rng.log_between(1, 600))).await;

        generator.revision = world.history().watched();
        match generator.request() {
            // Skip administrative requests.
            Request::Alarm(_) | Request::MemberRemove(_) => {}
            request => record(&world, member, channel.clone(), request).await,
        }
    }
}

/// Holds one lease after the other, each with a key.
async fn hold_leases(world: World) {
    let mut rng = SimRng::new(world.seed, "switch/leases");

    // The leases of the other clients have ids below 100.
    for id in 100.. {
        let member = rng.index(SOURCE.len());
        let channel = http::channel(public_address(member), None);
        let granted_at = world.event_log.now();
        let grant = pb::LeaseGrantRequest { id, ttl: TTL_SECS };
        if with_timeout(LeaseClient::new(channel.clone()).lease_grant(grant)).await.is_none() {
            sleep(Duration::from_millis(100)).await;
            continue;
        }

        let key = format!("lease{id}").into();
        let value = format!("lease{id}").into();
        let put = pb::PutRequest { key, value, lease: id, ..Default::default() };
        record(&world, member, channel, Request::Put(put)).await;

        keep_alive(&world, &mut rng, id, granted_at).await;
    }
}

/// Renews a lease for a while, and checks that it does not expire within a TTL of its last
/// acknowledged renewal.
async fn keep_alive(world: &World, rng: &mut SimRng, id: i64, granted_at: Nanos) {
    let mut renewed_at = granted_at;
    for _ in 0..rng.log_between(1, 60) {
        sleep(Duration::from_millis(rng.between(100, 900))).await;

        let mut leases = LeaseClient::new(any_channel(rng));
        let called = world.event_log.now();
        let renewal = timeout(TIMEOUT, async {
            let requests = stream::iter([pb::LeaseKeepAliveRequest { id }]);
            let mut responses = leases.lease_keep_alive(requests).await.ok()?.into_inner();
            responses.message().await.ok()?
        });
        let Ok(Some(response)) = renewal.await else { continue };
        if response.ttl == TTL_SECS {
            renewed_at = called;
            continue;
        }

        // The only other valid response is a TTL of 0, for a lease that had time to expire.
        let age = Duration::from_nanos(world.event_log.now() - renewed_at);
        if response.ttl != 0 || age < Duration::from_secs(TTL_SECS.unsigned_abs()) {
            let text = format!("lease {id} has TTL {} {age:?} after a renewal", response.ttl);
            world.violated(Guarantee::LeaseLower, text);
        }
        return;
    }
}

/// A request stream that watches all keys from this revision, and then stays open.
fn watch_from(start_revision: i64) -> impl Stream<Item = pb::WatchRequest> {
    let create = pb::WatchCreateRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        start_revision,
        ..Default::default()
    };
    let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    stream::iter([request]).chain(stream::pending())
}

/// Records the events that a member of the copy sends. An import or a crash may leave gaps.
async fn watch_copy(world: World, member: usize) {
    loop {
        sleep(Duration::from_millis(200)).await;
        let mut client = WatchClient::new(http::channel(own_address(member), None));
        let Some(mut responses) = with_timeout(client.watch(watch_from(0))).await else { continue };
        while let Ok(Ok(Some(response))) = timeout(2 * TIMEOUT, responses.message()).await {
            world.history().events_of_copy.extend(response.events);
        }
    }
}

/// Watches all keys, and resumes at another address whenever its stream ends or is silent.
async fn watch(world: World) {
    let mut rng = SimRng::new(world.seed, "switch/watcher");
    loop {
        sleep(Duration::from_millis(20)).await;
        let start_revision = world.history().watched() + 1;
        // A real client lists its keys again after a restore. The checker needs all events, so
        // this one gets the last ones from the retired cluster.
        let is_before_restore =
            world.history().bump.is_some_and(|(saved, _)| start_revision <= saved);
        let channel = if is_before_restore {
            http::channel(own_address(COPY.start + rng.index(COPY.len())), None)
        } else {
            any_channel(&mut rng)
        };

        let mut client = WatchClient::new(channel);
        let requests = watch_from(start_revision);
        let Some(mut responses) = with_timeout(client.watch(requests)).await else { continue };
        while let Ok(Ok(Some(response))) = timeout(2 * TIMEOUT, responses.message()).await {
            if response.canceled {
                let text = format!("from {start_revision}: {response:?}");
                world.violated(Guarantee::Resumable, text);
            }
            world.history().events.extend(response.events);
        }
    }
}
