//! Cuts a machine's power during writes, compactions and checkpoints. The machine runs two
//! single-member clusters, on ext4 and XFS, so neither can be repaired by a peer.
//!
//! After each cut, both must restart unaided and retain every acknowledged write.

use super::drive::Drive;
use super::guest::{BootFiles, Guest, Machine};
use super::writers::{LostPuts, Writers};
use crate::support::grpc::block_on;
use crate::support::settings;
use anyhow::{Context, Result, anyhow, bail, ensure};
use harness::metrics;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::ops::Range;
use std::pin::pin;
use std::thread;
use std::time::Duration;

const FILE_SYSTEMS: [&str; 2] = ["ext4", "xfs"];
const DEVICES: [&str; 2] = ["/dev/vda", "/dev/vdb"];
const CLIENT_PORTS: [u16; 2] = [2379, 2479];
/// Frequent checkpoints and 8 MiB WAL segments.
const BUSY_FILES: &str =
    "--snapshot-count=20 --snapshot-catchup-entries=5 --memory-limit-bytes=67108864";

/// Clients write for 1.25 times this long before each cut.
const WRITING_MS: Range<u64> = 1500..4000;
/// Before every tenth round there is an additional cut, this long after the members were started.
const STARTING_MS: Range<u64> = 0..500;
const CUTS: usize = 20;

/// Checks that no acknowledged write is lost across `CUTS` power cuts.
pub(crate) fn with_syncs() -> Result<()> {
    let mut testbed = Testbed::new(BUSY_FILES)?;

    let mut interrupted_starts = 0;
    for round in 0..=CUTS {
        if round % 10 == 0 && testbed.cut_during_start()? {
            interrupted_starts += 1;
        }

        let guest = testbed.boot()?;
        for member in 0..FILE_SYSTEMS.len() {
            testbed.check(&guest, member).with_context(|| format!("after {round} cuts"))?;
        }
        if round < CUTS {
            let cache = if round % 2 == 0 { Cache::Lost } else { Cache::Kept };
            testbed.cut_under_writes(guest, cache)?;
        }
    }

    for (member, file_system) in FILE_SYSTEMS.iter().enumerate() {
        let puts = testbed.writers[member].put_count();
        let compactions = testbed.writers[member].compaction_count();
        let checkpoints = testbed.checkpoint_counts[member];
        println!(
            "{file_system}: {CUTS} cuts, {puts} puts, {compactions} compactions, \
             {checkpoints} checkpoints"
        );
        ensure!(compactions > CUTS && checkpoints > CUTS, "too few compactions or checkpoints");
    }
    println!("{interrupted_starts} more cuts have interrupted a start");
    Ok(())
}

/// A negative control: without fsync, the same check must detect data loss on both file systems.
pub(crate) fn without_syncs() -> Result<()> {
    let mut testbed = Testbed::new("--unsafe-no-fsync")?;
    let guest = testbed.boot()?;
    for member in 0..FILE_SYSTEMS.len() {
        testbed.check(&guest, member)?;
    }
    // Sync periodically so that only the latest writes are lost. Otherwise the member would detect
    // corruption and the key check would never run.
    guest.run("sync; (while sleep 0.5; do sync; done) >/dev/null 2>&1 &")?;
    testbed.cut_under_writes(guest, Cache::Lost)?;

    let guest = testbed.boot()?;
    let mut has_lost_puts = false;
    for (member, file_system) in FILE_SYSTEMS.iter().enumerate() {
        let Err(error) = testbed.check(&guest, member) else {
            bail!("{file_system} has lost nothing without syncs, so these cuts prove nothing");
        };

        if let Some(loss) = error.downcast_ref::<LostPuts>() {
            println!("{file_system} without syncs: {loss}");
            has_lost_puts = true;
        } else {
            ensure!(format!("{error:#}").contains(" is corrupt at "), "no loss: {error:#}");
            println!("{file_system} without syncs: the member refuses its corrupt files");
        }
    }
    ensure!(has_lost_puts, "no member started, so the key check never ran");
    Ok(())
}

/// The effect of a power cut on the drives' write caches.
#[derive(Clone, Copy, PartialEq)]
enum Cache {
    Lost,
    /// Like a battery-backed cache, which preserves unflushed writes.
    Kept,
}

/// The state that survives a power cut: the drives and the clients' acknowledged writes.
struct Testbed {
    drives: Vec<Drive>,
    files: BootFiles,
    flags: &'static str,
    writers: [Writers; 2],
    checkpoint_counts: [usize; 2],
    rng: StdRng,
}

impl Testbed {
    fn new(flags: &'static str) -> Result<Testbed> {
        let files = BootFiles::new(&[settings::tool("DETCD_PROGRAM")?])?;
        let drives = FILE_SYSTEMS.iter().map(|name| Drive::format(&files.dir, name));
        Ok(Testbed {
            drives: drives.collect::<Result<_>>()?,
            files,
            flags,
            writers: Default::default(),
            checkpoint_counts: [0; 2],
            rng: StdRng::seed_from_u64(settings::value("DETCD_SEED", 1)),
        })
    }

    /// Boots the machine, and starts the members. Nothing checks or repairs their files first.
    fn boot(&self) -> Result<Guest> {
        let drives: Vec<String> = self.drives.iter().map(Drive::address).collect();
        let machine = Machine { drives: &drives, ports: &CLIENT_PORTS, has_debian: false };
        let guest = Guest::boot(&self.files, &machine)?;

        for (member, name) in FILE_SYSTEMS.iter().enumerate() {
            let device = DEVICES[member];
            let client = format!("http://0.0.0.0:{}", CLIENT_PORTS[member]);
            let peer = format!("http://127.0.0.1:{}", CLIENT_PORTS[member] + 1);
            let flags = self.flags;
            guest.run(&format!(
                "mkdir /{name}; mount -t {name} {device} /{name}
                 (detcd --data-dir=/{name}/data --listen-peer-urls={peer} {flags} \
                   --listen-client-urls={client} --advertise-client-urls={client} \
                   || touch /{name}.ended) >/{name}.log 2>&1 &"
            ))?;
        }
        Ok(guest)
    }

    /// Waits until a member serves, and compares its data with what it has acknowledged.
    fn check(&self, guest: &Guest, member: usize) -> Result<()> {
        let name = FILE_SYSTEMS[member];
        let is_decided = format!("test -e /{name}.ended || grep -q 'ready to serve' /{name}.log");
        guest.wait_for(&is_decided)?;

        let checked = if guest.run(&format!("test -e /{name}.ended")).is_ok() {
            Err(anyhow!("the member does not start"))
        } else {
            block_on(self.writers[member].check(&guest.url(member)))
        };
        checked.with_context(|| {
            let log = guest.run(&format!("cat /{name}.log")).unwrap_or_default();
            format!("on {name}, with this log:\n{log}")
        })
    }

    /// Runs the clients and cuts the power. Any earlier client error fails the test.
    fn cut_under_writes(&mut self, guest: Guest, cache: Cache) -> Result<()> {
        let urls = [guest.url(0), guest.url(1)];
        let writing = Duration::from_millis(self.rng.random_range(WRITING_MS));
        let Testbed { writers, drives, checkpoint_counts, .. } = self;

        block_on(async {
            let mut on_ext4 = pin!(writers[0].run(&urls[0]));
            let mut on_xfs = pin!(writers[1].run(&urls[1]));
            let until_cut = async {
                tokio::time::sleep(writing).await;
                for (count, url) in checkpoint_counts.iter_mut().zip(&urls) {
                    *count += checkpoint_count(url).await?;
                }
                // Otherwise every cut would directly follow a metrics scrape.
                tokio::time::sleep(writing / 4).await;
                anyhow::Ok(())
            };
            tokio::select! {
                biased;
                error = &mut on_ext4 => bail!("request failed on ext4: {error}"),
                error = &mut on_xfs => bail!("request failed on xfs: {error}"),
                waited = until_cut => waited?,
            }

            cut_power(guest, drives, cache)?;
            // Let the clients count the responses that were in flight.
            let _errors = tokio::join!(on_ext4, on_xfs);
            Ok(())
        })
    }

    /// Cuts the power while the members start. Returns whether one of them was not serving yet.
    fn cut_during_start(&mut self) -> Result<bool> {
        let guest = self.boot()?;
        thread::sleep(Duration::from_millis(self.rng.random_range(STARTING_MS)));

        let is_starting = !guest.run("grep -L 'ready to serve' /*.log || true")?.is_empty();
        cut_power(guest, &mut self.drives, Cache::Lost)?;
        Ok(is_starting)
    }
}

fn cut_power(guest: Guest, drives: &mut [Drive], cache: Cache) -> Result<()> {
    if cache == Cache::Kept {
        drop(guest);
        return Ok(());
    }

    // Power off the drives first, or they would complete any flush in progress.
    drives.iter_mut().try_for_each(Drive::power_off)?;
    drop(guest);
    drives.iter_mut().try_for_each(Drive::power_on)
}

/// The number of checkpoints that a member has written since its start.
async fn checkpoint_count(url: &str) -> Result<usize> {
    let name = "etcd_debugging_snap_save_total_duration_seconds_count";
    Ok(metrics::value_async(url, name).await? as usize)
}
