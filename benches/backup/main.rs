//! Measures continuous backup overhead, archiver throughput and restore time.
//!
//! The archive is a directory on the members' disk. All data is below `DETCD_TEST_DIR` or the
//! temporary directory, needs about 8 GB at the default size, and is removed at the end.

mod connection;
mod puts;

use anyhow::{Result, ensure};
use clap::Parser;
use harness::{Archiver, Cluster, Run, usage};
use puts::Puts;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use std::{fs, thread};

const BASE_VALUE_BYTES: usize = 4000;
const PUT_VALUE_BYTES: usize = 256;
const PUT_KEYS: usize = 10_000;
const SAMPLE_PAUSE: Duration = Duration::from_millis(50);
/// The number and duration of latency measurements with and without the archiver.
const LATENCY_ROUNDS: usize = 4;
const LATENCY_SECONDS: usize = 6;

/// Measures `detcdctl archive run` and `detcdctl archive restore`.
#[derive(Parser)]
#[command(bin_name = "cargo bench --bench backup --")]
struct Options {
    /// The size of the values in the base, in MB.
    #[arg(long, default_value_t = 1000)]
    megabytes: usize,
    /// The revisions after the base; 0 to measure only the latency.
    #[arg(long, default_value_t = 1_000_000)]
    revisions: usize,
    /// How often the contents of the values repeat. With 1, they do not compress.
    #[arg(long, default_value = "1")]
    repeats: NonZeroUsize,
}

/// The path to a release binary built by `cargo build --release --bins`.
fn binary(name: &str) -> PathBuf {
    Path::new(env!("CARGO_BIN_EXE_detcd")).with_file_name(name)
}

fn start_cluster(member_count: usize) -> Result<Cluster> {
    let flags = ["--quota-backend-bytes=8000000000"];
    Ok(Cluster::start(&binary("detcd"), member_count, &flags)?)
}

/// Builds a command that runs in the cluster's directory, so its files are cleaned up with it.
fn tool(name: &str, cluster: &Cluster) -> Command {
    let mut command = Command::new(binary(name));
    command.current_dir(dir_of(cluster)).env("ETCDCTL_ENDPOINTS", cluster.endpoints().join(","));
    command
}

/// Starts an archiver with verification disabled and waits for its base snapshot.
fn start_archiver(cluster: &Cluster, target: &str) -> Result<Archiver> {
    let archiver = Archiver::spawn(tool("detcdctl", cluster), target, &["--verify-every=0"])?;
    archiver.wait_for_revision(1)?;
    Ok(archiver)
}

/// Runs a tool with the arguments in `line` and returns the elapsed seconds.
fn time(name: &str, cluster: &Cluster, line: &str) -> Result<f64> {
    let begin = Instant::now();
    tool(name, cluster).args(line.split(' ')).try_run_ok()?;
    Ok(begin.elapsed().as_secs_f64())
}

fn main() -> Result<()> {
    // Cargo appends `--bench` to the arguments.
    let options = Options::parse_from(std::env::args().filter(|word| word != "--bench"));

    measure_latency(&options)?;
    if options.revisions > 0 {
        let mut cluster = start_cluster(1)?;
        measure_following(&options, &cluster)?;
        measure_verification(&cluster)?;
        measure_restores(&mut cluster)?;
    }
    Ok(())
}

/// Prints the latency of puts at a fixed rate, without and with an archiver.
fn measure_latency(options: &Options) -> Result<()> {
    let cluster = start_cluster(3)?;
    let endpoints = cluster.endpoints();
    let puts = Puts::new(PUT_KEYS, PUT_VALUE_BYTES, options.repeats.get())?;
    let _warm_up = puts.paced(&endpoints, 1)?;

    // Alternate the two cases so that drift in machine performance affects both.
    let mut without = Vec::new();
    let mut with = Vec::new();
    for round in 0..LATENCY_ROUNDS {
        without.extend(puts.paced(&endpoints, LATENCY_SECONDS)?);

        let archiver = start_archiver(&cluster, &format!("archive-{round}"))?;
        with.extend(puts.paced(&endpoints, LATENCY_SECONDS)?);
        archiver.stop()?;
    }

    without.sort_unstable();
    with.sort_unstable();
    println!("Latency at 1,000 puts per second on three members, without / with the archiver:");
    for percent in [50, 90, 99] {
        let rank = with.len() * percent / 100;
        let ratio = with[rank].div_duration_f64(without[rank]);
        println!("  p{percent}: {:.2?} / {:.2?} ({ratio:.2}x)", without[rank], with[rank]);
    }
    Ok(())
}

/// Populates the member, takes a base snapshot, then writes revisions as fast as possible.
fn measure_following(options: &Options, cluster: &Cluster) -> Result<()> {
    let url = &cluster.members[0].client_url;
    let key_count = options.megabytes * 1_000_000 / BASE_VALUE_BYTES;
    Puts::new(key_count, BASE_VALUE_BYTES, options.repeats.get())?.flood(url, key_count)?;

    let begin = Instant::now();
    let archiver = start_archiver(cluster, "archive")?;
    println!("One member with {} MB in {key_count} keys:", options.megabytes);
    println!("  the base took {:.1?}", begin.elapsed());

    let puts = Puts::new(PUT_KEYS, PUT_VALUE_BYTES, options.repeats.get())?;
    let cpu_secs_before = usage::cpu_seconds(&[archiver.pid()]);
    let begin = Instant::now();

    // Sample the archive lag while the clients write.
    let mut age_secs_max: f64 = 0.0;
    thread::scope(|scope| {
        let flood = scope.spawn(|| puts.flood(url, options.revisions));
        while !flood.is_finished() {
            age_secs_max = age_secs_max.max(archiver.metric("age_seconds")?);
            thread::sleep(SAMPLE_PAUSE);
        }
        flood.join().unwrap()
    })?;
    let written_secs = begin.elapsed().as_secs_f64();

    archiver.wait_for_revision((1 + key_count + options.revisions) as i64)?;
    let archived_secs = begin.elapsed().as_secs_f64();
    let cpu_secs = usage::cpu_seconds(&[archiver.pid()]) - cpu_secs_before;

    let count = options.revisions as f64;
    println!("  {count} puts written in {written_secs:.1} s: {:.0}/s", count / written_secs);
    println!("  archived in {archived_secs:.1} s: {:.0}/s", count / archived_secs);
    println!("  highest age of the archive during the puts: {age_secs_max:.1} s");
    println!("  CPU time of the archiver for these puts: {cpu_secs:.1} s");
    println!("  peak RSS of the archiver: {:.0} MiB", usage::peak_rss_mib(&[archiver.pid()]));
    Ok(archiver.stop()?)
}

/// A restarted archiver verifies immediately, in a child process, and merges the last segments.
fn measure_verification(cluster: &Cluster) -> Result<()> {
    let begin = Instant::now();
    let archiver = Archiver::spawn(tool("detcdctl", cluster), "archive", &[])?;
    archiver.wait_for_revision(1)?;

    let mut children = Vec::new();
    let mut peak_mib: f64 = 0.0;
    while archiver.metric("verified_timestamp_seconds")? == 0.0 {
        ensure!(archiver.metric("verification_failed")? == 0.0, "{}", archiver.log());

        if children.is_empty() {
            let found =
                Command::new("pgrep").args(["-P", &archiver.pid().to_string()]).try_run()?;
            children = found.stdout.lines().map(str::parse).collect::<Result<_, _>>()?;
        }

        peak_mib = peak_mib.max(usage::peak_rss_mib(&children));
        thread::sleep(SAMPLE_PAUSE);
    }

    println!("The scheduled verification, without a hash, took {:.1?}:", begin.elapsed());
    println!("  peak RSS of its process, sampled every {SAMPLE_PAUSE:?}: {peak_mib:.0} MiB");
    println!("  peak RSS of the archiver: {:.0} MiB", usage::peak_rss_mib(&[archiver.pid()]));
    Ok(archiver.stop()?)
}

/// Times restoring a data directory from the archive and from a snapshot with the same records.
fn measure_restores(cluster: &mut Cluster) -> Result<()> {
    time("detcdctl", cluster, "snapshot save plain.db")?;
    cluster.kill(0)?;
    cluster.wipe(0)?;

    let mut archive_bytes = 0;
    for entry in fs::read_dir(dir_of(cluster).join("archive"))? {
        archive_bytes += entry?.metadata()?.len();
    }

    println!("Restore, from an archive of {:.1} MB:", archive_bytes as f64 / 1e6);
    let plain_secs = restore_snapshot(cluster, "plain.db")?;
    let replay_secs = time("detcdctl", cluster, "archive restore archive replayed.db")?;
    println!("  archive restore to replayed.db: {replay_secs:.1} s");
    let total_secs = replay_secs + restore_snapshot(cluster, "replayed.db")?;

    let ratio = total_secs / plain_secs;
    println!("  plain / from the archive: {plain_secs:.1} s / {total_secs:.1} s ({ratio:.2}x)");
    Ok(())
}

/// Returns the elapsed seconds. Removes the snapshot and the restored directory afterward.
fn restore_snapshot(cluster: &Cluster, name: &str) -> Result<f64> {
    let file = dir_of(cluster).join(name);
    let megabytes = file.metadata()?.len() / 1_000_000;
    let secs = time("detcdutl", cluster, &format!("snapshot restore {name} --data-dir new"))?;
    println!("  snapshot restore of {name} ({megabytes} MB): {secs:.1} s");

    fs::remove_file(file)?;
    fs::remove_dir_all(dir_of(cluster).join("new"))?;
    Ok(secs)
}

fn dir_of(cluster: &Cluster) -> &Path {
    cluster.members[0].dir.parent().unwrap()
}
