//! Stops a job together with all processes that it has started.
//!
//! A job is often a shell script, whose current command survives a signal to the shell. A process
//! group of its own would solve that, but would detach the job from Ctrl-C and from the terminal.
//! Its processes are therefore found through `/proc`. Without it, only the first one is stopped.

use detcd_env::platform;
use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use std::fs;
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The time between SIGTERM and SIGKILL, as in `consul lock`.
pub(crate) const GRACE_PERIOD: Duration = Duration::from_secs(5);
const POLL_PAUSE: Duration = Duration::from_millis(20);
/// SIGKILL is repeated, because a process may fork just before it is killed.
const KILL_ROUNDS_MAX: usize = 10;

/// Sends SIGTERM to a job's processes, and SIGKILL to those that outlast `grace_period`.
///
/// The job consists of the process `root_id`, the processes whose environment has the entry
/// `marker` (`NAME=VALUE`), and their descendants. The marker finds those whose parent has exited.
pub(crate) async fn terminate(root_id: Option<u32>, marker: &[u8], grace_period: Duration) {
    // List the tree first, because a process that loses its parent leaves it. Reading every
    // environment takes longer, so it must not delay these signals.
    let root = root_id.and_then(|id| Process::read(id.try_into().ok()?));
    let mut tree = with_descendants(Vec::from_iter(root), all_processes());
    tree.iter().for_each(|process| send(process.id, Signal::TERM));

    let signaled: Vec<i32> = tree.iter().map(|process| process.id).collect();
    tree = find_job(tree, marker);
    for process in tree.iter().filter(|process| !signaled.contains(&process.id)) {
        send(process.id, Signal::TERM);
    }

    let exited = async {
        while !tree.is_empty() {
            sleep(POLL_PAUSE).await;
            if !tree.iter().any(Process::is_running) {
                // A signal handler may have started other processes.
                tree = find_job(Vec::new(), marker);
            }
        }
    };
    if timeout(grace_period, exited).await.is_ok() {
        return;
    }

    for _ in 0..KILL_ROUNDS_MAX {
        tree = find_job(tree, marker);
        if tree.is_empty() {
            return;
        }
        tree.iter().for_each(|process| send(process.id, Signal::KILL));
        sleep(POLL_PAUSE).await;
    }
}

fn send(id: i32, signal: Signal) {
    // The process may have exited, or may run as another user.
    let _sent = Pid::from_raw(id).map(|pid| kill_process(pid, signal));
}

/// The processes in `known` that still run, those that have `marker`, and their descendants.
fn find_job(mut known: Vec<Process>, marker: &[u8]) -> Vec<Process> {
    known.retain(Process::is_running);
    let mut others = all_processes();
    others.retain(|other| known.iter().all(|process| process.id != other.id));

    known.extend(others.extract_if(.., |process| process.has_variable(marker)));
    with_descendants(known, others)
}

/// This process's directory in `/proc`, if the system has one.
fn own_dir() -> Option<PathBuf> {
    platform::current().process_dir("self").ok().filter(|dir| dir.exists())
}

fn all_processes() -> Vec<Process> {
    let own_dir = own_dir().unwrap_or_default();
    let entries = own_dir.parent().into_iter().flat_map(fs::read_dir).flatten().flatten();
    let ids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    ids.filter_map(Process::read).collect()
}

/// Appends the descendants of `tree` that are among `others`, with parents before their children.
fn with_descendants(mut tree: Vec<Process>, mut others: Vec<Process>) -> Vec<Process> {
    let mut index = 0;
    while let Some(parent_id) = tree.get(index).map(|parent| parent.id) {
        tree.extend(others.extract_if(.., |process| process.parent_id == parent_id));
        index += 1;
    }
    tree
}

struct Process {
    id: i32,
    parent_id: i32,
    /// Distinguishes this process from a later one with the same ID.
    start_ticks: u64,
}

impl Process {
    /// Parses `/proc/ID/stat` (see proc_pid_stat(5)). Returns `None` if the process has exited.
    fn read(id: i32) -> Option<Process> {
        if own_dir().is_none() {
            test_kill_process(Pid::from_raw(id)?).ok()?;
            return Some(Process { id, parent_id: 0, start_ticks: 0 });
        }

        let stat = read_file(id, "stat")?;
        // The program name is in parentheses, and may contain any bytes.
        let after_name = str::from_utf8(stat.rsplit(|byte| *byte == b')').next()?).ok()?;
        let fields: Vec<&str> = after_name.split_whitespace().collect();

        let is_zombie = *fields.first()? == "Z";
        if is_zombie {
            return None;
        }
        let parent_id = fields.get(1)?.parse().ok()?;
        Some(Process { id, parent_id, start_ticks: fields.get(19)?.parse().ok()? })
    }

    fn is_running(&self) -> bool {
        Process::read(self.id).is_some_and(|now| now.start_ticks == self.start_ticks)
    }

    fn has_variable(&self, entry: &[u8]) -> bool {
        let environment = read_file(self.id, "environ").unwrap_or_default();
        environment.split(|byte| *byte == 0).any(|other| other == entry)
    }
}

fn read_file(id: i32, name: &str) -> Option<Vec<u8>> {
    fs::read(platform::current().process_dir(&id.to_string()).ok()?.join(name)).ok()
}
