//! Builds a plan that reproduces a real outage from flight recordings.

use crate::run;
use anyhow::{Context, Result};
use detcd_env::escape::printable;
use detcd_env::text::decode;
use detcd_env::utc;
use detcd_timeline::diagnosis::diagnose;
use detcd_timeline::record::{EventKind, Record};
use detcd_timeline::recording::Observations;
use detcd_timeline::{Timeline, build_timeline, etcd_logs, format_duration, merge};
use sim_check::expectation;
use sim_plan::Plan;
use sim_plan::replan::{SEEDS, replan};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::Path;

/// Prefix of the plan file line that lists the real names of m0, m1, etc. as a JSON array.
pub(crate) const NAMES_PREFIX: &str = "# names: ";

/// Whether a path names recordings or logs, and not a plan.
pub(crate) fn is_recording(path: &Path) -> bool {
    // A pipe can be read only once, so it must not be sampled.
    if !path.is_file() {
        return path.is_dir();
    }

    // A recording is JSON, and no TOML document begins with a brace.
    let mut head = Vec::new();
    let read = File::open(path).and_then(|file| decode(file).take(4096).read_to_end(&mut head));
    read.is_ok() && head.trim_ascii_start().starts_with(b"{")
        || File::open(path).is_ok_and(etcd_logs::is_log)
}

/// Returns a comment on the replay's accuracy, and a plan that expects the replayed outage.
pub(crate) fn plan_text(observations: &Observations, timeout_ms: Option<u64>) -> Result<String> {
    let diagnosis = diagnose(observations);
    let timeline = build_timeline(&merge(observations, &diagnosis));

    let expectations = RefCell::new(BTreeMap::new());
    let mut replan = replan(observations, &diagnosis, &timeline, timeout_ms, &|plan| {
        let record = simulate(plan)?;
        expectations.borrow_mut().insert(plan.seed, expectation::derive(plan, &record));
        Ok(report_outage(&record))
    })?;
    replan.plan.expect = expectations.into_inner().remove(&replan.plan.seed);

    let names = &replan.names;
    let mut text = format!(
        "# A replay of the flight recordings of {}.\n# The plan begins at {}.\n\
         # Longest outage: {} ms recorded, {} ms replayed.\n\
         # Total downtime: {} ms recorded, {} ms replayed.\n",
        printable(&names.join(", ")),
        utc(replan.from),
        replan.recorded.longest / 1_000,
        replan.replayed.longest / 1_000,
        replan.recorded.total / 1_000,
        replan.replayed.total / 1_000,
    );
    for warning in replan.warnings.iter().map(|warning| printable(&warning.to_string())) {
        eprintln!("WARNING: {warning}.");
        text += &format!("# WARNING: {warning}.\n");
    }
    with_plan(&text, names, &replan.plan)
}

/// Completes an incident file that begins with `comment`.
pub(crate) fn with_plan(comment: &str, names: &[String], plan: &Plan) -> Result<String> {
    let names = serde_json::to_string(names)?;
    Ok(format!("{comment}\n{NAMES_PREFIX}{names}\n{}", plan.to_short_toml()))
}

fn simulate(plan: &Plan) -> Result<Record> {
    eprint!("simulating seed {} of at most {SEEDS}: ", plan.seed);
    let outcome = run::run(plan, true);
    outcome.record.with_context(|| format!("seed {} panicked", plan.seed))
}

/// Completes the progress line of [`simulate`], and returns the run's timeline.
fn report_outage(record: &Record) -> Timeline {
    let timeline = build_timeline(record);
    match timeline.outage_time() {
        0 => eprintln!("no outage"),
        total => eprintln!("{} of downtime", format_duration(total)),
    }
    timeline
}

/// Gives the simulated members the names of the real ones.
pub(crate) fn rename(record: &mut Record, names: &[String]) {
    for name in &mut record.names {
        *name = with_names(name, names);
    }
    for event in &mut record.events {
        if let EventKind::Fault { description, .. } | EventKind::Note(description) = &mut event.kind
        {
            *description = with_names(description, names);
        }
    }
}

/// Substitutes real names for m0, m1, etc. in a single pass, since real names may have that form
/// too.
fn with_names(text: &str, names: &[String]) -> String {
    let mut renamed = String::new();
    for part in text.split_inclusive(|letter: char| !letter.is_alphanumeric()) {
        let word = part.trim_end_matches(|letter: char| !letter.is_alphanumeric());
        let member = word.strip_prefix('m').and_then(|number| number.parse::<usize>().ok());
        renamed += member.and_then(|member| names.get(member)).map_or(word, String::as_str);
        renamed += &part[word.len()..];
    }
    renamed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_member_is_renamed_once() {
        let names = ["m1".to_string(), "db-2".to_string()];
        assert_eq!(with_names("cut m0>m1, 5 ms m7", &names), "cut m1>db-2, 5 ms m7");
    }
}
