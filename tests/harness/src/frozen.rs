//! Freezes a file system, as a snapshot of a volume does.

use std::io::{self, Read};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

/// It thaws when its input ends, so also if the test is killed.
const SCRIPT: &str = r#"
    findmnt --noheadings --output SOURCE --mountpoint "$0" | grep -q ^/dev/loop || exit 1
    trap '' PIPE TERM HUP
    fsfreeze --freeze "$0" || exit 1
    echo
    read -r _
    fsfreeze --unfreeze "$0"
"#;

/// A file system on which every change hangs, until this is dropped. Drop it before its members,
/// because a process that hangs there can't be killed.
pub struct FrozenFileSystem {
    script: Child,
}

impl FrozenFileSystem {
    /// Freezes the file system at `mount_point`.
    ///
    /// # Errors
    /// Without root, or if no loop device is mounted there. That protects the machine's own disks.
    pub fn freeze(mount_point: &Path) -> io::Result<FrozenFileSystem> {
        let mut command = Command::new("sh");
        command.args(["-c", SCRIPT]).arg(mount_point).stdin(Stdio::piped()).stdout(Stdio::piped());

        // In a group of its own, the script survives a Ctrl-C.
        let mut frozen = FrozenFileSystem { script: command.process_group(0).spawn()? };

        // The script prints an empty line once the file system is frozen.
        let output = frozen.script.stdout.as_mut().expect("it is piped");
        if output.read(&mut [0])? == 0 {
            return Err(io::Error::other(format!("cannot freeze {}", mount_point.display())));
        }
        Ok(frozen)
    }
}

impl Drop for FrozenFileSystem {
    fn drop(&mut self) {
        // This closes the script's input first.
        drop(self.script.wait());
    }
}
