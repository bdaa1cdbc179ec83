//! Clients that use locks and elections, through the services or with the algorithm that clients
//! run over KV. A lock holder increments a counter, each time in a transaction that requires its
//! lock key to be the one that it created. An elected client makes announcements.

pub(crate) mod retrying;

use super::client::Caller;
use super::lease_client::LeaseCaller;
use crate::checker::lock::{COUNTER, count, counted};
use crate::history::leases::LeaseResponse;
use crate::history::queues::{Acquisition, Observed};
use crate::history::{Operation, Outcome};
use crate::model::{
    Compare, Delete, KeyValue, Operand, Put, Range, Relation, ReplyBody, Request, Span, Txn,
};
use crate::random::SimRng;
use crate::time::Nanos;
use crate::timer;
use crate::wire;
use crate::world::event_log::SharedEventLog;
use crate::world::harness::addresses::channel;
use crate::world::harness::cluster::Cluster;
use crate::world::harness::nodes::LOCK_CLIENT_NODES;
use detcd_proto::v3electionpb::election_client::ElectionClient;
use detcd_proto::v3electionpb::{
    CampaignRequest, LeaderKey, LeaderRequest, ProclaimRequest, ResignRequest,
};
use detcd_proto::v3lockpb::lock_client::LockClient;
use detcd_proto::v3lockpb::{LockRequest, UnlockRequest};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::Instant;

const LOCK: &str = "lock";
const ELECTION: &str = "vote";
/// The shortest and the longest time that a client waits for the lock.
const TIMEOUT_MS: (u64, u64) = (1_000, 6_000);
/// An observer that hears nothing for this long tries another member.
const SILENCE: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Service,
    Recipe,
    Election,
    Observer,
}

/// Runs one client until `until`.
pub(crate) async fn run(cluster: Cluster, number: u64, until: Instant) {
    let plan = cluster.plan().clone();
    let mut rng = SimRng::new(plan.seed, &format!("locker/{number}"));
    let client = LOCK_CLIENT_NODES + number;
    let kinds = [Kind::Service, Kind::Recipe, Kind::Election, Kind::Observer];
    let kind = kinds[rng.weighted(&[4, 3, 3, 2])];
    let mut state = Client::new(client, &cluster);
    while Instant::now() < until {
        tokio::time::sleep(Duration::from_millis(rng.between(20, 400))).await;
        let member = rng.below(cluster.members() as u64) as usize;
        if kind == Kind::Observer {
            state.observe(member, until).await;
        } else {
            state.one_turn(kind, member, &mut rng).await;
        }
    }
}

/// Renews a lease until it is told to stop, or told that the lease is gone.
async fn keep(cluster: Cluster, client: u64, id: i64, ttl: i64, stop: Arc<AtomicBool>) {
    let mut leases = LeaseCaller::new(client, &cluster);
    let mut rng = SimRng::new(cluster.plan().seed, &format!("keeper/{client}/{id}"));
    loop {
        tokio::time::sleep(Duration::from_millis(ttl as u64 * 300)).await;
        if stop.load(Ordering::Relaxed) {
            return;
        }
        let member = rng.below(cluster.members() as u64) as usize;
        if leases.renew(member, id, false).await == LeaseResponse::Gone {
            return;
        }
    }
}

/// A lease that is renewed until it is released.
struct Kept {
    id: i64,
    stop: Arc<AtomicBool>,
    keeper: JoinHandle<()>,
}

impl Kept {
    /// Stops renewing the lease, which has to end by itself.
    async fn let_go(self) {
        self.stop.store(true, Ordering::Relaxed);
        self.keeper.await.expect("a keeper does not panic");
    }
}

/// A client's place in the queue for a lock or an election.
struct QueueKey {
    queue: Span,
    key: String,
    lease: i64,
    /// The creation revision of the key, where it is known.
    revision: i64,
}

impl QueueKey {
    fn new(name: &str, lease: i64) -> QueueKey {
        let queue = Span { key: format!("{name}/"), end: format!("{name}0") };
        QueueKey { queue, key: format!("{name}/{lease:x}"), lease, revision: 0 }
    }
}

struct Client {
    client: u64,
    cluster: Cluster,
    event_log: SharedEventLog,
    keys: Caller,
    leases: LeaseCaller,
    written: u64,
}

impl Client {
    fn new(client: u64, cluster: &Cluster) -> Client {
        let timeout = Duration::from_millis(cluster.plan().workload.timeout_ms);
        Client {
            client,
            cluster: cluster.clone(),
            event_log: cluster.event_log().clone(),
            keys: Caller::new(client, cluster.members(), timeout, cluster.event_log().clone()),
            leases: LeaseCaller::new(client, cluster),
            written: 0,
        }
    }

    async fn keep_lease(&mut self, member: usize, ttl: u64) -> Option<Kept> {
        let (id, ttl) = self.leases.grant(member, 0, ttl as i64).await?;
        let stop = Arc::new(AtomicBool::new(false));
        let keeper = keep(self.cluster.clone(), self.client, id, ttl, stop.clone());
        Some(Kept { id, stop, keeper: tokio::spawn(keeper) })
    }

    async fn one_turn(&mut self, kind: Kind, member: usize, rng: &mut SimRng) {
        let Some(lease) = self.keep_lease(member, rng.between(1, 3)).await else { return };
        let queue_key =
            QueueKey::new(if kind == Kind::Election { ELECTION } else { LOCK }, lease.id);
        let timeout = Duration::from_millis(rng.between(TIMEOUT_MS.0, TIMEOUT_MS.1));
        match kind {
            Kind::Service => self.lock(queue_key, member, timeout, rng).await,
            Kind::Recipe => self.recipe(queue_key, member, timeout, rng).await,
            Kind::Election | Kind::Observer => {
                self.campaign(queue_key, member, timeout, rng).await;
            }
        }
        lease.let_go().await;
    }

    /// A unique value.
    fn value(&mut self) -> String {
        self.written += 1;
        format!("c{}-{}", self.client, self.written)
    }

    /// Records a write that a service makes for this client, like any other write of the client.
    async fn on_behalf<T>(
        &mut self,
        member: usize,
        request: Request,
        timeout: Duration,
        call: impl Future<Output = Result<T, tonic::Status>>,
    ) -> Option<T> {
        let called = self.event_log.now();
        let response = timer::timeout(timeout, call).await;
        let result = match &response {
            Ok(Ok(_)) => "a service has done it".to_string(),
            Ok(Err(status)) => format!("{:?} {}", status.code(), status.message()),
            Err(_) => "the client gave up".into(),
        };
        let (client, returned) = (self.client, self.event_log.now());
        let outcome = Outcome::Unknown(result);
        self.event_log.operation(Operation { client, member, request, called, returned, outcome });
        response.ok()?.ok()
    }

    /// Records that a service whose call failed deletes the client's key at some point.
    fn gave_up(&self, queue_key: &QueueKey, member: usize, called: Nanos) {
        let span = Span::one(queue_key.key.clone());
        let request = Request::Delete(Delete { span, prev_kv: false });
        let (client, returned) = (self.client, self.event_log.now());
        let outcome = Outcome::Unknown("a service may give the place up".into());
        self.event_log.operation(Operation { client, member, request, called, returned, outcome });
    }

    fn acquired(&self, queue_key: &QueueKey, revision: i64) {
        let (client, at) = (self.client, self.event_log.now());
        let (queue, key) = (queue_key.queue.clone(), queue_key.key.clone());
        self.event_log.acquired(Acquisition { client, queue, key, revision, at });
    }

    async fn lock(
        &mut self,
        mut queue_key: QueueKey,
        member: usize,
        timeout: Duration,
        rng: &mut SimRng,
    ) {
        let mut service = LockClient::new(channel(member));
        let request = LockRequest { name: wire::bytes(LOCK), lease: queue_key.lease };
        let call = async { Ok(service.lock(request).await?.into_inner()) };
        let (write, called) = (claim(&queue_key, String::new()), self.event_log.now());
        let Some(locked) = self.on_behalf(member, write, timeout, call).await else {
            return self.gave_up(&queue_key, member, called);
        };
        self.acquired(&queue_key, locked.header.map_or(0, |header| header.revision));
        self.event_log.reach("lock taken");
        let own = Request::Range(Range::of(Span::one(queue_key.key.clone())));
        let Some(kv) = first(self.keys.ask(member, own).await) else { return };
        queue_key.revision = kv.create_revision;
        if !self.count_up(&queue_key, rng).await || rng.chance(200) {
            return;
        }
        let mut service = LockClient::new(channel(member));
        let request = UnlockRequest { key: wire::bytes(&queue_key.key) };
        let call = async { Ok(service.unlock(request).await?.into_inner()) };
        let span = Span::one(queue_key.key.clone());
        let write = Request::Delete(Delete { span, prev_kv: false });
        self.on_behalf(member, write, timeout, call).await;
    }

    async fn recipe(
        &mut self,
        mut queue_key: QueueKey,
        member: usize,
        timeout: Duration,
        rng: &mut SimRng,
    ) {
        let until = Instant::now() + timeout;
        let entered = self.keys.ask(member, enter(&queue_key, self.client.to_string())).await;
        let Outcome::Done(reply) = entered else { return };
        let ReplyBody::Txn { succeeded, responses } = &reply.body else { return };
        queue_key.revision = match (*succeeded, &responses[0]) {
            (false, ReplyBody::Range { kvs, .. }) => kvs.first().map_or(0, |kv| kv.create_revision),
            (_, _) => reply.revision,
        };
        let before = Range {
            descending: true,
            max_create: queue_key.revision - 1,
            ..Range::first_created(queue_key.queue.clone())
        };
        let own = Range::of(Span::one(queue_key.key.clone()));
        loop {
            let success = vec![Request::Range(own.clone()), Request::Range(before.clone())];
            let both = Txn { compares: vec![], success, failure: vec![] };
            let outcome = self.keys.ask(member, Request::Txn(both)).await;
            if let Outcome::Done(reply) = &outcome
                && let ReplyBody::Txn { responses, .. } = &reply.body
            {
                match (found(&responses[0]), found(&responses[1])) {
                    (Some(own), None) if own.create_revision == queue_key.revision => {
                        self.acquired(&queue_key, reply.revision);
                        break;
                    }
                    (None, _) => return,
                    (Some(_), _) => {}
                }
            }
            if Instant::now() > until {
                return;
            }
            tokio::time::sleep(Duration::from_millis(rng.between(20, 200))).await;
        }
        self.event_log.reach("lock taken");
        if self.count_up(&queue_key, rng).await && rng.chance(800) {
            self.keys.ask(member, leave(&queue_key)).await;
        }
    }

    /// Increments the counter if the lock key is still the one that was created. Returns whether
    /// this client still has the lock.
    async fn count_up(&mut self, queue_key: &QueueKey, rng: &mut SimRng) -> bool {
        for _ in 0..rng.between(1, 4) {
            let member = rng.below(self.cluster.members() as u64) as usize;
            let read = Request::Range(Range::of(Span::one(COUNTER)));
            let outcome = self.keys.ask(member, read).await;
            let Outcome::Done(reply) = &outcome else { return false };
            let number = found(&reply.body).and_then(|kv| counted(&kv.value));
            tokio::time::sleep(Duration::from_millis(rng.log_between(1, 300))).await;
            let tag = self.value();
            let value = count(number.map_or(0, |(n, _)| n) + 1, queue_key.revision, &tag);
            let write = fenced(queue_key, vec![Request::Put(Put::of(COUNTER, value))]);
            match self.keys.ask(member, write).await {
                Outcome::Done(reply) if reply.body.wrote() => {}
                Outcome::Done(_) => {
                    self.event_log.reach("fenced out");
                    return false;
                }
                // The write may still be applied as long as the key exists. So the client can't
                // know the counter and stops.
                Outcome::Refused(_) | Outcome::Failed(_) | Outcome::Unknown(_) => return false,
            }
        }
        true
    }

    async fn campaign(
        &mut self,
        mut queue_key: QueueKey,
        member: usize,
        timeout: Duration,
        rng: &mut SimRng,
    ) {
        let mut service = ElectionClient::new(channel(member));
        let value = self.value();
        let (name, lease) = (wire::bytes(ELECTION), queue_key.lease);
        let request = CampaignRequest { name, lease, value: wire::bytes(&value) };
        let call = async { Ok(service.campaign(request).await?.into_inner()) };
        let (write, called) = (claim(&queue_key, value), self.event_log.now());
        let Some(won) = self.on_behalf(member, write, timeout, call).await else {
            return self.gave_up(&queue_key, member, called);
        };
        let Some(leader) = won.leader else { return };
        queue_key.revision = leader.rev;
        self.acquired(&queue_key, won.header.map_or(0, |header| header.revision));
        self.event_log.reach("election won");
        for _ in 0..rng.below(4) {
            tokio::time::sleep(Duration::from_millis(rng.log_between(5, 500))).await;
            if !self.proclaim(&queue_key, &leader, member, timeout).await {
                return;
            }
        }
        if rng.chance(800) {
            let mut service = ElectionClient::new(channel(member));
            let request = ResignRequest { leader: Some(leader) };
            let call = async { Ok(service.resign(request).await?.into_inner()) };
            self.on_behalf(member, leave(&queue_key), timeout, call).await;
        }
    }

    async fn proclaim(
        &mut self,
        queue_key: &QueueKey,
        leader: &LeaderKey,
        member: usize,
        timeout: Duration,
    ) -> bool {
        let mut service = ElectionClient::new(channel(member));
        let value = self.value();
        let (leader, value_bytes) = (Some(leader.clone()), wire::bytes(&value));
        let request = ProclaimRequest { leader, value: value_bytes };
        let call = async { Ok(service.proclaim(request).await?.into_inner()) };
        let put = Put { lease: queue_key.lease, ..Put::of(queue_key.key.clone(), value) };
        let write = fenced(queue_key, vec![Request::Put(put)]);
        self.on_behalf(member, write, timeout, call).await.is_some()
    }

    async fn observe(&mut self, member: usize, until: Instant) {
        let mut service = ElectionClient::new(channel(member));
        let request = LeaderRequest { name: wire::bytes(ELECTION) };
        let Ok(Ok(response)) = timer::timeout(SILENCE, service.observe(request)).await else {
            return;
        };
        let mut announced = response.into_inner();
        let mut observed = Observed { client: self.client, leaders: Vec::new() };
        while Instant::now() < until {
            match timer::timeout(SILENCE, announced.message()).await {
                Ok(Ok(Some(response))) => {
                    let kv = response.kv.map(wire::key_value);
                    let at = self.event_log.now();
                    observed.leaders.extend(kv.map(|kv| (at, kv)));
                }
                Ok(Ok(None) | Err(_)) | Err(_) => break,
            }
        }
        self.event_log.observed(observed);
    }
}

/// The request that enters a queue, or finds the place that the lease already has in it.
fn enter(queue_key: &QueueKey, value: String) -> Request {
    let key = queue_key.key.clone();
    let put = Put { lease: queue_key.lease, ..Put::of(key.clone(), value) };
    let first = Request::Range(Range::first_created(queue_key.queue.clone()));
    Request::Txn(Txn {
        compares: vec![created(&key, 0)],
        success: vec![Request::Put(put), first.clone()],
        failure: vec![Request::Range(Range::of(Span::one(key))), first],
    })
}

/// The write with which a service enters a queue, or takes over the place that the lease already
/// has in it.
fn claim(queue_key: &QueueKey, value: String) -> Request {
    let put =
        Put { lease: queue_key.lease, prev_kv: true, ..Put::of(queue_key.key.clone(), value) };
    let first = Request::Range(Range::first_created(queue_key.queue.clone()));
    Request::Txn(Txn { compares: vec![], success: vec![Request::Put(put), first], failure: vec![] })
}

/// A transaction that writes only if the lock key is still the one that was created.
fn fenced(queue_key: &QueueKey, success: Vec<Request>) -> Request {
    let compares = vec![created(&queue_key.key, queue_key.revision)];
    Request::Txn(Txn { compares, success, failure: vec![] })
}

fn leave(queue_key: &QueueKey) -> Request {
    let span = Span::one(queue_key.key.clone());
    fenced(queue_key, vec![Request::Delete(Delete { span, prev_kv: false })])
}

fn created(key: &str, revision: i64) -> Compare {
    let operand = Operand::Create(revision);
    Compare { key: key.into(), relation: Relation::Equal, operand }
}

fn found(response: &ReplyBody) -> Option<&KeyValue> {
    match response {
        ReplyBody::Range { kvs, .. } => kvs.first(),
        _ => None,
    }
}

fn first(outcome: Outcome) -> Option<KeyValue> {
    match outcome {
        Outcome::Done(reply) => found(&reply.body).cloned(),
        Outcome::Refused(_) | Outcome::Failed(_) | Outcome::Unknown(_) => None,
    }
}
