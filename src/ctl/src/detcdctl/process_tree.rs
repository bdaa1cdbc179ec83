//! Stops a child process together with its descendants.
//!
//! A job is often a shell script, whose current command survives a signal to the shell. A process
//! group of its own would solve that, but would detach the job from Ctrl-C and from the terminal.
//! Descendants are therefore found through `/proc`. Without it, only the child is stopped.

use detcd_env::platform;
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::time::Duration;
use tokio::process::Child;
use tokio::time::{sleep, timeout};

/// The time between SIGTERM and SIGKILL, as in `consul lock`.
const GRACE_PERIOD: Duration = Duration::from_secs(5);
const POLL_PAUSE: Duration = Duration::from_millis(20);

/// Sends SIGTERM to `child` and its descendants, and SIGKILL to those that outlast the grace
/// period.
pub(crate) async fn terminate(child: &mut Child) {
    let Some(root) = child.id().and_then(|id| i32::try_from(id).ok()) else { return };

    // List the tree first, because a process that loses its parent leaves it.
    let tree = with_descendants(Vec::from_iter(Process::read(root)));
    send(root, Signal::TERM);
    for process in tree.iter().filter(|process| process.id != root) {
        send(process.id, Signal::TERM);
    }

    let exited = async {
        drop(child.wait().await);
        while tree.iter().any(Process::is_running) {
            sleep(POLL_PAUSE).await;
        }
    };
    if timeout(GRACE_PERIOD, exited).await.is_err() {
        for process in with_descendants(tree.into_iter().filter(Process::is_running).collect()) {
            send(process.id, Signal::KILL);
        }
        drop(child.start_kill());
    }
}

fn send(id: i32, signal: Signal) {
    // The process may have exited, or may run as another user.
    let _sent = Pid::from_raw(id).map(|pid| kill_process(pid, signal));
}

/// Appends all descendants of the processes in `tree`, with parents before their children.
fn with_descendants(mut tree: Vec<Process>) -> Vec<Process> {
    let own_dir = platform::current().process_dir("self").unwrap_or_default();
    let entries = own_dir.parent().into_iter().flat_map(fs::read_dir).flatten().flatten();
    let ids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let mut others: Vec<Process> = ids.filter_map(Process::read).collect();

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
        let dir = platform::current().process_dir(&id.to_string()).ok()?;
        let stat = fs::read(dir.join("stat")).ok()?;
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
}
