//! The hints below an error, which say what to do. etcdctl's line stays as it is, for scripts.
//!
//! A timeout or a broken connection has many causes, so then the endpoints are examined. That sends
//! no password and changes nothing.

use crate::detcdctl::connect_failure::ConnectFailure;
use crate::detcdctl::failure::{BAD_ARGUMENTS, BAD_FEATURE, BAD_INPUT, Cause, Failure};
use crate::detcdctl::metrics::Metrics;
use crate::detcdctl::server_hint;
use crate::local_hint;
use clap::Command;
use detcd_client::{Client, Config, Connector, StatusPage};
use detcd_proto::etcdserverpb::StatusRequest;
use futures::future::join_all;
use std::time::Duration;

/// How long the examination may delay the exit. A shorter command timeout counts too.
const EXAMINATION_MAX: Duration = Duration::from_secs(1);
const PAGE_BYTES_MAX: usize = 1 << 16;
/// Parts of the errors after which the endpoints are examined.
const UNANSWERED: [&str; 4] = ["deadline exceeded", "rpc error", "etcdserver: ", "no clients"];
const NO_LEADER: &str = "Start the members that have stopped, or repair the network between them: \
                         docs/runbooks/no-leader.md";
const ENDPOINTS: &str =
    "Write each endpoint as HOST:PORT or https://HOST:PORT, with commas between.";
/// Parts of errors in the command line that `--help` does not explain, with their cures.
const OF_OPTIONS: [(&str, &str); 14] = [
    ("no leader endpoint given", "Name the leader, or all members, with --endpoints."),
    ("bad member ID", "Use an id from the first column of `detcdctl member list`."),
    ("bad lease ID", "Use an id as `detcdctl lease grant` or `lease list` prints it."),
    ("failed to ask password", "Without a terminal, pipe it in and add --interactive=false."),
    ("--cacert: ", "Name a PEM file with the certificate of the CA that has signed the server's."),
    ("--cert: ", "Name a PEM certificate with --cert, and its private key with --key."),
    ("must both be present", "Give --cert and --key together."),
    ("URL address ", ENDPOINTS),
    ("URL scheme ", ENDPOINTS),
    ("is no host name", ENDPOINTS),
    ("invalid duration", "Write a time with its unit, such as 500ms or 10s."),
    ("unsupported output format", "Choose simple, json, fields, table or protobuf."),
    ("cannot ask for the password", "Without a terminal, set ETCDCTL_PASSWORD."),
    ("to one selected node", "Name a single member with --endpoints."),
];
const PROGRAM: &str = "Check that the program is in PATH, and that it works by itself.";
const DOCTOR: &str = "`detcdctl doctor` examines the cluster. Then run the command again.";
const SERVES: &str = "It responds now. Try again, with a longer --command-timeout, or see \
                      `detcdctl doctor`. A write that timed out may have been applied.";

/// Prints etcdctl's error line, and the hints below it. `config` is `None` if the command has
/// failed before it read its options.
pub(crate) async fn report(failure: &Failure, config: Option<&Config>, root: &Command) {
    if !failure.text.is_empty() {
        eprintln!("Error: {}", failure.text);
    }
    for hint in hints(failure, config, root).await {
        eprintln!("Hint: {hint}");
    }
}

async fn hints(failure: &Failure, config: Option<&Config>, root: &Command) -> Vec<String> {
    let Failure { code, text, cause } = failure;
    let known = |text: &str| server_hint::for_error(text).or_else(|| local_hint::for_file(text));
    let is_misuse = [BAD_ARGUMENTS, BAD_FEATURE, BAD_INPUT].contains(code);
    match (cause, config) {
        (Cause::Explained, _) => Vec::new(),
        (Cause::Program, _) => vec![PROGRAM.to_string()],
        (Cause::Endpoints(failed), Some(config)) => {
            let asked = failed.iter().map(async |(address, error)| match known(error) {
                Some(cure) => (address.as_str(), cure.to_string()),
                None => (address.as_str(), examine(address, config).await),
            });
            grouped(join_all(asked).await)
        }
        (Cause::Unprinted(error), _) => vec![known(error).unwrap_or(DOCTOR).to_string()],
        _ if let Some(cure) = known(text) => vec![cure.to_string()],
        _ if let Some(cure) = of_option(text) => vec![cure.to_string()],
        (Cause::Destination(config), _) => examine_all(config).await,
        (_, Some(config)) if !is_misuse && is_unanswered(text) => examine_all(config).await,
        (_, Some(_)) if !is_misuse && !text.starts_with("strconv.") => vec![DOCTOR.to_string()],
        _ => Vec::from_iter(local_hint::for_usage(text, root)),
    }
}

/// An error that begins with another flag is about that one.
fn of_option(error: &str) -> Option<&'static str> {
    let fits =
        |sign: &str| error.contains(sign) && (sign.starts_with('-') || !error.starts_with('-'));
    OF_OPTIONS.iter().find(|(sign, _)| fits(sign)).map(|(_, cure)| *cure)
}

fn is_unanswered(error: &str) -> bool {
    UNANSWERED.iter().any(|sign| error.contains(sign))
        || ConnectFailure::of(error) != ConnectFailure::Silence
        || error.contains("--dial-timeout")
}

async fn examine_all(config: &Config) -> Vec<String> {
    let asked = config.endpoints.iter().map(async |one| (&one[..], examine(one, config).await));
    grouped(join_all(asked).await)
}

/// One line for the endpoints that have the same cure.
fn grouped(cures: Vec<(&str, String)>) -> Vec<String> {
    let mut groups: Vec<(Vec<&str>, String)> = Vec::new();
    for (address, cure) in cures {
        match groups.iter_mut().find(|(_, known)| *known == cure) {
            Some((addresses, _)) => addresses.push(address),
            None => groups.push((vec![address], cure)),
        }
    }
    groups.iter().map(|(addresses, cure)| format!("{}: {cure}", addresses.join(", "))).collect()
}

/// What is wrong at one endpoint, and what to do.
pub(crate) async fn examine(address: &str, config: &Config) -> String {
    let Ok(connector) = Connector::new(address, config) else {
        return ConnectFailure::UnknownHost.remedy().to_string();
    };
    let limit = config.command_timeout.min(EXAMINATION_MAX);
    let found = tokio::time::timeout(limit, identify(&connector, config)).await;
    found.unwrap_or_else(|_| ConnectFailure::Silence.remedy().to_string())
}

/// Finds out from its HTTP pages what listens at an endpoint.
async fn identify(connector: &Connector, config: &Config) -> String {
    let advice = |failure: ConnectFailure| failure.remedy().to_string();
    if let Err(error) = connector.socket().await {
        return advice(ConnectFailure::of(&error.to_string()));
    }
    let metrics = Metrics::read(connector).await.ok();
    let has_leader = metrics.and_then(|metrics| metrics.value("etcd_server_has_leader"));
    match StatusPage::read(connector).await {
        Some(page) if let Some(cure) = of_member(&page) => return cure,
        None if has_leader == Some(0.0) => return format!("It has no leader. {NO_LEADER}"),
        _ => {}
    }
    let members = connector.get("/members", PAGE_BYTES_MAX);
    match has_leader {
        Some(_) if lacks_api(connector.address(), config).await => {
            "This port serves only metrics. Use the client port, usually 2379.".to_string()
        }
        Some(_) => SERVES.to_string(),
        None if members.await.is_ok_and(|page| page.status().is_success()) => {
            "This is a peer port. Use the client port, usually 2379.".to_string()
        }
        None if connector.is_secure() => match connector.channel(config).await {
            Err(error) => advice(ConnectFailure::of(&error.to_string())),
            Ok(_) => advice(ConnectFailure::Protocol),
        },
        None if speaks_tls(connector.address(), config).await => {
            "This port speaks TLS. Use https://, and name its CA with --cacert.".to_string()
        }
        None => advice(ConnectFailure::Protocol),
    }
}

/// `None` if the member serves, and has a leader.
fn of_member(page: &StatusPage) -> Option<String> {
    let StatusPage { connected_voters, voters, reason, .. } = page;
    let contact = format!("{connected_voters} of {voters} voting members in contact. {NO_LEADER}");
    if page.refusal().is_some() {
        Some(format!("It {reason}. Name other members with --endpoints, or see `detcdctl doctor`."))
    } else if u64::from_str_radix(&page.leader, 16) == Ok(0) {
        Some(format!("No leader, and {contact}"))
    } else {
        (*connected_voters <= voters / 2).then(|| format!("Only {contact}"))
    }
}

/// Whether a call fails below the API. A refusal for lack of a login shows that the API is there.
async fn lacks_api(address: &str, config: &Config) -> bool {
    let (user, token) = Default::default();
    let config = Config { user, token, ..config.with_endpoint(address) };
    let status = async { Client::connect_once(config).await?.call(StatusRequest {}).await };
    status
        .await
        .is_err_and(|error| ConnectFailure::of(&error.to_string()) == ConnectFailure::Protocol)
}

/// The server is not verified, so no certificate is shown. A refusal in TLS is proof too.
async fn speaks_tls(address: &str, config: &Config) -> bool {
    let bare = address.rsplit("://").next().unwrap_or(address);
    let (cert, key) = Default::default();
    let config = Config { insecure_skip_tls_verify: true, cert, key, ..config.clone() };
    let Ok(connector) = Connector::new(&format!("https://{bare}"), &config) else { return false };
    match connector.channel(&config).await {
        Ok(_) => true,
        Err(error) => ConnectFailure::of(&error.to_string()) == ConnectFailure::ClientCertificate,
    }
}
