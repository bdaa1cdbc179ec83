//! Builds the TLS state for all of a server's ports from its configuration.

use crate::connect::{Connect, MEMBER_WINDOW};
use crate::tls::certificate::{self, Usage};
use crate::tls::chain::Roots;
use crate::tls::checks::CertificatePolicy;
use crate::tls::dialer::{self, MemberDialer};
use crate::tls::error::TlsError;
use crate::tls::identity::Identity;
use crate::tls::monitor::{Monitor, TlsFile};
use crate::tls::own_chain::OwnChain;
use crate::tls::pem;
use crate::tls::removed_cas::{Peers, RemovedCas};
use crate::tls::self_signed::SelfSigned;
use crate::tls::server::Server;
use crate::tls::sockets::SocketOptions;
use detcd_config::settings::Config;
use detcd_config::url::Url;
use detcd_config::{PortTls, Tls};
use detcd_env::Clock;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The TLS state for all ports, and the peer dialer.
pub struct Ports {
    /// For the client ports. `None` if no certificate is configured.
    pub clients: Option<Arc<Server>>,
    /// For the metrics ports, which use the client ports' files.
    pub probes: Option<Arc<Server>>,
    /// For the peer ports. `None` if no certificate is configured.
    pub members: Option<Arc<Server>>,
    /// Opens connections to other members.
    pub dialer: Arc<dyn Connect>,
    /// Follows changes to the files once the server runs.
    pub monitor: Monitor,
}

impl Ports {
    /// Loads all TLS files, so that misconfiguration is detected before the server starts.
    ///
    /// # Errors
    /// Fails if a file is unreadable or invalid, a self-signed certificate cannot be generated, an
    /// allowed host name is malformed, or the cipher suites are incompatible with the TLS versions.
    pub fn open(config: &Config, clock: Arc<dyn Clock>) -> Result<Ports, TlsError> {
        let tls = &config.tls;
        let now = clock.wall();
        let clients = identity(config, &tls.clients, now)?;
        let members = identity(config, &tls.members, now)?;
        let dialing = dialer::identity(&tls.members, members.as_ref())?;
        let client_checks = Arc::new(CertificatePolicy::new(&tls.clients)?);
        let member_checks = Arc::new(CertificatePolicy::new(&tls.members)?);

        let client_chains = own_chains(clients.as_ref(), None, &client_checks);
        let member_chains = own_chains(members.as_ref(), dialing.as_ref(), &member_checks);
        let mut files =
            Vec::from_iter(client_chains.into_iter().chain(member_chains).map(TlsFile::Own));
        for checks in [&client_checks, &member_checks] {
            files.extend(checks.file().cloned().map(TlsFile::Trusted));
            files.extend(checks.crl_file().cloned().map(TlsFile::Revoked));
        }

        let dialer = MemberDialer::new(tls, dialing.clone(), member_checks.clone(), clock)?;
        let window_bytes = member_window(config.memory_limit_bytes);
        let dialer = Arc::new(dialer.with_options(dialing_options(config), window_bytes));

        let peers = Peers { dialer: dialer.clone(), identity: dialing };
        let removed_cas = vec![
            RemovedCas { checks: client_checks.clone(), peers: None },
            RemovedCas { checks: member_checks.clone(), peers: Some(peers) },
        ];

        // An unusable CRL closes only the client ports. Closing the peer ports would cost the
        // quorum, and closing the metrics ports would hide the alert and fail liveness probes.
        let client_server = server(tls, &tls.clients, clients.clone(), &client_checks)?;
        Ok(Ports {
            clients: client_server.map(Server::requiring_usable_crl).map(Arc::new),
            probes: server(tls, &tls.clients, clients, &client_checks)?.map(Arc::new),
            members: server(tls, &tls.members, members, &member_checks)?.map(Arc::new),
            dialer,
            monitor: Monitor { files, removed_cas },
        })
    }
}

/// The distinct certificates with which one port accepts and opens connections.
fn own_chains(
    serving: Option<&Arc<Identity>>,
    dialing: Option<&Arc<Identity>>,
    checks: &CertificatePolicy,
) -> Vec<OwnChain> {
    let chain = |identity: &Arc<Identity>, usages| OwnChain {
        identity: identity.clone(),
        trusted: checks.file().cloned(),
        usages,
    };

    if let Some(both) = serving
        && dialing.is_some_and(|dialing| Arc::ptr_eq(dialing, both))
    {
        return vec![chain(both, &[Usage::Server, Usage::Client])];
    }
    let serving = serving.map(|identity| chain(identity, &[Usage::Server]));
    let dialing = dialing.map(|identity| chain(identity, &[Usage::Client]));
    serving.into_iter().chain(dialing).collect()
}

/// With the `SetMemberLocalAddr` feature gate, a member dials from its first advertised address
/// that peers can reach (etcd, `InferLocalAddr`).
fn dialing_options(config: &Config) -> SocketOptions {
    let local = if config.has_gate("SetMemberLocalAddr") {
        let mut advertised = config.initial_advertise_peer_urls.iter().filter_map(Url::ip);
        advertised.find(|ip| !ip.is_loopback() && !ip.is_unspecified())
    } else {
        None
    };
    SocketOptions { write_timeout: Some(config.raft_write_timeout), local, ..Default::default() }
}

/// Returns the HTTP/2 stream window for this memory limit. A snapshot's sender is usually faster
/// than its receiver, so the window is full just when the receiver holds two states.
fn member_window(memory_limit_bytes: Option<usize>) -> u32 {
    let share_bytes = memory_limit_bytes.and_then(|limit| u32::try_from(limit / 32).ok());
    share_bytes.unwrap_or(MEMBER_WINDOW).min(MEMBER_WINDOW)
}

/// Validates the files that `Ports::open` would read, without generating any certificate. Returns
/// a warning for each file with a certificate that is expired or not yet valid, and for each of the
/// member's chains that names an issuer in its CA file but fails to verify.
///
/// # Errors
/// Fails if a file is unreadable or invalid, or an allowed host name is malformed.
pub fn check_files(config: &Config, now: Duration) -> Result<Vec<String>, TlsError> {
    let mut warnings = Vec::new();
    for port in [&config.tls.clients, &config.tls.members] {
        let checks = CertificatePolicy::new(port)?;
        let trusted = checks.file().cloned().map(TlsFile::Trusted);
        warnings.extend(trusted.and_then(|file| file.date_warning(now)));
        if port.auto {
            continue;
        }

        let serving = identity(config, port, now)?;
        let dialing = dialer::identity(port, serving.as_ref())?;
        // The server never dials with the client port's certificate.
        let is_peer_port = !port.prefix.is_empty();
        let dialing = if is_peer_port { dialing } else { None };
        for own in own_chains(serving.as_ref(), dialing.as_ref(), &checks) {
            warnings.extend(own.warning(now));
            warnings.extend(TlsFile::Own(own).date_warning(now));
        }
    }
    Ok(warnings)
}

/// Whether the peer CAs would accept client certificates, regardless of the CA files' names.
/// Returns `None` if this cannot be determined from the files. `now` is the time since the Unix
/// epoch.
///
/// # Errors
/// Fails if a CA file cannot be read or parsed.
pub fn shares_ca(tls: &Tls, now: Duration) -> Result<Option<bool>, TlsError> {
    if tls.members.trusted_ca_file.is_empty() || tls.clients.trusted_ca_file.is_empty() {
        return Ok(Some(false));
    }

    let member_cas = read_roots(&tls.members.trusted_ca_file)?;
    let client_cas = read_roots(&tls.clients.trusted_ca_file)?;
    Ok(member_cas.would_accept(&client_cas, now.as_secs()))
}

fn read_roots(path: &str) -> Result<Roots, TlsError> {
    let file =
        pem::read_file(path).map_err(|error| TlsError::ReadCa { path: path.into(), error })?;
    let roots = certificate::read_all(&file).and_then(Roots::new);
    roots.map_err(|error| TlsError::CaContent { path: path.into(), error })
}

fn server(
    tls: &Tls,
    port: &PortTls,
    identity: Option<Arc<Identity>>,
    checks: &Arc<CertificatePolicy>,
) -> Result<Option<Server>, TlsError> {
    let Some(identity) = identity else { return Ok(None) };
    Server::new(tls, port, identity, checks).map(Some)
}

/// Loads the certificate and key of a port, or generates them with auto-TLS. `None` if it has none.
fn identity(
    config: &Config,
    port: &PortTls,
    now: Duration,
) -> Result<Option<Arc<Identity>>, TlsError> {
    let is_peer_port = !port.prefix.is_empty();
    let flag = if is_peer_port { "--peer-cert-file" } else { "--cert-file" };
    if !port.auto {
        if port.cert_file.is_empty() {
            return Ok(None);
        }
        return Identity::open(flag, &port.cert_file, &port.key_file).map(Some);
    }

    let folder = if is_peer_port { "peer" } else { "client" };
    let urls = if is_peer_port {
        [&config.listen_peer_urls, &config.initial_advertise_peer_urls]
    } else {
        [&config.listen_client_urls, &config.advertise_client_urls]
    };
    let self_signed = SelfSigned {
        dir: config.data_dir.join("fixtures").join(folder),
        hosts: hosts(urls.into_iter().flatten()),
        years: config.tls.self_signed_years,
        now,
    };
    let (cert, key) = self_signed.files()?;
    Identity::open(flag, &cert, &key).map(Some)
}

/// The distinct hosts of the TCP URLs, without IPv6 zones, plus `localhost`.
fn hosts<'a>(urls: impl Iterator<Item = &'a Url>) -> Vec<String> {
    let tcp = urls.filter(|url| url.socket_path().is_none());
    let hosts = tcp.filter_map(|url| url.host.split('%').next().map(str::to_string));
    let hosts: BTreeSet<String> = hosts.chain(["localhost".to_string()]).collect();
    hosts.into_iter().collect()
}
