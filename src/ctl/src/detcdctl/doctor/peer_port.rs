//! Checks whether a client can connect to the peer ports. Members trust every connection on those
//! ports, so such a client could bypass all permissions.

use crate::detcdctl::doctor::finding::{Finding, Severity};
use crate::detcdctl::options::Options;
use crate::detcdctl::probe::Probe;
use detcd_client::{Config, Connector};
use detcd_net::tls::certificate::{Certificate, read_all};
use detcd_net::tls::pem;
use futures::future::join_all;

#[derive(Clone, Copy, PartialEq, Eq)]
enum PortState {
    Open,
    Closed,
    Unreachable,
}

/// Connects to each peer URL with this client's certificate, and reports the results.
pub(crate) async fn open_to_clients(probes: &[Probe], options: &Options) -> Vec<Finding> {
    let members = probes.iter().filter_map(|probe| probe.member.as_ref());
    let attempts = members.flat_map(|member| &member.peer_ur_ls).map(async |url| {
        let port = tokio::time::timeout(options.client.dial_timeout, try_port(url, options)).await;
        (url.as_str(), port.unwrap_or(PortState::Unreachable))
    });
    let ports = join_all(attempts).await;

    let credentials = if options.client.cert.is_empty() {
        "without a certificate"
    } else {
        "with this certificate"
    };
    let open = finding(
        &ports,
        PortState::Open,
        Severity::Warning,
        &format!("A client {credentials} may act as a member, gaining full read and write access"),
        "Use a dedicated CA for members, and HTTPS with --peer-trusted-ca-file on the peer ports. \
         If this is a member's certificate, rerun doctor with a client certificate.",
    );
    let unreachable = finding(
        &ports,
        PortState::Unreachable,
        Severity::Advice,
        "Cannot test whether these peer ports accept clients, because they could not be reached",
        "Run doctor from a machine that can reach them, or run `detcdutl check-config` on each \
         member.",
    );
    let inconclusive = finding(
        &ports,
        PortState::Closed,
        Severity::Advice,
        "Doctor cannot tell whether a client that sends its full chain may act as a member",
        "Append the full chain up to the root to the --cert file and rerun doctor, or restrict \
         peers with --peer-cert-allowed-cn.",
    );

    let mut findings: Vec<Finding> = open.into_iter().chain(unreachable).collect();
    if let Some(inconclusive) = inconclusive
        && !sends_all_issuers(options)
    {
        findings.push(inconclusive);
    }
    findings
}

/// A finding that lists the URLs whose port is in the state `wanted`; `None` if there are none.
fn finding(
    ports: &[(&str, PortState)],
    wanted: PortState,
    severity: Severity,
    message: &str,
    remedy: &'static str,
) -> Option<Finding> {
    let urls: Vec<&str> =
        ports.iter().filter(|(_, port)| *port == wanted).map(|(url, _)| *url).collect();
    if urls.is_empty() {
        return None;
    }

    let message = format!("{message}: {}.", urls.join(", "));
    Some(Finding { severity, message, remedy, page: "docs/tutorials/secure.md" })
}

/// Tests whether a peer port accepts this client. It sends a request, because with TLS 1.3 a client
/// learns only after the handshake that its certificate was rejected.
async fn try_port(url: &str, options: &Options) -> PortState {
    const PAGE_BYTES_MAX: usize = 4096;
    // The server is not verified, so nothing secret may be sent.
    let config = Config {
        insecure_skip_tls_verify: true,
        insecure_transport: false,
        ..options.client.clone()
    };
    let Ok(connector) = Connector::new(url, &config) else { return PortState::Unreachable };
    match connector.get("/version", PAGE_BYTES_MAX).await {
        Ok(_) => PortState::Open,
        Err(_) if connector.socket().await.is_ok() => PortState::Closed,
        Err(_) => PortState::Unreachable,
    }
}

/// Whether this client's certificate chain reaches up to a root CA. If it does not, a rejection
/// proves nothing: the peer port might accept the same certificate with its full chain.
fn sends_all_issuers(options: &Options) -> bool {
    // A file that can't be read counts as empty.
    let chain_pem = pem::read_file(&options.client.cert).unwrap_or_default();
    let chain_der = read_all(&chain_pem).unwrap_or_default();
    let chain: Vec<_> = chain_der.iter().filter_map(|der| Certificate::parse(der).ok()).collect();

    let ca_pem = pem::read_file(&options.client.cacert).unwrap_or_default();
    let ca_der = read_all(&ca_pem).unwrap_or_default();
    let mut roots: Vec<_> = ca_der.iter().filter_map(|der| Certificate::parse(der).ok()).collect();
    roots.retain(|certificate| certificate.is_self_issued());

    chain.iter().all(|certificate| {
        chain.iter().chain(&roots).any(|issuer| certificate.names_as_issuer(issuer))
    })
}
