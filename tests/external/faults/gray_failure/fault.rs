//! Injects and removes the faults that degrade a member.
//!
//! Go bypasses libc for system calls, so the `harness::faults` library has no effect on etcd. All
//! faults except clock skew are therefore injected through the kernel.

use super::observer::Observer;
use super::testbed::{self, Certificate, DEGRADED, MEMBERS, PEER_PORT, Testbed};
use crate::faults::network::{self, BlockedLink, Port};
use anyhow::Result;
use harness::{FrozenFileSystem, faults};
use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use std::process::{Child, Command};
use std::thread;
use std::time::Duration;

const NEW_ADDRESS: &str = "10.0.0.100";
/// A token bucket filter for a member's outgoing traffic.
const SLOW_LINK: &str = "tbf rate 10mbit burst 32kb latency 400ms";
const FILLER: &str = "filler";
/// How often, and for how long, all disks stall together.
const SHARED_STALLS: u32 = 3;
const SHARED_STALL: Duration = Duration::from_millis(1500);
/// The pause between the steps of a multi-step fault.
const STEP_PAUSE: Duration = Duration::from_secs(3);
const SYNCS: &str = "fsync,fdatasync";
/// System calls that modify only files. `write` is excluded because sockets use it too.
const FILE_CHANGES: &str = "fsync,fdatasync,fallocate,ftruncate,/^pwrite,/^rename,/^unlink,/^mkdir";

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Fault {
    Killed,
    Frozen,
    Isolated,
    NoInbound,
    NoOutbound,
    OneLinkDown,
    SlowLink,
    SlowDisk,
    FrozenDisk,
    FullDisk,
    ReadOnlyDisk,
    NewAddress,
    ExpiredCertificate,
    WrongClock,
    // These affect several members.
    TwoSlowDisks,
    AllSlowDisks,
    AllSlowAndKilled,
    AllDisksStall,
}

impl Fault {
    pub(super) const OF_ONE: [Fault; 14] = [
        Fault::Killed,
        Fault::Frozen,
        Fault::Isolated,
        Fault::NoInbound,
        Fault::NoOutbound,
        Fault::OneLinkDown,
        Fault::SlowLink,
        Fault::SlowDisk,
        Fault::FrozenDisk,
        Fault::FullDisk,
        Fault::ReadOnlyDisk,
        Fault::NewAddress,
        Fault::ExpiredCertificate,
        Fault::WrongClock,
    ];

    /// Faults that affect several members, including the leader.
    pub(super) const OF_SEVERAL: [Fault; 4] =
        [Fault::TwoSlowDisks, Fault::AllSlowDisks, Fault::AllSlowAndKilled, Fault::AllDisksStall];

    pub(super) fn name(self) -> &'static str {
        match self {
            Fault::Killed => "killed",
            Fault::Frozen => "frozen",
            Fault::Isolated => "cut off both ways",
            Fault::NoInbound => "cut off inbound",
            Fault::NoOutbound => "cut off outbound",
            Fault::OneLinkDown => "cut off from one follower",
            Fault::SlowLink => "slow link",
            Fault::SlowDisk => "slow disk",
            Fault::FrozenDisk => "frozen disk",
            Fault::FullDisk => "full disk",
            Fault::ReadOnlyDisk => "read-only disk",
            Fault::NewAddress => "new address",
            Fault::ExpiredCertificate => "expired certificate",
            Fault::WrongClock => "wrong clock",
            Fault::TwoSlowDisks => "leader and one follower: syncs of 1.5 s",
            Fault::AllSlowDisks => "all: syncs of 0.9 s",
            Fault::AllSlowAndKilled => "all: syncs of 0.9 s, and the leader is killed",
            Fault::AllDisksStall => "all: disks stall together",
        }
    }

    /// Go reads the wall clock without a system call, and Linux has no namespace for that clock.
    pub(super) fn reaches_etcd(self) -> bool {
        self != Fault::WrongClock
    }

    /// Performs any setup needed before the members start.
    pub(super) fn prepare(self, testbed: &mut Testbed) -> Result<()> {
        if self == Fault::ExpiredCertificate {
            testbed.use_tls()?;
        }
        if self == Fault::FrozenDisk {
            mount_loop_device(DEGRADED)?;
        }
        if self == Fault::AllDisksStall {
            (0..MEMBERS).try_for_each(mount_loop_device)?;
        }
        if self == Fault::WrongClock {
            let library = faults::library(Path::new("/run"))?;
            let launcher = faults::launcher(&library, "CLOCK_AHEAD_S=3600");
            testbed.cluster.members[DEGRADED].launcher.extend(launcher);
        }
        Ok(())
    }
}

/// A fault that is in effect.
pub(super) struct Injected {
    fault: Fault,
    straces: Vec<Strace>,
    frozen: Option<FrozenFileSystem>,
}

impl Injected {
    pub(super) fn begin(fault: Fault, testbed: &mut Testbed) -> Result<Injected> {
        let pid = testbed.cluster.pids()[DEGRADED];
        let mut straces = Vec::new();
        let mut frozen = None;

        match fault {
            Fault::Killed => testbed.cluster.kill(DEGRADED)?,
            Fault::Frozen => testbed.cluster.freeze(DEGRADED)?,
            Fault::Isolated => {
                let peers: Vec<usize> = (0..MEMBERS).filter(|member| *member != DEGRADED).collect();
                network::block_links(&BlockedLink::both_ways(&[DEGRADED], &peers))?;
            }
            // TCP needs packets both ways, so the direction refers to which side connects.
            Fault::NoInbound => network::block(DEGRADED, Port::Destination(PEER_PORT))?,
            Fault::NoOutbound => network::block(DEGRADED, Port::Source(PEER_PORT))?,
            // The last member is a follower in every case.
            Fault::OneLinkDown => {
                network::block_links(&BlockedLink::both_ways(&[DEGRADED], &[MEMBERS - 1]))?
            }
            Fault::SlowDisk => straces = delay_syncs(&[pid], "500ms")?,
            Fault::SlowLink => {
                network::run(&format!("tc -n m{DEGRADED} qdisc add dev eth0 root {SLOW_LINK}"))?
            }
            Fault::FrozenDisk => frozen = Some(FrozenFileSystem::freeze(&testbed::disk(DEGRADED))?),
            Fault::FullDisk => fill_disk()?,
            Fault::ReadOnlyDisk => straces.push(Strace::attach(pid, FILE_CHANGES, "error=EROFS")?),
            Fault::NewAddress => {
                network::run(&format!("ip -n m{DEGRADED} addr add {NEW_ADDRESS}/24 dev eth0"))?;
                let url = format!("http://{NEW_ADDRESS}:{PEER_PORT}");
                testbed.cluster.members[DEGRADED].peer_url = url;
                testbed.restart_degraded(Certificate::Valid)?;
            }
            // Certificates are checked only during handshakes, so restart to expose the expiry.
            Fault::ExpiredCertificate => testbed.restart_degraded(Certificate::Expired)?,
            Fault::WrongClock => {
                let libraries = fs::read_to_string(format!("/proc/{pid}/maps"))?;
                assert!(libraries.contains("preload.so"), "clock skew library is not loaded");
            }
            Fault::TwoSlowDisks => straces = delay_syncs(&testbed.cluster.pids()[..2], "1500ms")?,
            Fault::AllSlowDisks => straces = delay_syncs(&testbed.cluster.pids(), "900ms")?,
            Fault::AllSlowAndKilled => {
                straces = delay_syncs(&testbed.cluster.pids(), "900ms")?;
                thread::sleep(STEP_PAUSE);
                testbed.cluster.kill(DEGRADED)?;
            }
            Fault::AllDisksStall => stall_all_disks()?,
        }
        Ok(Injected { fault, straces, frozen })
    }

    /// Resolves the fault as an operator would.
    pub(super) fn end(self, testbed: &mut Testbed, observer: &mut Observer) -> Result<()> {
        for strace in self.straces {
            strace.detach()?;
        }

        match self.fault {
            Fault::Killed | Fault::AllSlowAndKilled | Fault::ExpiredCertificate => {
                testbed.restart_degraded(Certificate::Valid)?
            }
            Fault::Frozen => testbed.cluster.signal(DEGRADED, "-CONT")?,
            Fault::Isolated | Fault::NoInbound | Fault::NoOutbound | Fault::OneLinkDown => {
                network::heal()?
            }
            Fault::SlowLink => network::run(&format!("tc -n m{DEGRADED} qdisc del dev eth0 root"))?,
            Fault::FrozenDisk => drop(self.frozen),
            Fault::FullDisk => fs::remove_file(testbed::disk(DEGRADED).join(FILLER))?,
            Fault::NewAddress => {
                observer.update_peer_url(&testbed.cluster.members[DEGRADED].peer_url)?
            }
            Fault::SlowDisk
            | Fault::ReadOnlyDisk
            | Fault::WrongClock
            | Fault::TwoSlowDisks
            | Fault::AllSlowDisks
            | Fault::AllDisksStall => {}
        }

        // A member that cannot write may exit. Any other exit counts as a failure to recover.
        let may_exit = matches!(self.fault, Fault::FullDisk | Fault::ReadOnlyDisk);
        if may_exit && testbed.cluster.find_exited()? == Some(DEGRADED) {
            testbed.restart_degraded(Certificate::Valid)?;
        }
        Ok(())
    }
}

/// Mounts ext4 over a member's tmpfs, which can't be frozen.
fn mount_loop_device(member: usize) -> Result<()> {
    let image = format!("/run/disk{member}.image");
    File::create(&image)?.set_len(512 << 20)?;
    network::run(&format!("mkfs.ext4 -q {image}"))?;
    network::run(&format!("mount -o loop {image} {}", testbed::disk(member).display()))?;
    Ok(())
}

/// Freezes the disks of all members together, several times, as shared storage does.
fn stall_all_disks() -> io::Result<()> {
    for _ in 0..SHARED_STALLS {
        let frozen = (0..MEMBERS).map(|member| FrozenFileSystem::freeze(&testbed::disk(member)));
        let frozen: Vec<FrozenFileSystem> = frozen.collect::<io::Result<_>>()?;
        thread::sleep(SHARED_STALL);

        drop(frozen);
        thread::sleep(STEP_PAUSE);
    }
    Ok(())
}

fn fill_disk() -> io::Result<()> {
    let mut filler = File::create(testbed::disk(DEGRADED).join(FILLER))?;
    let block = vec![0; 1 << 20];
    loop {
        match filler.write_all(&block) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::StorageFull => return Ok(()),
            Err(error) => return Err(error),
        }
    }
}

pub(in crate::faults) fn delay_syncs(pids: &[u32], delay: &str) -> io::Result<Vec<Strace>> {
    let effect = format!("delay_enter={delay}");
    pids.iter().map(|pid| Strace::attach(*pid, SYNCS, &effect)).collect()
}

/// An strace process attached to a member. It exits when the member does, if not before.
pub(in crate::faults) struct Strace {
    process: Child,
    log_path: String,
}

impl Strace {
    /// Delays or fails these system calls in all threads.
    fn attach(pid: u32, calls: &str, effect: &str) -> io::Result<Strace> {
        let log_path = format!("/run/strace-{pid}.log");
        let process = Command::new("strace")
            .args(["--follow-forks", "--quiet=all", "--output", &log_path])
            .arg(format!("--attach={pid}"))
            .arg(format!("--trace={calls}"))
            .arg(format!("--inject={calls}:{effect}"))
            .spawn()?;
        Ok(Strace { process, log_path })
    }

    pub(in crate::faults) fn detach(mut self) -> Result<()> {
        network::run(&format!("kill -TERM {}", self.process.id()))?;
        self.process.wait()?;

        let log = fs::read_to_string(&self.log_path)?;
        assert!(
            log.contains("(DELAYED)") || log.contains("(INJECTED)"),
            "no fault injected: {log}"
        );
        Ok(())
    }
}
