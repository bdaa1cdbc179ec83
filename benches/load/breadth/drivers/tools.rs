//! Runs a server's command-line tools. Only the tool's own CPU time and memory are measured.
//!
//! | placeholder in the arguments | meaning |
//! |---|---|
//! | `{key}`, `{value}` | a loaded key, which differs from run to run, and a value for it |
//! | `{all}`, `{tenth}` | the prefix of all loaded keys, and of a tenth of them |
//! | `{recent}`, `{next}` | where the last tenth of the load's updates begins; the next revision |
//! | `{backup}` | a backup of the store |
//! | `{new}` | a path that does not exist |
//! | ` < ` | separates the arguments from the standard input |

use super::key_counter::KeyCounter;
use super::session::{Interface, LIVE_UPDATES, Session, expect};
use crate::breadth::meter::{Cost, Meter};
use crate::breadth::store::{PODS, Store, concurrently};
use crate::client::{objects, text};
use anyhow::{Context, Result, ensure};
use futures::future::try_join;
use harness::{Run, usage};
use std::cell::Cell;
use std::fs;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, Command};

/// `{key}` is in one of the last hundred namespaces, which no other cell deletes.
const KEY_NAMESPACES: std::ops::Range<u64> = 900..1000;
const WRITE_RUNS: u64 = 10;
/// Time for a tool to create its watcher, so that it receives each update separately.
const WATCH_STARTUP: Duration = Duration::from_millis(100);
const MEMORY_SAMPLE_PERIOD: Duration = Duration::from_millis(1);
/// How much of the output is kept to search for `Output::Text`.
const HEAD_BYTES: usize = 4096;

/// What a command must produce.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::breadth) enum Output {
    OneKey,
    /// The previous value of a key that the command changes.
    ChangedKey,
    TenthOfKeys,
    AllKeys,
    /// The events from `{recent}`, after which the tool is killed.
    RecentEvents,
    /// The events from `{next}` while the cell sends updates, after which the tool is killed.
    LiveEvents,
    /// Output that contains this string.
    Text(&'static str),
    /// A file or directory at `{new}` that is large enough for the store's data.
    Files,
}

struct Tool<'a> {
    arguments: &'static str,
    output: Output,
    interface: Interface,
    store: &'a Store<'a>,
    next_revision: i64,
    peak_rss_mib: Cell<f64>,
}

pub(super) async fn measure(
    arguments: &'static str,
    output: Output,
    session: &Session,
    store: &Store<'_>,
    meter: &Meter,
) -> Result<Cost> {
    let tool = Tool {
        arguments,
        output,
        interface: session.interface,
        store,
        next_revision: session.revision().await? + 1,
        peak_rss_mib: Cell::new(0.0),
    };
    if arguments.contains("{backup}") && !tool.path("backup").exists() {
        let mut save = std::process::Command::new(tool.binary("ctl"));
        save.args(["--endpoints", &store.url, "snapshot", "save"]).arg(tool.path("backup"));
        save.try_run_ok()?;
    }

    let cost = match output {
        Output::ChangedKey => {
            meter.once(concurrently(WRITE_RUNS, 1, async |run| tool.run(run).await)).await?
        }
        Output::LiveEvents => {
            let updates = async {
                tokio::time::sleep(WATCH_STARTUP).await;
                session.update(LIVE_UPDATES, 1).await
            };
            meter.once(async { Ok(try_join(updates, tool.run(0)).await?.0) }).await?
        }
        _ => meter.repeat(async |run| tool.run(run).await.map(|()| 1)).await?,
    };
    Ok(Cost { peak_rss_mib: tool.peak_rss_mib.get(), ..cost })
}

impl Tool<'_> {
    async fn run(&self, run: u64) -> Result<()> {
        let shape = self.store.shape;
        let (keys, is_endless) = match self.output {
            Output::OneKey | Output::ChangedKey => (1, false),
            Output::TenthOfKeys => (shape.keys / 10, false),
            Output::AllKeys => (shape.keys, false),
            Output::RecentEvents => (self.store.recent_updates().1, true),
            Output::LiveEvents => (LIVE_UPDATES, true),
            Output::Text(_) | Output::Files => (0, false),
        };

        let mut child = self.spawn(run).await?;
        let stop_at = if is_endless { keys } else { u64::MAX };
        let (count, head) = self.read(&mut child, stop_at).await?;
        if count >= stop_at {
            child.kill().await?;
        } else {
            let outcome = child.wait_with_output().await?;
            ensure!(outcome.status.success(), "{}", harness::Output::from(outcome));
        }
        expect("keys", count, keys)?;

        match self.output {
            Output::Text(text) => {
                let is_found = memchr::memmem::find(&head, text.as_bytes()).is_some();
                ensure!(is_found, "the output lacks {text:?}: {}", head.escape_ascii());
                Ok(())
            }
            Output::Files => self.check_and_remove_files(),
            _ => Ok(()),
        }
    }

    async fn spawn(&self, run: u64) -> Result<Child> {
        let mut command = match self.interface {
            Interface::Ctl(format) => {
                let mut command = Command::new(self.binary("ctl"));
                command.args([
                    "--endpoints",
                    &self.store.url,
                    "--command-timeout=60s",
                    "-w",
                    format,
                ]);
                command
            }
            _ => Command::new(self.binary("utl")),
        };

        let (arguments, input) = self.arguments.split_once(" < ").unwrap_or((self.arguments, ""));
        for argument in arguments.split(' ') {
            command.arg(self.expand(argument, run)?);
        }
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let spawned = command.kill_on_drop(true).spawn();
        let mut child = spawned.with_context(|| format!("cannot run {command:?}"))?;

        let mut stdin = child.stdin.take().context("the tool has no stdin")?;
        stdin.write_all(self.expand(input, run)?.as_bytes()).await?;
        Ok(child)
    }

    /// Reads until the output ends or has `stop_at` keys. Returns their count and the beginning of
    /// the output.
    async fn read(&self, child: &mut Child, stop_at: u64) -> Result<(u64, Vec<u8>)> {
        let pid = [child.id().context("the tool has no process")?];
        let stdout = child.stdout.as_mut().context("the tool has no stdout")?;
        let mut counter = KeyCounter::new(self.interface == Interface::Ctl("json"));
        let mut head = Vec::new();
        let mut buffer = vec![0; 1 << 16];

        // The peak that `wait4` reports would include this process's memory from before `exec`.
        let sample = || self.peak_rss_mib.update(|peak| peak.max(usage::peak_rss_mib(&pid)));
        let mut period = tokio::time::interval(MEMORY_SAMPLE_PERIOD);
        period.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        while counter.count < stop_at {
            tokio::select! {
                biased;
                _ = period.tick() => sample(),
                size = stdout.read(&mut buffer) => {
                    let chunk = &buffer[..size?];
                    if chunk.is_empty() {
                        break;
                    }
                    counter.add(chunk);
                    head.extend(chunk.iter().take(HEAD_BYTES - head.len()));
                }
            }
        }
        Ok((counter.count, head))
    }

    fn expand(&self, template: &str, run: u64) -> Result<String> {
        let number = KEY_NAMESPACES.start + run % (KEY_NAMESPACES.end - KEY_NAMESPACES.start);
        Ok(template
            .replace("{key}", str::from_utf8(&objects::key(number))?)
            .replace("{value}", str::from_utf8(&text(run, self.store.shape.value_bytes()))?)
            .replace("{all}", PODS)
            .replace("{tenth}", &format!("{PODS}namespace-00"))
            .replace("{recent}", &self.store.recent_updates().0.to_string())
            .replace("{next}", &self.next_revision.to_string())
            .replace("{backup}", &self.path("backup").display().to_string())
            .replace("{new}", &self.path("new").display().to_string()))
    }

    fn check_and_remove_files(&self) -> Result<()> {
        let path = self.path("new");
        let size_bytes = if path.is_dir() {
            let size_bytes = usage::disk_bytes(&path);
            fs::remove_dir_all(&path)?;
            size_bytes
        } else {
            let size_bytes = fs::metadata(&path)?.len();
            fs::remove_file(&path)?;
            size_bytes
        };

        // detcd compresses its data files.
        ensure!(size_bytes > self.store.shape.data_bytes() / 10, "only {size_bytes} bytes written");
        Ok(())
    }

    /// The tool whose name is the server's, followed by `suffix`.
    fn binary(&self, suffix: &str) -> PathBuf {
        let program = self.store.program;
        program.binary.with_file_name(format!("{}{suffix}", program.name))
    }

    /// A path in the cluster's scratch directory, which is removed with the cluster.
    fn path(&self, name: &str) -> PathBuf {
        self.store.members.cluster.members[0].dir.with_file_name(name)
    }
}
