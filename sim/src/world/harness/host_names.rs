//! Founders with two peer URLs that have host names. Lookups are slow, and fail for a while. The
//! first address of each name is dead. Without a wire, one URL of each member goes silent for good.

use super::addresses::{peer_address, peer_url};
use super::resets::ResettablePeer;
use super::sockets;
use crate::options::{HostNames, Options};
use crate::world::event_log::SharedEventLog;
use detcd_env::names::Names;
use detcd_env::{Clock, Resolver};
use detcd_proto::HttpService;
use detcd_server::{peer_http_service, serve_peers};
use futures::future::BoxFuture;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

/// The ports of the two URLs.
const PORTS: [u16; 2] = [2382, 2383];

/// The peer URLs with which a member starts.
pub(crate) fn peer_urls(options: &Options, member: usize) -> Vec<String> {
    match options.host_names.is_some() && member < options.members {
        true => PORTS.map(|port| format!("http://m{member}:{port}")).to_vec(),
        false => vec![peer_url(member)],
    }
}

/// The ports on which a member listens for its peers.
pub(crate) fn peer_ports(options: &Options, own_port: u16) -> Vec<u16> {
    let named = PORTS.into_iter().filter(|_| options.host_names.is_some());
    named.chain([own_port]).collect()
}

/// The resolver of a new process, which knows no name yet.
pub(crate) fn resolver(
    options: &Options,
    clock: &Arc<dyn Clock>,
    event_log: &SharedEventLog,
) -> Resolver {
    let (faults, event_log) = (options.host_names.unwrap_or_default(), event_log.clone());
    let names = Arc::new(NameServer { faults, event_log });
    Resolver::new(names, clock.clone())
}

/// Returns the service of all peer ports of a member, and serves them if the plan has no wire.
pub(crate) fn serve(
    options: &Options,
    member: usize,
    own_port: u16,
    service: ResettablePeer,
) -> HttpService {
    let mut ports = vec![(own_port, service.clone())];
    if let Some(faults) = options.host_names {
        ports.push((PORTS[member % 2], service.clone().silent_from(faults.silent_at_ms)));
        ports.push((PORTS[1 - member % 2], service.clone()));
    }
    for (port, service) in ports.into_iter().filter(|_| !sockets::carry_grpc()) {
        tokio::spawn(serve_peers(service, SocketAddr::new(peer_address(member).ip(), port)));
    }
    peer_http_service(service)
}

struct NameServer {
    faults: HostNames,
    event_log: SharedEventLog,
}

impl Names for NameServer {
    fn addresses(&self, host: &str) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> {
        let HostNames { lookup_ms, outage_ms: (from, until), .. } = self.faults;
        let works = !(from..until).contains(&(self.event_log.now() / 1_000_000));
        let member = host.strip_prefix('m').and_then(|number| number.parse().ok());
        Box::pin(async move {
            tokio::time::sleep(Duration::from_millis(lookup_ms)).await;
            let member =
                member.filter(|_| works).ok_or_else(|| io::Error::other("no such host"))?;
            Ok(vec![([10, 0, 9, 9], 0).into(), (peer_address(member).ip(), 0).into()])
        })
    }

    fn hosts(&self, _: IpAddr) -> BoxFuture<'static, io::Result<Vec<String>>> {
        Box::pin(std::future::ready(Err(io::Error::other("addresses have no names here"))))
    }
}
