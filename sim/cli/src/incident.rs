//! Incidents are plan files with a description in their leading comment. Sweep failures are saved
//! in this format.

use crate::{recorded, run};
use anyhow::{Context, Result, bail};
use detcd_env::escape::printable;
use detcd_timeline::record::CallOutcome;
use detcd_timeline::{build_timeline, render_text};
use sim_check::coverage;
use sim_check::guarantee::Violation;
use sim_check::outcome::Outcome;
use sim_machine::time::MILLISECOND;
use sim_plan::InvalidPlan;
use sim_plan::{Plan, World, spelling};
use sim_report::files::{self, FileError};
use sim_report::page::{self, PAGES};
use sim_report::shrink::{Shrunk, shrink};
use sim_report::threads::{self, WorkQueue};
use sim_report::trace_options::TraceOptions;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The directory of the incidents.
pub(crate) const INCIDENTS: &str = "sim/incidents";

macro_rules! embed {
    ($($name:literal,)*) => {
        &[$(($name, include_str!(concat!("../../incidents/", $name, ".toml")))),*]
    };
}

/// The incidents used in the manual, embedded because the released binary has no source tree.
const BUILT_IN: &[(&str, &str)] = embed![
    "corruption-in-memory",
    "corruption-of-a-majority",
    "corruption-of-a-minority",
    "corruption-of-a-state",
    "corruption-of-all-checkpoints",
    "known-constrained-election",
    "known-cut-link",
    "known-flapping-leader",
    "known-quorum-loss",
    "known-returning-follower",
    "known-slow-election",
    "known-slow-majority",
    "known-stalled-leader",
    "no-leader-majority-down",
    "no-leader-partition",
    "no-leader-slow-disk",
    "space-exceeded",
    "stalls-and-cut-links",
    "stalls-in-turn",
];

/// Output directory for failing plans.
pub(crate) const FAILURES: &str = "target/failures";
/// Time limit for shrinking a failing plan.
const SHRINK_MAX: Duration = Duration::from_secs(120);

/// A plan, with the description from the top of its file.
pub(crate) struct Incident {
    /// The name of its page.
    pub(crate) name: String,
    description: Option<Description>,
    /// The real member names, when replaying a recorded outage.
    names: Vec<String>,
    /// The plan to replay.
    pub(crate) plan: Plan,
}

/// The comment at the top of a plan file.
struct Description {
    /// The first sentence.
    title: String,
    /// The other sentences, as one line.
    body: String,
}

/// Why [`Incident::read`] failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadIncidentError {
    /// Neither a file nor an incident has this name.
    #[error("no such file or incident: {0}; use the `incidents` command to list incidents")]
    NotFound(String),
    /// An empty file would be a valid plan, so a tape that lost its start is not parsed as one.
    #[error("{0} is empty or damaged, or is a tape where a plan is expected")]
    NotAPlan(PathBuf),
    /// The file could not be read.
    #[error(transparent)]
    File(#[from] FileError),
    /// The file with this path holds no valid plan.
    #[error("{0}: {1}")]
    Invalid(PathBuf, Box<InvalidPlan>),
    /// The comment with the real member names is malformed.
    #[error("{0}: the `# names:` line is not a JSON array of strings: {1}")]
    Names(PathBuf, serde_json::Error),
    /// An entry of `required_coverage` is not the name of a coverage point.
    #[error("{path}: unknown coverage point `{point}` in `required_coverage`; {hint}")]
    UnknownPoint { path: PathBuf, point: String, hint: String },
}

/// An error from [`Incident::render`].
#[derive(Debug, thiserror::Error)]
pub(crate) enum RenderError {
    /// The store fuzzer generates its faults at run time.
    #[error("no timeline is available for the store fuzzer")]
    FaultsNotInPlan,
    /// The run panicked with this text, or was not asked to keep its trace.
    #[error("the run panicked and left no record: {0}")]
    NoRecord(String),
    /// The page could not be written.
    #[error(transparent)]
    File(#[from] FileError),
}

/// The plan given to [`shrink_failure`] violates no guarantee, so there is nothing to shrink.
#[derive(Clone, Debug, thiserror::Error)]
#[error("seed {seed} does not fail")]
pub(crate) struct PlanPasses {
    seed: u64,
}

impl Incident {
    /// The plan of a seed, without a description.
    pub(crate) fn of_seed(plan: Plan) -> Incident {
        Incident { name: format!("seed-{}", plan.seed), description: None, names: Vec::new(), plan }
    }

    /// Reads an incident by its path or by its name.
    pub(crate) fn read(name: &str) -> Result<Incident, ReadIncidentError> {
        if let Some(path) = find(name) {
            if path.extension() == Some("tape".as_ref()) {
                return Err(ReadIncidentError::NotAPlan(path));
            }
            return Incident::parse(&path, &files::read_to_string(&path)?);
        }

        let bare = name.trim_start_matches("incidents/");
        match BUILT_IN.iter().find(|(known, _)| *known == bare) {
            Some((_, text)) => Incident::parse(Path::new(bare), text),
            None => Err(ReadIncidentError::NotFound(name.to_string())),
        }
    }

    /// Parses the text of a plan file. The incident is named after `path`.
    pub(crate) fn parse(path: &Path, text: &str) -> Result<Incident, ReadIncidentError> {
        let plan = Plan::from_toml(text)
            .map_err(|error| ReadIncidentError::Invalid(path.to_path_buf(), Box::new(error)))?;
        check_point_names(path, &plan)?;

        let names = text.lines().find_map(|line| line.strip_prefix(recorded::NAMES_PREFIX));
        let names = serde_json::from_str(names.unwrap_or("[]"))
            .map_err(|error| ReadIncidentError::Names(path.to_path_buf(), error))?;

        let stem = path.file_stem().map_or("incident".into(), |stem| stem.to_string_lossy());
        Ok(Incident { name: stem.into_owned(), description: parse_description(text), names, plan })
    }

    /// Whether the manual uses this incident, as opposed to it being only a regression test.
    #[cfg(test)]
    pub(crate) fn is_documented(&self) -> bool {
        !matches!(Group::of(self), Group::Recorded | Group::Found)
    }

    /// Writes the timeline of a run to `page`, by default under `target/timelines`, and returns its
    /// description and that path. Fails if the run kept no trace, or the file can't be written.
    pub(crate) fn render(
        &self,
        outcome: &Outcome,
        page: Option<&str>,
        options: &TraceOptions,
    ) -> Result<(String, PathBuf), RenderError> {
        if self.plan.world == World::Store {
            return Err(RenderError::FaultsNotInPlan);
        }
        let Some(mut record) = outcome.record.clone() else {
            let panic = outcome.violation.as_ref().map_or(String::new(), ToString::to_string);
            return Err(RenderError::NoRecord(panic));
        };

        recorded::rename(&mut record, &self.names);
        if let Some(description) = &self.description {
            record.title.clone_from(&description.title);
            record.facts.push(("seed".into(), self.plan.seed.to_string()));
            record.facts.push(("story".into(), description.body.clone()));
        }

        let path = match page {
            Some(page) => PathBuf::from(page),
            None => Path::new(PAGES).join(options.page_file(&self.name)),
        };
        Ok((render_text(&page::write(&record, outcome, options, &path)?), path))
    }
}

/// Reads the plans of a directory, in the order of their names.
pub(crate) fn read_all(dir: &Path) -> Result<Vec<Incident>, ReadIncidentError> {
    let mut paths = Vec::new();
    for entry in std::fs::read_dir(dir).map_err(|error| FileError::new(dir, error))? {
        let entry = entry.map_err(|error| FileError::new(dir, error))?;
        paths.push(entry.path());
    }

    paths.sort();
    paths.iter().map(|path| Incident::read(&path.to_string_lossy())).collect()
}

/// Replays every plan of a directory, on `jobs` threads. Each must pass, and reach the coverage
/// points that it lists in `required_coverage` and the outage in `expect`.
pub(crate) fn replay_all(dir: &Path, jobs: usize) -> Result<()> {
    let incidents = read_all(dir)?;
    let queue = WorkQueue::new(&incidents);
    let failures = threads::run(jobs, || {
        let mut failures = Vec::new();
        while let Some(incident) = queue.pop() {
            let outcome = run::run(&incident.plan, false);
            let Err(reason) = outcome.check() else { continue };

            let path = dir.join(&incident.name);
            let command = format!("{} replay {}", program(), path.display());
            failures.push(format!("FAILED {reason}\n  reproduce: {command}"));
        }
        failures
    });

    let failures = failures.concat();
    if !failures.is_empty() {
        bail!(failures.join("\n"));
    }
    println!("{} plans in {} passed", incidents.len(), dir.display());
    Ok(())
}

/// Checks that each `no-leader-*` incident still shows what its description says: exactly one
/// outage, of a second or more, and no failed call before the first fault. After a change to the
/// server another member may lead, and the same faults may then miss the leader.
pub(crate) fn check_no_leader_incidents(dir: &Path) -> Result<()> {
    for incident in read_all(dir)? {
        if Group::of(&incident) != Group::NoLeader {
            continue;
        }
        let name = &incident.name;
        let outcome = run::run(&incident.plan, true);
        let record = outcome.record.with_context(|| format!("{name} panicked"))?;

        let timeline = build_timeline(&record);
        let text = render_text(&timeline);
        let outages = text.lines().filter(|line| line.starts_with("no leader for ")).count();
        let longest_us = timeline.longest_gap().map_or(0, |(from, to)| to - from);
        if outages != 1 || longest_us < 1_000_000 {
            bail!("{name} does not show one long outage:\n{text}");
        }

        if !text.contains("failed with: etcdserver: no leader")
            || text.matches(" status: ").count() != incident.plan.options.members
            || text.contains("unavailable (etcdserver")
            || !text.contains("diagnosis: No quorum")
        {
            bail!("{name} lacks the client error, a member's status or the diagnosis:\n{text}");
        }

        let first_fault =
            incident.plan.actions.first().map_or(0, |action| action.at_ms * MILLISECOND);
        let mut early_calls = record.calls.iter().filter(|call| call.returned_at < first_fault);
        if let Some(call) = early_calls.find(|call| call.outcome == CallOutcome::Failed) {
            bail!("in {name}, a request failed before any fault: {}", call.description);
        }
    }
    Ok(())
}

/// Lists the incidents of a directory with their titles: first the guide's three causes of "no
/// leader", then its other documented incidents, the recorded outages, and the plans that the
/// simulator has found.
pub(crate) fn list(dir: &Path) -> Result<String> {
    let mut incidents = if dir.is_dir() {
        read_all(dir)?
    } else {
        BUILT_IN.iter().map(|(name, _)| Incident::read(name)).collect::<Result<_, _>>()?
    };
    incidents.sort_by_key(Group::of);
    let width = incidents.iter().map(|incident| incident.name.len()).max().unwrap_or(0);

    let mut text = String::new();
    for group in incidents.chunk_by(|one, next| Group::of(one) == Group::of(next)) {
        text += &format!("{}:\n", Group::of(&group[0]).heading());
        for Incident { name, description, .. } in group {
            let title = description.as_ref().map_or("", |description| &description.title);
            text += &printable(&format!("  {name:width$}  {title}"));
            text += "\n";
        }
        text += "\n";
    }
    Ok(format!("{text}Replay one: {} replay incidents/no-leader-majority-down\n", program()))
}

/// Returns the command used to invoke this program, which differs once it is installed.
pub(crate) fn program() -> &'static str {
    let path = PathBuf::from(std::env::args_os().next().unwrap_or_default());
    if path.ends_with("detcd-sim") { "detcd-sim" } else { "cargo sim" }
}

/// Sections of the incident list, in display order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Group {
    NoLeader,
    KnownOutage,
    OtherDocumented,
    Recorded,
    Found,
}

impl Group {
    fn of(Incident { name, names, plan, .. }: &Incident) -> Group {
        // The name of a recorded outage is arbitrary, and must not subject it to further checks.
        if plan.expect.is_some() || !names.is_empty() {
            Group::Recorded
        } else if name.starts_with("no-leader") {
            Group::NoLeader
        } else if name.starts_with("known-") {
            Group::KnownOutage
        } else if BUILT_IN.iter().any(|(built_in, _)| built_in == name) {
            Group::OtherDocumented
        } else {
            Group::Found
        }
    }

    fn heading(self) -> &'static str {
        match self {
            Group::NoLeader => "The three causes of \"no leader\"",
            Group::KnownOutage => "Publicly reported outages",
            Group::OtherDocumented => "Corruption, full disks and stalled disks",
            Group::Recorded => "Recorded outages",
            Group::Found => "Fixed bugs found by the simulator",
        }
    }
}

/// Shrinks a failing plan, for two minutes at most. Returns an error if the plan does not fail.
pub(crate) fn shrink_failure(plan: &Plan) -> Result<Shrunk, PlanPasses> {
    let violation = first_violation(plan).ok_or(PlanPasses { seed: plan.seed })?;

    // A smaller plan need not reach the coverage points or the outage of the original.
    let plan = Plan { required_coverage: Vec::new(), expect: None, ..plan.clone() };
    Ok(shrink(&plan, &violation, SHRINK_MAX, &first_violation))
}

fn first_violation(plan: &Plan) -> Option<Violation> {
    run::run(plan, false).violation
}

/// Shrinks a failing plan, and writes it with its timeline. Returns a text with both paths.
pub(crate) fn save_failure(plan: &Plan, violation: &Violation) -> Result<String> {
    let result = shrink_failure(plan)?;
    let warning = result.warning();
    let Shrunk { plan: shrunk, guarantee, runs, .. } = result;
    let outcome = run::run(&shrunk, true);

    let title = format!("{guarantee:?} broken by seed {}", plan.seed);
    let body = outcome.violation.as_ref().unwrap_or(violation).brief().to_string();
    let text = format!("# {title}. {}\n\n{}", body.replace('\n', " "), shrunk.to_short_toml());
    let name = format!("seed-{}", plan.seed);
    let path = Path::new(FAILURES).join(format!("{name}.toml"));
    files::write(&path, text)?;

    let incident = Incident {
        name,
        description: Some(Description { title, body }),
        names: Vec::new(),
        plan: shrunk,
    };
    let page = match incident.render(&outcome, None, &TraceOptions::default()) {
        Ok((_, page)) => format!("  timeline: {}", page.display()),
        Err(reason) => format!("  no timeline: {reason}"),
    };

    let Plan { actions, workload, options, .. } = &incident.plan;
    let program = program();
    Ok(format!(
        "seed {} shrunk in {} runs: {} of {} faults, {} of {} operations, {} members\n  \
         replay: {program} replay {}\n{page}\n{warning}",
        plan.seed,
        runs,
        actions.len(),
        plan.actions.len(),
        workload.operations,
        plan.workload.operations,
        options.members,
        path.display(),
    ))
}

/// Rejects a plan whose `required_coverage` names a coverage point that does not exist.
fn check_point_names(path: &Path, plan: &Plan) -> Result<(), ReadIncidentError> {
    let known: Vec<&str> = coverage::ALL.iter().map(|(name, _)| *name).collect();
    let Some(point) = plan.required_coverage.iter().find(|point| !known.contains(&point.as_str()))
    else {
        return Ok(());
    };

    let hint = match spelling::closest(point, known.into_iter()) {
        Some(name) => format!("did you mean `{name}`?"),
        None => "see sim/check/src/coverage.rs".to_string(),
    };
    Err(ReadIncidentError::UnknownPoint { path: path.to_path_buf(), point: point.clone(), hint })
}

/// Finds the file of an incident, whose name may lack the directory and the extension.
fn find(name: &str) -> Option<PathBuf> {
    for dir in ["", "sim/", "sim/incidents/"] {
        for extension in ["", ".toml"] {
            let path = PathBuf::from(format!("{dir}{name}{extension}"));
            if path.is_file() {
                return Some(path);
            }
        }
    }
    None
}

/// Reads the comment at the top of a plan file, if it has one.
fn parse_description(text: &str) -> Option<Description> {
    let lines = text.lines().map_while(|line| line.strip_prefix('#'));
    let comment = lines.map(str::trim).collect::<Vec<_>>().join(" ");

    let (title, body) = comment.split_once(". ").unwrap_or((&comment, ""));
    if title.is_empty() {
        return None;
    }
    Some(Description { title: title.to_string(), body: body.trim().to_string() })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn incidents() -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../incidents")
    }

    #[test]
    fn incident_list_starts_with_the_no_leader_incidents() {
        let text = list(&incidents()).unwrap();
        let names: Vec<&str> =
            text.lines().skip(1).take(3).flat_map(|line| line.split_whitespace().next()).collect();
        assert_eq!(
            names,
            ["no-leader-majority-down", "no-leader-partition", "no-leader-slow-disk"]
        );
    }

    #[test]
    fn every_documented_incident_is_built_in() {
        let listed = list(Path::new("no source tree")).unwrap();
        for incident in read_all(&incidents()).unwrap() {
            let is_listed = listed.contains(&format!("\n  {} ", incident.name));
            assert_eq!(is_listed, incident.is_documented(), "{}", incident.name);
        }
    }

    #[test]
    fn recorded_outage_is_never_a_documented_incident() {
        for name in ["outage.toml", "no-leader-again.toml", "known-outage.toml"] {
            let incident = Incident::parse(Path::new(name), "expect.error = 'x'").unwrap();
            assert!(!incident.is_documented(), "{name}");
        }
    }

    #[test]
    fn documented_incident_has_no_checks_that_would_disturb_the_healed_cluster() {
        let stories = read_all(&incidents()).unwrap().into_iter().filter(Incident::is_documented);
        for Incident { name, plan, .. } in stories {
            assert!(plan.checks.is_empty(), "{name}");
        }
    }

    #[test]
    fn leading_plan_comment_is_parsed_as_the_description() {
        let parse_description = parse_description(
            "# No leader: two\n# of three died. They came back.\n\nseed = 1\n# no\n",
        );
        let Description { title, body } = parse_description.expect("there is a comment");
        assert_eq!(
            (title.as_str(), body.as_str()),
            ("No leader: two of three died", "They came back.")
        );
    }

    #[test]
    fn a_misspelled_or_unreached_coverage_point_fails() {
        let path = Path::new("mine.toml");
        let error = Incident::parse(path, "required_coverage = ['quorum lsot']").err().unwrap();
        assert!(error.to_string().ends_with("did you mean `quorum lost`?"), "{error}");

        let plan = Incident::parse(path, "required_coverage = ['quorum lost']").unwrap().plan;
        let mut outcome = Outcome { violation: None, ..Outcome::panicked(&plan, String::new()) };
        assert!(outcome.check().is_err());

        outcome.coverage.reach("quorum lost");
        assert!(outcome.check().is_ok());
    }
}
