//! `doctor`: lists a cluster's problems by severity, each with a suggested fix and a documentation
//! link.
//!
//! `diagnosis` turns the probes of all members into `finding`s. This module prints them.

mod availability;
pub(crate) mod diagnosis;
pub(crate) mod finding;
mod peer_port;
pub(crate) mod remedy;

use crate::detcdctl::args::exactly;
use crate::detcdctl::doctor::diagnosis::diagnose;
use crate::detcdctl::doctor::finding::{Finding, Severity};
use crate::detcdctl::doctor::peer_port::open_to_clients;
use crate::detcdctl::failure::{BAD_CONNECTION, ERROR, Failure, Result};
use crate::detcdctl::options::Options;
use crate::detcdctl::output::{self, Format, json};
use crate::detcdctl::probe::metrics::Metrics;
use crate::detcdctl::probe::recordings::ClientPorts;
use crate::detcdctl::probe::{Probe, probe_cluster};
use clap::Args;
use detcd_client::Client;
use detcd_env::escape::printable;
use detcd_proto::etcdserverpb::AuthStatusRequest;
use detcd_timeline::diagnosis::Diagnosis;
use detcd_timeline::{Micros, format_duration};
use futures::future::join;
use std::collections::BTreeSet;
use std::io::IsTerminal;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

const PAST_FAULTS_MAX: usize = 3;
/// Roughly how long a member takes to detect that it has lost contact with its peers.
const RESPONSE_AGE_MAX: Duration = Duration::from_secs(1);

/// Diagnose cluster problems and suggest fixes.
#[derive(Args)]
#[command(
    after_help = "Exits with code 1 if writes are failing or data is at risk, and 2 if the cluster \
                  cannot be inspected. A single unavailable member is only a warning while the \
                  cluster has a working quorum."
)]
pub(crate) struct Doctor {
    #[arg(hide = true)]
    words: Vec<String>,
}

/// Runs `doctor`: probes all members and prints the findings. The worst one sets the exit code.
pub(crate) async fn doctor(args: Doctor, options: &Options) -> Result<()> {
    let [] = exactly(args.words, "doctor takes no arguments: specify members with --endpoints")?;
    options.output.reject(&[Format::Table, Format::Fields, Format::Protobuf])?;

    let began_at = Instant::now();
    let (mut probes, mut faults) = examine(options).await?;

    let has_certificate = !options.client.cert.is_empty();
    let auth_enabled = match is_auth_enabled(&probes, options).await {
        // The members may require a client certificate instead, so they are not necessarily
        // unprotected.
        Some(false) if has_certificate => None,
        is_enabled => is_enabled,
    };

    // After waiting for an unresponsive member or a lost quorum, the responses may predate the
    // detection of that failure.
    if began_at.elapsed() > RESPONSE_AGE_MAX {
        (probes, faults) = examine(options).await?;
    }

    let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0.0, |now| now.as_secs_f64());
    let mut findings = diagnose(&probes, faults.as_ref(), auth_enabled, now);
    findings.extend(missing_recordings(&probes, faults.as_ref()));
    // An open peer port matters only if the client ports are protected.
    if auth_enabled == Some(true) || has_certificate {
        findings.extend(open_to_clients(&probes, options).await);
    }
    findings.sort_by_key(|finding| finding.severity);

    if options.output.format == Format::Json {
        println!("{}", json::list(findings.iter().map(to_json)));
    } else {
        print(&probes, &findings);
        if let Some(faults) = &faults {
            print_past_faults(faults);
        }
    }

    match findings.first().map(|worst| worst.severity) {
        Some(Severity::Broken) => Err(Failure::new(ERROR, "").explained()),
        Some(Severity::Unknown) => Err(Failure::new(BAD_CONNECTION, "").explained()),
        Some(Severity::Warning | Severity::Advice) | None => Ok(()),
    }
}

/// Probes all members, and diagnoses their flight recordings.
async fn examine(options: &Options) -> Result<(Vec<Probe>, Option<Diagnosis>)> {
    let ports = ClientPorts::new(&options.client, options.client.command_timeout);
    let (probes, faults) = join(probe_cluster(options), ports.diagnose()).await;
    Ok((probes?, faults))
}

/// Whether authentication is enabled, or `None` if that can't be determined. The request needs a
/// leader, so it is sent to the first member that has one.
async fn is_auth_enabled(probes: &[Probe], options: &Options) -> Option<bool> {
    for probe in
        probes.iter().filter(|probe| probe.responses.is_ok() && probe.has_leader() == Some(true))
    {
        let config = options.client.with_endpoint(&probe.address);
        if let Ok(mut client) = Client::connect_once(config).await {
            return client.call(AuthStatusRequest {}).await.ok().map(|auth| auth.enabled);
        }
    }
    None
}

/// Reports detcd members that respond but could not be diagnosed.
fn missing_recordings(probes: &[Probe], faults: Option<&Diagnosis>) -> Option<Finding> {
    let mut names = Vec::new();
    for probe in probes.iter().filter(|probe| probe.version.is_some() && probe.responses.is_ok()) {
        let member_list = faults.map(|faults| &faults.member_list);
        if member_list.and_then(|list| list.recordings[*list.ids.get(&probe.id())?]).is_none() {
            names.push(probe.name());
        }
    }
    if names.is_empty() {
        return None;
    }

    Some(Finding {
        severity: Severity::Advice,
        message: format!(
            "No flight recording from {}, so a stall may go undetected.",
            names.join(", ")
        ),
        remedy: "Recordings are unavailable with --flight-recorder-bytes=0.",
        page: "docs/reference/flight-recorder.md",
    })
}

/// Lists recently resolved faults, because an intermittent fault is rarely active when `doctor`
/// runs.
fn print_past_faults(faults: &Diagnosis) {
    let mut past: Vec<_> = faults.causes.iter().filter(|cause| !faults.is_open(cause)).collect();
    if past.is_empty() {
        return;
    }

    past.sort_by_key(|cause| cause.to);
    println!("\nRecently resolved faults (see `detcdctl timeline` for details):");
    for cause in past.iter().rev().take(PAST_FAULTS_MAX) {
        let seconds = (faults.end - cause.to) / 1_000_000;
        println!("  until {seconds} s ago: {}", printable(&faults.describe(cause)));
    }
}

fn to_json(finding: &Finding) -> String {
    json::object(&[
        ("severity", json::string(&format!("{:?}", finding.severity).to_lowercase())),
        ("message", json::string(&finding.message)),
        ("remedy", json::string(finding.remedy)),
        ("page", json::string(finding.page)),
    ])
}

/// Applies an ANSI color code if stdout is a terminal.
fn paint(code: &str, text: &str) -> String {
    if std::io::stdout().is_terminal() {
        format!("\x1b[{code}m{text}\x1b[0m")
    } else {
        text.to_string()
    }
}

/// Summarizes how many members respond, or how many endpoints if no member list is available.
///
/// Unmatched endpoints are not added to the member count. A member that has never started has no
/// client URL, so it would be counted again as the endpoint where the user expects it.
fn headline(probes: &[Probe]) -> String {
    let members: Vec<&Probe> = probes.iter().filter(|probe| probe.member.is_some()).collect();
    let (counted, noun) = if members.is_empty() {
        (probes.iter().collect(), "endpoints")
    } else {
        (members, "members")
    };

    let responding = counted.iter().filter(|probe| probe.responds()).count();
    format!("{responding} of {} {noun} responding.", counted.len())
}

/// Describes the cluster's feature version and, after an upgrade, the time left to roll back.
/// Returns `None` if no member reports a feature version, as with etcd.
fn feature_version(metrics: &[&Metrics]) -> Option<String> {
    // A lagging member may not have applied the latest version.
    let version_of = |member: &Metrics| member.value("detcd_feature_version");
    let version = metrics.iter().filter_map(|member| version_of(member)).reduce(f64::max)?;

    let current = metrics.iter().filter(|member| version_of(member) == Some(version));
    let remaining = current.map(|member| member.value_or_zero("detcd_rollback_remaining_seconds"));
    Some(match remaining.filter(|seconds| *seconds > 0.0).reduce(f64::min) {
        Some(seconds) => format!(
            "Feature version {version}. Time left to roll back the upgrade: {}.",
            format_duration((seconds * 1e6) as Micros)
        ),
        None => format!("Feature version {version}."),
    })
}

fn print(probes: &[Probe], findings: &[Finding]) {
    println!("{}", headline(probes));

    let versions: BTreeSet<&str> =
        probes.iter().filter_map(|probe| probe.version.as_deref()).collect();
    if !versions.is_empty() {
        println!("Running detcd {}.", Vec::from_iter(versions).join(" and "));
    }
    let metrics: Vec<&Metrics> = probes.iter().filter_map(|probe| probe.metrics.as_ref()).collect();
    if let Some(line) = feature_version(&metrics) {
        println!("{line}");
    }

    if findings.is_empty() {
        output::print(format!("{}\n", paint("32", "No problems found.")).as_bytes());
    }
    for finding in findings {
        output::print(format!("\n{}\n", to_text(finding)).as_bytes());
    }
}

fn to_text(finding: &Finding) -> String {
    let title = match finding.severity {
        Severity::Broken => paint("1;31", "BROKEN "),
        Severity::Unknown => paint("1;35", "UNKNOWN"),
        Severity::Warning => paint("1;33", "WARNING"),
        Severity::Advice => paint("1;36", "ADVICE "),
    };
    let message = printable(&finding.message);
    let page = paint("2", finding.page);
    format!("{title}  {message}\n         {}\n         {page}", finding.remedy)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn feature_version_is_shown_with_the_time_left_to_roll_back() {
        let counting =
            Metrics::parse("detcd_feature_version 7\ndetcd_rollback_remaining_seconds 7260");
        let restarted =
            Metrics::parse("detcd_feature_version 7\ndetcd_rollback_remaining_seconds 0");
        let raised = Metrics::parse("detcd_feature_version 8");

        assert_eq!(
            feature_version(&[&restarted, &counting]).unwrap(),
            "Feature version 7. Time left to roll back the upgrade: 2 h 1 min."
        );
        assert_eq!(feature_version(&[&counting, &raised]).unwrap(), "Feature version 8.");
        assert_eq!(feature_version(&[&Metrics::parse("")]), None);
    }

    #[test]
    fn control_characters_in_findings_are_escaped() {
        let message = "x\x1b[31m\n\u{9b} is slow.".to_string();
        let finding = Finding { severity: Severity::Advice, message, remedy: "", page: "" };
        assert!(to_text(&finding).contains("  x\\u001b[31m\\u000a\\u009b is slow.\n"));
    }
}
