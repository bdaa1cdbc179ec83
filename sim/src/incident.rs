//! Incidents: plans in files, with their stories as comments at the top. Failures of a sweep become
//! such files.

use crate::checker::Violation;
use crate::outcome::Outcome;
use crate::plan::Plan;
use crate::replan::replan;
use crate::shrink::{Shrunk, shrink};
use crate::{run, threads};
use detcd_env::RealDisk;
use detcd_timeline::record::CallOutcome;
use detcd_timeline::recording::{Roster, find_faults, merge};
use detcd_timeline::{Timeline, fold, page, recording, story, utc};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// The directory of the incidents.
pub(crate) const INCIDENTS: &str = "sim/incidents";
const FINDING_INCIDENTS: &str =
    "`cargo sim incidents` lists the incidents, if it is run in the top directory of the source";
/// The directory for pages without a given name.
pub(crate) const PAGES: &str = "target/timelines";

/// The directory for the plans of failures.
pub(crate) const FAILURES: &str = "target/failures";
/// The longest time for shrinking a failing plan.
const SHRINK_MAX: Duration = Duration::from_secs(120);

/// A plan with its story.
pub struct Incident {
    /// The name of its page.
    pub(crate) name: String,
    /// The first line of the story, then the rest.
    pub(crate) story: Option<(String, String)>,
    /// The plan to replay.
    pub plan: Plan,
}

impl Incident {
    /// The plan of a seed, without a story.
    pub fn of_seed(plan: Plan) -> Incident {
        Incident { name: format!("seed-{}", plan.seed), story: None, plan }
    }

    /// Reads an incident by its path, or by its name below `sim/`.
    pub fn read(name: &str) -> Result<Incident, String> {
        let unknown = || format!("there is no file or incident {name}; {FINDING_INCIDENTS}");
        let path = find(name).ok_or_else(unknown)?;
        let shown = path.display();
        let text = std::fs::read_to_string(&path).map_err(|e| format!("{shown}: {e}"))?;
        let plan = Plan::from_toml(&text).map_err(|e| format!("{shown}: {e}"))?;
        let stem = path.file_stem().map_or("incident".into(), |stem| stem.to_string_lossy());
        Ok(Incident { name: stem.into_owned(), story: parse_story(&text), plan })
    }

    /// Writes the timeline of a run to `page`, by default below `target/timelines`, and returns its
    /// story and that path. Fails if the run kept no trace, or the file can't be written.
    pub fn render(
        &self,
        outcome: &Outcome,
        page: Option<&str>,
    ) -> Result<(String, PathBuf), String> {
        if !self.plan.lists_faults() {
            return Err("a run whose faults are not in its plan has no timeline".to_string());
        }
        let Some(mut record) = outcome.record.clone() else {
            let what = outcome.violation.as_ref().map_or(String::new(), ToString::to_string);
            return Err(format!("the run ended with a panic, and nothing of it is left: {what}"));
        };
        if let Some((title, story)) = &self.story {
            record.title.clone_from(title);
            record.facts.push(("seed".into(), self.plan.seed.to_string()));
            record.facts.push(("story".into(), story.clone()));
        }
        let timeline = fold(&record);
        let usual = || Path::new(PAGES).join(format!("{}.html", self.name));
        let path = page.map_or_else(usual, PathBuf::from);
        write(&timeline, &path).map_err(|e| format!("{}: {e}", path.display()))?;
        Ok((story(&timeline), path))
    }
}

/// Reads the plans of a directory, in the order of their names.
pub(crate) fn read_all(dir: &Path) -> Result<Vec<Incident>, String> {
    let failed = |error| format!("{}: {error}", dir.display());
    let mut paths = Vec::new();
    for entry in std::fs::read_dir(dir).map_err(failed)? {
        paths.push(entry.map_err(failed)?.path());
    }
    paths.sort();
    paths.iter().map(|path| Incident::read(&path.to_string_lossy())).collect()
}

/// Replays every plan of a directory, on `jobs` threads. Each must pass.
pub(crate) fn replay_all(dir: &Path, jobs: usize) -> Result<(), String> {
    let incidents = read_all(dir)?;
    let next = AtomicUsize::new(0);
    let failures = threads::run(jobs, || {
        let mut failures = Vec::new();
        while let Some(incident) = incidents.get(next.fetch_add(1, Ordering::SeqCst)) {
            let outcome = run::run(&incident.plan, false);
            let untold = incident.plan.shows.iter().find(|it| outcome.coverage.count(it) == 0);
            let why = match (outcome.violation, untold) {
                (Some(violation), _) => violation.to_string(),
                (None, Some(point)) => format!("to tell its story, without {point:?}"),
                (None, None) => continue,
            };

            let path = dir.join(&incident.name);
            failures.push(format!("FAILED {why}\n  see it: cargo sim replay {}", path.display()));
        }
        failures
    });

    let failures = failures.concat();
    if !failures.is_empty() {
        return Err(failures.join("\n"));
    }
    println!("{} plans of {} hold", incidents.len(), dir.display());
    Ok(())
}

/// Checks that each incident of "no leader" still tells its story: there is one outage of a second
/// or more, and no call fails before the first fault. A change of the server may change who leads,
/// and then the same faults may miss the leader.
pub(crate) fn check_no_leader_stories(dir: &Path) -> Result<(), String> {
    for incident in read_all(dir)? {
        if Group::of(&incident.name) != Group::NoLeader {
            continue;
        }
        let name = &incident.name;
        let outcome = run::run(&incident.plan, true);
        let record = outcome.record.ok_or_else(|| format!("{name} ends with a panic"))?;

        let timeline = fold(&record);
        let text = story(&timeline);
        let outages = text.lines().filter(|line| line.starts_with("no leader for ")).count();
        let longest = timeline.longest_gap().map_or(0, |(from, to)| to - from);
        if outages != 1 || longest < 1_000_000 {
            return Err(format!("{name} does not show one long outage:\n{text}"));
        }

        let first_fault = incident.plan.actions.first().map_or(0, |it| it.at_ms * 1_000_000);
        let mut early_calls = record.calls.iter().filter(|call| call.returned < first_fault);
        if let Some(call) = early_calls.find(|call| call.outcome == CallOutcome::Failed) {
            return Err(format!("in {name}, a call fails before any fault: {}", call.words));
        }
    }
    Ok(())
}

/// Lists the incidents of a directory with their titles: first the guide's three causes of "no
/// leader", then its other stories, and then the numbered plans that the simulator has found.
pub(crate) fn list(dir: &Path) -> Result<String, String> {
    if !dir.is_dir() {
        return Err(format!("there is no {} here; {FINDING_INCIDENTS}", dir.display()));
    }

    let mut incidents = read_all(dir)?;
    incidents.sort_by_key(|incident| Group::of(&incident.name));
    let width = incidents.iter().map(|incident| incident.name.len()).max().unwrap_or(0);

    let mut text = String::new();
    for group in incidents.chunk_by(|a, b| Group::of(&a.name) == Group::of(&b.name)) {
        text += &format!("{}:\n", Group::of(&group[0].name).heading());
        for Incident { name, story, .. } in group {
            let title = story.as_ref().map_or("", |(title, _)| title);
            text += &format!("  {name:width$}  {title}\n");
        }
        text += "\n";
    }
    Ok(text + "Replay one: cargo sim replay incidents/no-leader-majority-down\n")
}

/// The parts of the list of incidents, in their order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Group {
    NoLeader,
    OtherStory,
    Found,
}

impl Group {
    fn of(name: &str) -> Group {
        if name.starts_with("no-leader") {
            Group::NoLeader
        } else if name.starts_with(|first: char| first.is_ascii_digit()) {
            Group::Found
        } else {
            Group::OtherStory
        }
    }

    fn heading(self) -> &'static str {
        match self {
            Group::NoLeader => "The three causes of \"no leader\"",
            Group::OtherStory => "Corruption, and exceeded space",
            Group::Found => "Failures that the simulator has found, and that are fixed",
        }
    }
}

/// Makes a plan with the faults of recordings, and puts its story at the top.
pub(crate) fn from_recordings(paths: &[PathBuf]) -> Result<String, String> {
    let warn = |file: &Path| eprintln!("{} is skipped: its first line is torn", file.display());
    let recordings =
        recording::read(&RealDisk::default(), paths, warn).map_err(|error| error.to_string())?;
    let roster = Roster::of(&recordings);
    let troubles = find_faults(&recordings, &roster);
    let timeline = fold(&merge(&recordings, &roster, &troubles));
    let start = timeline.wall_us.unwrap_or(0);
    let execute = |plan: &Plan| {
        let outcome = run::run(plan, true);
        let lost = || format!("seed {} ends with a panic", plan.seed);
        outcome.record.as_ref().map(fold).ok_or_else(lost)
    };
    let replan = replan(&recordings, &roster, &troubles, (start, &timeline), &execute)?;
    let names = roster.names[..roster.recorded].join(", ");
    Ok(format!(
        "# From the flight recordings of {names}.\n# The plan begins at {}.\n\
         # Longest time without a leader: {} ms recorded, {} ms replayed.\n\n{}",
        utc(replan.from),
        replan.recorded / 1_000,
        replan.replayed / 1_000,
        replan.plan.to_toml()
    ))
}

/// Shrinks a failing plan, for two minutes at most. Returns an error if the plan does not fail.
pub fn shrink_failure(plan: &Plan) -> Result<Shrunk, String> {
    let broken = |plan: &Plan| run::run(plan, false).violation.map(|v| v.guarantee);
    let guarantee = broken(plan).ok_or_else(|| format!("seed {} does not fail", plan.seed))?;
    Ok(shrink(plan, guarantee, SHRINK_MAX, &broken))
}

/// Shrinks a failing plan, and writes it with its timeline. Returns a text with both paths.
pub(crate) fn keep_failure(plan: &Plan, violation: &Violation) -> Result<String, String> {
    let Shrunk { plan: small, guarantee, runs } = shrink_failure(plan)?;
    let outcome = run::run(&small, true);
    let what = outcome.violation.as_ref().unwrap_or(violation).to_string();
    let title = format!("{guarantee:?} broken by seed {}", plan.seed);
    let text = format!("# {title}. {}\n\n{}", what.replace('\n', " "), small.to_toml());
    let name = format!("seed-{}", plan.seed);
    let path = Path::new(FAILURES).join(format!("{name}.toml"));
    let failed = |e| format!("{}: {e}", path.display());
    std::fs::create_dir_all(FAILURES).map_err(failed)?;
    std::fs::write(&path, text).map_err(failed)?;
    let incident = Incident { name, story: Some((title, what)), plan: small };
    let page = match incident.render(&outcome, None) {
        Ok((_, page)) => format!("  timeline: {}", page.display()),
        Err(why) => format!("  no timeline: {why}"),
    };
    let Plan { actions, workload, options, .. } = &incident.plan;
    Ok(format!(
        "seed {} shrunk in {} runs: {} of {} faults, {} of {} operations, {} members\n  \
         replay: cargo sim replay {}\n{page}\n",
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

pub(crate) fn write(timeline: &Timeline, path: &Path) -> std::io::Result<()> {
    if let Some(dir) = path.parent() {
        std::fs::create_dir_all(dir)?;
    }
    std::fs::write(path, page(timeline))
}

fn find(name: &str) -> Option<PathBuf> {
    let places = ["", "sim/", "sim/incidents/"];
    let paths = places.iter().flat_map(|place| {
        ["", ".toml"].iter().map(move |end| PathBuf::from(format!("{place}{name}{end}")))
    });
    paths.into_iter().find(|path| path.is_file())
}

/// The comment that a file begins with: its first sentence, and the rest as one line.
fn parse_story(text: &str) -> Option<(String, String)> {
    let lines: Vec<&str> = text.lines().map_while(|line| line.strip_prefix('#')).collect();
    let whole = lines.iter().map(|line| line.trim()).collect::<Vec<_>>().join(" ");
    let (title, rest) = whole.split_once(". ").unwrap_or((&whole, ""));
    (!title.is_empty()).then(|| (title.to_string(), rest.trim().to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn incidents() -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("incidents")
    }

    #[test]
    fn the_list_begins_with_the_three_causes_of_no_leader() {
        let text = list(&incidents()).unwrap();
        let names: Vec<&str> =
            text.lines().skip(1).take(3).flat_map(|line| line.split_whitespace().next()).collect();
        assert_eq!(
            names,
            ["no-leader-majority-down", "no-leader-partition", "no-leader-slow-disk"]
        );
    }

    #[test]
    fn a_story_has_no_checks_that_would_disturb_the_healed_cluster() {
        for Incident { name, plan, .. } in read_all(&incidents()).unwrap() {
            if Group::of(&name) != Group::Found {
                assert!(plan.checks.is_empty() && plan.disaster.is_none(), "{name}");
            }
        }
    }

    #[test]
    fn the_comment_above_a_plan_is_its_story() {
        let parse_story =
            parse_story("# No leader: two\n# of three died. They came back.\n\nseed = 1\n# no\n");
        let (title, rest) = parse_story.expect("there is a comment");
        assert_eq!(
            (title.as_str(), rest.as_str()),
            ("No leader: two of three died", "They came back.")
        );
    }
}
