//! Lock and Election clients. They may cancel at any time and retry with the same lease on any
//! member.

use crate::caller::{Caller, with_metadata};
use crate::network::addresses::channel;
use crate::owned::AbortOnDrop;
use bytes::Bytes;
use detcd_proto::v3electionpb::election_client::ElectionClient;
use detcd_proto::v3electionpb::*;
use detcd_proto::v3lockpb::*;
use sim_check::history::calls::{Request, Response};
use sim_check::model::queue_key;
use sim_check::observation::Observation;
use sim_machine::random::SimRng;
use std::time::Duration;
use tonic::Status;

const LOCK: &str = "lock";
const ELECTION: &str = "vote";

/// Takes the lock or campaigns in the election repeatedly, each time with a new lease.
pub(crate) async fn run(mut caller: Caller) {
    // All clients of a run prefer the same service, so that they contend with each other.
    let prefers_election = SimRng::new(caller.cluster.plan().seed, "queue").chance(500);
    if prefers_election && caller.rng.chance(500) {
        caller.cluster.add_task(tokio::spawn(observe(caller.fork())));
    }

    while caller.pause(1..=300).await {
        let member = caller.random_member();
        let ttl = caller.rng.between(1, 2) as i64;
        let Some((lease, ttl)) = caller.grant(member, 0, ttl).await else { continue };

        let _renewing = AbortOnDrop(tokio::spawn(keep_alive(caller.fork(), lease, ttl)));
        let is_election = if caller.rng.chance(100) { !prefers_election } else { prefers_election };
        match wait_in_queue(&mut caller, lease, is_election).await {
            Some(Response::Lock(locked)) => hold(&mut caller, locked.key).await,
            Some(Response::Campaign(won)) => lead(&mut caller, won.leader).await,
            _ => {}
        }
    }
}

/// Lets many clients wait for the lock at one member. Most of them time out at the same moment.
pub(crate) async fn contend(mut caller: Caller) {
    let plan = caller.cluster.plan().clone();
    if !caller.pause(0..=plan.duration_ms).await {
        return;
    }

    let member = caller.random_member();
    let waiters: Vec<_> =
        (0..plan.workload.lock_waiters).map(|_| lock_once(caller.fork(), member)).collect();
    futures::future::join_all(waiters).await;
}

/// Asks for the lock once, with a lease that is never renewed.
async fn lock_once(mut waiter: Caller, member: usize) {
    let Some((lease, _)) = waiter.grant(member, /* id */ 0, /* ttl */ 3).await else { return };
    let request = Request::Lock(LockRequest { name: LOCK.into(), lease });
    if let Ok(Response::Lock(locked)) = waiter.call(member, request).await {
        hold(&mut waiter, locked.key).await;
    }
}

/// Renews a lease about three times per TTL, at random members.
async fn keep_alive(mut caller: Caller, lease: i64, ttl_secs: u64) {
    while caller.pause(ttl_secs * 300..=ttl_secs * 350).await {
        let member = caller.random_member();
        caller.renew(member, lease).await;
    }
}

/// Calls Lock or Campaign a few times, with random timeouts. Returns the first successful response.
async fn wait_in_queue(caller: &mut Caller, lease: i64, is_election: bool) -> Option<Response> {
    let mut waiter = caller.fork();
    let mut member = waiter.random_member();

    for attempt in 0..waiter.rng.between(1, 6) {
        // A patient call usually outlasts the holder. A short timeout cancels it while it waits.
        let is_patient = waiter.rng.chance(400);
        let patience_us = if is_patient { 3_000_000 } else { waiter.rng.log_between(200, 300_000) };
        waiter.timeout = Duration::from_micros(patience_us).min(waiter.time_left());

        let request = if is_election {
            let value = format!("candidate {}", waiter.client).into();
            Request::Campaign(CampaignRequest { name: ELECTION.into(), lease, value })
        } else {
            Request::Lock(LockRequest { name: LOCK.into(), lease })
        };
        if is_patient && waiter.generator.reuses() {
            let name = if is_election { ELECTION } else { LOCK };
            let key = queue_key(name.as_bytes(), lease);
            caller.cluster.add_task(tokio::spawn(rejoin(caller.fork(), key, request.clone())));
        }
        if let Ok(response) = waiter.call(member, request).await {
            if attempt > 0 {
                waiter.event_log().reach("lock acquired on a retry");
            }
            return Some(response);
        }

        if waiter.rng.chance(300) {
            member = waiter.random_member();
        }
    }
    None
}

/// Deletes the key of a waiting call, and repeats its request. The new key has the same name but is
/// last in the queue, so the waiting call must not take it for its own.
async fn rejoin(mut caller: Caller, key: Bytes, request: Request) {
    if caller.pause(50..=300).await {
        let member = caller.random_member();
        caller.pipeline(member, vec![Request::Unlock(UnlockRequest { key }), request]);
    }
}

/// Holds the acquired lock with this key for up to 400 ms, and then usually unlocks it.
async fn hold(caller: &mut Caller, key: Bytes) {
    caller.event_log().reach("lock acquired");
    caller.pause(1..=400).await;

    // A holder that does not unlock loses the lock when its lease expires.
    if caller.rng.chance(850) {
        drop(caller.call_any(Request::Unlock(UnlockRequest { key })).await);
    }
}

/// Acts as the winner of the election: proclaims values, and usually resigns. It may keep
/// proclaiming after that, which must be rejected.
async fn lead(caller: &mut Caller, leader: Option<LeaderKey>) {
    caller.event_log().reach("election won");
    for number in 0..caller.rng.between(2, 6) {
        let pause_ms = caller.rng.log_between(1, 400);
        caller.pause(0..=pause_ms).await;

        let mut leader = leader.clone();
        if let Some(leader) = leader.as_mut()
            && number == 0
            && caller.rng.chance(200)
        {
            // Pose as an earlier leader that had the same key.
            leader.rev -= 1;
        }

        let value = format!("announcement {}/{number}", caller.client).into();
        // Resigning becomes more likely with each round.
        let request = match caller.rng.weighted(&[3, 2, 1 + 2 * number]) {
            0 => Request::Proclaim(ProclaimRequest { leader, value }),
            1 => Request::Leader(LeaderRequest { name: ELECTION.into() }),
            _ => Request::Resign(ResignRequest { leader }),
        };
        drop(caller.call_any(request).await);
    }
}

/// Observes the election, and records the announcements of each stream in the history.
async fn observe(mut caller: Caller) {
    while caller.pause(20..=400).await {
        let member = caller.random_member();
        let context = caller.context(member);
        let called_at = context.called_at;
        let request = with_metadata(&context, LeaderRequest { name: ELECTION.into() });

        let mut announcements = Vec::new();
        let read = async {
            let mut responses =
                ElectionClient::new(channel(member)).observe(request).await?.into_inner();
            while let Some(response) = responses.message().await? {
                announcements.extend(response.kv);
            }
            Err(Status::unknown("the stream has ended"))
        };
        caller.timeout = caller.time_left();
        drop(caller.record(context, Request::Stream("Observe"), read).await);

        if !caller.event_log().view().corruption[member].taints(called_at) {
            caller.event_log().observe(Observation::Announcements(announcements));
        }
    }
}
