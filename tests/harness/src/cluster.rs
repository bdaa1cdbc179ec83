//! Starts members of a cluster as real processes on loopback, and ends each of them by its id.
//!
//! The binary may be detcd or etcd: both are started with the same flags.

use crate::command::wait_for_exit;
use crate::connection_threads::ConnectionThreads;
use crate::forwarder::Forwarder;
use crate::{Wait, free_ports, retry_async, scratch_dir};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

/// A member writes this into its log when it can serve clients.
const READY: &str = "ready to serve client requests";
/// How long a member may take until then.
const READY_MAX: Duration = Duration::from_secs(30);
/// How long to wait for a member to write its queued log lines, before the log is read.
const LOG_MAX: Duration = Duration::from_secs(1);

/// One member: its name, addresses and directory, and its process while it runs.
pub struct Member {
    /// Its `--name`.
    pub name: String,
    /// Its data directory.
    pub dir: PathBuf,
    /// Where clients reach it.
    pub client_url: String,
    /// Where the other members reach it.
    pub peer_url: String,
    /// A command that starts the binary in another environment; it comes before the binary's name.
    pub launcher: Vec<String>,
    /// The members of the cluster that it joins, in the form of `--initial-cluster`. None for an
    /// initial member.
    joins: Option<String>,
    child: Option<Child>,
}

impl Member {
    /// The member with this index, on two free ports and with a directory below `cluster_dir`.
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
}

/// A cluster of processes of one binary, in a directory of its own.
///
/// Invariant: when this value is dropped, its processes end and its directory is removed.
pub struct Cluster {
    /// In the order in which they were added.
    pub members: Vec<Member>,
    binary: PathBuf,
    dir: PathBuf,
    /// Flags that all members get, after the usual ones.
    extra: Vec<String>,
    /// One for each initial member after `start_apart`. Otherwise empty.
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
    /// Starts `count` members with fresh data and waits until all of them serve.
    pub fn start(binary: &Path, count: usize, extra: &[&str]) -> io::Result<Cluster> {
        Cluster::prepare(binary, count, extra)?.start_all()
    }

    /// Like `start`, with this round trip between the members.
    pub fn start_apart(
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

    /// Cuts or mends the way to the peer port of a member, in a cluster from `start_apart`.
    pub fn set_peer_port_cut(&self, index: usize, is_cut: bool) {
        self.delayed_ports[index].forwarder.set_cut(is_cut);
    }

    /// Spawns all members before it waits for any, because none is ready without a quorum.
    pub(crate) fn start_all(mut self) -> io::Result<Cluster> {
        for index in 0..self.members.len() {
            self.spawn(index)?;
        }
        for index in 0..self.members.len() {
            self.wait_ready(index, READY_MAX)?;
        }
        Ok(self)
    }

    /// Chooses names, ports and directories, but starts nothing.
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

    /// Starts a cluster with the names and addresses of another one, which must have ended.
    ///
    /// Ids are computed from names and addresses, so both clusters have the same ids.
    pub fn start_like(binary: &Path, other: &[(String, String)]) -> io::Result<Cluster> {
        let mut cluster = Cluster::prepare(binary, other.len(), &[])?;
        for (member, (client_url, peer_url)) in cluster.members.iter_mut().zip(other) {
            member.client_url.clone_from(client_url);
            member.peer_url.clone_from(peer_url);
        }
        cluster.start_all()
    }

    /// Prepares one more member, but does not start it. Returns its index.
    pub fn add(&mut self) -> io::Result<usize> {
        let index = self.members.len();
        self.members.push(Member::new(index, &self.dir)?);
        Ok(index)
    }

    /// Starts a member that joins the cluster of `others`, and waits until it serves.
    pub fn join(&mut self, index: usize, others: &[usize]) -> io::Result<()> {
        self.begin_join(index, others)?;
        self.wait_ready(index, READY_MAX)
    }

    /// Starts a member that joins the cluster of `others`.
    pub fn begin_join(&mut self, index: usize, others: &[usize]) -> io::Result<()> {
        let all = others.iter().chain([&index]).map(|other| &self.members[*other]);
        self.members[index].joins = Some(initial_cluster(all));
        self.spawn(index)
    }

    /// Removes all data of a member that is not running.
    pub fn wipe(&self, index: usize) -> io::Result<()> {
        assert!(!self.is_running(index), "member {index} runs");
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

    /// Starts another binary from now on. Members that run go on with theirs.
    pub fn set_binary(&mut self, binary: &Path) {
        self.binary = binary.to_path_buf();
    }

    /// Starts one member with the data in its directory, and with a new log file.
    pub fn spawn(&mut self, index: usize) -> io::Result<()> {
        self.spawn_with(index, &[])
    }

    /// Like `spawn`, with more flags for this start.
    pub fn spawn_with(&mut self, index: usize, more: &[&str]) -> io::Result<()> {
        assert!(self.members[index].child.is_none(), "member {index} runs already");
        let log = File::create(self.log_path(index))?;

        let launcher = self.members[index].launcher.iter().map(OsStr::new);
        let mut words = launcher.chain([self.binary.as_os_str()]);
        let mut command = Command::new(words.next().expect("the binary at least"));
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

    /// Waits until the member can serve clients. If its process ends first, the error contains its
    /// log.
    pub fn wait_ready(&mut self, index: usize, limit: Duration) -> io::Result<()> {
        let begin = Instant::now();
        loop {
            if self.log(index)?.contains(READY) {
                return Ok(());
            }

            let child = self.members[index].child.as_mut().expect("a member that was started");
            let ended = child.try_wait()?;
            if ended.is_some() || begin.elapsed() > limit {
                let tail = last_lines(&self.log(index)?, 20);
                let why = format!("member {index} is not ready ({ended:?}):\n{tail}");
                return Err(io::Error::other(why));
            }
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// Waits until the member's log contains `text`.
    ///
    /// # Panics
    /// After the timeout, with the log.
    pub async fn wait_for_log(&self, index: usize, text: &str, wait: impl Into<Wait>) {
        let outcome = retry_async(wait, async || {
            let log = self.log(index).expect("a member that was started has a log");
            if log.contains(text) { Ok(()) } else { Err(log) }
        })
        .await;
        if let Err(log) = outcome {
            panic!("no {text:?} in the log of member {index}:\n{log}");
        }
    }

    /// Waits until the member's process ends by itself. Returns `None` if it outlasts `limit`.
    pub fn wait_exit(&mut self, index: usize, limit: Duration) -> io::Result<Option<ExitStatus>> {
        let child = self.members[index].child.as_mut().expect("a member that was started");
        let status = wait_for_exit(child, limit)?;
        if status.is_some() {
            self.members[index].child = None;
        }
        Ok(status)
    }

    /// Finds a member whose process has ended by itself.
    pub fn find_ended(&mut self) -> io::Result<Option<usize>> {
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

    /// Kills one member at once, like kill -9. Its data stays.
    pub fn kill(&mut self, index: usize) -> io::Result<()> {
        if let Some(mut child) = self.members[index].child.take() {
            child.kill()?;
            child.wait()?;
        }
        Ok(())
    }

    /// Asks one member to end (SIGTERM) and does not wait for it.
    pub fn terminate(&self, index: usize) -> io::Result<()> {
        self.signal(index, "-TERM")
    }

    /// Suspends one member (SIGSTOP). As with a lost machine, calls hang and are not refused.
    pub fn freeze(&self, index: usize) -> io::Result<()> {
        self.signal(index, "-STOP")
    }

    /// Sends a signal, such as `-HUP`, to one member.
    pub fn signal(&self, index: usize, signal: &str) -> io::Result<()> {
        let child = self.members[index].child.as_ref().expect("a member that was started");
        Command::new("kill").args([signal, &child.id().to_string()]).status()?;
        Ok(())
    }

    /// Whether the member has a process.
    pub fn is_running(&self, index: usize) -> bool {
        self.members[index].child.is_some()
    }

    /// The output of the member since its last start, with all that it has logged before this call.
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

/// detcd writes its log in the background, so a client can get a response before the line about it
/// is in the file. Waits until the writer is idle, for at most `LOG_MAX`.
fn wait_for_log_writer(pid: u32) {
    let deadline = Instant::now() + LOG_MAX;
    while is_logging(pid) && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Whether a log writer, which is a thread named `lines`, is running (R) or waits for the disk (D).
fn is_logging(pid: u32) -> bool {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let mut states = threads.flat_map(|thread| fs::read_to_string(thread.path().join("stat")));
    states.any(|state| state.contains("(lines) R") || state.contains("(lines) D"))
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for member in &mut self.members {
            if let Some(mut child) = member.child.take() {
                // The process may have ended by itself; then both calls change nothing.
                drop(child.kill());
                drop(child.wait());
            }
        }
        if std::env::var_os("DETCD_TEST_KEEP").is_none() {
            drop(fs::remove_dir_all(&self.dir));
        }
    }
}
