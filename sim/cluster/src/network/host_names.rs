//! Simulated DNS, for plans in which each initial member has two peer URLs with host names.
//!
//! Lookups are slow, and fail for a while. The first address of each name is unreachable. If
//! members do not communicate over TCP, one URL of each member also stops responding permanently.

use super::addresses::{peer_address, peer_url};
use super::resets::ResettablePeer;
use super::sockets;
use super::sockets::PEER_PORTS;
use crate::event_log::SharedEventLog;
use detcd_env::name_resolver::NameResolver;
use detcd_env::{Clock, Resolver};
use detcd_proto::HttpService;
use detcd_server::{peer_http_service, serve_peers_for_tests};
use futures::future::BoxFuture;
use sim_machine::time::MILLISECOND;
use sim_plan::options::{HostNames, Options};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

/// The ports of the two URLs.
const PORTS: [u16; 2] = [PEER_PORTS[2], PEER_PORTS[3]];

/// The peer URLs with which a member starts.
pub fn peer_urls(options: &Options, member: usize) -> Vec<String> {
    if options.host_names.is_some() && member < options.members {
        PORTS.map(|port| format!("http://m{member}:{port}")).to_vec()
    } else {
        vec![peer_url(member)]
    }
}

/// The name of a pod of the StatefulSet `m`.
pub fn pod_name(pod: usize) -> String {
    format!("m-{pod}")
}

/// The peer URL of that pod.
pub fn pod_url(pod: usize) -> String {
    format!("http://{}.pods:{}", pod_name(pod), peer_address(pod).port())
}

/// The ports on which a member listens for its peers.
pub fn peer_ports(options: &Options, own_port: u16) -> Vec<u16> {
    let mut ports = Vec::new();
    if options.host_names.is_some() {
        ports.extend(PORTS);
    }
    ports.push(own_port);
    ports
}

/// Creates a resolver with an empty cache for a new process.
pub(crate) fn resolver(
    options: &Options,
    clock: &Arc<dyn Clock>,
    event_log: &SharedEventLog,
) -> Resolver {
    let faults = options.host_names.unwrap_or_default();
    let names = Arc::new(NameServer { faults, event_log: event_log.clone() });
    Resolver::new(names, clock.clone())
}

/// Returns the service for all peer ports of a member. If members do not communicate over TCP, it
/// also serves these ports through madsim's tonic.
pub fn serve(
    options: &Options,
    member: usize,
    own_port: u16,
    service: ResettablePeer,
) -> HttpService {
    if sockets::carry_grpc() {
        return peer_http_service(service);
    }

    let mut ports = vec![(own_port, service.clone())];
    if let Some(faults) = options.host_names {
        // The first URL goes silent on even members, and the second on odd ones.
        ports.push((PORTS[member % 2], service.clone().blackholed_from(faults.blackhole_at_ms)));
        ports.push((PORTS[1 - member % 2], service.clone()));
    }
    for (port, service) in ports {
        tokio::spawn(serve_peers_for_tests(
            service,
            SocketAddr::new(peer_address(member).ip(), port),
        ));
    }
    peer_http_service(service)
}

struct NameServer {
    faults: HostNames,
    event_log: SharedEventLog,
}

impl NameResolver for NameServer {
    /// Resolves a name such as `m2` or `m-2.pods` after a delay, to an unreachable address followed
    /// by the member's real one. Fails during the plan's DNS outage.
    fn addresses(&self, host: &str) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> {
        let HostNames { lookup_ms, outage_ms: (from, until), .. } = self.faults;
        let is_outage = (from..until).contains(&(self.event_log.now() / MILLISECOND));
        let member = host.trim_start_matches(['m', '-']).trim_end_matches(".pods").parse().ok();

        Box::pin(async move {
            tokio::time::sleep(Duration::from_millis(lookup_ms)).await;
            match member {
                Some(member) if !is_outage => {
                    let unreachable = SocketAddr::from(([10, 0, 9, 9], 0));
                    Ok(vec![unreachable, SocketAddr::new(peer_address(member).ip(), 0)])
                }
                _ => Err(io::Error::other("no such host")),
            }
        })
    }

    fn hosts(&self, _: IpAddr) -> BoxFuture<'static, io::Result<Vec<String>>> {
        Box::pin(std::future::ready(Err(io::Error::other("addresses have no names here"))))
    }
}
