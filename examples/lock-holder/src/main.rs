//! Your own service in the simulator: two workers share a machine, and only the worker that holds a
//! lock in detcd may use it. Three members keep the lock, while nodes crash and are cut off.
//!
//! ```text
//! cargo simulated lock-holder               100 seeds
//! cargo simulated lock-holder careless      a worker with a bug, until a seed shows it
//! cargo simulated lock-holder careless 11   seed 11 alone
//! ```

use detcd_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use detcd_proto::etcdserverpb::kv_client::KvClient;
use detcd_proto::etcdserverpb::lease_client::LeaseClient;
use detcd_proto::etcdserverpb::request_op::Request;
use detcd_proto::etcdserverpb::response_op::Response;
use detcd_proto::etcdserverpb::{
    Compare, LeaseGrantRequest, LeaseKeepAliveRequest, PutRequest, RangeRequest, RequestOp,
    TxnRequest,
};
use sim::{SimCluster, Simulation};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::SeqCst};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;
use tonic::transport::Channel;

/// The key that is the lock. It belongs to the lease of its holder, and ends with it.
const LOCK: &str = "machine/lock";
/// How long a lease lasts without being renewed.
const TTL: Duration = Duration::from_secs(4);

// --- the service ---

/// Uses the machine whenever this worker holds the lock.
async fn work(name: &'static str, members: Channel, machine: Arc<Machine>, careless: bool) {
    let mut lock = Lock::new(members);
    let (mut turn, mut safe_until) = (None, Instant::now());
    loop {
        let asked = Instant::now();
        // Without a response the worker still has the lock, but only until its lease may have
        // ended.
        if let Ok(Ok(response)) = timeout(Duration::from_secs(1), lock.hold()).await {
            (turn, safe_until) = (response, asked + TTL);
        }
        if let Some(turn) = turn
            && (careless || Instant::now() < safe_until)
        {
            machine.operate(name, turn);
        }
        sleep(Duration::from_millis(200)).await;
    }
}

struct Lock {
    leases: LeaseClient<Channel>,
    kv: KvClient<Channel>,
    lease: i64,
}

impl Lock {
    fn new(members: Channel) -> Lock {
        Lock { leases: LeaseClient::new(members.clone()), kv: KvClient::new(members), lease: 0 }
    }

    /// Renews the lease, and takes the lock if it is free. If this worker holds the lock, returns
    /// the number of its turn: the revision at which it took the lock.
    async fn hold(&mut self) -> Result<Option<i64>, Status> {
        if self.lease == 0 || !self.renew().await? {
            let request = LeaseGrantRequest { id: 0, ttl: TTL.as_secs() as i64 };
            self.lease = self.leases.lease_grant(request).await?.into_inner().id;
        }
        let is_free = Compare {
            key: LOCK.into(),
            target: CompareTarget::Create.into(),
            target_union: Some(TargetUnion::CreateRevision(0)),
            ..Compare::default()
        };
        let take = PutRequest { key: LOCK.into(), lease: self.lease, ..PutRequest::default() };
        let look = RangeRequest { key: LOCK.into(), ..RangeRequest::default() };
        let request = TxnRequest {
            compare: vec![is_free],
            success: vec![RequestOp { request: Some(Request::RequestPut(take)) }],
            failure: vec![RequestOp { request: Some(Request::RequestRange(look)) }],
        };
        let response = self.kv.txn(request).await?.into_inner();
        if response.succeeded {
            return Ok(response.header.map(|header| header.revision));
        }
        let Some(Response::ResponseRange(found)) = response.responses[0].response.clone() else {
            return Ok(None);
        };
        let own = found.kvs.iter().find(|kv| kv.lease == self.lease);
        Ok(own.map(|kv| kv.create_revision))
    }

    /// Renews the lease. Returns false if it has ended.
    async fn renew(&mut self) -> Result<bool, Status> {
        let request = futures::stream::iter([LeaseKeepAliveRequest { id: self.lease }]);
        let mut responses = self.leases.lease_keep_alive(request).await?.into_inner();
        Ok(responses.message().await?.is_some_and(|response| response.ttl > 0))
    }
}

// --- its test ---

/// The machine. It checks that the turns of the workers never overlap.
struct Machine {
    cluster: SimCluster,
    turn: AtomicI64,
    uses: AtomicU64,
}

impl Machine {
    fn operate(&self, worker: &str, turn: i64) {
        let newest = self.turn.fetch_max(turn, SeqCst);
        assert!(turn >= newest, "{worker} is still in turn {turn}, but turn {newest} has begun");
        if turn > newest {
            self.cluster.note(format_args!("{worker} begins turn {turn}"));
        }
        self.uses.fetch_add(1, SeqCst);
    }
}

/// One run. Returns how often the machine was used.
async fn scenario(cluster: SimCluster, careless: bool) -> u64 {
    let (turn, uses) = (AtomicI64::new(0), AtomicU64::new(0));
    let machine = Arc::new(Machine { cluster: cluster.clone(), turn, uses });
    for name in ["blue", "green"] {
        let (members, machine) = (cluster.channel(), machine.clone());
        cluster.start(name, move || work(name, members.clone(), machine.clone(), careless));
    }
    cluster.disturb(Duration::from_secs(60)).await;
    // Nothing is wrong any more, so one of the workers has to go on.
    let before = machine.uses.load(SeqCst);
    sleep(Duration::from_secs(20)).await;
    let uses = machine.uses.load(SeqCst);
    assert!(uses > before, "no worker uses the machine");
    uses
}

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let careless = words.iter().any(|word| word == "careless");
    let seed = words.iter().find_map(|word| word.parse::<u64>().ok());
    let (first, last) = seed.map_or((0, 99), |seed| (seed, seed));
    let mut uses = 0;
    for seed in first..=last {
        match Simulation::new(seed).run(move |cluster| scenario(cluster, careless)) {
            Ok(count) => uses += count,
            Err(failure) => {
                println!("{failure}");
                return ExitCode::FAILURE;
            }
        }
    }
    println!("seeds {first} to {last} passed: {uses} uses, never by two workers at once");
    ExitCode::SUCCESS
}
