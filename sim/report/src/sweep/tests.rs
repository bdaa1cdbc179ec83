//! Tests of sweeps and their reports. Each seed that really runs here fails.

use super::*;
use sim_plan::Plan;
use std::fs;
use tempfile::TempDir;

/// A report file in a temporary directory.
struct Scratch {
    path: PathBuf,
    _dir: TempDir,
}

impl Scratch {
    fn new(contents: impl AsRef<[u8]>) -> Scratch {
        let dir = TempDir::new().unwrap();
        let path = dir.path().join("report.jsonl");
        fs::write(&path, contents).unwrap();
        Scratch { path, _dir: dir }
    }

    fn sweep(&self, seeds: u64) -> Sweep<'static> {
        let sweep = Sweep::new(0, Some(seeds), 1, subject());
        Sweep { report_file: Some(self.path.clone()), ..sweep }
    }

    fn read(&self) -> Result<Report> {
        read_reports(std::slice::from_ref(&self.path))
    }

    /// The seeds in the file, each line of which must be a record.
    fn seeds(&self) -> Vec<u64> {
        let text = fs::read_to_string(&self.path).unwrap();
        text.lines().map(|line| serde_json::from_str::<Record>(line).unwrap().seed).collect()
    }
}

fn origin() -> Origin {
    let repeat = "cargo sim replay --seed {seed}".into();
    Origin { build: "1.0.0+1a2b3c4d".into(), filters: String::new(), repeat }
}

fn subject() -> Subject<'static> {
    let run = |seed| Outcome::panicked(&Plan { seed, ..Plan::default() }, "planted".into());
    Subject { origin: origin(), run: Arc::new(run) }
}

/// A record from a sweep of four seeds.
fn record(seed: u64, panic: Option<&str>) -> Record {
    let plan = Plan { seed, ..Plan::default() };
    let mut outcome = Outcome::panicked(&plan, panic.unwrap_or_default().into());
    outcome.violation.take_if(|_| panic.is_none());
    outcome.coverage.reach("all down");
    Record::new(origin(), Some(0..4), outcome, Duration::from_millis(1_500))
}

fn line(record: &Record) -> String {
    serde_json::to_string(record).unwrap() + "\n"
}

fn passed(seeds: &[u64]) -> String {
    seeds.iter().map(|seed| line(&record(*seed, None))).collect()
}

#[test]
fn shards_partition_the_seeds() {
    let mut all = Vec::new();
    for shard in ["1/3", "2/3", "3/3"] {
        let file = Scratch::new("");
        let sweep = Sweep { first: 5, shard: shard.parse().unwrap(), ..file.sweep(7) };

        let report = sweep.run(&|| false).unwrap();

        assert_eq!(sweep.remaining(&report), Some(0));
        all.extend(file.seeds());
    }
    assert_eq!(all, [6, 9, 7, 10, 5, 8, 11]);

    for invalid in ["0/3", "4/3", "1/0", "3", "a/b", "-1/3"] {
        assert!(invalid.parse::<Shard>().is_err(), "{invalid}");
    }
}

#[test]
fn resumed_sweep_skips_recorded_seeds() {
    let file = Scratch::new(passed(&[0, 2]));

    let report = file.sweep(4).run(&|| false).unwrap();

    assert_eq!(file.seeds(), [0, 2, 1, 3]);
    assert_eq!(Vec::from_iter(report.failures.into_keys()), [1, 3]);
    assert_eq!(report.coverage.count("all down"), 2);
}

#[test]
fn recorded_failure_still_fails() {
    let file = Scratch::new(passed(&[0]) + &line(&record(1, Some("a bug"))));

    let report = file.sweep(2).run(&|| false).unwrap();

    assert_eq!(file.seeds(), [0, 1]);
    assert_eq!(report.check().unwrap_err().to_string(), "1 of 2 seeds failed");
    let beginning = "FAILED seed 1 of 1.0.0+1a2b3c4d";
    assert!(report.list_failures().starts_with(beginning), "{}", report.list_failures());
}

#[test]
fn line_that_was_cut_short_is_replaced() {
    let whole = line(&record(1, None));
    for length in [1, 20, whole.len() - 2, whole.len() - 1] {
        let file = Scratch::new(passed(&[0]) + &whole[..length]);

        file.sweep(3).run(&|| false).unwrap();

        assert_eq!(file.seeds(), [0, 1, 2], "{length}");
    }
}

#[test]
fn fragment_of_any_length_does_not_hide_the_next_report() {
    let cut = line(&record(1, Some("caf\u{e9} \"{\"origin\":")));
    let next = passed(&[2]);
    for length in 0..cut.len() - 1 {
        let file = Scratch::new([&cut.as_bytes()[..length], next.as_bytes()].concat());

        let seeds = Vec::from_iter(file.read().unwrap().seeds.into_keys());

        assert_eq!(seeds, [2], "{length}");
    }
}

#[test]
fn foreign_file_is_rejected_and_left_unchanged() {
    let other = |origin| line(&Record { origin, ..record(0, None) }).into_bytes();
    let utf16 = format!("\u{feff}{}", passed(&[0]));
    for (contents, reason) in [
        (other(Origin { build: "0.1.0+1a2b3c4d".into(), ..origin() }), "build 0.1.0+1a2b3c4d"),
        (other(Origin { filters: "--large".into(), ..origin() }), "with `--large`"),
        (b"seed = 7".to_vec(), "line 1: not a sweep report"),
        (passed(&[0]).replace("\"violation\":null,", "").into_bytes(), "field `violation`"),
        (utf16.encode_utf16().flat_map(u16::to_le_bytes).collect(), "UTF-16"),
    ] {
        let file = Scratch::new(&contents);

        let error = format!("{:#}", file.sweep(2).run(&|| false).unwrap_err());

        assert!(error.contains(reason), "{error}");
        assert_eq!(fs::read(&file.path).unwrap(), contents);
    }
}

#[test]
fn uncommitted_builds_are_told_apart() {
    let build = |version: &str| Origin { build: version.into(), ..origin() }.with_checksum();

    assert_eq!(build("1.0.0+1a2b3c4d").unwrap().build, "1.0.0+1a2b3c4d");
    assert!(build("1.0.0+1a2b3c4d.dirty").unwrap().build.starts_with("1.0.0+1a2b3c4d.dirty."));
}

#[test]
fn two_sweeps_cannot_share_a_report_file() {
    let file = Scratch::new("");
    let _first = ReportFile::open(&file.path, origin()).unwrap();

    let error = format!("{:#}", file.sweep(1).run(&|| false).unwrap_err());

    assert!(error.contains("another sweep"), "{error}");
}

#[test]
fn duplicates_count_once_and_must_agree() {
    let report = Scratch::new(passed(&[0, 1, 0])).read().unwrap();
    assert_eq!(report.totals.runs, 2);

    let other_trace = Record { trace_hash: "1".into(), ..record(0, None) };
    for conflict in [other_trace, record(0, Some("a bug"))] {
        let error = Scratch::new(passed(&[0]) + &line(&conflict)).read().unwrap_err();
        assert!(format!("{error:#}").contains("two different results"), "{error:#}");
    }
}

#[test]
fn missing_shard_is_noticed() {
    let missing = |text: String| Scratch::new(text).read().unwrap().missing();
    let extended = line(&Record { sweep: Some(2..6), ..record(5, None) });

    assert_eq!(missing(passed(&[0, 2, 1, 3])), None);
    assert_eq!(missing(passed(&[0, 2])).unwrap(), "no result for 2 seeds, from seed 1 on");
    assert_eq!(
        missing(passed(&[0, 1, 2]) + &extended).unwrap(),
        "no result for 2 seeds, from seed 3 on"
    );
}

#[test]
fn junit_escapes_text_and_reports_missing_seeds() {
    let file = Scratch::new(passed(&[0]) + &line(&record(1, Some("<b>\"a\" & \x1b\u{ffff}"))));

    let xml = file.read().unwrap().to_junit();

    assert!(xml.contains(r#"tests="3" failures="1" errors="1" time="3.000""#), "{xml}");
    assert!(xml.contains(r#""NoPanic: &lt;b&gt;&quot;a&quot; &amp; \u001b\uffff""#), "{xml}");
    assert!(xml.contains("reproduce: cargo sim replay --seed 1</failure>"), "{xml}");
}

#[test]
fn interrupted_sweep_reports_the_verdict_so_far() {
    let file = Scratch::new(passed(&[0, 1]));
    let sweep = file.sweep(1_000);

    let report = sweep.run(&|| true).unwrap();
    let text = sweep.summary(&report, true);

    let verdict = "\n2 seeds passed (seeds 0 to 1); interrupted with 998 remaining\n";
    assert!(text.starts_with(verdict), "{text}");
}

#[test]
fn a_seed_that_panics_counts_as_run_and_as_failed() {
    let sweep = Sweep::new(7, Some(1), 1, subject());

    let text = sweep.summary(&sweep.run(&|| false).unwrap(), false);

    assert!(text.starts_with("\n1 of 1 seeds FAILED (seeds 7 to 7)\n"), "{text}");
    assert!(text.ends_with("Replay one: cargo sim replay --seed 7\n"), "{text}");
}

#[test]
fn progress_estimates_the_remaining_time() {
    let mut progress = Progress::new(Some(2_000), None);
    progress.finished_seeds = 500;

    let line = progress.describe(&Report::default(), Duration::from_secs(30));

    assert_eq!(line, "500 of 2000 seeds, 0 failed, 0 % coverage, 1 min 30 s left");
}
