//! Clients that put new keys through any pod and verify that all acknowledged keys persist.

use bytes::Bytes;
use detcd_env::locks::{Mutex, MutexGuard};
use detcd_proto::etcdserverpb::kv_client::KvClient;
use detcd_proto::etcdserverpb::{PutRequest, RangeRequest};
use sim_check::guarantee::Guarantee;
use sim_cluster::event_log::SharedEventLog;
use sim_cluster::network::addresses::channel;
use sim_machine::random::SimRng;
use sim_machine::time::{Nanos, SECOND};
use sim_machine::timer::{sleep, timeout};
use sim_plan::PODS_MAX;
use sim_scenario::internals::Assertions;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// How long a client waits for a response.
const TIMEOUT: Duration = Duration::from_millis(500);
/// The time in which a voter must serve after the faults. A cut link may take 10 s to recover.
const SERVES_WITHIN: Nanos = 20 * SECOND;

/// The keys whose puts were acknowledged. Clones refer to the same keys.
#[derive(Clone)]
pub(super) struct Writers {
    event_log: SharedEventLog,
    keys: Arc<Mutex<BTreeSet<Bytes>>>,
}

impl Writers {
    pub(super) fn new(event_log: SharedEventLog) -> Writers {
        Writers { event_log, keys: Arc::default() }
    }

    fn keys(&self) -> MutexGuard<'_, BTreeSet<Bytes>> {
        self.keys.lock()
    }

    /// Puts and reads through random pods, even those that are scaled away. It never completes.
    pub(super) async fn run(self, mut rng: SimRng) {
        loop {
            sleep(Duration::from_millis(rng.between(1, 300))).await;
            let pod = rng.index(PODS_MAX);
            if rng.chance(200) {
                self.read_all(pod).await;
            } else {
                self.put(pod, format!("{:x}", rng.next()).into()).await;
            }
        }
    }

    /// Checks that a pod serves all acknowledged keys.
    pub(super) async fn check_all(&self, pod: usize) {
        let until = self.event_log.now() + SERVES_WITHIN;
        while !self.event_log.has_violation() && !self.read_all(pod).await {
            if self.event_log.now() > until {
                let text = format!("m{pod} is a voter but is not serving");
                self.event_log.fail(Guarantee::Liveness, text);
            }
            sleep(Duration::from_millis(100)).await;
        }
    }

    async fn put(&self, pod: usize, key: Bytes) {
        let mut client = KvClient::new(channel(pod));
        let request = PutRequest { key: key.clone(), ..PutRequest::default() };
        self.event_log.lock().totals.operations += 1;

        if let Ok(Ok(_)) = timeout(TIMEOUT, client.put(request)).await {
            self.event_log.line(format_args!("m{pod} acknowledges {key:?}"));
            self.event_log.lock().totals.acknowledged += 1;
            self.keys().insert(key);
        }
    }

    /// Reads all keys, and checks that those which were acknowledged before are among them. Returns
    /// false if the read fails.
    async fn read_all(&self, pod: usize) -> bool {
        let mut missing = self.keys().clone();
        let mut client = KvClient::new(channel(pod));
        let request =
            RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
        let Ok(Ok(response)) = timeout(TIMEOUT, client.range(request)).await else { return false };

        for kv in response.into_inner().kvs {
            missing.remove(&kv.key);
        }
        if !missing.is_empty() {
            let text = format!("m{pod} lacks the acknowledged keys {missing:?}");
            self.event_log.fail(Guarantee::Linearizability, text);
        }
        true
    }
}
