//! Runs the user's command against the cluster of one seed, and saves the evidence of a failure.

use crate::served::{self, ClusterSettings, Replay, Served};
use anyhow::{Context, Result};
use detcd_env::escape::shell_word;
use detcd_env::locks::Mutex;
use sim_bridge::command::{Copy, Groups};
use sim_bridge::pace::Lag;
use sim_bridge::ports::{Numbers, Ports};
use sim_bridge::setup::Kind;
use sim_bridge::tape::create_private;
use sim_check::guarantee::{Guarantee, Violation};
use sim_check::outcome::Outcome;
use sim_plan::Plan;
use sim_report::page;
use std::collections::BTreeMap;
use std::env;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

pub(crate) const OUTPUT_DIR: &str = "target/exec";
const PASSED_DIR: &str = "target/exec/passed";
/// A sweep shortens long failures, and must not cut off the paths that follow the reason.
const REASON_CHARS_MAX: usize = 180;
/// The number of seeds whose remarks are printed.
const REMARKS_MAX: usize = 5;
const TITLE_CHARS_MAX: usize = 100;
/// A page shows this much of the end of the command's output.
const OUTPUT_BYTES_MAX: u64 = 64 << 10;

pub(crate) struct CommandRun {
    words: Vec<String>,
    timeout: Duration,
    settings: ClusterSettings,
    keeps_passed: bool,
    groups: Groups,
    /// Holds the files of running seeds. It is not in `target`, which the command may clean.
    scratch_dir: PathBuf,
    remarks: Mutex<BTreeMap<u64, String>>,
    /// One entry for each seed whose lag is notable.
    lags: Mutex<Vec<Lag>>,
    /// The number of seeds that passed before the first of their random faults.
    faultless_seeds: AtomicU64,
}

impl CommandRun {
    pub(crate) fn new(
        words: Vec<String>,
        timeout: Duration,
        settings: ClusterSettings,
        keeps_passed: bool,
    ) -> Result<CommandRun> {
        fs::create_dir_all(OUTPUT_DIR).context(OUTPUT_DIR)?;
        let scratch_dir = env::temp_dir().join(format!("detcd-sim-{}", std::process::id()));
        // A killed process with the same ID may have left it.
        _ = fs::remove_dir_all(&scratch_dir);
        let created = DirBuilder::new().mode(0o700).create(&scratch_dir);
        created.with_context(|| scratch_dir.display().to_string())?;
        Ok(CommandRun {
            words,
            timeout,
            settings,
            keeps_passed,
            groups: Groups::default(),
            scratch_dir,
            remarks: Mutex::default(),
            lags: Mutex::default(),
            faultless_seeds: AtomicU64::new(0),
        })
    }

    pub(crate) fn run(&self, seed: u64, kind: Kind) -> Outcome {
        self.try_run(seed, kind).unwrap_or_else(|error| {
            let text = format!("the simulator could not run this seed: {error:#}");
            let violation = Some(Violation::new(Guarantee::Assertion, None, text));
            Outcome { violation, ..Outcome::panicked(&Plan { seed, ..Plan::default() }, "".into()) }
        })
    }

    /// Kills the copies that still run, and returns what the verdicts of the seeds do not say.
    pub(crate) fn finish(&self) -> Vec<String> {
        self.groups.kill_all();
        // After an interruption, a seed may still be creating files.
        _ = fs::remove_dir_all(&self.scratch_dir);

        let all = self.remarks.lock();
        let shown = all.iter().take(REMARKS_MAX);
        let mut remarks = Vec::from_iter(shown.map(|(seed, text)| format!("seed {seed}: {text}")));
        if all.len() > REMARKS_MAX {
            remarks.push(format!("{} more seeds have such notes", all.len() - REMARKS_MAX));
        }

        let faultless_seeds = self.faultless_seeds.load(Ordering::Relaxed);
        if faultless_seeds > 0 {
            remarks.push(format!(
                "seeds that passed without any fault: {faultless_seeds}; the command ended before \
                 one hit it, so let it run longer"
            ));
        }

        let lags = self.lags.lock();
        if let Some(worst) = lags.iter().max_by_key(|lag| lag.lost) {
            remarks.push(format!("seeds that lagged: {}; at worst, {worst}", lags.len()));
        }
        remarks
    }

    fn try_run(&self, seed: u64, kind: Kind) -> Result<Outcome> {
        let [log, tape] = ["log", "tape"].map(|kind| file(&self.scratch_dir, seed, kind));
        let ports = Ports::reserve(&kind.plan()?, self.settings.instances, Numbers::Free)?;
        let (setup, recorder) = self.settings.prepare(kind, &ports, &tape)?;

        let mut copy = Copy::new(self.command(seed, &ports, &log)?, self.timeout, &self.groups);
        let served = served::run_live(&setup, ports, recorder, &mut copy);
        drop(copy);
        let Served { mut outcome, lag, mut remarks } = served?;

        let mut paths = String::new();
        if outcome.violation.is_some() || self.keeps_passed {
            // A failure may never repeat, so a run that passes must not replace its files.
            let dir = if outcome.violation.is_some() { OUTPUT_DIR } else { PASSED_DIR };
            let [saved_log, saved_tape, page] =
                &["log", "tape", "html"].map(|kind| file(Path::new(dir), seed, kind));
            fs::create_dir_all(dir).context(dir)?;
            fs::copy(&log, saved_log).context(dir)?;
            fs::copy(&tape, saved_tape).context(dir)?;
            if let Err(error) = self.write_timeline(seed, saved_tape, saved_log, page) {
                remarks.push(format!("{error:#}"));
            }
            paths = format!("\n  output: {}\n  timeline: {}", saved_log.display(), page.display());
        }
        fs::remove_file(&log)?;
        fs::remove_file(&tape)?;

        let has_random_faults = matches!(setup.kind, Kind::Command { faults: Some(_), .. });
        if has_random_faults && outcome.totals.faults == 0 && outcome.violation.is_none() {
            self.faultless_seeds.fetch_add(1, Ordering::Relaxed);
        }
        if lag.is_notable() {
            self.lags.lock().push(lag);
        }
        if let Some(violation) = &mut outcome.violation {
            violation.text = violation.brief().text.chars().take(REASON_CHARS_MAX).collect();
            if lag.is_notable() {
                violation.text += &format!("; the simulation lagged by {:.1?}", lag.lost);
            }
            violation.text += &paths;
        } else if self.keeps_passed {
            remarks.push(format!("its files are saved{paths}"));
        }
        if !remarks.is_empty() {
            self.remarks.lock().insert(seed, remarks.join("; "));
        }
        Ok(outcome)
    }

    /// Replays the tape, and never the command, whose timing would differ.
    fn write_timeline(&self, seed: u64, tape: &Path, log: &Path, path: &Path) -> Result<()> {
        // The page of an earlier run would be mistaken for this one's.
        _ = fs::remove_file(path);
        let mut replay = Replay::run(tape)?;
        let mut record = replay.outcome.record.take().context("the replay left no timeline")?;
        let command = Vec::from_iter(self.words.iter().map(|word| shell_word(word))).join(" ");
        record.title = format!("Seed {seed}: {command}").chars().take(TITLE_CHARS_MAX).collect();

        let html = page::with_output(&record, &replay.outcome, &output_tail(log)?);
        // Like the tape, the page shows stored values.
        create_private(path)?.write_all(html.as_bytes())?;
        replay.fidelity().map(drop)
    }

    fn command(&self, seed: u64, ports: &Ports, log: &Path) -> Result<Command> {
        let log = create_private(log).with_context(|| log.display().to_string())?;
        let mut command = Command::new(&self.words[0]);
        command.args(&self.words[1..]).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);

        command.env("ETCDCTL_ENDPOINTS", ports.endpoints(0).join(","));
        command.env("DETCD_SIM_CONTROL", ports.control_url());
        command.env("DETCD_SIM_SEED", seed.to_string());
        for instance in 0..self.settings.instances {
            let endpoints = ports.endpoints(instance).join(",");
            command.env(format!("DETCD_SIM_ENDPOINTS_{instance}"), endpoints);
        }
        Ok(command)
    }
}

fn file(dir: &Path, seed: u64, extension: &str) -> PathBuf {
    dir.join(format!("seed-{seed}.{extension}"))
}

/// The end of the command's output.
fn output_tail(log: &Path) -> io::Result<String> {
    let mut file = File::open(log)?;
    let omitted = file.metadata()?.len().saturating_sub(OUTPUT_BYTES_MAX);
    file.seek(SeekFrom::Start(omitted))?;
    let mut bytes = Vec::new();
    file.take(OUTPUT_BYTES_MAX).read_to_end(&mut bytes)?;

    let text = String::from_utf8_lossy(&bytes);
    Ok(if omitted > 0 {
        format!("[the first {omitted} bytes are only in {}]\n{text}", log.display())
    } else if text.is_empty() {
        "[no output]".to_string()
    } else {
        text.into_owned()
    })
}
