//! Determines whether a cluster has a leader and which members are serving.
//!
//! Findings are based only on what the members report. A member that is unreachable from here may
//! still be connected to its peers and have intact data.
//!
//! Causes come from diagnosing the flight recordings. etcd has no recordings, so its causes are
//! inferred from which members respond.

use crate::detcdctl::doctor::finding::Report;
use crate::detcdctl::doctor::finding::Severity::{Advice, Broken, Unknown, Warning};
use crate::detcdctl::doctor::remedy;
use crate::detcdctl::probe::Probe;
use crate::detcdctl::probe::connect_failure::ConnectFailure;
use detcd_timeline::diagnosis::{CauseKind, Diagnosis};
use detcd_timeline::record::StallReason;
use std::collections::BTreeMap;

const NO_LEADER: &str = "docs/runbooks/no-leader.md";
const CORRUPTION: &str = "docs/runbooks/corruption.md";
const SPACE: &str = "docs/runbooks/space-exceeded.md";
const STATES: &str = "docs/reference/member-states.md";
const ELECTION: &str = "An election takes a few seconds. If the problem persists, check the \
    member's log. If members have lost data, see docs/runbooks/disaster.md.";
const START_MEMBERS: &str = "Start the stopped members with their existing data directories. If \
    they are running, check their logs and the network between their peer URLs. If they cannot \
    start, do not delete anything; run `detcdutl triage`.";

/// Reports leader problems, members that aren't serving clients, and unreachable members.
pub(crate) fn diagnose(probes: &[Probe], faults: Option<&Diagnosis>, report: &mut Report) {
    let lacks_quorum = faults.is_some_and(|faults| faults.quorum_loss().is_some());
    let has_reported_unresponsive = match faults {
        Some(faults) => {
            report_faults(probes, faults, report);
            lacks_quorum
        }
        None => report_missing_leader(probes, report),
    };
    for probe in probes {
        report_state(probe, report);
    }
    // Authentication needs a quorum, so advice about the address or password would be misleading.
    if !lacks_quorum {
        report_probe_errors(probes, report);
    }
    if !has_reported_unresponsive {
        report_unresponsive_members(probes, faults, report);
    }
}

/// Reports ongoing faults and their impact on the cluster.
fn report_faults(probes: &[Probe], faults: &Diagnosis, report: &mut Report) {
    let leaderless: Vec<&Probe> =
        probes.iter().filter(|probe| probe.has_leader() == Some(false)).collect();
    let is_full = matches!(faults.quorum_loss(), Some(StallReason::FullQuorum(_)));
    if let Some(headline) = faults.headline() {
        let page = if is_full { SPACE } else { NO_LEADER };
        report.add(Broken, page, headline, remedy::for_outage(faults));
    }
    if !leaderless.is_empty() && (is_full || faults.quorum_loss().is_none()) {
        // One leaderless member is no worse than one that is down, since the others keep serving.
        let has_leader = probes.iter().any(|probe| probe.has_leader() == Some(true));
        let severity = if has_leader && faults.headline().is_none() { Warning } else { Broken };
        let remedy =
            if faults.open().next().is_some() { "Fix the faults below." } else { ELECTION };
        report.add(severity, NO_LEADER, format!("No leader at {}.", names(&leaderless)), remedy);
    }

    // A full disk is reported with the member state instead.
    for cause in faults.open().filter(|cause| cause.kind != CauseKind::DiskFull) {
        report.findings.push(remedy::finding(faults, cause));
    }
}

/// Reports endpoints whose requests failed, with one finding per kind of failure. Members that
/// appear to be down are left to `report_unresponsive_members`.
fn report_probe_errors(probes: &[Probe], report: &mut Report) {
    let mut by_failure: BTreeMap<ConnectFailure, Vec<&Probe>> = BTreeMap::new();
    for probe in probes {
        if let Err(error) = &probe.responses
            && !is_unresponsive_member(&probe)
        {
            by_failure.entry(error.failure).or_default().push(probe);
        }
    }

    let have_all_failed = probes.iter().all(|probe| probe.responses.is_err());
    for (failure, group) in by_failure {
        let remedy = failure.remedy();
        let page = failure.page();
        let reasons = reasons(&group);
        if failure == ConnectFailure::NotServing {
            // `report_state` has already added a finding for each of these members.
            if have_all_failed && report.findings.iter().all(|finding| finding.severity != Broken) {
                let message =
                    "Cannot inspect the cluster: no endpoint is serving clients.".to_string();
                report.add(Unknown, page, message, remedy);
            }
        } else if have_all_failed && !probes.iter().any(Probe::rejects_clients) {
            report.add(Unknown, page, format!("Cannot inspect the cluster: {reasons}."), remedy);
        } else if failure == ConnectFailure::Learner {
            let message =
                format!("Cannot inspect {}: learners do not authenticate users.", names(&group));
            report.add(
                Advice,
                page,
                message,
                "Run this command again after the learner is promoted.",
            );
        } else {
            report.add(Warning, page, format!("Cannot inspect {reasons}."), remedy);
        }
    }
}

/// Whether this member is in the member list, but has not responded in any way.
fn is_unresponsive_member(probe: &&Probe) -> bool {
    let may_be_down = probe.responses.as_ref().is_err_and(|failed| failed.failure.may_be_down());
    probe.member.is_some() && may_be_down && !probe.responds()
}

fn is_listed_voter(probe: &&Probe) -> bool {
    probe.member.as_ref().is_some_and(|member| !member.is_learner)
}

/// Whether a running member shows signs that it may not acknowledge new entries.
///
/// Operators use the count of reliable members to decide whether they can stop one, so this is
/// conservative: any doubt, including an unknown member state, makes a member unreliable.
fn is_unreliable(probe: &&Probe) -> bool {
    let replicates = matches!(probe.state(), None | Some("serving" | "verifying" | "catching-up"));
    !replicates || probe.has_full_disk() || probe.has_leader() == Some(false)
}

/// Lists members with their errors: `m1 (Connection refused), m2 (...)`.
fn reasons(group: &[&Probe]) -> String {
    let mut reasons = Vec::new();
    for probe in group {
        if let Err(error) = &probe.responses {
            reasons.push(format!("{} ({})", probe.name(), error.text));
        }
    }
    reasons.join(", ")
}

fn names(group: &[&Probe]) -> String {
    group.iter().map(|probe| probe.name()).collect::<Vec<_>>().join(", ")
}

/// Reports leaderless members and the likely cause. Returns whether the finding already lists the
/// unresponsive members.
fn report_missing_leader(probes: &[Probe], report: &mut Report) -> bool {
    let leaderless: Vec<&Probe> =
        probes.iter().filter(|probe| probe.has_leader() == Some(false)).collect();
    if leaderless.is_empty() {
        return false;
    }

    let leaderless_names = names(&leaderless);
    let with_leader: Vec<&Probe> =
        probes.iter().filter(|probe| probe.has_leader() == Some(true)).collect();
    if !with_leader.is_empty() {
        let message = format!(
            "No leader at {leaderless_names}, although a leader is reported by {}.",
            names(&with_leader)
        );
        let remedy =
            "If the problem persists, check the logs and the network between the peer URLs.";
        report.add(Broken, NO_LEADER, message, remedy);
        return false;
    }

    // No member has a leader. The member list may be unknown, but status pages also report the
    // voter count.
    let pages: Vec<_> = leaderless.iter().filter_map(|probe| probe.page.as_ref()).collect();
    let listed_voters = probes.iter().filter(is_listed_voter).count();
    let voters = pages.iter().map(|page| page.voters).fold(listed_voters, usize::max);
    let quorum = voters / 2 + 1;
    let connected = pages.iter().map(|page| page.connected_voters).max();
    let unresponsive: Vec<&Probe> =
        probes.iter().filter(is_listed_voter).filter(is_unresponsive_member).collect();
    let down = unresponsive.len();

    let (recovering, voting): (Vec<&Probe>, Vec<&Probe>) = leaderless
        .iter()
        .filter(|probe| probe.member.as_ref().is_none_or(|member| !member.is_learner))
        .copied()
        .partition(|probe| probe.state() == Some("recovering"));
    let majority_responds = voters > 0 && voting.len() + recovering.len() >= quorum;

    let (message, remedy) = if majority_responds && voting.len() < quorum {
        let message = format!(
            "No leader: quorum depends on {}, but a recovering member may be unable to vote.",
            names(&recovering)
        );
        let remedy = "Start the stopped members, and keep all data directories. A recovering \
                      member logs what it has lost.";
        (message, remedy)
    } else if majority_responds {
        let remedy = "If the problem persists, peer connections are failing or being rejected. \
                      Check the members' logs, their certificates, and the network between their \
                      peer URLs.";
        ("No leader, although a majority of members are responding.".to_string(), remedy)
    } else if down > 0 && voters - down < quorum && connected.is_none_or(|count| count < quorum) {
        let message = format!(
            "No quorum: {down} of {voters} voting members are not responding: {}. There is no \
             leader at {leaderless_names}.",
            reasons(&unresponsive)
        );
        report.add(Broken, NO_LEADER, message, START_MEMBERS);
        return true;
    } else if let Some(connected) = connected
        && connected < quorum
    {
        let message = format!(
            "No quorum at {leaderless_names}: no leader, and {connected} of {voters} voting \
             members connected."
        );
        (message, START_MEMBERS)
    } else {
        (format!("No leader at {leaderless_names}."), ELECTION)
    };
    report.add(Broken, NO_LEADER, message, remedy);
    false
}

/// Reports why a member is not serving clients.
fn report_state(probe: &Probe, report: &mut Report) {
    let Some(page) = probe.page.as_ref().filter(|page| page.not_serving_message().is_some()) else {
        return;
    };

    if page.state == "disk-full" {
        let message = format!("{} is not serving clients: its disk is full.", probe.name());
        let remedy = "Free space on the file systems that hold its data directory and --wal-dir, \
                      if any. Do not delete the member's own files. The member then recovers \
                      automatically.";
        // A member is in this state only while the cluster can operate without it.
        report.add(Warning, SPACE, message, remedy);
        return;
    }

    let (severity, help, remedy) = match page.state.as_str() {
        "quarantined" => (
            Broken,
            CORRUPTION,
            "The member repairs itself from its peers. Start any that are down.",
        ),
        "verifying" if page.connected_voters > page.voters / 2 => (
            Warning,
            STATES,
            "This normally takes a few seconds. If it persists, check the member's log.",
        ),
        "verifying" => (
            Warning,
            STATES,
            "The member needs a quorum, so start any members that are down. Keep its data \
             directory, which may hold the only copy of the data.",
        ),
        "recovering" => (
            Warning,
            CORRUPTION,
            "The member repairs itself, but needs a leader. Start any members that are down. If \
             one is lost and there is no leader, run `detcdutl triage`.",
        ),
        "joining" if page.member_id.is_empty() => (
            Warning,
            "docs/operations/members.md",
            "The member needs a leader to admit it. If a majority of members have lost their data, \
             waiting will not help: recover from a member that has data (`detcdutl triage`) or \
             from a backup.",
        ),
        "joining" | "catching-up" => (
            Warning,
            STATES,
            "The member resumes serving once it has caught up. Check that the cluster has a \
             leader.",
        ),
        "starting" => (
            Warning,
            STATES,
            "Wait for startup to finish. Startup time grows with the number of keys.",
        ),
        _ => (Warning, STATES, "Check the member's log."),
    };
    report.add(
        severity,
        help,
        format!("{} is not serving clients: it {}.", probe.name(), page.reason),
        remedy,
    );
}

/// The highest count of connected voters on the members' status pages, limited to the voters that
/// the recordings do not show as absent. `None` without status pages.
///
/// Each member counts a crashed peer until its own next attempt to connect fails, whereas the
/// recordings show the crash as soon as any member has noticed it.
fn connected_voters(probes: &[&Probe], faults: Option<&Diagnosis>) -> Option<usize> {
    let pages = probes.iter().filter_map(|probe| probe.page.as_ref());
    let connected = pages.map(|page| page.connected_voters).max()?;
    let Some(faults) = faults else { return Some(connected) };

    let is_absent =
        |voter| faults.open().any(|cause| cause.kind.is_absence() && cause.members == [voter]);
    let present = faults.member_list.voters.iter().filter(|&&voter| !is_absent(voter));
    Some(connected.min(present.count()))
}

/// Reports the listed members that do not respond.
fn report_unresponsive_members(probes: &[Probe], faults: Option<&Diagnosis>, report: &mut Report) {
    let unresponsive: Vec<&Probe> = probes.iter().filter(is_unresponsive_member).collect();
    if unresponsive.is_empty() {
        return;
    }

    let voters = probes.iter().filter(is_listed_voter).count();
    let responding = voters - unresponsive.iter().copied().filter(is_listed_voter).count();
    let with_leader: Vec<&Probe> =
        probes.iter().filter(|probe| probe.has_leader() == Some(true)).collect();
    let connected = connected_voters(&with_leader, faults);
    let mut remedy = "Check that the member is running, and read its log. If it has stopped, \
                      restart it with its existing data directory. Start a newly added member with \
                      the settings printed by `member add`.";

    // Calculate how many more voters can fail, counting only those that respond, acknowledge
    // entries and are connected to their peers.
    let quorum = voters / 2 + 1;
    let running =
        probes.iter().filter(is_listed_voter).filter(|probe| !is_unresponsive_member(probe));
    let unreliable: Vec<&Probe> = running.filter(is_unreliable).collect();
    let reliable = (responding - unreliable.len()).min(connected.unwrap_or(voters));
    let working = faults.map_or(voters, |faults| faults.working_voters);
    let spare = reliable.min(working).saturating_sub(quorum);
    let exclusions = if unreliable.is_empty() {
        String::new()
    } else {
        format!(
            " This count excludes {}, which may be unable to acknowledge writes.",
            names(&unreliable)
        )
    };

    let outlook = match connected {
        Some(connected) if connected > responding => {
            remedy = "If the member is running, check the network from this machine to its client \
                      URL, or specify its address with --endpoints.";
            format!(
                " However, {connected} of {voters} voting members are connected to each other. At \
                 most {} more can fail before writes stop.",
                connected.min(working).saturating_sub(quorum)
            )
        }
        _ if with_leader.is_empty() => String::new(),
        _ if responding < quorum => {
            " However, there is a leader, so they may be unreachable only from this machine.".into()
        }
        Some(_) => format!(" {spare} more can fail before writes stop.{exclusions}"),
        None => format!(" If these are down, {spare} more can fail.{exclusions}"),
    };
    report.add(
        Warning,
        NO_LEADER,
        format!("No response from {}.{outlook}", reasons(&unresponsive)),
        remedy,
    );
}
