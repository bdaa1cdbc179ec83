//! A cgroup (v1 or v2) below this process's own, which limits memory or disk reads.

use anyhow::{Context, Result};
use rustix::fs::{major, minor};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Dropping it removes the cgroup, which must no longer contain a process.
pub(super) struct Cgroup {
    dir: PathBuf,
    is_v1: bool,
}

impl Cgroup {
    /// Creates a cgroup with a memory limit and no swap. `name` must be unique in this process.
    pub(super) fn with_memory_limit(name: &str, limit_bytes: u64) -> Result<Cgroup> {
        let cgroup = Cgroup::create("memory", name)?;
        let (limit_file, swap_file) = if cgroup.is_v1 {
            ("memory.limit_in_bytes", "memory.swappiness")
        } else {
            ("memory.max", "memory.swap.max")
        };
        cgroup.set(limit_file, &limit_bytes.to_string())?;

        // A kernel without swap lacks this file.
        if cgroup.dir.join(swap_file).exists() {
            cgroup.set(swap_file, "0")?;
        }
        Ok(cgroup)
    }

    /// Creates a cgroup that limits the reads per second from the disk that holds `path`.
    pub(super) fn with_slow_reads(
        name: &str,
        path: &Path,
        reads: u64,
        bytes: u64,
    ) -> Result<Cgroup> {
        let disk = disk_of(path)?;
        let cgroup = Cgroup::create("blkio", name)?;
        if cgroup.is_v1 {
            cgroup.set("blkio.throttle.read_iops_device", &format!("{disk} {reads}"))?;
            cgroup.set("blkio.throttle.read_bps_device", &format!("{disk} {bytes}"))?;
        } else {
            cgroup.set("io.max", &format!("{disk} riops={reads} rbps={bytes}"))?;
        }
        Ok(cgroup)
    }

    /// Uses the v1 hierarchy of `controller` if there is one.
    fn create(controller: &str, name: &str) -> Result<Cgroup> {
        let groups = fs::read_to_string("/proc/self/cgroup")?;
        let v1 = groups.lines().find_map(|line| line.split_once(&format!(":{controller}:")));
        let parent = if let Some((_, path)) = v1 {
            format!("{controller}{path}")
        } else {
            let path = groups.lines().find_map(|line| line.strip_prefix("0::"));
            path.with_context(|| format!("no {controller} cgroup"))?.to_string()
        };

        let dir = format!("/sys/fs/cgroup/{parent}/detcd-load-{}-{name}", std::process::id());
        fs::create_dir(&dir).with_context(|| format!("cannot create {dir}"))?;
        Ok(Cgroup { dir: dir.into(), is_v1: v1.is_some() })
    }

    fn set(&self, file: &str, value: &str) -> Result<()> {
        fs::write(self.dir.join(file), value)
            .with_context(|| format!("cannot set {file} in {}", self.dir.display()))
    }

    /// A command prefix that joins the cgroup first, because detcd reads its limit only at startup.
    pub(super) fn launcher(&self) -> [String; 4] {
        let script = r#"echo $$ >"$0/cgroup.procs" && exec "$@""#;
        ["sh", "-c", script, &self.dir.to_string_lossy()].map(String::from)
    }
}

/// The device number of the whole disk that holds `path`, such as `8:0`.
fn disk_of(path: &Path) -> Result<String> {
    let device = fs::metadata(path)?.dev();
    let mut dir = PathBuf::from(format!("/sys/dev/block/{}:{}", major(device), minor(device)));
    if dir.join("partition").exists() {
        dir.push("..");
    }
    let number = fs::read_to_string(dir.join("dev"));
    Ok(number
        .with_context(|| format!("{} is not on a block device", path.display()))?
        .trim()
        .into())
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir(&self.dir) {
            eprintln!("cannot remove {}: {error}", self.dir.display());
        }
    }
}
