//! Finds and signals the processes of a command, through Linux's `/proc`.

use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

/// The variable that all descendants of a command inherit.
pub(crate) const MARK_VARIABLE: &str = "DETCD_SIM_COPY";

/// The processes of one command: those in its group, and those that carry its mark. A wrapper such
/// as `timeout` or `setsid` moves its child to another group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Family {
    pub(crate) group: Pid,
    /// The value of `MARK_VARIABLE`.
    pub(crate) mark: String,
}

impl Family {
    /// Empty on a system without `/proc`.
    fn members(&self) -> Vec<Pid> {
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        let pids =
            entries.filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?));
        pids.filter(|pid| group_of(*pid) == Some(self.group) || self.has_mark(*pid)).collect()
    }

    fn has_mark(&self, pid: Pid) -> bool {
        let variable = format!("{MARK_VARIABLE}={}", self.mark);
        let environment = fs::read(format!("/proc/{}/environ", pid.as_raw_nonzero()));
        environment
            .is_ok_and(|all| all.split(|byte| *byte == 0).any(|it| it == variable.as_bytes()))
    }

    /// Sending a signal fails only if the process has exited.
    pub(crate) fn kill(&self) {
        _ = kill_process_group(self.group, Signal::KILL);
        for pid in self.members() {
            _ = kill_process(pid, Signal::KILL);
        }
    }
}

/// The processes of `family` that are connected to one of the local `ports`, or all of them if none
/// is. Empty on a system without `/proc`.
pub(crate) fn connected_to(family: &Family, ports: &[u16]) -> Vec<Pid> {
    let members = family.members();

    // Java connects to IPv4 addresses with IPv6 sockets.
    let mut sockets = BTreeSet::new();
    for table in ["/proc/net/tcp", "/proc/net/tcp6"] {
        let table = fs::read_to_string(table).unwrap_or_default();
        sockets.extend(table.lines().filter_map(|row| socket_to(row, ports)));
    }

    let connected = Vec::from_iter(members.iter().copied().filter(|pid| has_any(*pid, &sockets)));
    if connected.is_empty() { members } else { connected }
}

/// rustix's `getpgid` cannot be used, because it assumes that no process is in the group 0.
fn group_of(pid: Pid) -> Option<Pid> {
    let stat = fs::read(format!("/proc/{}/stat", pid.as_raw_nonzero())).ok()?;
    // The program's name, in parentheses, is followed by the state, the parent and the group.
    let fields = str::from_utf8(stat.rsplit(|byte| *byte == b')').next()?).ok()?;
    Pid::from_raw(fields.split_whitespace().nth(2)?.parse::<i32>().ok()?.max(0))
}

/// If a row of `/proc/net/tcp` is a connection to one of `ports`, the target of its descriptors.
fn socket_to(row: &str, ports: &[u16]) -> Option<PathBuf> {
    let columns = Vec::from_iter(row.split_whitespace());
    let (_, remote_port) = columns.get(2)?.split_once(':')?;
    if !ports.contains(&u16::from_str_radix(remote_port, 16).ok()?) {
        return None;
    }
    Some(format!("socket:[{}]", columns.get(9)?).into())
}

fn has_any(pid: Pid, sockets: &BTreeSet<PathBuf>) -> bool {
    let descriptors = fs::read_dir(format!("/proc/{}/fd", pid.as_raw_nonzero()));
    let mut descriptors = descriptors.into_iter().flatten().flatten();
    descriptors.any(|entry| fs::read_link(entry.path()).is_ok_and(|file| sockets.contains(&file)))
}
