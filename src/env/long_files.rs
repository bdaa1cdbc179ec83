//! Removes long files without stopping the disk.
//!
//! A file system with the option `discard` tells the device about all blocks of a removed file at
//! once. For a segment of the log, that was measured to delay every sync by 34 ms. So the file
//! loses its name first, and then its blocks in small steps.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Mutex;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

const STEP_BYTES: u64 = 1 << 20;
/// The pause after a step is this many times as long as the step.
const PAUSE_FACTOR: u32 = 8;
const PAUSE_MAX: Duration = Duration::from_millis(10);
/// After this time the rest of a file is freed at once, so that removals keep up with any writes.
const TIME_MAX: Duration = Duration::from_secs(2);
/// The command of Linux's `fcntl` that chooses a file's signal. The crate `libc` lacks it.
const F_SETSIG: libc::c_int = 10;

/// Held while a file is shortened. Steps of several files would fill each other's pauses.
static TURN: Mutex<()> = Mutex::new(());

/// Removes a file. Returns the thread that frees its space, if there is one. The caller need not
/// wait for it: the kernel frees the rest when the file is closed.
pub fn remove(path: &Path) -> io::Result<Option<JoinHandle<()>>> {
    let file = File::options().write(true).open(path);
    fs::remove_file(path)?;
    let (Ok(file), Some(Ok(dir))) = (file, path.parent().map(File::open)) else { return Ok(None) };
    let metadata = file.metadata()?;
    // A backup may have linked the file, or may be reading it.
    if metadata.len() <= STEP_BYTES || metadata.nlink() > 0 || !is_open_only_here(&file) {
        return Ok(None);
    }
    // Otherwise a power failure could bring the name back, with only a part of the data.
    dir.sync_all()?;
    let thread = thread::Builder::new().name("remove".to_string());
    Ok(thread.spawn(move || shorten(&file, metadata.len())).ok())
}

fn shorten(file: &File, length: u64) {
    let deadline = Instant::now() + TIME_MAX;
    let _turn = TURN.lock();
    for steps_left in (0..length / STEP_BYTES).rev() {
        let begun = Instant::now();
        if file.set_len(steps_left * STEP_BYTES).is_err() || begun > deadline {
            return;
        }
        thread::sleep((begun.elapsed() * PAUSE_FACTOR).min(PAUSE_MAX));
    }
}

/// Asks the kernel for a write lease, which it grants only if nobody else has the file open.
fn is_open_only_here(file: &File) -> bool {
    // SAFETY: the descriptor is open, and these commands take only a number.
    let set = |command, to: libc::c_int| unsafe { libc::fcntl(file.as_raw_fd(), command, to) == 0 };
    // The kernel sends a signal if the file is opened during the lease. SIGURG is harmless.
    set(F_SETSIG, libc::SIGURG)
        && set(libc::F_SETLEASE, libc::F_WRLCK)
        && set(libc::F_SETLEASE, libc::F_UNLCK)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::OpenOptionsExt;

    #[test]
    fn a_removed_file_is_shortened_only_if_nobody_else_can_read_it() -> io::Result<()> {
        const LENGTH: u64 = 3 * STEP_BYTES + 5;
        let remove = |path: &Path| remove(path).map(|thread| thread.map(JoinHandle::join));
        let dir = process::scratch_dir("long-files")?;
        let (path, link) = (dir.join("file"), dir.join("link"));
        File::create(&path)?.set_len(LENGTH)?;
        fs::hard_link(&path, &link)?;
        remove(&path)?;
        assert_eq!(fs::metadata(&link)?.len(), LENGTH);

        let reader = File::open(&link)?;
        remove(&link)?;
        assert_eq!(reader.metadata()?.len(), LENGTH);

        File::create(&path)?.set_len(LENGTH)?;
        let probe = File::options().write(true).open(&path)?;
        // SAFETY: the descriptor is open, and the command takes only a number.
        let code = unsafe { libc::fcntl(probe.as_raw_fd(), libc::F_SETLEASE, libc::F_WRLCK) };
        let grants_leases = code == 0;
        drop(probe);
        // Such a descriptor can't read, so it does not count as open.
        let observer = File::options().read(true).custom_flags(libc::O_PATH).open(&path)?;
        remove(&path)?;
        assert!(observer.metadata()?.len() < LENGTH || !grants_leases);
        fs::remove_dir(dir)
    }
}
