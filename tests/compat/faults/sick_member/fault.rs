//! What may be wrong with the sick member, and how each fault begins and ends.
//!
//! Go makes its system calls itself, so the library of `harness::faults` does not reach etcd. These
//! faults come from the kernel instead, except for the wrong clock.

use super::observer::Observer;
use super::testbed::{self, Certificate, MEMBERS, PEER_PORT, SICK, Testbed};
use crate::faults::network::{self, Cut, Port};
use anyhow::Result;
use harness::{FrozenFileSystem, faults};
use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use std::process::{Child, Command};

const NEW_ADDRESS: &str = "10.0.0.100";
/// A token bucket for all that a member sends.
const SLOW_LINK: &str = "tbf rate 10mbit burst 32kb latency 400ms";
const FILLER: &str = "filler";
const STRACE_LOG: &str = "/run/strace.log";
const SYNCS: &str = "fsync,fdatasync";
/// The system calls that only change files. Plain `write` is missing, because sockets use it too.
const FILE_CHANGES: &str = "fsync,fdatasync,fallocate,ftruncate,/^pwrite,/^rename,/^unlink,/^mkdir";

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Fault {
    Killed,
    Frozen,
    CutOff,
    NoInbound,
    NoOutbound,
    SlowLink,
    SlowDisk,
    FrozenDisk,
    FullDisk,
    ReadOnlyDisk,
    NewAddress,
    ExpiredCertificate,
    WrongClock,
}

impl Fault {
    pub(super) const ALL: [Fault; 13] = [
        Fault::Killed,
        Fault::Frozen,
        Fault::CutOff,
        Fault::NoInbound,
        Fault::NoOutbound,
        Fault::SlowLink,
        Fault::SlowDisk,
        Fault::FrozenDisk,
        Fault::FullDisk,
        Fault::ReadOnlyDisk,
        Fault::NewAddress,
        Fault::ExpiredCertificate,
        Fault::WrongClock,
    ];

    pub(super) fn name(self) -> &'static str {
        match self {
            Fault::Killed => "killed",
            Fault::Frozen => "frozen",
            Fault::CutOff => "cut off both ways",
            Fault::NoInbound => "cut off inbound",
            Fault::NoOutbound => "cut off outbound",
            Fault::SlowLink => "slow link",
            Fault::SlowDisk => "slow disk",
            Fault::FrozenDisk => "frozen disk",
            Fault::FullDisk => "full disk",
            Fault::ReadOnlyDisk => "read-only disk",
            Fault::NewAddress => "new address",
            Fault::ExpiredCertificate => "expired certificate",
            Fault::WrongClock => "wrong clock",
        }
    }

    /// Go reads the wall clock without a system call, and Linux has no namespace for that clock.
    pub(super) fn reaches_etcd(self) -> bool {
        self != Fault::WrongClock
    }

    /// Does what must be done before the members start.
    pub(super) fn prepare(self, testbed: &mut Testbed) -> Result<()> {
        if self == Fault::ExpiredCertificate {
            testbed.use_tls()?;
        }
        if self == Fault::FrozenDisk {
            mount_loop_device()?;
        }
        if self == Fault::WrongClock {
            let library = faults::library(Path::new("/run"))?;
            let launcher = faults::launcher(&library, "CLOCK_AHEAD_S=3600");
            testbed.cluster.members[SICK].launcher.extend(launcher);
        }
        Ok(())
    }
}

/// A fault that is in effect.
pub(super) struct Injected {
    fault: Fault,
    strace: Option<Child>,
    frozen: Option<FrozenFileSystem>,
}

impl Injected {
    pub(super) fn begin(fault: Fault, testbed: &mut Testbed) -> Result<Injected> {
        let pid = testbed.cluster.pids()[SICK];
        let mut strace = None;
        let mut frozen = None;

        match fault {
            Fault::Killed => testbed.cluster.kill(SICK)?,
            Fault::Frozen => testbed.cluster.freeze(SICK)?,
            Fault::CutOff => {
                let peers: Vec<usize> = (0..MEMBERS).filter(|member| *member != SICK).collect();
                network::cut(&Cut::both_ways(&[SICK], &peers))?;
            }
            // TCP needs packets both ways, so a direction is that in which connections are made.
            Fault::NoInbound => network::block(SICK, Port::Destination(PEER_PORT))?,
            Fault::NoOutbound => network::block(SICK, Port::Source(PEER_PORT))?,
            Fault::SlowDisk => strace = Some(attach_strace(pid, SYNCS, "delay_enter=500ms")?),
            Fault::SlowLink => {
                network::run(&format!("tc -n m{SICK} qdisc add dev eth0 root {SLOW_LINK}"))?
            }
            Fault::FrozenDisk => frozen = Some(FrozenFileSystem::freeze(&testbed::disk(SICK))?),
            Fault::FullDisk => fill_disk()?,
            Fault::ReadOnlyDisk => strace = Some(attach_strace(pid, FILE_CHANGES, "error=EROFS")?),
            Fault::NewAddress => {
                network::run(&format!("ip -n m{SICK} addr add {NEW_ADDRESS}/24 dev eth0"))?;
                let url = format!("http://{NEW_ADDRESS}:{PEER_PORT}");
                testbed.cluster.members[SICK].peer_url = url;
                testbed.restart_sick(Certificate::Valid)?;
            }
            // Only a handshake checks a certificate, so its expiry shows at the next restart.
            Fault::ExpiredCertificate => testbed.restart_sick(Certificate::Expired)?,
            Fault::WrongClock => {
                let libraries = fs::read_to_string(format!("/proc/{pid}/maps"))?;
                assert!(libraries.contains("preload.so"), "the member has the true clock");
            }
        }
        Ok(Injected { fault, strace, frozen })
    }

    /// Does what an operator would do about the fault.
    pub(super) fn end(self, testbed: &mut Testbed, observer: &mut Observer) -> Result<()> {
        match self.fault {
            Fault::Killed | Fault::ExpiredCertificate => {
                testbed.restart_sick(Certificate::Valid)?
            }
            Fault::Frozen => testbed.cluster.signal(SICK, "-CONT")?,
            Fault::CutOff | Fault::NoInbound | Fault::NoOutbound => network::heal()?,
            Fault::SlowDisk | Fault::ReadOnlyDisk => {
                detach_strace(self.strace.expect("it was attached"))?;
            }
            Fault::SlowLink => network::run(&format!("tc -n m{SICK} qdisc del dev eth0 root"))?,
            Fault::FrozenDisk => drop(self.frozen),
            Fault::FullDisk => fs::remove_file(testbed::disk(SICK).join(FILLER))?,
            Fault::NewAddress => {
                observer.update_peer_url(&testbed.cluster.members[SICK].peer_url)?
            }
            Fault::WrongClock => {}
        }

        // A member that can't write may exit. After any other exit, the case does not recover.
        let may_exit = matches!(self.fault, Fault::FullDisk | Fault::ReadOnlyDisk);
        if may_exit && testbed.cluster.find_ended()? == Some(SICK) {
            testbed.restart_sick(Certificate::Valid)?;
        }
        Ok(())
    }
}

/// Mounts ext4 over the sick member's tmpfs, which can't be frozen.
fn mount_loop_device() -> Result<()> {
    let image = "/run/disk.image";
    File::create(image)?.set_len(512 << 20)?;
    network::run(&format!("mkfs.ext4 -q {image}"))?;
    network::run(&format!("mount -o loop {image} {}", testbed::disk(SICK).display()))?;
    Ok(())
}

fn fill_disk() -> io::Result<()> {
    let mut filler = File::create(testbed::disk(SICK).join(FILLER))?;
    let block = vec![0; 1 << 20];
    loop {
        match filler.write_all(&block) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::StorageFull => return Ok(()),
            Err(error) => return Err(error),
        }
    }
}

/// Delays or fails these system calls in all threads. strace ends with the process at the latest.
fn attach_strace(pid: u32, calls: &str, effect: &str) -> io::Result<Child> {
    Command::new("strace")
        .args(["--follow-forks", "--quiet=all", "--output", STRACE_LOG])
        .arg(format!("--attach={pid}"))
        .arg(format!("--trace={calls}"))
        .arg(format!("--inject={calls}:{effect}"))
        .spawn()
}

fn detach_strace(mut strace: Child) -> Result<()> {
    network::run(&format!("kill -TERM {}", strace.id()))?;
    strace.wait()?;

    let log = fs::read_to_string(STRACE_LOG)?;
    assert!(log.contains("(DELAYED)") || log.contains("(INJECTED)"), "no call was hit: {log}");
    Ok(())
}
