//! Clients that hold leases. They grant leases, attach keys, keep the leases alive for a while, and
//! then revoke them or stop renewing them.

use super::client::Caller;
use crate::history::leases::{LeaseCall, LeaseRequest, LeaseResponse};
use crate::history::{Outcome, Refusal};
use crate::model::{Put, Request, Txn};
use crate::random::SimRng;
use crate::timer;
use crate::wire;
use crate::world::event_log::SharedEventLog;
use crate::world::harness::addresses::channel;
use crate::world::harness::cluster::Cluster;
use crate::world::harness::nodes::LEASE_CLIENT_NODES;
use detcd_proto::Channel;
use detcd_proto::etcdserverpb::lease_client::LeaseClient;
use detcd_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseRevokeRequest,
    LeaseTimeToLiveRequest, ResponseHeader,
};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tonic::{Status, Streaming};

/// The highest lease id that clients choose; the lowest is 1. There are few ids, so that each is
/// granted again.
const CHOSEN_IDS: u64 = 3;

/// The shortest and the longest TTL of a long lease, in seconds.
const LONG_TTL_SECS: (u64, u64) = (4, 8);

/// Calls the Lease service of all members for one client.
pub(crate) struct LeaseCaller {
    client: u64,
    event_log: SharedEventLog,
    timeout: Duration,
    /// By so many seconds a new leader may prolong a lease.
    extension: i64,
    channels: Vec<LeaseClient<Channel>>,
    link: Option<Link>,
}

/// A stream of keep-alives that stays open.
struct Link {
    member: usize,
    requests: mpsc::Sender<LeaseKeepAliveRequest>,
    responses: Streaming<LeaseKeepAliveResponse>,
}

impl LeaseCaller {
    pub(crate) fn new(client: u64, cluster: &Cluster) -> LeaseCaller {
        let channel = |member| LeaseClient::new(channel(member));
        LeaseCaller {
            client,
            event_log: cluster.event_log().clone(),
            timeout: Duration::from_millis(cluster.plan().workload.timeout_ms),
            extension: cluster.plan().options.election_ms.div_ceil(1_000) as i64,
            channels: (0..cluster.members()).map(channel).collect(),
            link: None,
        }
    }

    /// The same caller with another timeout.
    pub(crate) fn with_timeout(self, timeout: Duration) -> LeaseCaller {
        LeaseCaller { timeout, ..self }
    }

    /// Grants a lease with the given id; for 0 the server draws one. Returns the id and the TTL in
    /// seconds.
    pub(crate) async fn grant(&mut self, member: usize, id: i64, ttl: i64) -> Option<(i64, i64)> {
        let call = self.begin(member, id, LeaseRequest::Grant);
        let asked = self.channels[member].lease_grant(LeaseGrantRequest { ttl, id });
        let response = timer::timeout(self.timeout, asked).await;
        let (id, told, revision) = match response {
            Ok(Ok(response)) => {
                let response = response.into_inner();
                (response.id, LeaseResponse::Alive(response.ttl), named(response.header))
            }
            Ok(Err(status)) => (id, refusal(&status), 0),
            Err(_) => (id, LeaseResponse::Unknown("the client gave up".into()), 0),
        };
        let granted = if let LeaseResponse::Alive(ttl) = told { Some((id, ttl)) } else { None };
        // If the id is unknown, the events of the members show whether the lease was granted.
        if id != 0 {
            self.event_log.leased(LeaseCall {
                id,
                returned: self.event_log.now(),
                told,
                revision,
                ..call
            });
        }
        granted
    }

    /// Renews a lease, over a stream that stays open or, with `once`, over a new one.
    pub(crate) async fn renew(&mut self, member: usize, id: i64, once: bool) -> LeaseResponse {
        let (call, timeout) = (self.begin(member, id, LeaseRequest::Renew), self.timeout);
        let event_log = self.event_log.clone();
        let asked = event_log.unless_reset(member, self.ask_renewal(member, id));
        let told = match timer::timeout(timeout, asked).await {
            Ok(Some(Ok(0))) => LeaseResponse::Gone,
            Ok(Some(Ok(ttl))) => LeaseResponse::Alive(ttl),
            Ok(Some(Err(status))) => refusal(&status),
            Ok(None) => LeaseResponse::Unknown("the connection was reset".into()),
            Err(_) => LeaseResponse::Unknown("the client gave up".into()),
        };
        // Otherwise a late response could be taken for the response to the next request.
        if once || matches!(told, LeaseResponse::Unknown(_)) {
            self.link = None;
        }
        self.end(call, told)
    }

    async fn ask_renewal(&mut self, member: usize, id: i64) -> Result<i64, Status> {
        if self.link.as_ref().is_none_or(|link| link.member != member) {
            let (requests, mut outgoing) = mpsc::channel(8);
            let outgoing = futures::stream::poll_fn(move |cx| outgoing.poll_recv(cx));
            let response = self.channels[member].lease_keep_alive(outgoing).await?;
            self.link = Some(Link { member, requests, responses: response.into_inner() });
        }
        let link = self.link.as_mut().expect("it was just made sure of");
        let _broken = link.requests.send(LeaseKeepAliveRequest { id }).await;
        match link.responses.message().await? {
            Some(response) => Ok(response.ttl),
            None => Err(Status::unavailable("the stream has ended")),
        }
    }

    pub(crate) async fn revoke(&mut self, member: usize, id: i64) -> LeaseResponse {
        let mut call = self.begin(member, id, LeaseRequest::Revoke);
        let asked = self.channels[member].lease_revoke(LeaseRevokeRequest { id });
        let told = match timer::timeout(self.timeout, asked).await {
            Ok(Ok(response)) => {
                call.revision = named(response.into_inner().header);
                LeaseResponse::Revoked
            }
            Ok(Err(status)) => refusal(&status),
            Err(_) => LeaseResponse::Unknown("the client gave up".into()),
        };
        self.end(call, told)
    }

    /// Asks whether a lease exists, and for its keys.
    pub(crate) async fn time_to_live(&mut self, member: usize, id: i64) -> LeaseResponse {
        let call = self.begin(member, id, LeaseRequest::TimeToLive);
        let request = LeaseTimeToLiveRequest { id, keys: true };
        let asked = self.channels[member].lease_time_to_live(request);
        let told = match timer::timeout(self.timeout, asked).await {
            Ok(Ok(response)) => {
                let response = response.into_inner();
                let revision = response.header.as_ref().map_or(0, |h| h.revision);
                match response.granted_ttl {
                    0 => LeaseResponse::Gone,
                    ttl if response.ttl > ttl + self.extension => {
                        LeaseResponse::TooLong(response.ttl, ttl)
                    }
                    _ => LeaseResponse::Keys(
                        response.keys.iter().map(wire::text).collect(),
                        revision,
                    ),
                }
            }
            Ok(Err(status)) => refusal(&status),
            Err(_) => LeaseResponse::Unknown("the client gave up".into()),
        };
        self.end(call, told)
    }

    fn begin(&self, member: usize, id: i64, ask: LeaseRequest) -> LeaseCall {
        let (called, clocks) = (self.event_log.now(), self.event_log.clocks());
        let (client, told) = (self.client, LeaseResponse::Unknown(String::new()));
        LeaseCall { client, member, id, ask, called, clocks, returned: called, told, revision: 0 }
    }

    fn end(&self, call: LeaseCall, told: LeaseResponse) -> LeaseResponse {
        self.event_log.leased(LeaseCall {
            returned: self.event_log.now(),
            told: told.clone(),
            ..call
        });
        told
    }
}

fn named(header: Option<ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

fn refusal(status: &Status) -> LeaseResponse {
    match status.message() {
        "etcdserver: requested lease not found" => LeaseResponse::Gone,
        "etcdserver: lease already exists" => LeaseResponse::Exists,
        text => LeaseResponse::Unknown(format!("{:?} {text}", status.code())),
    }
}

/// Runs one client, which holds one lease after the other, until `until`.
pub(crate) async fn run(cluster: Cluster, number: u64, until: Instant) {
    let plan = cluster.plan().clone();
    let mut rng = SimRng::new(plan.seed, &format!("lessee/{number}"));
    let client = LEASE_CLIENT_NODES + number;
    let timeout = Duration::from_millis(plan.workload.timeout_ms);
    // Some leases must live longer than the time between two of their checkpoints.
    let has_long = plan.options.lease_checkpoint_ms < LONG_TTL_SECS.0 * 1_000;
    let mut state = Client {
        long: has_long.then(|| SimRng::new(plan.seed, &format!("lessee/{number}/long"))),
        leases: LeaseCaller::new(client, &cluster),
        keys: Caller::new(client, cluster.members(), timeout, cluster.event_log().clone()),
        client,
        members: cluster.members() as u64,
        written: 0,
    };
    while Instant::now() < until {
        tokio::time::sleep(Duration::from_millis(rng.between(10, 500))).await;
        state.one_lease(&mut rng, plan.workload.keys, until).await;
    }
}

struct Client {
    leases: LeaseCaller,
    keys: Caller,
    client: u64,
    members: u64,
    written: u64,
    /// Decides which leases are long. If it is missing, none is.
    long: Option<SimRng>,
}

impl Client {
    fn member(&self, rng: &mut SimRng) -> usize {
        rng.below(self.members) as usize
    }

    async fn one_lease(&mut self, rng: &mut SimRng, keys: u64, until: Instant) {
        let asked_id = match rng.below(20) {
            0 => -1,
            1..8 => rng.between(1, CHOSEN_IDS) as i64,
            _ => 0,
        };
        let (member, mut ttl) = (self.member(rng), rng.between(1, 3) as i64);
        if let Some(long) = &mut self.long
            && long.chance(250)
        {
            ttl = long.between(LONG_TTL_SECS.0, LONG_TTL_SECS.1) as i64;
        }
        let granted = self.leases.grant(member, asked_id, ttl).await;
        let (id, ttl) = match granted {
            Some(granted) => granted,
            // Another client may hold this lease already. Then both use it.
            None if asked_id != 0 => (asked_id, ttl),
            None => return,
        };
        let rounds = rng.between(1, 12);
        // Some ask at once and at another member, before the grant is applied there.
        let mut pause = if rng.chance(300) { 0 } else { ttl as u64 * 300 };
        for _ in 0..rounds {
            tokio::time::sleep(Duration::from_millis(pause)).await;
            pause = rng.between(ttl as u64 * 150, ttl as u64 * 450);
            if Instant::now() >= until {
                return;
            }
            let member = self.member(rng);
            let gone = match rng.weighted(&[5, 3, 3, 1]) {
                0 => self.leases.renew(member, id, false).await == LeaseResponse::Gone,
                1 => self.leases.renew(member, id, true).await == LeaseResponse::Gone,
                2 => self.attach(rng, keys, id).await,
                _ => self.leases.time_to_live(member, id).await == LeaseResponse::Gone,
            };
            if gone {
                self.leases.event_log.reach("lease gone under its holder");
                return;
            }
        }
        match rng.below(3) {
            0 => drop(self.leases.revoke(self.member(rng), id).await),
            // The lease is no longer renewed and has to end by itself.
            _ => self.leases.link = None,
        }
    }

    /// Puts a key with the lease; some keys are shared with the other clients. Returns whether the
    /// lease is gone.
    async fn attach(&mut self, rng: &mut SimRng, keys: u64, id: i64) -> bool {
        self.written += 1;
        let key = match rng.below(2) {
            0 => format!("k{:02}", rng.below(keys)),
            _ => format!("l{}-{}", self.client, rng.below(4)),
        };
        let value = format!("c{}-{}", self.client, self.written);
        let put = Put { lease: id, ..Put::of(key, value) };
        let member = self.member(rng);
        let request = match rng.chance(300) {
            false => Request::Put(put),
            // The transaction is applied as a whole or not at all, even if the lease is gone.
            true => {
                self.written += 1;
                let value = format!("c{}-{}", self.client, self.written);
                let beside = Put::of(format!("m{}", self.client), value);
                let success = vec![Request::Put(beside), Request::Put(put)];
                Request::Txn(Txn { compares: vec![], success, failure: vec![] })
            }
        };
        let outcome = self.keys.ask(member, request).await;
        matches!(outcome, Outcome::Refused(Refusal::LeaseNotFound))
    }
}
