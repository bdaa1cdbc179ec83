//! Prints a hint below an error. The error line itself matches etcdctl's, for scripts.
//!
//! Timeouts and broken connections have many causes, so the endpoints are probed to choose a hint.
//! Probing is read-only and sends no password.

use crate::detcdctl::failure::cause::{Cause, FailedEndpoint};
use crate::detcdctl::failure::{BAD_ARGUMENTS, BAD_FEATURE, BAD_INPUT, Failure};
use crate::detcdctl::output::background::FLUSH_TIMEOUT;
use crate::detcdctl::probe::connect_failure::ConnectFailure;
use crate::detcdctl::probe::metrics::Metrics;
use crate::detcdctl::probe::recordings::ClientPorts;
use crate::local_hint;
use clap::Command;
use detcd_client::{Client, Config, Connector, DialError, StatusPage, WireError};
use detcd_env::escape::printable;
use detcd_env::log::print_last;
use detcd_proto::etcdserverpb::StatusRequest;
use futures::future::{join, join_all};
use std::time::{Duration, Instant};
use tokio::time::timeout;

/// The timeout for probing the endpoints after an error. The command timeout is used instead if it
/// is shorter.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
const PAGE_BYTES_MAX: usize = 1 << 16;
const NO_LEADER: &str =
    "Start the stopped members, or fix the network between members: docs/runbooks/no-leader.md";
const SEE_DOCTOR: &str = "See `detcdctl doctor`.";
const DOCTOR: &str = "Check the cluster with `detcdctl doctor`, then try again.";
const RESPONDING_WITH_FAULTS: &str = "The member is responding, but its cluster has a fault. A \
    write that timed out may still be applied.";
const RESPONDING: &str = "The member is responding now. A write may have been applied, so check \
    before you repeat it. If the request timed out, use a longer --command-timeout.";
const UNRESPONSIVE: &str = "The member accepts connections but does not respond in time. It may be \
    paused or overloaded, or its link may be too slow for the load. List all members in \
    --endpoints.";
const ZERO_TIMEOUT: &str = "A --command-timeout of 0 expires immediately, so this endpoint could \
    not be checked. Try again with a longer one.";

/// Prints etcdctl's error line, and the hint below it. `config` is `None` if the command has failed
/// before it read its options.
pub(crate) async fn report(failure: &Failure, config: Option<&Config>, root: &Command) {
    // Exiting is how a script learns that its lock is lost, so a blocked stderr must not delay it.
    if let Cause::Server(WireError::SessionExpired) = failure.cause {
        return report_within(failure, FLUSH_TIMEOUT);
    }

    if !failure.text.is_empty() {
        eprintln!("Error: {}", failure.text);
    }
    if let Some(hint) = hint(failure, config, root).await
        && !hint.is_empty()
    {
        eprintln!("Hint: {}", printable(&hint));
    }
}

/// Like [`report`], but probes nothing, and waits at most `limit` for a blocked stderr.
pub(crate) fn report_within(failure: &Failure, limit: Duration) {
    print_last(&describe(failure), limit);
}

/// The error line and a hint that needs no probing, without a final newline.
pub(crate) fn describe(failure: &Failure) -> String {
    let hint = failure.cause.fixed_hint().unwrap_or(DOCTOR);
    format!("Error: {}\nHint: {hint}", printable(&failure.text))
}

/// Chooses the hint for a failure. If its cause has no fixed hint, this may probe the endpoints.
async fn hint(failure: &Failure, config: Option<&Config>, root: &Command) -> Option<String> {
    if let Some(hint) = failure.cause.fixed_hint() {
        return Some(hint.to_string());
    }

    let is_usage_error = [BAD_ARGUMENTS, BAD_FEATURE, BAD_INPUT].contains(&failure.code);
    Some(match (&failure.cause, config) {
        (Cause::Explained, _) => return None,
        (Cause::Destination(destination), _) => examine_all(destination).await,
        (Cause::Endpoints(failed), Some(config)) => endpoints_hint(failed, config).await,
        (Cause::Server(_) | Cause::Connection, Some(config)) => examine_all(config).await,
        (Cause::Unknown, Some(_)) if !is_usage_error => DOCTOR.to_string(),
        _ => local_hint::for_usage(root),
    })
}

/// The hint for the failed endpoints. Those whose cause has no fixed hint are probed.
async fn endpoints_hint(failed: &[FailedEndpoint], config: &Config) -> String {
    let hints = failed.iter().map(async |FailedEndpoint { address, cause }| {
        let hint = match cause.fixed_hint() {
            Some(hint) => hint.to_string(),
            None => examine(address, config).await,
        };
        (address.as_str(), hint)
    });
    if failed.iter().all(|endpoint| endpoint.cause.fixed_hint().is_some()) {
        return grouped(join_all(hints).await);
    }
    with_faults(join_all(hints), config).await
}

async fn examine_all(config: &Config) -> String {
    let hints = config
        .endpoints
        .iter()
        .map(async |address| (address.as_str(), examine(address, config).await));
    with_faults(join_all(hints), config).await
}

/// Combines the per-endpoint hints with the cluster's ongoing faults. A lost quorum explains every
/// endpoint's failure, so it replaces their hints. Suggesting fixes is left to `doctor`.
async fn with_faults(hints: impl Future<Output = Vec<(&str, String)>>, config: &Config) -> String {
    let ports = ClientPorts::new(config, config.command_timeout.min(PROBE_TIMEOUT));
    let (mut hints, diagnosis) = join(hints, ports.diagnose()).await;
    let Some(diagnosis) = diagnosis else { return grouped(hints) };

    let outage = diagnosis.headline();
    let faults: Vec<String> =
        diagnosis.open().map(|cause| cause.title(&diagnosis.member_list)).collect();
    for (_, hint) in &mut hints {
        if let Some(outage) = &outage
            && (diagnosis.quorum_loss().is_some() || hint == RESPONDING)
        {
            hint.clone_from(outage);
        } else if hint == RESPONDING && !faults.is_empty() {
            *hint = RESPONDING_WITH_FAULTS.to_string();
        }
    }

    let mut text = grouped(hints);
    if !faults.is_empty() {
        text += &format!(" Faults: {}.", faults.join("; "));
    }
    if !text.contains("detcdctl doctor") {
        text += &format!(" {SEE_DOCTOR}");
    }
    text
}

/// Formats (address, hint) pairs, grouping addresses that share a hint.
fn grouped(hints: Vec<(&str, String)>) -> String {
    let mut groups: Vec<(Vec<&str>, String)> = Vec::new();
    for (address, hint) in hints {
        match groups.iter_mut().find(|(_, known)| *known == hint) {
            Some((addresses, _)) => addresses.push(address),
            None => groups.push((vec![address], hint)),
        }
    }

    let texts = groups.iter().map(|(addresses, hint)| format!("{}: {hint}", addresses.join(", ")));
    texts.collect::<Vec<_>>().join(" ")
}

/// Probes one endpoint and returns a hint.
pub(crate) async fn examine(address: &str, config: &Config) -> String {
    let connector = match Connector::new(address, config) {
        Ok(connector) => connector,
        Err(error) => return Cause::of_client_error(&error).fixed_hint().unwrap_or(DOCTOR).into(),
    };
    let limit = config.command_timeout.min(PROBE_TIMEOUT);
    if limit.is_zero() {
        return ZERO_TIMEOUT.to_string();
    }

    let started_at = Instant::now();
    match timeout(limit, connector.socket()).await {
        Ok(Ok(_)) => {}
        Ok(Err(error)) => {
            return ConnectFailure::of_dial_error(&DialError::from(&error)).remedy().to_string();
        }
        Err(_) => return ConnectFailure::NoResponse.remedy().to_string(),
    }

    let time_left = limit.saturating_sub(started_at.elapsed());
    let found = timeout(time_left, identify(&connector, config)).await;
    found.unwrap_or_else(|_| UNRESPONSIVE.to_string())
}

/// Identifies the service at an endpoint from its HTTP responses, and returns the matching hint.
async fn identify(connector: &Connector, config: &Config) -> String {
    // detcd has a status page. For etcd, only the metrics show whether there is a leader.
    let metrics = Metrics::read(connector).await.ok();
    let has_leader = metrics.and_then(|metrics| metrics.value("etcd_server_has_leader"));
    match StatusPage::read(connector).await {
        Some(page) if let Some(hint) = status_page_hint(&page) => return hint,
        None if has_leader == Some(0.0) => return format!("The member has no leader. {NO_LEADER}"),
        _ => {}
    }

    let serves_metrics = has_leader.is_some();
    if !serves_metrics {
        identify_wrong_port(connector, config).await
    } else if lacks_api(connector.address(), config).await {
        "This port serves only metrics. Use the client port, usually 2379.".to_string()
    } else {
        RESPONDING.to_string()
    }
}

/// The hint for a port that accepts connections, but does not respond as a client port would.
async fn identify_wrong_port(connector: &Connector, config: &Config) -> String {
    let members = connector.get("/members", PAGE_BYTES_MAX).await;
    if members.is_ok_and(|page| page.status().is_success()) {
        return "This is a peer port. Use the client port, usually 2379.".to_string();
    }

    if connector.is_secure() {
        if let Err(error) = connector.channel(config).await {
            let failure = ConnectFailure::of(&error);
            if failure == ConnectFailure::CertificateDate {
                return format!("The TLS handshake failed: {error}. {}", failure.remedy());
            }
            return failure.remedy().to_string();
        }
    } else if speaks_tls(connector.address(), config).await {
        return "This port requires TLS. Use https://, and specify its CA with --cacert."
            .to_string();
    }
    ConnectFailure::Protocol.remedy().to_string()
}

/// The hint implied by a status page, or `None` if the member is serving and has a quorum.
fn status_page_hint(page: &StatusPage) -> Option<String> {
    let StatusPage { connected_voters, voters, reason, .. } = page;
    let contact = format!("{connected_voters} of {voters} voting members connected.");
    if page.not_serving_message().is_some() {
        Some(format!("The member {reason}. Pass other members to --endpoints."))
    } else if u64::from_str_radix(&page.leader, 16) == Ok(0) {
        Some(format!("No leader, and {contact}"))
    } else if *connected_voters <= voters / 2 {
        Some(format!("Only {contact}"))
    } else {
        None
    }
}

/// Whether a port does not serve the client API. The request is unauthenticated, since even an
/// authentication error proves that the API is there.
async fn lacks_api(address: &str, config: &Config) -> bool {
    let config =
        Config { user: String::new(), token: String::new(), ..config.with_endpoint(address) };
    let status = async { Client::connect_once(config).await?.call(StatusRequest {}).await };
    status.await.is_err_and(|error| ConnectFailure::of(&error) == ConnectFailure::Protocol)
}

/// Whether a port speaks TLS, even if only to send an alert. The server is not verified, so the
/// client certificate is not sent.
async fn speaks_tls(address: &str, config: &Config) -> bool {
    let bare = address.rsplit("://").next().unwrap_or(address);
    let config = Config {
        insecure_skip_tls_verify: true,
        cert: String::new(),
        key: String::new(),
        ..config.clone()
    };
    let Ok(connector) = Connector::new(&format!("https://{bare}"), &config) else { return false };
    match connector.channel(&config).await {
        Ok(_) => true,
        Err(error) => ConnectFailure::of(&error) == ConnectFailure::ClientCertificate,
    }
}
