//! Drafts a plan from the logs of an etcd outage.
//!
//! The plan shows what detcd would have done under the same faults. Unlike the replay of a
//! recording, its seed is therefore not chosen to match the original outage.

use crate::recorded;
use crate::what_if::{self, Change, Setting};
use anyhow::{Context, Result, ensure};
use detcd_env::escape::printable;
use detcd_env::utc;
use detcd_timeline::diagnosis::{CauseKind, Diagnosis};
use detcd_timeline::etcd_logs::{DETECTION_US, EtcdLogs, Timeouts};
use detcd_timeline::{build_timeline, format_duration};
use sim_check::expectation;
use sim_plan::options::Options;
use sim_plan::replan::{Replan, draft, tolerance};

/// Sets the timeouts that the plan will use. Those that the logs do not state are taken out of
/// `changes`, or else are etcd's defaults. Returns a guess for each default.
pub(crate) fn set_timeouts(logs: &mut EtcdLogs, changes: &mut Vec<Change>) -> Result<Vec<String>> {
    let mut guesses = Vec::new();
    let mut stated = |setting: Setting, default: u64| {
        let name = setting.name();
        if let Some(value) = what_if::take(changes, setting) {
            eprintln!(
                "The logs include no startup, so {name}={value} is taken as the cluster's real \
                 setting. To compare values, list several."
            );
            return value;
        }
        guesses.push(format!(
            "{name} is etcd's default of {default}, because the logs include no startup; if yours \
             differs, pass `--set {name}=NUMBER`"
        ));
        default
    };
    let Timeouts { heartbeat_ms, election_ms } = logs.timeouts.unwrap_or_else(|| Timeouts {
        heartbeat_ms: stated(Setting::HeartbeatMs, Timeouts::DEFAULT.heartbeat_ms),
        election_ms: stated(Setting::ElectionMs, Timeouts::DEFAULT.election_ms),
    });
    what_if::check_flags(&Options { heartbeat_ms, election_ms, ..Options::default() })?;

    for recording in &mut logs.observations.recordings {
        recording.writer.heartbeat_ms = heartbeat_ms;
        recording.writer.election_ms = election_ms;
    }
    Ok(guesses)
}

/// Returns an incident file: a comment that lists the guesses, and a plan that expects detcd's
/// outage. `timeout_ms` is the timeout of the real clients, if known. Prints the guesses to stderr.
pub(crate) fn plan_text(
    logs: &EtcdLogs,
    timeout_ms: Option<u64>,
    mut guesses: Vec<String>,
) -> Result<String> {
    let EtcdLogs { observations, diagnosis, timeline, caveats, .. } = logs;
    ensure!(
        !diagnosis.causes.is_empty(),
        "these etcd logs show no fault to replay; include every member's log, and a longer period"
    );
    let Replan { mut plan, names, recorded, from, mut warnings, .. } =
        draft(observations, &backdated(logs), timeline, timeout_ms)?;

    let record = crate::run::run(&plan, true).record.context("the plan panicked")?;
    plan.expect = Some(expectation::derive(&plan, &record));

    let simulated = build_timeline(&record).outage_time();
    // The outage of an isolated member says nothing about the cluster's.
    let is_partial = timeline.longest_outage().is_some_and(|outage| outage.is_partial);
    if is_partial {
        warnings
            .push("etcd's downtime is only that of the members that reached no majority".into());
    } else if simulated + tolerance(&plan, recorded.total) < recorded.total {
        warnings.push(format!(
            "etcd was down for at least {}, but the simulated cluster only for {}. Before you \
             credit detcd, check that the plan's faults are the real ones",
            format_duration(recorded.total),
            format_duration(simulated),
        ));
    }

    guesses.extend(logs.guesses());
    guesses.push("each fault may have begun some seconds earlier than etcd's logs show".into());
    guesses.push("the load, the network latency and the normal fsync latency are made up".into());
    if timeout_ms.is_none() {
        guesses.push(format!(
            "clients time out after {}; if yours differ, pass `--set timeout_ms=NUMBER`",
            format_duration(plan.workload.timeout_ms * 1_000)
        ));
    }

    let mut text = format!(
        "# What detcd would have done under the faults in these etcd logs.\n\
         # This plan is a draft for {}.\n# It begins at {}.\n\
         # Total downtime: at least {} ms in etcd's logs, {} ms for simulated detcd.\n",
        printable(&names.join(", ")),
        utc(from),
        recorded.total / 1_000,
        simulated / 1_000,
    );
    let caveats = caveats.iter().map(|caveat| caveat.trim_end_matches('.'));
    let warnings = warnings.iter().map(String::as_str).chain(caveats).map(|one| ("WARNING", one));
    for (label, remark) in warnings.chain(guesses.iter().map(|guess| ("GUESS", guess.as_str()))) {
        let line = format!("{label}: {}.", printable(remark));
        eprintln!("{line}");
        text += &format!("# {line}\n");
    }
    recorded::with_plan(&text, &names, &plan)
}

/// etcd often replaces an isolated leader before it logs the isolation, and the plan would then
/// isolate a follower. Such a fault is moved to an election timeout before the leadership ended.
fn backdated(logs: &EtcdLogs) -> Diagnosis {
    let mut diagnosis = logs.diagnosis.clone();
    let election_us = logs.observations.recordings[0].writer.election_ms * 1_000;
    for cause in &mut diagnosis.causes {
        if cause.links.is_empty() && cause.kind != (CauseKind::Unreachable { is_refused: false }) {
            continue;
        }

        let logged = cause.from - diagnosis.start;
        let just_before = logged.saturating_sub(DETECTION_US)..=logged;
        let deposed = logs.timeline.leaderships.iter().find(|period| {
            let is_affected = period.member.is_some_and(|leader| cause.members.contains(&leader));
            is_affected && just_before.contains(&period.to)
        });
        if let Some(period) = deposed {
            cause.from =
                diagnosis.start + period.to.saturating_sub(election_us).max(period.from + 1);
        }
    }
    diagnosis.causes.sort_by_key(|cause| cause.from);
    diagnosis
}
