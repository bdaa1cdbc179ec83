//! Runs a second process of a member on a copy of its disk.

use super::cluster::Cluster;
use crate::launcher::Launch;
use crate::network::addresses::{client_url, peer_address, peer_url};
use crate::network::sockets;
use sim_machine::disk::SimDisk;
use sim_machine::timer;
use sim_settings::Start;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(10);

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

/// Runs a copy of `member` on `disk`, and returns its error message once it exits. Dropping the
/// future kills the process. The checkers observe only the copy's effects on the cluster.
pub async fn run(cluster: &Cluster, member: usize, disk: &SimDisk, kind: CopyKind) -> String {
    let mut machine = cluster.spare_machine();
    machine.disk = disk.clone();
    machine.clock = cluster.clock(member).clone();

    let host = machine.number;
    let advertised_host = if kind == CopyKind::Clone { host } else { member };
    let start = Start {
        client_url: client_url(host),
        peer_urls: vec![peer_url(advertised_host)],
        peer_ports: vec![peer_address(host).port()],
        cluster: vec![(format!("m{member}"), vec![peer_url(advertised_host)])],
        ..cluster.start_of(member)
    };

    cluster.event_log().line(format_args!("m{member} is copied as m{host}: {kind:?}"));

    // Until this guard is dropped, peers that dial the member's old address reach the copy.
    let mut _redirect = None;
    if kind == CopyKind::OldDirectory {
        _redirect = Some(sockets::redirect(peer_address(member), peer_address(host)));
    }

    machine.launch(Launch::new(cluster.options(member), &start));
    let _running = machine.kill_on_drop();
    loop {
        if let Some(exit) = machine.exit() {
            cluster.event_log().line(format_args!("m{host} has exited: {}", exit.last_line));
            return exit.last_line;
        }
        timer::sleep(POLL_INTERVAL).await;
    }
}
