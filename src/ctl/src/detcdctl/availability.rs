//! Decides whether a cluster has a leader, and which members serve.
//!
//! Only the members' own words count. That this program can't reach a member says nothing about
//! what the other members can reach, and nothing at all about its data.

use crate::detcdctl::connect_failure::ConnectFailure;
use crate::detcdctl::finding::Report;
use crate::detcdctl::finding::Severity::{Broken, Unknown, Warning};
use crate::detcdctl::probe::{Seen, Unreached};
use std::collections::BTreeMap;

const NO_LEADER: &str = "docs/runbooks/no-leader.md";
const CORRUPTION: &str = "docs/runbooks/corruption.md";
const SPACE: &str = "docs/runbooks/space-exceeded.md";
const STATES: &str = "docs/member-states.md";
const START_THEM: &str = "Start the members that have stopped, on their own data directories. If \
                          they run, check the network between their peer URLs, and their logs. If \
                          they can't start, delete nothing, and run `detcdutl triage`.";

/// Reports on the leader, on members that serve no clients, and on those that can't be reached.
pub(crate) fn diagnose(seen: &[Seen], report: &mut Report) {
    let has_named_the_silent = leader(seen, report);
    seen.iter().for_each(|one| state(one, report));
    let is_blind = seen.iter().all(|one| one.responses.is_err());
    let mut by_failure: BTreeMap<ConnectFailure, Vec<&Seen>> = BTreeMap::new();
    for (one, unreached) in unreached(seen) {
        if !is_silent_member(&one) {
            by_failure.entry(unreached.failure).or_default().push(one);
        }
    }
    for (failure, group) in by_failure {
        let ((remedy, page), reasons) = (failure.advice(), reasons(group.into_iter()));
        if failure == ConnectFailure::NotServing {
            // Each of these has a finding of its own.
            if is_blind && report.0.iter().all(|finding| finding.severity != Broken) {
                let what = "I can't see the cluster: no endpoint serves clients.".to_string();
                report.add(Unknown, page, what, remedy);
            }
        } else if seen.iter().all(|one| one.responses.is_err() && !one.is_excused()) {
            report.add(Unknown, page, format!("I can't see the cluster: {reasons}."), remedy);
        } else {
            report.add(Warning, page, format!("I can't examine {reasons}."), remedy);
        }
    }
    if !has_named_the_silent {
        silent_members(seen, report);
    }
}

fn unreached(seen: &[Seen]) -> impl Iterator<Item = (&Seen, &Unreached)> {
    seen.iter().filter_map(|one| Some((one, one.responses.as_ref().err()?)))
}

/// A listed member without any sign of life.
fn is_silent_member(one: &&Seen) -> bool {
    let may_be_down = one.responses.as_ref().is_err_and(|failed| failed.failure.may_be_down());
    one.member.is_some() && may_be_down && !one.responds()
}

fn is_listed_voter(one: &&Seen) -> bool {
    one.member.as_ref().is_some_and(|member| !member.is_learner)
}

/// Whether a member shows that it may not acknowledge new entries, although its process runs.
///
/// Some of these members do acknowledge them. But an operator stops members by this count, so a
/// doubt counts against the member, and so does a state that this program does not know.
fn is_unreliable(one: &&Seen) -> bool {
    let replicates = matches!(one.state(), None | Some("serving" | "verifying" | "catching-up"));
    !replicates || one.has_full_disk() || one.has_leader() == Some(false)
}

fn reasons<'a>(group: impl Iterator<Item = &'a Seen>) -> String {
    let reason =
        |one: &Seen| Some(format!("{} ({})", one.name(), one.responses.as_ref().err()?.text));
    group.filter_map(reason).collect::<Vec<_>>().join(", ")
}

fn names(group: &[&Seen]) -> String {
    group.iter().map(|one| one.name()).collect::<Vec<_>>().join(", ")
}

/// Reports the members that say that they have no leader. Returns whether the finding names the
/// silent members.
fn leader(seen: &[Seen], report: &mut Report) -> bool {
    let saying = |word| seen.iter().filter(move |one| one.has_leader() == Some(word));
    let (with, without): (Vec<_>, Vec<_>) = (saying(true).collect(), saying(false).collect());
    if without.is_empty() {
        return false;
    }
    let witnesses = names(&without);
    if !with.is_empty() {
        let what = format!("No leader at {witnesses}, although there is one at {}.", names(&with));
        let remedy = "If this lasts, check the network between the peer URLs, and the logs.";
        report.add(Broken, NO_LEADER, what, remedy);
        return false;
    }
    let pages = || without.iter().filter_map(|one| one.page.as_ref());
    let listed = seen.iter().filter(is_listed_voter).count();
    let voters = pages().map(|page| page.voters).fold(listed, usize::max);
    let connected = pages().map(|page| page.connected_voters).max();
    let is_no_learner = |one: &&&Seen| one.member.as_ref().is_none_or(|m| !m.is_learner);
    let silent = || seen.iter().filter(is_listed_voter).filter(is_silent_member);
    let down = silent().count();

    let (recovering, voting): (Vec<&Seen>, Vec<&Seen>) = without
        .iter()
        .filter(is_no_learner)
        .copied()
        .partition(|one| one.state() == Some("recovering"));
    let majority_responds = voters > 0 && voting.len() + recovering.len() > voters / 2;

    let (what, remedy) = if majority_responds && voting.len() <= voters / 2 {
        let what = format!(
            "No leader: a majority responds only with {}, and a recovering member may be unable \
             to vote.",
            names(&recovering)
        );
        let remedy = "Start the members that have stopped, and keep all data directories. The log \
                      of a recovering member says what it has lost.";
        (what, remedy)
    } else if majority_responds {
        let remedy = "If this lasts, the members do not reach each other, or refuse each other. \
                    Check their logs, the network between their peer URLs, and their certificates.";
        ("No leader, although a majority of the members responds.".to_string(), remedy)
    } else if down > 0 && voters - down <= voters / 2 && connected.is_none_or(|n| n <= voters / 2) {
        let what = format!(
            "No quorum: {down} of {voters} voting members do not respond: {}. There is no leader \
             at {witnesses}.",
            reasons(silent())
        );
        report.add(Broken, NO_LEADER, what, START_THEM);
        return true;
    } else if let Some(connected) = connected.filter(|count| *count <= voters / 2) {
        let what = format!(
            "No quorum at {witnesses}: no leader, and {connected} of {voters} voting members in \
             contact."
        );
        (what, START_THEM)
    } else {
        let remedy = "An election takes a few seconds. If this lasts, the log there says why. If \
                      members have lost data, see docs/runbooks/disaster.md.";
        (format!("No leader at {witnesses}."), remedy)
    };
    report.add(Broken, NO_LEADER, what, remedy);
    false
}

/// Reports why a member serves no clients.
fn state(one: &Seen, report: &mut Report) {
    let Some(page) = one.page.as_ref().filter(|page| page.refusal().is_some()) else { return };
    if page.state == "disk-full" {
        let what = format!("{} serves no clients: its disk is full.", one.name());
        let remedy = "Free space on the file system of its data directory, and of its --wal-dir if \
                      it has one. Delete none of its own files. It then returns by itself.";
        report.add(Broken, SPACE, what, remedy);
        return;
    }

    let (severity, help, remedy) = match page.state.as_str() {
        "quarantined" => (
            Broken,
            CORRUPTION,
            "It repairs itself from the other members. Start those that are down.",
        ),
        "verifying" if page.connected_voters > page.voters / 2 => {
            (Warning, STATES, "That takes seconds. If it lasts, its log says why.")
        }
        "verifying" => (
            Warning,
            STATES,
            "It needs a majority of the members, so start those that are down. Keep its data \
             directory, which may hold the only copy.",
        ),
        "recovering" => (
            Warning,
            CORRUPTION,
            "It repairs itself, but needs all other voters. Start those that are down. If one is \
             lost and there is no leader, run `detcdutl triage`.",
        ),
        "joining" if page.member_id.is_empty() => (
            Warning,
            "docs/members.md",
            "It needs a leader that admits it. If a majority has lost its data, waiting does not \
             help: go on from a member that has data (`detcdutl triage`), or from a backup.",
        ),
        "joining" | "catching-up" => (Warning, STATES, "It needs a leader, and some time."),
        "starting" => (Warning, STATES, "Wait for it. The time grows with the number of keys."),
        _ => (Warning, STATES, "Its log says why."),
    };
    report.add(
        severity,
        help,
        format!("{} serves no clients: it {}.", one.name(), page.reason),
        remedy,
    );
}

/// Reports the listed members that do not respond.
fn silent_members(seen: &[Seen], report: &mut Report) {
    let silent = || seen.iter().filter(is_silent_member);
    if silent().next().is_none() {
        return;
    }
    let voters = seen.iter().filter(is_listed_voter).count();
    let responding = voters - silent().filter(is_listed_voter).count();
    let with_leader = || seen.iter().filter(|one| one.has_leader() == Some(true));
    let connected = with_leader().filter_map(|one| Some(one.page.as_ref()?.connected_voters)).max();
    let mut remedy = "See whether it runs, and what its log says. If it has stopped, start it \
                      again on its own data directory.";

    // A spare responds, acknowledges entries, and is in contact with the others.
    let quorum = voters / 2 + 1;
    let running = seen.iter().filter(is_listed_voter).filter(|one| !is_silent_member(one));
    let unreliable: Vec<&Seen> = running.filter(is_unreliable).collect();
    let reliable = (responding - unreliable.len()).min(connected.unwrap_or(voters));
    let spare = reliable.saturating_sub(quorum);
    let left_out = if unreliable.is_empty() {
        String::new()
    } else {
        format!(" That does not count on {}.", names(&unreliable))
    };

    let outlook = match connected {
        Some(connected) if connected > responding => {
            remedy = "Check the way from here to its client URL, or name it with --endpoints.";
            format!(" But {connected} of {voters} voting members are in contact with each other.")
        }
        _ if with_leader().next().is_none() => String::new(),
        _ if responding < quorum => {
            " But there is a leader, so they may only be out of reach from here.".into()
        }
        Some(_) => format!(" {spare} more may fail before writes stop.{left_out}"),
        None => format!(" If these are down, {spare} more may fail.{left_out}"),
    };
    report.add(
        Warning,
        NO_LEADER,
        format!("No response from {}.{outlook}", reasons(silent())),
        remedy,
    );
}
