//! Runs cluster members as real processes on loopback and kills them by PID.
//!
//! The binary may be detcd or etcd: both are started with the same flags.

use crate::command::wait_for_exit;
use crate::connection_threads::ConnectionThreads;
use crate::forwarder::Forwarder;
use crate::{Run, Wait, free_ports, retry_async, scratch_dir};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

/// The log message that signals readiness.
const READY: &str = "ready to serve client requests";
/// The timeout for a member to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long to wait for a member to write its queued log lines, before the log is read.
const LOG_MAX: Duration = Duration::from_secs(1);

/// One member: its name, addresses and directory, and its process while it runs.
pub struct Member {
    /// The value of `--name`.
    pub name: String,
    /// The data directory.
    pub dir: PathBuf,
    /// The advertised client URL.
    pub client_url: String,
    /// The advertised peer URL.
    pub peer_url: String,
    /// A wrapper command, prepended to the command line to run the binary in another environment.
    pub launcher: Vec<String>,
    /// The `--initial-cluster` value used to join an existing cluster. `None` for an initial
    /// member.
    joins: Option<String>,
    child: Option<Child>,
}

impl Member {
    /// Allocates two free ports and a directory under `cluster_dir` for member `index`.
    fn new(index: usize, cluster_dir: &Path) -> io::Result<Member> {
        let name = format!("m{index}");
        let ports = free_ports(2)?;
        Ok(Member {
            dir: cluster_dir.join(&name),
            name,
            client_url: format!("http://127.0.0.1:{}", ports[0]),
            peer_url: format!("http://127.0.0.1:{}", ports[1]),
            launcher: Vec::new(),
            joins: None,
            child: None,
        })
    }

    /// Switches both URLs to `https`.
    pub fn use_tls(&mut self) {
        self.client_url = self.client_url.replace("http:", "https:");
        self.peer_url = self.peer_url.replace("http:", "https:");
    }
}

/// A cluster of member processes with its own scratch directory.
///
/// Dropping it kills the processes and removes the directory.
pub struct Cluster {
    /// The members, in the order they were added.
    pub members: Vec<Member>,
    binary: PathBuf,
    dir: PathBuf,
    /// Extra flags appended to every member's command line.
    extra: Vec<String>,
    /// One for each initial member after `start_with_latency`. Otherwise empty.
    delayed_ports: Vec<DelayedPort>,
    connection_threads: Option<ConnectionThreads>,
}

/// A peer port that the other members reach through a forwarder.
struct DelayedPort {
    /// Listens at the member's advertised peer URL until it is dropped.
    forwarder: Forwarder,
    /// Where the member itself listens.
    listen_url: String,
}

impl Cluster {
    /// Starts `count` members with fresh data and waits until all are ready.
    ///
    /// # Errors
    /// Fails if `prepare` fails, or if a member cannot be spawned or does not become ready.
    pub fn start(binary: &Path, count: usize, extra: &[&str]) -> io::Result<Cluster> {
        Cluster::prepare(binary, count, extra)?.start_all()
    }

    /// Like `start`, but adds a round-trip delay between members.
    ///
    /// # Errors
    /// Fails like `start`, or if a forwarder cannot be started.
    pub fn start_with_latency(
        binary: &Path,
        count: usize,
        extra: &[&str],
        round_trip: Duration,
    ) -> io::Result<Cluster> {
        let mut cluster = Cluster::prepare(binary, count, extra)?;
        for member in &mut cluster.members {
            let forwarder = Forwarder::start(&member.peer_url, round_trip)?;
            let listen_url = std::mem::replace(&mut member.peer_url, forwarder.url.clone());
            cluster.delayed_ports.push(DelayedPort { forwarder, listen_url });
        }
        cluster.start_all()
    }

    /// Blocks or unblocks a member's peer port. Requires a cluster created by `start_with_latency`.
    pub fn set_peer_port_blocked(&self, index: usize, is_blocked: bool) {
        self.delayed_ports[index].forwarder.set_blocked(is_blocked);
    }

    /// Spawns all members before it waits for any, because none is ready without a quorum.
    ///
    /// # Errors
    /// Fails if a member cannot be spawned or does not become ready.
    pub fn start_all(mut self) -> io::Result<Cluster> {
        for index in 0..self.members.len() {
            self.spawn(index)?;
        }
        for index in 0..self.members.len() {
            self.wait_ready(index, READY_TIMEOUT)?;
        }
        Ok(self)
    }

    /// Allocates names, ports and directories without starting any member.
    ///
    /// # Errors
    /// Fails if the scratch directory cannot be created or too few ports are free.
    pub fn prepare(binary: &Path, count: usize, extra: &[&str]) -> io::Result<Cluster> {
        let mut cluster = Cluster {
            members: Vec::new(),
            binary: binary.to_path_buf(),
            dir: scratch_dir("cluster")?,
            extra: extra.iter().map(ToString::to_string).collect(),
            delayed_ports: Vec::new(),
            connection_threads: ConnectionThreads::for_this_test(),
        };
        for _ in 0..count {
            cluster.add()?;
        }
        Ok(cluster)
    }

    /// Starts a cluster with the names and addresses of another one, which must be stopped.
    ///
    /// IDs are derived from names and addresses, so both clusters have the same IDs.
    ///
    /// # Errors
    /// Same as `start`.
    pub fn start_with_addresses(binary: &Path, other: &[(String, String)]) -> io::Result<Cluster> {
        let mut cluster = Cluster::prepare(binary, other.len(), &[])?;
        for (member, (client_url, peer_url)) in cluster.members.iter_mut().zip(other) {
            member.client_url.clone_from(client_url);
            member.peer_url.clone_from(peer_url);
        }
        cluster.start_all()
    }

    /// Prepares one more member, but does not start it. Returns its index.
    ///
    /// # Errors
    /// Fails if too few ports are free.
    pub fn add(&mut self) -> io::Result<usize> {
        let index = self.members.len();
        self.members.push(Member::new(index, &self.dir)?);
        Ok(index)
    }

    /// Starts a member that joins the cluster of `others`, and waits until it is ready.
    ///
    /// # Errors
    /// Fails if the member cannot be spawned or does not become ready.
    pub fn join(&mut self, index: usize, others: &[usize]) -> io::Result<()> {
        self.spawn_joining(index, others)?;
        self.wait_ready(index, READY_TIMEOUT)
    }

    /// Starts a member that joins the cluster of `others`.
    ///
    /// # Errors
    /// Same as `spawn`.
    pub fn spawn_joining(&mut self, index: usize, others: &[usize]) -> io::Result<()> {
        let all = others.iter().chain([&index]).map(|other| &self.members[*other]);
        self.members[index].joins = Some(initial_cluster(all));
        self.spawn(index)
    }

    /// Deletes a stopped member's data directory.
    ///
    /// # Errors
    /// Fails if the directory cannot be removed.
    pub fn wipe(&self, index: usize) -> io::Result<()> {
        assert!(!self.is_running(index), "member {index} is still running");
        fs::remove_dir_all(&self.members[index].dir)
    }

    /// The client URL and the peer URL of each member.
    pub fn addresses(&self) -> Vec<(String, String)> {
        self.members
            .iter()
            .map(|member| (member.client_url.clone(), member.peer_url.clone()))
            .collect()
    }

    /// The client URL of each member.
    pub fn endpoints(&self) -> Vec<String> {
        self.members.iter().map(|member| member.client_url.clone()).collect()
    }

    /// The process ids of the running members.
    pub fn pids(&self) -> Vec<u32> {
        self.members.iter().filter_map(|member| member.child.as_ref().map(Child::id)).collect()
    }

    /// The flags of one member, the same for detcd and etcd.
    pub fn flags(&self, index: usize) -> Vec<String> {
        let member = &self.members[index];
        let state = if member.joins.is_some() { "existing" } else { "new" };
        let peers = match &member.joins {
            Some(peers) => peers.clone(),
            None => initial_cluster(self.members.iter().filter(|other| other.joins.is_none())),
        };
        let listen_peer_url = match self.delayed_ports.get(index) {
            Some(port) => &port.listen_url,
            None => &member.peer_url,
        };

        let mut flags = vec![
            format!("--name={}", member.name),
            format!("--data-dir={}", member.dir.display()),
            format!("--listen-client-urls={}", member.client_url),
            format!("--advertise-client-urls={}", member.client_url),
            format!("--listen-peer-urls={listen_peer_url}"),
            format!("--initial-advertise-peer-urls={}", member.peer_url),
            format!("--initial-cluster={peers}"),
            "--initial-cluster-token=test".to_string(),
            format!("--initial-cluster-state={state}"),
        ];
        flags.extend(self.extra.iter().cloned());
        flags
    }

    /// Adds a flag to all future starts. Running members are unaffected.
    pub fn add_flag(&mut self, flag: String) {
        self.extra.push(flag);
    }

    /// Sets the binary for future starts. Running members are unaffected.
    pub fn set_binary(&mut self, binary: &Path) {
        self.binary = binary.to_path_buf();
    }

    /// Starts a member with its existing data directory and a new log file.
    ///
    /// # Errors
    /// Fails if the log file cannot be created or the process cannot be spawned.
    pub fn spawn(&mut self, index: usize) -> io::Result<()> {
        self.spawn_with(index, &[])
    }

    /// Like `spawn`, with extra flags for this start only.
    ///
    /// # Errors
    /// Same as `spawn`.
    pub fn spawn_with(&mut self, index: usize, more: &[&str]) -> io::Result<()> {
        assert!(self.members[index].child.is_none(), "member {index} is already running");
        let log = File::create(self.log_path(index))?;

        let launcher = self.members[index].launcher.iter().map(OsStr::new);
        let mut words = launcher.chain([self.binary.as_os_str()]);
        let mut command = Command::new(words.next().unwrap());
        if let Some(threads) = &self.connection_threads {
            threads.configure(&mut command, index);
        }

        let child = command
            .args(words)
            .args(self.flags(index))
            .args(more)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()?;
        self.members[index].child = Some(child);
        Ok(())
    }

    /// Waits until the member is ready to serve clients.
    ///
    /// # Errors
    /// Fails with the tail of the log if the member exits or `limit` elapses first. Also fails if
    /// the log or the process status cannot be read.
    pub fn wait_ready(&mut self, index: usize, limit: Duration) -> io::Result<()> {
        let begin = Instant::now();
        loop {
            if self.log(index)?.contains(READY) {
                return Ok(());
            }

            let child = self.members[index].child.as_mut().expect("member should be running");
            let exited = child.try_wait()?;
            if exited.is_some() || begin.elapsed() > limit {
                let tail = last_lines(&self.log(index)?, 20);
                let reason = format!("member {index} is not ready ({exited:?}):\n{tail}");
                return Err(io::Error::other(reason));
            }
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// Waits until the member's log contains `text`.
    ///
    /// # Panics
    /// Panics on timeout, printing the log.
    pub async fn wait_for_log(&self, index: usize, text: &str, wait: impl Into<Wait>) {
        let outcome = retry_async(wait, async || {
            let log = self.log(index).expect("member log should exist");
            if log.contains(text) { Ok(()) } else { Err(log) }
        })
        .await;
        if let Err(log) = outcome {
            panic!("no {text:?} in the log of member {index}:\n{log}");
        }
    }

    /// Waits for the member to exit. Returns `None` if it is still running after `limit`.
    ///
    /// # Errors
    /// Fails if the process status cannot be read.
    pub fn wait_exit(&mut self, index: usize, limit: Duration) -> io::Result<Option<ExitStatus>> {
        let child = self.members[index].child.as_mut().expect("member should be running");
        let status = wait_for_exit(child, limit)?;
        if status.is_some() {
            self.members[index].child = None;
        }
        Ok(status)
    }

    /// Returns the index of a member that has exited on its own, if any.
    ///
    /// # Errors
    /// Fails if a process status cannot be read.
    pub fn find_exited(&mut self) -> io::Result<Option<usize>> {
        for (index, member) in self.members.iter_mut().enumerate() {
            if let Some(child) = &mut member.child
                && child.try_wait()?.is_some()
            {
                member.child = None;
                return Ok(Some(index));
            }
        }
        Ok(None)
    }

    /// Kills a member with SIGKILL, keeping its data.
    ///
    /// # Errors
    /// Fails if the process cannot be killed or reaped.
    pub fn kill(&mut self, index: usize) -> io::Result<()> {
        if let Some(mut child) = self.members[index].child.take() {
            child.kill()?;
            child.wait()?;
        }
        Ok(())
    }

    /// Sends SIGTERM to a member without waiting for it to exit.
    ///
    /// # Errors
    /// Same as `signal`.
    pub fn terminate(&self, index: usize) -> io::Result<()> {
        self.signal(index, "-TERM")
    }

    /// Suspends a member with SIGSTOP. As with a dead machine, requests hang instead of failing.
    ///
    /// # Errors
    /// Same as `signal`.
    pub fn freeze(&self, index: usize) -> io::Result<()> {
        self.signal(index, "-STOP")
    }

    /// Sends a signal, such as `-HUP`, to one member.
    ///
    /// # Errors
    /// Fails if `kill` cannot be run or reports an error.
    pub fn signal(&self, index: usize, signal: &str) -> io::Result<()> {
        let child = self.members[index].child.as_ref().expect("member should be running");
        Command::new("kill").args([signal, &child.id().to_string()]).try_run_ok()?;
        Ok(())
    }

    /// Whether the member has a process.
    pub fn is_running(&self, index: usize) -> bool {
        self.members[index].child.is_some()
    }

    /// Returns the member's output since its last start, after waiting for queued log lines.
    ///
    /// # Errors
    /// Fails if the log file cannot be read.
    pub fn log(&self, index: usize) -> io::Result<String> {
        if let Some(child) = &self.members[index].child {
            wait_for_log_writer(child.id());
        }
        let bytes = fs::read(self.log_path(index))?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    fn log_path(&self, index: usize) -> PathBuf {
        self.dir.join(format!("{}.log", self.members[index].name))
    }
}

/// The value of `--initial-cluster` for these members: `m0=URL,m1=URL`.
fn initial_cluster<'a>(members: impl Iterator<Item = &'a Member>) -> String {
    let entries: Vec<String> =
        members.map(|member| format!("{}={}", member.name, member.peer_url)).collect();
    entries.join(",")
}

fn last_lines(text: &str, count: usize) -> String {
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(count)..].join("\n")
}

/// Waits up to `LOG_MAX` for the log writer to become idle. detcd logs asynchronously, so a
/// response can arrive before the corresponding line is in the file.
fn wait_for_log_writer(pid: u32) {
    let deadline = Instant::now() + LOG_MAX;
    while is_logging(pid) && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Whether a log writer thread (named `lines`) is running (R) or waiting for the disk (D).
fn is_logging(pid: u32) -> bool {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let mut states = threads.flat_map(|thread| fs::read_to_string(thread.path().join("stat")));
    states.any(|state| state.contains("(lines) R") || state.contains("(lines) D"))
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for member in &mut self.members {
            if let Some(mut child) = member.child.take() {
                // Both calls are no-ops if the process has already exited.
                drop(child.kill());
                drop(child.wait());
            }
        }
        if std::env::var_os("DETCD_TEST_KEEP").is_none() {
            drop(fs::remove_dir_all(&self.dir));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_to_send_a_signal_is_reported() {
        let mut cluster = Cluster::prepare(Path::new("true"), 1, &[]).unwrap();
        cluster.spawn(0).unwrap();

        assert!(cluster.signal(0, "-NOSUCHSIGNAL").is_err());
    }
}
