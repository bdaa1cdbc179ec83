//! Runs a virtual machine and executes shell commands in it.
//!
//! Its only network access is through ports forwarded from the host's loopback address.

use crate::support::settings;
use anyhow::{Context, Result, bail, ensure};
use harness::{Run, Wait, free_ports, retry, scratch_dir};
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// An emulated CPU is about 20 times slower than the host's.
const TIMEOUT: Duration = Duration::from_secs(300);
/// The polling policy for waiting on a guest.
const WAIT: Wait = Wait::up_to(TIMEOUT).pause_ms(250);

/// Each connection to this guest port gets a root shell.
const SHELL_PORT: u16 = 23;
/// The shell prints this before the exit code of a script.
const EXIT_MARK: &str = "exit code: ";

const MODULES: [&str; 8] = [
    "virtio_pci",
    "virtio_blk",
    "virtio_net",
    "crc32c_generic",
    "ext4",
    "xfs",
    "overlay",
    "tcp_bbr",
];
/// All options but the first are only for speed.
const KERNEL_OPTIONS: &str = "console=ttyS0 quiet mitigations=off cryptomgr.notests no_timer_check";
/// Without udev, systemd would wait for a getty device that never appears.
const DEBIAN_OPTIONS: &str = "root=/dev/vda systemd.getty_auto=no";

/// The guest boot files, in a directory that is removed on drop.
pub(super) struct BootFiles {
    pub(super) dir: PathBuf,
    kernel: PathBuf,
    initramfs: PathBuf,
}

impl BootFiles {
    /// Makes an initramfs with busybox, the drivers, and these programs in `/bin`.
    pub(super) fn new(programs: &[PathBuf]) -> Result<BootFiles> {
        let packages = settings::tool("DETCD_KERNEL")?;
        let mut versions = fs::read_dir(packages.join("lib/modules"))?;
        let version = versions.next().context("there is no kernel")??.file_name();
        let version = version.to_string_lossy();

        let dir = scratch_dir("vm")?;
        let kernel = packages.join(format!("boot/vmlinuz-{version}"));
        let files = BootFiles { kernel, initramfs: dir.join("initramfs"), dir };

        let root = files.dir.join("root");
        fs::create_dir_all(root.join("bin"))?;
        copy_modules(&packages, &version, &root.join("modules"))?;
        let busybox = packages.join("bin/busybox");
        Command::new("cp").arg(busybox).args(programs).arg(root.join("bin")).try_run_ok()?;
        fs::write(root.join("init"), include_str!("../testdata/vm/init.sh"))?;
        fs::set_permissions(root.join("init"), fs::Permissions::from_mode(0o755))?;

        let pack = "find . | bin/busybox cpio -o -H newc > ../initramfs";
        Command::new("sh").args(["-c", pack]).current_dir(root).try_run_ok()?;
        Ok(files)
    }
}

impl Drop for BootFiles {
    fn drop(&mut self) {
        drop(fs::remove_dir_all(&self.dir));
    }
}

/// Copies `MODULES` and their dependencies, naming the copies so that they sort in load order.
fn copy_modules(packages: &Path, version: &str, to: &Path) -> Result<()> {
    Command::new("depmod").arg("-b").arg(packages).arg(version).try_run_ok()?;
    let mut modprobe = Command::new("modprobe");
    modprobe.arg("-d").arg(packages).args(["-S", version, "--show-depends", "--all"]);
    let steps = modprobe.args(MODULES).try_run_ok()?;

    let mut paths = Vec::new();
    for path in steps.lines().filter_map(|line| line.strip_prefix("insmod ")) {
        if !paths.contains(&path.trim()) {
            paths.push(path.trim());
        }
    }

    fs::create_dir(to)?;
    for (number, path) in paths.iter().enumerate() {
        fs::copy(path, to.join(format!("{number:02}.ko")))?;
    }
    Ok(())
}

/// The hardware of a guest.
pub(super) struct Machine<'a> {
    /// Files or `nbd:` addresses. They become `/dev/vda`, `/dev/vdb` and so on.
    pub(super) drives: &'a [String],
    /// The ports of the guest that the test connects to.
    pub(super) ports: &'a [u16],
    /// Whether the first drive has a Debian system. Otherwise the guest stays in its initramfs.
    pub(super) has_debian: bool,
}

/// A running guest. Dropping it kills qemu, so the guest's kernel writes nothing more.
pub(super) struct Guest {
    qemu: Child,
    /// The host ports forwarded to `Machine::ports`, followed by the shell's port.
    host_ports: Vec<u16>,
    console: PathBuf,
}

impl Guest {
    /// Starts a guest, and waits for its shell.
    pub(super) fn boot(files: &BootFiles, machine: &Machine) -> Result<Guest> {
        let guest_ports = [machine.ports, &[SHELL_PORT]].concat();
        let host_ports = free_ports(guest_ports.len())?;
        let mut network = "user,model=virtio-net-pci,restrict=on,ipv6=off".to_string();
        for (host, guest) in host_ports.iter().zip(guest_ports) {
            network.push_str(&format!(",hostfwd=tcp:127.0.0.1:{host}-10.0.2.15:{guest}"));
        }

        let console = files.dir.join("console.log");
        fs::write(&console, "")?;
        let root = if machine.has_debian { DEBIAN_OPTIONS } else { "" };
        let memory_mib = if machine.has_debian { "2048" } else { "512" };

        // qemu must not outlive a test that is killed.
        let mut qemu = Command::new("setpriv");
        qemu.args(["--pdeathsig", "KILL", "qemu-system-x86_64", "-nodefaults", "-display", "none"]);
        qemu.args(["-cpu", "Nehalem", "-m", memory_mib, "-nic", &network]);
        qemu.arg("-serial").arg(format!("file:{}", console.display()));
        qemu.arg("-kernel").arg(&files.kernel).arg("-initrd").arg(&files.initramfs);
        qemu.args(["-append", &format!("{KERNEL_OPTIONS} {root}")]);
        for drive in machine.drives {
            qemu.args(["-drive", &format!("file={drive},format=raw,if=virtio")]);
        }

        let guest = Guest { qemu: qemu.stdin(Stdio::null()).spawn()?, host_ports, console };
        // Wait for the network, since qemu takes many seconds to retry a premature connection.
        retry(WAIT, || {
            let console = guest.console();
            ensure!(console.contains("the network is up"), "guest did not boot:\n{console}");
            Ok(())
        })?;
        guest.wait_for("true").with_context(|| format!("no shell:\n{}", guest.console()))?;
        Ok(guest)
    }

    /// The host URL for the port at `index` in `Machine::ports`.
    pub(super) fn url(&self, index: usize) -> String {
        format!("http://127.0.0.1:{}", self.host_ports[index])
    }

    /// Returns the guest's console output.
    pub(super) fn console(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.console).unwrap_or_default()).into_owned()
    }

    /// Runs a script as root and returns its combined stdout and stderr, trimmed.
    ///
    /// # Errors
    /// If one of its commands fails, or the guest does not respond.
    pub(super) fn run(&self, script: &str) -> Result<String> {
        let port = self.host_ports[self.host_ports.len() - 1];
        let mut shell = TcpStream::connect(("127.0.0.1", port))?;
        shell.set_read_timeout(Some(TIMEOUT))?;
        let input = format!("(set -e\n{script}\n) </dev/null 2>&1; echo {EXIT_MARK}$?; exit\n");
        shell.write_all(input.as_bytes())?;

        let mut bytes = Vec::new();
        shell
            .read_to_end(&mut bytes)
            .with_context(|| format!("script did not finish:\n{script}"))?;
        let printed = String::from_utf8_lossy(&bytes);
        let Some((output, code)) = printed.rsplit_once(EXIT_MARK) else {
            bail!("the shell has ended during\n{script}\nafter printing\n{printed}");
        };

        let code = code.trim();
        ensure!(code == "0", "the exit code is {code} for\n{script}\nwhich printed\n{output}");
        Ok(output.trim().to_string())
    }

    /// Repeats a script until it succeeds, and returns its output.
    pub(super) fn wait_for(&self, script: &str) -> Result<String> {
        retry(WAIT, || self.run(script))
    }

    /// Runs a script and fails unless its output equals `expected`.
    pub(super) fn expect(&self, script: &str, expected: &str) -> Result<()> {
        let output = self.run(script)?;
        ensure!(output == expected, "{script}\nprinted\n{output}\ninstead of\n{expected}");
        Ok(())
    }
}

impl Drop for Guest {
    fn drop(&mut self) {
        drop(self.qemu.kill());
        drop(self.qemu.wait());
    }
}
