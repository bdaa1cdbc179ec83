//! Runs a second process of a member on a copy of its disk.

use super::cluster::Cluster;
use super::host::{Machine, spawn_on, unobserved};
use crate::network::addresses::{client_url, peer_address, peer_url};
use crate::network::sockets;
use detcd_env::{Env, MemDisk};
use madsim::runtime::Handle;
use madsim::task::NodeId;
use sim_machine::disk::SimDisk;
use sim_settings::Start;
use std::sync::Arc;
use tokio::sync::oneshot;

/// The number of the first machine for copies. No member has an address this high.
const FIRST_HOST: usize = 200;

/// Where a copy runs, and which URLs it advertises.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyKind {
    /// It runs at a new address, and advertises that address.
    Clone,
    /// It runs at a new address, but advertises the member's original URLs.
    CloneWithSameFlags,
    /// It runs at the address that the member has moved away from, with the original flags.
    OldDirectory,
}

/// Kills the process on a node when it is dropped.
struct RunningCopy(NodeId);

impl Drop for RunningCopy {
    fn drop(&mut self) {
        // The runtime is gone if the run has ended.
        if let Ok(runtime) = Handle::try_current() {
            runtime.kill(self.0);
        }
    }
}

/// Runs a copy of `member` on `disk`, and returns its error message once it exits. Dropping the
/// future kills the process. The checkers observe only the copy's effects on the cluster.
pub async fn run(cluster: &Cluster, member: usize, disk: &SimDisk, kind: CopyKind) -> String {
    let host = FIRST_HOST + cluster.next_copy();
    let advertised_host = if kind == CopyKind::Clone { host } else { member };
    let start = Start {
        client_url: client_url(host),
        peer_urls: vec![peer_url(advertised_host)],
        peer_ports: vec![peer_address(host).port()],
        cluster: vec![(format!("m{member}"), vec![peer_url(advertised_host)])],
        ..cluster.start_of(member)
    };

    let options = cluster.options(member);
    let clock = Arc::new(cluster.clock(member).clone());
    let seed = cluster.plan().seed ^ host as u64;
    let env = Env { disk: Arc::new(disk.clone()), ..unobserved(clock, MemDisk::new(), seed) };
    let machine = Machine::new(host, &options, env, cluster.event_log().clone());
    cluster.event_log().line(format_args!("m{member} is copied as m{host}: {kind:?}"));

    // Until this guard is dropped, peers that dial the member's old address reach the copy.
    let mut _redirect = None;
    if kind == CopyKind::OldDirectory {
        _redirect = Some(sockets::redirect(peer_address(member), peer_address(host)));
    }

    let runtime = Handle::current();
    let node = runtime.create_node().name(format!("m{host}"));
    let node = node.ip(peer_address(host).ip()).build();
    let _running = RunningCopy(node.id());
    let (exited, exit) = oneshot::channel();
    spawn_on(&node, move || async move {
        let _canceled = exited.send(machine.run(sim_settings::flags(&options, &start)).await);
    });

    let (_code, message) = exit.await.expect("the copy should report its exit");
    cluster.event_log().line(format_args!("m{host} has exited: {message}"));
    message
}
