//! Finds out for `doctor` whether a client can connect to the peer ports. Members trust whoever
//! can, so such a client may do everything, whatever its permissions are.

use crate::detcdctl::finding::{Finding, Severity};
use crate::detcdctl::options::Options;
use crate::detcdctl::probe::Seen;
use detcd_client::{Config, Connector};
use detcd_net::tls::certificate::{Certificate, read_all};
use futures::future::join_all;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Port {
    Open,
    Closed,
    Unreachable,
}

/// Tries each peer URL as this client. `is_guarded` is whether clients have to prove who they are:
/// otherwise the peer ports give them nothing more.
pub(crate) async fn open_to_clients(
    seen: &[Seen],
    options: &Options,
    is_guarded: bool,
) -> Vec<Finding> {
    let members = seen.iter().filter_map(|one| one.member.as_ref());
    let urls: Vec<&String> = members.flat_map(|member| &member.peer_ur_ls).collect();
    let tried = urls.into_iter().filter(|_| is_guarded).map(async |url| {
        let port = tokio::time::timeout(options.client.dial_timeout, try_port(url, options)).await;
        (url.as_str(), port.unwrap_or(Port::Unreachable))
    });
    let tried = join_all(tried).await;
    let finding = |port, severity, what: &str, remedy| {
        let urls: Vec<&str> = tried.iter().filter(|one| one.1 == port).map(|one| one.0).collect();
        let what = format!("{what}: {}.", urls.join(", "));
        (!urls.is_empty()).then_some(Finding { severity, what, remedy, page: "docs/secure.md" })
    };
    let how = if options.client.cert.is_empty() {
        "without a certificate"
    } else {
        "with this certificate"
    };
    let open = finding(
        Port::Open,
        Severity::Warning,
        &format!("A client {how} may act as a member, and so read and change everything"),
        "Give the members a CA of their own, and use https with --peer-trusted-ca-file on the \
         peer ports. If this is a member's certificate, run doctor with a client's.",
    );
    let unreachable = finding(
        Port::Unreachable,
        Severity::Advice,
        "These peer ports could not be reached, so it is not tested whether they accept clients",
        "Run doctor on a machine that reaches them, or detcdutl check on each member.",
    );
    let doubtful = finding(
        Port::Closed,
        Severity::Advice,
        "Doctor cannot tell whether a client that sends all its issuers may act as a member",
        "Append all issuers up to the root to the file of --cert, and run doctor again. Or name \
         the members with --peer-cert-allowed-cn.",
    );
    [open, unreachable, doubtful.filter(|_| !sends_all_issuers(options))]
        .into_iter()
        .flatten()
        .collect()
}

/// With TLS 1.3, a refusal comes only in place of the first response.
async fn try_port(url: &str, options: &Options) -> Port {
    const PAGE_BYTES_MAX: usize = 4096;
    // The server is not verified, so nothing secret may be sent.
    let config = Config {
        insecure_skip_tls_verify: true,
        insecure_transport: false,
        ..options.client.clone()
    };
    let Ok(connector) = Connector::new(url, &config) else { return Port::Unreachable };
    match connector.get("/version", PAGE_BYTES_MAX).await {
        Ok(_) => Port::Open,
        Err(_) if connector.socket().await.is_ok() => Port::Closed,
        Err(_) => Port::Unreachable,
    }
}

/// Whether this client has no issuer left to send: a peer port may trust a root that is further up.
fn sends_all_issuers(options: &Options) -> bool {
    let read = |path| std::fs::read(path).ok().and_then(|pem| read_all(&pem).ok());
    let (sent, trusted) = (read(&options.client.cert), read(&options.client.cacert));
    let [sent, trusted]: [Vec<Certificate<'_>>; 2] = [&sent, &trusted]
        .map(|file| file.iter().flatten().filter_map(|der| Certificate::parse(der).ok()).collect());
    let issuers = || sent.iter().chain(trusted.iter().filter(|one| one.is_self_issued()));
    sent.iter().all(|one| issuers().any(|issuer| one.names_as_issuer(issuer)))
}
