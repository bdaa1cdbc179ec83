//! The user's command in `exec`. Each copy runs in its own process group.

use crate::live::User;
use crate::message::Input;
use crate::processes::{self, Family, MARK_VARIABLE};
use detcd_env::locks::Mutex;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The process groups of all running copies.
pub struct Groups {
    /// `None` once they have been killed, so that no further copy starts.
    running: Mutex<Option<Vec<Family>>>,
}

impl Default for Groups {
    fn default() -> Groups {
        Groups { running: Mutex::new(Some(Vec::new())) }
    }
}

impl Groups {
    /// Kills all copies. They are not in the terminal's process group, so Ctrl-C misses them.
    pub fn kill_all(&self) {
        self.running.lock().take().unwrap_or_default().iter().for_each(Family::kill);
    }

    fn spawn(&self, command: &mut Command) -> io::Result<(Child, Family)> {
        static COPIES: AtomicU64 = AtomicU64::new(0);
        let mark = format!("{}-{}", std::process::id(), COPIES.fetch_add(1, Ordering::Relaxed));

        let mut running = self.running.lock();
        let running = running.as_mut().ok_or(io::ErrorKind::Interrupted)?;
        let child = command.env(MARK_VARIABLE, &mark).process_group(0).spawn()?;
        let family = Family { group: Pid::from_child(&child), mark };
        running.push(family.clone());
        Ok((child, family))
    }

    fn kill(&self, family: &Family) {
        if let Some(running) = &mut *self.running.lock() {
            running.retain(|other| other != family);
            family.kill();
        }
    }
}

/// One copy of the command. It starts when the cluster is ready, and dropping it kills it.
pub struct Copy<'a> {
    command: Command,
    timeout: Duration,
    groups: &'a Groups,
    state: State,
    /// The active pauses, each with its instance and the processes that it has stopped.
    pauses: Vec<(u8, Vec<Pid>)>,
}

enum State {
    Waiting,
    Running { child: Child, family: Family, since: Instant },
    NotStarted(io::Error),
}

impl<'a> Copy<'a> {
    pub fn new(command: Command, timeout: Duration, groups: &'a Groups) -> Copy<'a> {
        Copy { command, timeout, groups, state: State::Waiting, pauses: Vec::new() }
    }

    fn family(&self) -> Option<&Family> {
        match &self.state {
            State::Running { family, .. } => Some(family),
            State::Waiting | State::NotStarted(_) => None,
        }
    }
}

// Sending a signal fails only if the process has exited, which `end` reports.
impl User for Copy<'_> {
    fn ready(&mut self) {
        self.state = match self.groups.spawn(&mut self.command) {
            Ok((child, family)) => State::Running { child, family, since: Instant::now() },
            Err(error) => State::NotStarted(error),
        };
    }

    fn pause(&mut self, instance: u8, ports: &[u16]) {
        let Some(family) = self.family() else { return };
        let pids = processes::connected_to(family, ports);
        if pids.is_empty() {
            _ = kill_process_group(family.group, Signal::STOP);
        }
        for pid in &pids {
            _ = kill_process(*pid, Signal::STOP);
        }
        self.pauses.push((instance, pids));
    }

    fn resume(&mut self, instance: u8) {
        let Some(&Family { group, .. }) = self.family() else { return };
        let Some(at) = self.pauses.iter().position(|(own, _)| *own == instance) else { return };
        let (_, pids) = self.pauses.remove(at);

        if pids.is_empty() && self.pauses.is_empty() {
            _ = kill_process_group(group, Signal::CONT);
        }
        for pid in pids {
            if self.pauses.iter().all(|(_, stopped)| !stopped.contains(&pid)) {
                _ = kill_process(pid, Signal::CONT);
            }
        }
    }

    fn end(&mut self) -> Option<Input> {
        let failure = match &mut self.state {
            State::Waiting => return None,
            State::NotStarted(error) => format!("the command could not be started: {error}"),
            State::Running { child, since, .. } => match child.try_wait() {
                Ok(Some(status)) if status.success() => return Some(Input::End(None)),
                Ok(Some(status)) => format!("the command failed ({status})"),
                Ok(None) if since.elapsed() < self.timeout => return None,
                Ok(None) => format!("the command timed out after {} s", self.timeout.as_secs()),
                Err(error) => format!("cannot wait for the command: {error}"),
            },
        };
        Some(Input::End(Some(failure)))
    }
}

impl Drop for Copy<'_> {
    fn drop(&mut self) {
        if let State::Running { child, family, .. } = &mut self.state {
            self.groups.kill(family);
            _ = child.wait();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Stdio;

    fn shell(script: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", script]).stdin(Stdio::null());
        command
    }

    fn wait(copy: &mut Copy) -> Input {
        loop {
            match copy.end() {
                Some(end) => return end,
                None => std::thread::sleep(Duration::from_millis(1)),
            }
        }
    }

    #[test]
    fn timeout_kills_the_whole_group() {
        let (reader, writer) = io::pipe().unwrap();
        let mut command = shell("(sleep 20; echo survived) & wait");
        command.stdout(writer);
        let groups = Groups::default();
        let mut copy = Copy::new(command, Duration::from_millis(100), &groups);

        copy.ready();
        assert!(matches!(wait(&mut copy), Input::End(Some(text)) if text.contains("timed out")));
        drop(copy);

        assert_eq!(io::read_to_string(reader).unwrap(), "");
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn timeout_kills_children_in_other_groups() {
        let (reader, writer) = io::pipe().unwrap();
        let mut command = shell("setsid sh -c 'sleep 20; echo survived' & wait");
        command.stdout(writer);
        let groups = Groups::default();
        let mut copy = Copy::new(command, Duration::from_millis(300), &groups);

        copy.ready();
        wait(&mut copy);
        drop(copy);

        assert_eq!(io::read_to_string(reader).unwrap(), "");
    }

    #[test]
    fn command_stays_stopped_until_its_last_pause_ends() {
        let groups = Groups::default();
        let mut copy = Copy::new(shell("exec sleep 0.5"), Duration::from_secs(30), &groups);
        copy.ready();
        copy.pause(0, &[]);
        copy.pause(1, &[]);

        copy.resume(0);
        std::thread::sleep(Duration::from_millis(800));
        assert_eq!(copy.end(), None);

        copy.resume(1);
        assert_eq!(wait(&mut copy), Input::End(None));
    }
}
