//! Clients that stop waiting for a lock or an election at any moment, and ask again with the same
//! lease, at the same member or at another.
//!
//! In the simulated transport the handler of a call runs to its end even if its caller has left. So
//! these calls are made inside the members, where they end with their callers.

use super::{ELECTION, LOCK, Life, Place, claim, found, leave};
use crate::history::Outcome;
use crate::history::queues::LostTurn;
use crate::model::{Range, Request, Span};
use crate::random::Stream;
use crate::wire;
use crate::world::harness::cluster::Cluster;
use crate::world::harness::nodes::{CROWD_NODE, IMPATIENT_NODES};
use detcd_server::service::handle::Caller;
use std::time::Duration;
use tokio::time::Instant;
use tonic::Status;

/// Runs one client until `until`.
pub async fn run(cluster: Cluster, number: u64, until: Instant) {
    let mut chance = Stream::new(cluster.plan().seed, &format!("impatient/{number}"));
    let mut life = Life::new(IMPATIENT_NODES + number, &cluster);
    while Instant::now() < until {
        tokio::time::sleep(Duration::from_millis(chance.between(20, 400))).await;
        life.persist(&mut chance).await;
    }
}

/// Lets many clients wait for the lock at once, at one member. Most of them leave together.
pub async fn crowd(cluster: Cluster) {
    let plan = cluster.plan();
    let mut chance = Stream::new(plan.seed, "crowd");
    let arrival = Duration::from_millis(chance.below(plan.duration_ms / 2));
    let member = chance.below(cluster.members() as u64) as usize;
    let patience = Duration::from_millis(chance.between(500, 2_000));
    tokio::time::sleep(arrival).await;
    let waiters = (0..plan.workload.crowd).map(|number| {
        let mut life = Life::new(CROWD_NODE, &cluster);
        life.written = number;
        async move {
            let Some((lease, _)) = life.leases.grant(member, 0, 3).await else { return };
            let mut place = Place::new(LOCK, lease);
            if life.attempt(&mut place, member, patience).await.is_some() {
                life.keys.ask(member, leave(&place)).await;
            }
        }
    });
    futures::future::join_all(waiters).await;
}

impl Life {
    /// Asks again and again with one lease until it has the lock, holds it for a while, and leaves.
    async fn persist(&mut self, chance: &mut Stream) {
        let members = self.cluster.members() as u64;
        let mut member = chance.below(members) as usize;
        let Some(lease) = self.keep_lease(member, chance.between(2, 4)).await else { return };
        let name = if chance.chance(300) { ELECTION } else { LOCK };
        let mut place = Place::new(name, lease.id);
        for attempt in 0..chance.between(1, 6) {
            let patience = Duration::from_micros(chance.log_between(200, 2_000_000));
            if let Some(taken) = self.attempt(&mut place, member, patience).await {
                if attempt > 0 {
                    self.book.reach("lock taken by a call that was sent again");
                }
                self.hold(&place, taken, chance).await;
                break;
            }
            if chance.chance(300) {
                member = chance.below(members) as usize;
            }
            if chance.chance(300) {
                tokio::time::sleep(Duration::from_micros(chance.log_between(50, 20_000))).await;
            }
        }
        lease.let_go().await;
    }

    /// Waits for the lock, for `patience` at most. Returns the revision at which it had the lock.
    async fn attempt(
        &mut self,
        place: &mut Place,
        member: usize,
        patience: Duration,
    ) -> Option<i64> {
        let value = self.value();
        let (write, called) = (claim(place, value.clone()), self.book.now());
        let (prefix, value) = (wire::bytes(&place.queue.key), wire::bytes(&value));
        let lease = place.lease;
        let call = self.cluster.within(member, |server| async move {
            server.take_turn(&Caller::anonymous(), &prefix, lease, value).await
        });
        let call = call?;
        let call = async {
            let entered = call.await.ok_or_else(|| Status::unavailable("the process ended"))?;
            let entered = entered.map_err(|error| Status::unknown(format!("{error:?}")))?;
            entered.ok_or_else(|| Status::unknown("the key is gone"))
        };
        let Some(entered) = self.on_behalf(member, write, patience, call).await else {
            self.gave_up(place, member, called);
            return None;
        };
        place.revision = entered.queue_key.revision;
        self.took_turn(place, entered.header.revision);
        Some(entered.header.revision)
    }

    /// Holds the lock for a while, checks that its key still exists, and leaves.
    async fn hold(&mut self, place: &Place, taken: i64, chance: &mut Stream) {
        if place.key.starts_with(LOCK) {
            self.count_up(place, chance).await;
        } else {
            tokio::time::sleep(Duration::from_millis(chance.log_between(1, 1_000))).await;
        }
        let member = chance.below(self.cluster.members() as u64) as usize;
        let own = Request::Range(Range::of(Span::one(place.key.clone())));
        if let Outcome::Done(reply) = self.keys.ask(member, own).await
            && found(&reply.answer).is_none_or(|kv| kv.create_revision != place.revision)
        {
            let (client, key, at) = (self.client, place.key.clone(), self.book.now());
            self.book.lost_turn(LostTurn { client, key, taken, seen: reply.revision, at });
        }
        if chance.chance(800) {
            self.keys.ask(member, leave(place)).await;
        }
    }
}
