//! Clients that send odd requests (see `odd`), give them up at any moment and send them again.
//!
//! Nobody can predict the effect on the data, so no model judges a run with such clients. The
//! members must stay up, agree, answer the other clients and come to rest.

use crate::odd::{Drawer, Known, Odd};
use crate::random::Stream;
use crate::timer;
use crate::world::harness::addresses::client_address;
use crate::world::harness::cluster::Cluster;
use detcd_proto::etcdserverpb::SnapshotRequest;
use detcd_proto::etcdserverpb::cluster_server::Cluster as _;
use detcd_proto::etcdserverpb::kv_server::Kv as _;
use detcd_proto::etcdserverpb::lease_client::LeaseClient;
use detcd_proto::etcdserverpb::lease_server::Lease as _;
use detcd_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use detcd_proto::etcdserverpb::maintenance_server::Maintenance as _;
use detcd_proto::etcdserverpb::watch_client::WatchClient;
use detcd_proto::v3electionpb::LeaderRequest;
use detcd_proto::v3electionpb::election_client::ElectionClient;
use detcd_proto::v3electionpb::election_server::Election as _;
use detcd_proto::v3lockpb::lock_server::Lock as _;
use detcd_server::api::cluster::ClusterService;
use detcd_server::api::election::ElectionService;
use detcd_server::api::interceptor::Interceptor;
use detcd_server::api::kv::KvService;
use detcd_server::api::lease::LeaseService;
use detcd_server::api::lock::LockService;
use detcd_server::api::maintenance::MaintenanceService;
use futures::stream::{self, StreamExt};
use prost::Message;
use prost_reflect::DynamicMessage;
use std::sync::atomic::AtomicI64;
use std::time::Duration;
use tokio::time::Instant;
use tonic::transport::Endpoint;
use tonic::{Request, Response, Status, Streaming};

/// Runs one client until `until`.
pub async fn run(cluster: Cluster, number: u64, until: Instant) {
    let plan = cluster.plan();
    let mut chance = Stream::new(plan.seed, &format!("wild/{number}"));
    let drawer = Drawer::new(chance.next());
    let patience = Duration::from_millis(plan.workload.timeout_ms);
    for request in 0.. {
        tokio::time::sleep(Duration::from_millis(chance.log_between(1, 100))).await;
        if Instant::now() > until {
            return;
        }
        let odd = drawer.draw(request, &known(&cluster));
        for give_up in &odd.patience {
            let member = *chance.pick(&cluster.current());
            let call = send(&cluster, member, &odd);
            let answered = timer::timeout(give_up.unwrap_or(patience), call).await;
            let said = match &answered {
                Ok(Ok(())) => "done",
                Ok(Err(status)) => status.message(),
                Err(_) => "given up",
            };
            let name = odd.method.name();
            cluster.book().line(format_args!("wild {number} -> m{member} {name}: {said}"));
            if matches!(answered, Ok(Ok(()))) {
                cluster.book().reach("odd request taken");
            }
        }
    }
}

/// The members and the revision that the requests name, so that they are not refused at once.
fn known(cluster: &Cluster) -> Known {
    let book = cluster.book().lock();
    let id = |member: usize| book.id_of(member);
    let leader = book.leaders.iter().flatten().last().copied().and_then(id);
    Known {
        members: book.current().into_iter().filter_map(id).collect(),
        leader: leader.unwrap_or_default(),
        revision: AtomicI64::new(book.acknowledged_revision),
        lasting: false,
    }
}

/// Makes a call inside the member, directly to its services. So the call ends with its caller. (The
/// simulated transport would run it to its end.)
macro_rules! call {
    ($service:ident.$method:ident, $cluster:ident, $member:ident, $odd:ident) => {{
        let Some(request) = typed(&$odd.messages[0]) else { return Ok(()) };
        let work = |handle| async move {
            let service = $service::new(Interceptor::new(handle));
            service.$method(Request::new(request)).await.map(drop)
        };
        let answer = match $cluster.within($member, work) {
            Some(answer) => answer.await,
            None => None,
        };
        answer.unwrap_or_else(|| Err(Status::unavailable("the process ended")))
    }};
}

/// Sends a request once, and reads the whole answer.
async fn send(cluster: &Cluster, member: usize, odd: &Odd) -> Result<(), Status> {
    let uri = format!("http://{}", client_address(member));
    let channel = Endpoint::from_shared(uri).expect("an address is a valid URI").connect_lazy();
    match odd.method.name() {
        "Range" => call!(KvService.range, cluster, member, odd),
        "Put" => call!(KvService.put, cluster, member, odd),
        "DeleteRange" => call!(KvService.delete_range, cluster, member, odd),
        "Txn" => call!(KvService.txn, cluster, member, odd),
        "Compact" => call!(KvService.compact, cluster, member, odd),
        "LeaseGrant" => call!(LeaseService.lease_grant, cluster, member, odd),
        "LeaseRevoke" => call!(LeaseService.lease_revoke, cluster, member, odd),
        "LeaseTimeToLive" => call!(LeaseService.lease_time_to_live, cluster, member, odd),
        "LeaseLeases" => call!(LeaseService.lease_leases, cluster, member, odd),
        "Lock" => call!(LockService.lock, cluster, member, odd),
        "Unlock" => call!(LockService.unlock, cluster, member, odd),
        "Campaign" => call!(ElectionService.campaign, cluster, member, odd),
        "Proclaim" => call!(ElectionService.proclaim, cluster, member, odd),
        "Leader" => call!(ElectionService.leader, cluster, member, odd),
        "Resign" => call!(ElectionService.resign, cluster, member, odd),
        "MemberRemove" => call!(ClusterService.member_remove, cluster, member, odd),
        "MemberUpdate" => call!(ClusterService.member_update, cluster, member, odd),
        "MemberPromote" => call!(ClusterService.member_promote, cluster, member, odd),
        "MemberList" => call!(ClusterService.member_list, cluster, member, odd),
        "Alarm" => call!(MaintenanceService.alarm, cluster, member, odd),
        "Status" => call!(MaintenanceService.status, cluster, member, odd),
        "Defragment" => call!(MaintenanceService.defragment, cluster, member, odd),
        "Hash" => call!(MaintenanceService.hash, cluster, member, odd),
        "HashKV" => call!(MaintenanceService.hash_kv, cluster, member, odd),
        "MoveLeader" => call!(MaintenanceService.move_leader, cluster, member, odd),
        "Downgrade" => call!(MaintenanceService.downgrade, cluster, member, odd),
        "Watch" => drain(WatchClient::new(channel).watch(outgoing(odd)).await?).await,
        "LeaseKeepAlive" => {
            drain(LeaseClient::new(channel).lease_keep_alive(outgoing(odd)).await?).await
        }
        "Observe" => {
            let Some(request) = typed::<LeaderRequest>(&odd.messages[0]) else { return Ok(()) };
            drain(ElectionClient::new(channel).observe(request).await?).await
        }
        "Snapshot" => {
            drain(MaintenanceClient::new(channel).snapshot(SnapshotRequest {}).await?).await
        }
        // Not sent: additions of members that would never start, calls about users, and calls whose
        // name another service has too.
        _ => Ok(()),
    }
}

/// Converts the message to its own type. Returns nothing if it is nested too deep to be decoded.
fn typed<T: Message + Default>(message: &DynamicMessage) -> Option<T> {
    message.transcode_to().ok()
}

/// The messages that a client sends over a stream. It may leave the stream open.
fn outgoing<T>(odd: &Odd) -> impl futures::Stream<Item = T> + Send + 'static
where
    T: Message + Default + 'static,
{
    let messages: Vec<T> = odd.messages.iter().filter_map(typed).collect();
    let end = stream::pending().take(usize::from(odd.open));
    stream::iter(messages).chain(end)
}

async fn drain<T>(response: Response<Streaming<T>>) -> Result<(), Status> {
    let mut incoming = response.into_inner();
    while incoming.message().await?.is_some() {}
    Ok(())
}
