//! Starts the members of one cluster, each in its network namespace, and asks for their status.

use super::network;
use detcd_proto::etcdserverpb as pb;
use harness::{Cluster, Wait, retry_async};
use pb::maintenance_client::MaintenanceClient;
use std::path::Path;
use std::time::{Duration, Instant};
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

const FLAGS: [&str; 2] = ["--heartbeat-interval=50", "--election-timeout=500"];
/// Limit until all members serve, and for reaching the same state.
const READY_MAX: Duration = Duration::from_secs(30);
/// Limit for the response of a member that can be reached.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
const LOOK: Duration = Duration::from_millis(20);

pub(crate) struct Members {
    cluster: Cluster,
    pub(crate) urls: Vec<String>,
    ids: Vec<u64>,
}

impl Members {
    /// Starts members with empty stores.
    pub(crate) async fn start(binary: &Path, count: usize) -> Result<Members, String> {
        let failed = |error: std::io::Error| error.to_string();
        let mut cluster = Cluster::prepare(binary, count, &FLAGS).map_err(failed)?;
        for (index, member) in cluster.members.iter_mut().enumerate() {
            member.client_url = format!("http://{}:2379", network::address(index));
            member.peer_url = format!("http://{}:2380", network::address(index));
            member.launcher = network::launcher(index);
        }
        (0..count).try_for_each(|index| cluster.spawn(index)).map_err(failed)?;
        (0..count).try_for_each(|index| cluster.wait_ready(index, READY_MAX)).map_err(failed)?;
        let mut members = Members { urls: cluster.endpoints(), cluster, ids: Vec::new() };
        for url in &members.urls {
            let header = status(url).await.map_err(|status| format!("{url}: {status}"))?.header;
            members.ids.push(header.map_or(0, |header| header.member_id));
        }
        Ok(members)
    }

    /// Waits until one of these members knows a leader. Returns the leader's number.
    pub(crate) async fn find_leader(&self, asked: &[usize]) -> Result<usize, String> {
        retry_async(Wait::up_to(RESPONSE_TIMEOUT).pause_ms(20), async || {
            for member in asked {
                let leader = status(&self.urls[*member]).await.map_or(0, |status| status.leader);
                if let Some(position) = self.ids.iter().position(|id| *id == leader) {
                    return Ok(position);
                }
            }
            Err(format!("members {asked:?} know no leader"))
        })
        .await
    }

    /// Waits until all members have the same hash over all their data.
    pub(crate) async fn same_hash(&self) -> Result<(), String> {
        let begin = Instant::now();
        loop {
            let mut hashes = Vec::new();
            for url in &self.urls {
                let mut client = maintenance(url);
                let response = bounded(client.hash_kv(pb::HashKvRequest::default())).await;
                let hash = response.map_err(|status| format!("{url}: {status}"))?;
                hashes.push((hash.hash, hash.hash_revision));
            }
            if hashes.iter().all(|hash| *hash == hashes[0]) {
                return Ok(());
            }
            if begin.elapsed() > READY_MAX {
                return Err(format!("the members' states differ: {hashes:?}"));
            }
            tokio::time::sleep(LOOK).await;
        }
    }

    /// Whether all processes still run.
    pub(crate) fn check_running(&mut self) -> Result<(), String> {
        match self.cluster.find_ended().map_err(|error| error.to_string())? {
            Some(member) => Err(format!("member {member} ended")),
            None => Ok(()),
        }
    }
}

async fn status(url: &str) -> Result<pb::StatusResponse, Status> {
    bounded(maintenance(url).status(pb::StatusRequest::default())).await
}

fn maintenance(url: &str) -> MaintenanceClient<Channel> {
    let endpoint = Endpoint::from_shared(url.to_string()).expect("an address of a member");
    MaintenanceClient::new(endpoint.connect_lazy())
}

async fn bounded<T>(
    call: impl Future<Output = Result<tonic::Response<T>, Status>>,
) -> Result<T, Status> {
    let response = tokio::time::timeout(RESPONSE_TIMEOUT, call).await;
    let response = response.unwrap_or_else(|_| Err(Status::deadline_exceeded("no response")));
    response.map(tonic::Response::into_inner)
}
