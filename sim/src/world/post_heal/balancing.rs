//! A client that balances its calls over all members, as grpc-go does, loses none of them to a
//! rolling restart, nor to a follower that starts and can't reach the others.

use super::progress::{is_calm, is_whole};
use crate::checker::{Guarantee, Violation};
use crate::fault::Direction;
use crate::history::Outcome;
use crate::model::{Put, Range, Request, Span};
use crate::random::SimRng;
use crate::timer;
use crate::world::actors::client::Caller;
use crate::world::harness::addresses::client_address;
use crate::world::harness::cluster::Cluster;
use crate::world::harness::http::{self, NOT_SENT, Sender};
use crate::world::harness::nodes::BALANCER_NODE;
use crate::world::harness::owned::Owned;
use crate::world::harness::waiting::{agreed_leader, limit, wait_for_leader, wait_until};
use bytes::Bytes;
use detcd_env::{ProcessSignal, Signal};
use detcd_proto::Channel;
use detcd_state::apply::operations::PROPOSALS_OF_ONE_TERM;
use http_body_util::{BodyExt, Full};
use std::error::Error;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::sleep;
use tonic::Status;
use tonic::body::Body;

/// The pause before a connection is opened again, and that between two calls.
const PAUSE: Duration = Duration::from_millis(40);
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The connections whose servers have sent their settings, by member.
#[derive(Default)]
struct Balancer {
    ready: Mutex<Vec<Option<Sender>>>,
    turn: AtomicUsize,
}

impl Balancer {
    fn ready(&self) -> std::sync::MutexGuard<'_, Vec<Option<Sender>>> {
        self.ready.lock().expect("no holder of this lock panics")
    }

    async fn keep_connected(self: Arc<Self>, member: usize) {
        loop {
            if self.ready()[member].as_ref().is_none_or(Sender::is_closed) {
                let sender = http::connect(client_address(member), true).await;
                self.ready()[member] = sender;
            }
            sleep(PAUSE).await;
        }
    }

    /// Takes the connections in turn. Only a call that no server has begun is sent again.
    async fn call(&self, request: hyper::Request<Body>) -> Result<hyper::Response<Body>, Status> {
        let (head, body) = http::addressed(request).into_parts();
        let body: Bytes = body.collect().await?.to_bytes();
        let count = self.ready().len();
        for _ in 0..2 * count {
            let member = self.turn.fetch_add(1, Ordering::Relaxed) % count;
            let Some(mut sender) = self.ready()[member].clone() else { continue };
            let request =
                hyper::Request::from_parts(head.clone(), Body::new(Full::new(body.clone())));
            match sender.try_send_request(request).await {
                Ok(response) => return Ok(response.map(Body::new)),
                Err(mut failure) => {
                    let is_returned = failure.take_message().is_some();
                    let error = failure.into_error();
                    // A call may wait in hyper for a stream, because of `--max-concurrent-streams`.
                    // After a GOAWAY, hyper drops it with an error of the user, where grpc-go sends
                    // it elsewhere. If it had been sent, the checkers would see the write twice.
                    let is_unsent = is_returned || error.is_user();
                    let cause = error.source().and_then(|cause| cause.downcast_ref::<h2::Error>());
                    let is_refused = |cause: &h2::Error| {
                        cause.is_go_away() || cause.reason() == Some(h2::Reason::REFUSED_STREAM)
                    };
                    if !is_unsent && !cause.is_some_and(is_refused) {
                        return Err(Status::unknown(format!("m{member}: {error:?}")));
                    }
                    self.ready()[member] = None;
                }
            }
        }
        Err(Status::unavailable(NOT_SENT))
    }
}

/// Plays one of the two cases.
pub(super) async fn check(cluster: &Cluster, core: &[usize]) {
    let rng = SimRng::new(cluster.plan().seed, "balancing");
    // Without a pre-vote, a member that starts may depose the leader.
    let has_pre_vote = !cluster.plan().options.flags.contains_key("pre-vote");
    // With older members, a write that a leader has lost is not sent again.
    let resends = cluster.event_log().lock().cluster_feature_version >= Some(PROPOSALS_OF_ONE_TERM);
    if !is_calm(cluster) || !is_whole(cluster, core) || !has_pre_vote || !resends {
        return;
    }
    wait_for_leader(cluster, core).await;
    // A member that has just started compares its state before it serves.
    let (until, event_log) =
        (cluster.event_log().now() + limit(&cluster.plan().options), cluster.event_log());
    let are_trusted = || event_log.lock().corruption.iter().all(|one| one.distrusted.is_none());
    wait_until(cluster, until, POLL_INTERVAL, are_trusted).await;
    let played =
        cluster.client_node(BALANCER_NODE).spawn(play(cluster.clone(), core.to_vec(), rng));
    played.await.expect("a client does not panic");
    wait_for_leader(cluster, core).await;
}

async fn play(cluster: Cluster, core: Vec<usize>, mut rng: SimRng) {
    let balancer =
        Arc::new(Balancer { ready: Mutex::new(vec![None; core.len()]), ..Default::default() });
    let connect = |member: &usize| Owned(tokio::spawn(balancer.clone().keep_connected(*member)));
    let _connections: Vec<Owned> = core.iter().map(connect).collect();
    sleep(5 * PAUSE).await;
    let (event_log, is_over) = (cluster.event_log(), Signal::new(false));
    let leader = event_log.lock().members[core[0]].leader;
    let follower = core[usize::from(Some(core[0]) == leader)];
    let links = rng.chance(300).then(|| cluster.links_around(follower, Direction::Both));
    if let Some(links) = &links {
        cluster.cut(links);
        cluster.hold_down(follower, false);
        cluster.release(follower);
        sleep(PAUSE).await;
    }
    let first = rng.index(core.len());
    let steady =
        if links.is_some() { leader.unwrap_or_default() } else { core[(first + 2) % core.len()] };
    let operate = async {
        for member in core.iter().cycle().skip(first).take(if links.is_none() { 2 } else { 0 }) {
            restart(&cluster, &core, *member).await;
        }
        sleep(10 * PAUSE).await;
        is_over.set(true);
    };
    let call = |client| call_until(&cluster, (client, steady), balancer.clone(), &is_over);
    futures::join!(operate, call(0), call(1), call(2));
    links.iter().for_each(|links| cluster.join(links));
    event_log.reach(if links.is_some() {
        "balanced around a cut"
    } else {
        "balanced over restarts"
    });
}

/// Stops a member with a signal, and waits until it is back.
async fn restart(cluster: &Cluster, core: &[usize], member: usize) {
    let (event_log, options, boots) =
        (cluster.event_log(), &cluster.plan().options, cluster.boots(member));
    cluster.set_down_ms(member, 0);
    cluster.signal(member, ProcessSignal::Terminate);
    let until = event_log.now() + limit(options) + 10_000_000_000;
    if wait_until(cluster, until, POLL_INTERVAL, || cluster.boots(member) > boots).await.is_none() {
        let text = format!("m{member} does not exit after SIGTERM");
        return event_log.violated(Violation::new(Guarantee::OrderlyExit, Some(until), text));
    }
    wait_until(cluster, until, POLL_INTERVAL, || agreed_leader(cluster, core)).await;
    timer::sleep(Duration::from_millis(options.election_ms)).await;
}

/// The history names `steady`, which is not restarted, for all calls.
async fn call_until(
    cluster: &Cluster,
    (client, steady): (u64, usize),
    balancer: Arc<Balancer>,
    is_over: &Signal<bool>,
) {
    let event_log = cluster.event_log();
    let channel = Channel::Wire(Arc::new(move |request| {
        let balancer = balancer.clone();
        Box::pin(async move { balancer.call(request).await })
    }));
    let caller = Caller::new(BALANCER_NODE, cluster.members(), CALL_TIMEOUT, event_log.clone());
    let mut caller = caller.over(channel);
    for number in (0..).take_while(|_| !is_over.get() && !event_log.is_broken()) {
        let request = match number % 3 {
            0 => Request::Range(Range::of(Span::one("balanced"))),
            _ => Request::Put(Put::of("balanced", format!("balanced-{client}-{number}"))),
        };
        let (called, is_read) = (event_log.now(), !request.may_write());
        match caller.ask(steady, request).await {
            Outcome::Done(_) => {}
            // etcd's client sends a read again after this error.
            Outcome::Unknown(text) if is_read && text.contains("leader changed") => {}
            other => {
                let text = format!("a quorum is calm, and a balanced call fails: {other:?}");
                event_log.violated(Violation::new(Guarantee::Balancing, Some(called), text));
            }
        }
        sleep(PAUSE * (1 + client as u32) / 2).await;
    }
}
