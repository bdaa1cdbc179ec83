//! Starts members of a cluster as real processes on loopback, and ends each of them by its id.
//!
//! The binary may be detcd or etcd: both are started with the same flags. Tests and
//! measurements share this package.

mod cargo;
/// Makes members with TLS.
pub mod certificates;
/// Gives members a slow disk or a wrong clock.
pub mod faults;
/// Puts distance between members and clients.
pub mod forwarder;
/// Runs the simulator as a binary.
pub mod simulator;
/// Runs a program in a terminal.
pub mod terminal;
/// Reads from `/proc` what a process uses.
pub mod usage;

pub use cargo::binary;

use forwarder::Forwarder;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// A member writes this into its log when it can serve clients.
const READY: &str = "ready to serve client requests";
/// How long a member may take until then.
const READY_MAX: Duration = Duration::from_secs(30);
/// How long a member may be busy with its log before that is read.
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

/// A cluster of processes of one binary, in a directory of its own.
///
/// Invariant: when this value is dropped, its processes end and its directory is removed.
pub struct Cluster {
    /// In the order in which they were added.
    pub members: Vec<Member>,
    binary: PathBuf,
    dir: PathBuf,
    extra: Vec<String>,
    /// The forwarders at the peer URLs of distant members, each with the URL behind it.
    forwarders: Vec<(Forwarder, String)>,
}

/// Finds different ports that are free at this moment. The kernel gives none of them to a
/// connection, which could take the port of a member that is down for a while.
pub fn free_ports(count: usize) -> io::Result<Vec<u16>> {
    const FIRST: u32 = 10_240;
    const LAST: u32 = 32_767;
    /// The last ports that tests of this process got. They may not have bound them yet.
    static GIVEN: std::sync::Mutex<Vec<u16>> = std::sync::Mutex::new(Vec::new());
    let mut given = GIVEN.lock().expect("no holder panics");
    let old = given.len().saturating_sub(2000);
    given.drain(..old);
    let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |now| now.subsec_nanos());
    let mut draw = now ^ std::process::id().wrapping_mul(0x9E37_79B9);
    let mut held: Vec<(u16, TcpListener)> = Vec::new();
    for _ in FIRST..=LAST {
        if held.len() == count {
            break;
        }
        draw = draw.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        let port = u16::try_from(FIRST + (draw >> 8) % (LAST - FIRST + 1)).expect("it is a port");
        if !given.contains(&port) {
            given.push(port);
            held.extend(TcpListener::bind(("127.0.0.1", port)).map(|listener| (port, listener)));
        }
    }
    if held.len() < count {
        return Err(io::Error::other("no ports are free"));
    }
    Ok(held.into_iter().map(|(port, _)| port).collect())
}

/// Creates a directory that no other test uses, in `DETCD_TEST_DIR` if that is set.
pub fn scratch_dir(label: &str) -> io::Result<PathBuf> {
    let base = std::env::var_os("DETCD_TEST_DIR").map_or_else(std::env::temp_dir, PathBuf::from);
    let mut number = 0;
    loop {
        let dir = base.join(format!("detcd-{label}-{}-{number}", std::process::id()));
        match fs::create_dir(&dir) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => number += 1,
            made => return made.map(|()| dir),
        }
    }
}

impl Cluster {
    /// Starts `count` members with fresh data and waits until all of them serve.
    pub fn start(binary: &Path, count: usize, extra: &[&str]) -> io::Result<Cluster> {
        Cluster::prepare(binary, count, extra)?.started()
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
            let behind = std::mem::replace(&mut member.peer_url, forwarder.url.clone());
            cluster.forwarders.push((forwarder, behind));
        }
        cluster.started()
    }

    fn started(mut self) -> io::Result<Cluster> {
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
        let dir = scratch_dir("cluster")?;
        let ports = free_ports(2 * count)?;
        let members = (0..count)
            .map(|index| Member {
                name: format!("m{index}"),
                dir: dir.join(format!("m{index}")),
                client_url: format!("http://127.0.0.1:{}", ports[2 * index]),
                peer_url: format!("http://127.0.0.1:{}", ports[2 * index + 1]),
                launcher: Vec::new(),
                joins: None,
                child: None,
            })
            .collect();
        let extra = extra.iter().map(|flag| (*flag).to_string()).collect();
        Ok(Cluster { members, binary: binary.to_path_buf(), dir, extra, forwarders: Vec::new() })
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
        cluster.started()
    }

    /// Prepares one more member, but does not start it.
    pub fn add(&mut self) -> io::Result<usize> {
        let index = self.members.len();
        let ports = free_ports(2)?;
        let name = format!("m{index}");
        self.members.push(Member {
            dir: self.dir.join(&name),
            name,
            client_url: format!("http://127.0.0.1:{}", ports[0]),
            peer_url: format!("http://127.0.0.1:{}", ports[1]),
            launcher: Vec::new(),
            joins: None,
            child: None,
        });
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
        let all: Vec<String> = all.map(|m| format!("{}={}", m.name, m.peer_url)).collect();
        self.members[index].joins = Some(all.join(","));
        self.spawn(index)
    }

    /// Removes all data of a member that is not running.
    pub fn wipe(&self, index: usize) -> io::Result<()> {
        assert!(!self.is_running(index), "member {index} runs");
        fs::remove_dir_all(&self.members[index].dir)
    }

    /// The addresses of all members for clients and for peers.
    pub fn addresses(&self) -> Vec<(String, String)> {
        let both = |member: &Member| (member.client_url.clone(), member.peer_url.clone());
        self.members.iter().map(both).collect()
    }

    /// The addresses of all members for clients.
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
        let initial_members = self.members.iter().filter(|m| m.joins.is_none());
        let peers: Vec<String> =
            initial_members.map(|m| format!("{}={}", m.name, m.peer_url)).collect();
        let (state, peers) = match &member.joins {
            Some(joins) => ("existing", joins.clone()),
            None => ("new", peers.join(",")),
        };
        let listen_peer_url = self.forwarders.get(index).map_or(&member.peer_url, |(_, url)| url);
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
        let child = Command::new(words.next().expect("the binary at least"))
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
                let text = self.log(index)?;
                let lines: Vec<&str> = text.lines().rev().take(20).collect();
                let tail: Vec<&str> = lines.into_iter().rev().collect();
                let why = format!("member {index} is not ready ({ended:?}):\n{}", tail.join("\n"));
                return Err(io::Error::other(why));
            }
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// Waits until the member's process ends by itself.
    pub fn wait_exit(&mut self, index: usize, limit: Duration) -> io::Result<Option<ExitStatus>> {
        let begin = Instant::now();
        while begin.elapsed() < limit {
            let child = self.members[index].child.as_mut().expect("a member that was started");
            if let Some(status) = child.try_wait()? {
                self.members[index].child = None;
                return Ok(Some(status));
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        Ok(None)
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

    /// Makes one member stand still, as if its machine were lost: nothing refuses a connection.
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
        let (begin, child) = (Instant::now(), &self.members[index].child);
        while child.as_ref().is_some_and(|child| is_logging(child.id()))
            && begin.elapsed() < LOG_MAX
        {
            std::thread::sleep(Duration::from_millis(1));
        }
        let mut bytes = Vec::new();
        File::open(self.log_path(index))?.read_to_end(&mut bytes)?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    fn log_path(&self, index: usize) -> PathBuf {
        self.dir.join(format!("{}.log", self.members[index].name))
    }
}

/// Whether a thread that writes the log of this process has work. Nothing in detcd waits for it.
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
