//! Clients that stop waiting for a lock or an election at any moment, and ask again with the same
//! lease, at the same member or at another.
//!
//! In the simulated transport the handler of a call runs to its end even if its caller has left. So
//! these calls are made inside the members, where they end with their callers.

use super::{Client, ELECTION, LOCK, QueueKey, claim, found, leave};
use crate::history::Outcome;
use crate::history::queues::LostLock;
use crate::model::{Range, Request, Span};
use crate::random::SimRng;
use crate::wire;
use crate::world::harness::cluster::Cluster;
use crate::world::harness::nodes::{RETRYING_NODES, WAITERS_NODE};
use detcd_server::Caller;
use std::time::Duration;
use tokio::time::Instant;
use tonic::Status;

/// Runs one client until `until`.
pub(crate) async fn run(cluster: Cluster, number: u64, until: Instant) {
    let mut rng = SimRng::new(cluster.plan().seed, &format!("impatient/{number}"));
    let mut state = Client::new(RETRYING_NODES + number, &cluster);
    while Instant::now() < until {
        tokio::time::sleep(Duration::from_millis(rng.between(20, 400))).await;
        state.persist(&mut rng).await;
    }
}

/// Lets many clients wait for the lock at once, at one member. Most of them leave together.
pub(crate) async fn lock_waiters(cluster: Cluster) {
    let plan = cluster.plan();
    let mut rng = SimRng::new(plan.seed, "crowd");
    let arrival = Duration::from_millis(rng.below(plan.duration_ms / 2));
    let member = rng.below(cluster.members() as u64) as usize;
    let timeout = Duration::from_millis(rng.between(500, 2_000));
    tokio::time::sleep(arrival).await;
    let waiters = (0..plan.workload.lock_waiters).map(|number| {
        let mut state = Client::new(WAITERS_NODE, &cluster);
        state.written = number;
        async move {
            let Some((lease, _)) = state.leases.grant(member, 0, 3).await else { return };
            let mut queue_key = QueueKey::new(LOCK, lease);
            if state.attempt(&mut queue_key, member, timeout).await.is_some() {
                state.keys.ask(member, leave(&queue_key)).await;
            }
        }
    });
    futures::future::join_all(waiters).await;
}

impl Client {
    /// Asks again and again with one lease until it has the lock, holds it for a while, and leaves.
    async fn persist(&mut self, rng: &mut SimRng) {
        let members = self.cluster.members() as u64;
        let mut member = rng.below(members) as usize;
        let Some(lease) = self.keep_lease(member, rng.between(2, 4)).await else { return };
        let name = if rng.chance(300) { ELECTION } else { LOCK };
        let mut queue_key = QueueKey::new(name, lease.id);
        for attempt in 0..rng.between(1, 6) {
            let timeout = Duration::from_micros(rng.log_between(200, 2_000_000));
            if let Some(taken) = self.attempt(&mut queue_key, member, timeout).await {
                if attempt > 0 {
                    self.event_log.reach("lock taken by a call that was sent again");
                }
                self.hold(&queue_key, taken, rng).await;
                break;
            }
            if rng.chance(300) {
                member = rng.below(members) as usize;
            }
            if rng.chance(300) {
                tokio::time::sleep(Duration::from_micros(rng.log_between(50, 20_000))).await;
            }
        }
        lease.let_go().await;
    }

    /// Waits for the lock, for `timeout` at most. Returns the revision at which it had the lock.
    async fn attempt(
        &mut self,
        queue_key: &mut QueueKey,
        member: usize,
        timeout: Duration,
    ) -> Option<i64> {
        let value = self.value();
        let (write, called) = (claim(queue_key, value.clone()), self.event_log.now());
        let (prefix, value) = (wire::bytes(&queue_key.queue.key), wire::bytes(&value));
        let lease = queue_key.lease;
        let call = self.cluster.within(member, |server| async move {
            server.lock.queues.take_turn(&Caller::anonymous(), &prefix, lease, value, || ()).await
        });
        let call = call?;
        let call = async {
            let entered = call.await.ok_or_else(|| Status::unavailable("the process ended"))?;
            let entered = entered.map_err(|error| Status::unknown(format!("{error:?}")))?;
            entered.ok_or_else(|| Status::unknown("the key is gone"))
        };
        let Some(entered) = self.on_behalf(member, write, timeout, call).await else {
            self.gave_up(queue_key, member, called);
            return None;
        };
        queue_key.revision = entered.queue_key.revision;
        self.acquired(queue_key, entered.header.revision);
        Some(entered.header.revision)
    }

    /// Holds the lock for a while, checks that its key still exists, and leaves.
    async fn hold(&mut self, queue_key: &QueueKey, taken: i64, rng: &mut SimRng) {
        if queue_key.key.starts_with(LOCK) {
            self.count_up(queue_key, rng).await;
        } else {
            tokio::time::sleep(Duration::from_millis(rng.log_between(1, 1_000))).await;
        }
        let member = rng.below(self.cluster.members() as u64) as usize;
        let own = Request::Range(Range::of(Span::one(queue_key.key.clone())));
        if let Outcome::Done(reply) = self.keys.ask(member, own).await
            && found(&reply.body).is_none_or(|kv| kv.create_revision != queue_key.revision)
        {
            let (client, key, at) = (self.client, queue_key.key.clone(), self.event_log.now());
            self.event_log.lost_lock(LostLock { client, key, taken, seen: reply.revision, at });
        }
        if rng.chance(800) {
            self.keys.ask(member, leave(queue_key)).await;
        }
    }
}
