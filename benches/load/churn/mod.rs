//! A three-member soak test that detects growth in memory, disk usage, open files or latency.
//!
//! The members use mTLS, authentication and a memory limit. The run ends with a rolling restart and
//! a member replacement.

mod auth;
mod clients;
mod samples;

use crate::DETCD;
use crate::client::{make_certificates, objects};
use crate::members::{ExpectedKeys, Members};
use crate::report::{Cores, CpuTimes, Sample};
use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use clients::{Clients, Counters};
use harness::{Cluster, usage};
use samples::{MEMBERS, Samples};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Each compaction keeps the history of the last interval.
const COMPACTION_INTERVAL: Duration = Duration::from_secs(300);
const SAMPLE_SECONDS: u64 = 10;
const PROBE_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone, Debug, Args)]
pub(crate) struct ChurnOptions {
    /// Run time in minutes. With a multiple of 20, each quarter has the same number of compactions.
    #[arg(long, default_value_t = 120.0)]
    minutes: f64,
    /// Writes per second.
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u64).range(1..))]
    rate: u64,
    /// Number of live keys.
    #[arg(long, default_value_t = 50_000)]
    keys: u64,
    /// Value size in bytes.
    #[arg(long, default_value_t = 2048)]
    val_size: usize,
    /// Each member's memory limit in MiB.
    #[arg(long, default_value_t = 256)]
    memory_limit_mib: u64,
    /// Output file for samples, as JSON Lines. Must not already exist.
    #[arg(long, value_name = "FILE")]
    samples: PathBuf,
    /// Output file for the SVG chart.
    #[arg(long, value_name = "FILE")]
    chart: Option<PathBuf>,
}

/// Runs the soak test, draws the chart and prints the table. Fails if any check fails.
pub(crate) async fn run(options: &ChurnOptions) -> Result<()> {
    let certificates = make_certificates()?;
    let mut cluster = certificates.prepare(Path::new(DETCD), MEMBERS.len(), true)?;
    cluster.add_flag(format!("--memory-limit-bytes={}", options.memory_limit_mib << 20));
    let mut cluster = cluster.start_all()?;

    let clients = Clients::new(cluster.endpoints(), options.keys, options.val_size).await?;
    auth::enable(clients.channel(0)).await?;
    record(&mut cluster, &clients, options).await?;

    let samples = Samples::read(&options.samples)?;
    let verdict = samples.check_growth();
    if let Some(path) = &options.chart {
        fs::write(path, samples.chart()?).with_context(|| path.display().to_string())?;
    }

    restart_and_replace(Members::new(cluster), &clients, options.rate).await?;
    verdict
}

/// Kills and restarts each member and then replaces one, while writes continue. Writes to a member
/// that is down are expected to fail, but acknowledged writes must survive.
async fn restart_and_replace(
    mut members: Members,
    clients: &Arc<Clients>,
    rate: u64,
) -> Result<()> {
    let revision = objects::revision(clients.channel(0)).await?;
    let count = objects::count(clients.channel(0), revision).await?;
    let expected = ExpectedKeys { range: objects::all_at(revision), count };
    let writers = tokio::spawn(clients.clone().run_writers(rate));

    let [seconds, _, peak_mib] = members.restart_all(&expected).await?;
    println!("rolling restart: median {seconds:.1} s and {peak_mib:.0} MiB per member");
    let [seconds, _] = members.replace_last(&expected).await?;
    println!("replacement: the new member served all keys after {seconds:.1} s");

    writers.abort();
    for url in members.urls() {
        let keys = clients.check_acknowledged(url).await?;
        println!("{url} has the last acknowledged write of all {keys} keys");
    }
    Ok(())
}

/// Runs the clients, and appends each sample to the file.
async fn record(
    cluster: &mut Cluster,
    clients: &Arc<Clients>,
    options: &ChurnOptions,
) -> Result<()> {
    let mut file = File::create_new(&options.samples).context("--samples must be a new file")?;
    for (member, pid) in cluster.members.iter().zip(cluster.pids()) {
        println!("pid {pid}, {}, {}", member.client_url, member.dir.display());
    }

    let probe = File::create(cluster.members[0].dir.with_file_name("probe"))?;
    let mut tasks = clients.spawn(options.rate, COMPACTION_INTERVAL);

    let begin = Instant::now();
    let mut before = CpuTimes::read(&cluster.pids());
    for number in 1..=(options.minutes * 60.0) as u64 / SAMPLE_SECONDS {
        let due = begin + Duration::from_secs(number * SAMPLE_SECONDS);
        let probe = probe.try_clone()?;
        let probe_p99_ms = tokio::task::spawn_blocking(move || probe_disk(&probe, due)).await??;

        let now = CpuTimes::read(&cluster.pids());
        let elapsed = begin.elapsed();
        let cores = now.since(&before);
        let counters = std::mem::take(&mut *clients.counters());
        let keys = objects::count(clients.channel(number), 0).await;

        let mut figures = Figures::default();
        figures.add("seconds", elapsed.as_secs_f64());
        figures.add("probe p99 ms", probe_p99_ms);
        figures.add("keys", keys.map_or(f64::NAN, |keys| keys as f64));
        figures.add_clients(counters, cores.elapsed);
        figures.add_cores(&cores);
        figures.add_members(cluster);
        before = now;

        let line = serde_json::to_string(&figures.0)? + "\n";
        file.write_all(line.as_bytes())?;
        print!("{line}");

        ensure!(tasks.try_join_next().is_none(), "a client has panicked");
        if let Some(index) = cluster.find_exited()? {
            bail!("m{index} has exited:\n{}", cluster.log(index)?);
        }
    }
    Ok(())
}

/// Repeatedly fsyncs one block until `end`, and returns the p99 in milliseconds. If it rises along
/// with write latency, the disk was slow.
fn probe_disk(file: &File, end: Instant) -> Result<f64> {
    let mut sample = Sample::default();
    while Instant::now() < end {
        let begin = Instant::now();
        file.write_all_at(&[1; 4096], 0)?;
        file.sync_data()?;
        sample.add_latency(begin.elapsed());
        std::thread::sleep(PROBE_INTERVAL);
    }
    Ok(sample.percentiles().p99_ms)
}

/// One sample: figures by name, rounded to two decimals.
#[derive(Default)]
struct Figures(BTreeMap<String, f64>);

impl Figures {
    fn add(&mut self, name: &str, value: f64) {
        self.0.insert(name.to_string(), (value * 100.0).round() / 100.0);
    }

    fn add_clients(&mut self, counters: Counters, elapsed: Duration) {
        let writes = counters.writes.summarize(elapsed);
        for (text, count) in &writes.errors {
            println!("  {count} writes FAILED: {text}");
        }

        self.add("writes/s", writes.per_second());
        self.add("p50 ms", writes.latency.p50_ms);
        self.add("p99 ms", writes.latency.p99_ms);
        self.add("max ms", writes.latency.max_ms);
        self.add("errors", (counters.errors + writes.error_count()) as f64);
        self.add("events", counters.events as f64);
        self.add("reconnects", counters.reconnects as f64);
        self.add("leases", counters.leases as f64);
        self.add("logins", counters.logins as f64);
        self.add("pages", counters.pages as f64);
        self.add("compactions", counters.compactions as f64);
    }

    fn add_cores(&mut self, cores: &Cores) {
        self.add("server cores", cores.servers);
        self.add("client cores", cores.generator);
        self.add("other cores", cores.others);
    }

    fn add_members(&mut self, cluster: &Cluster) {
        for (member, pid) in cluster.members.iter().zip(cluster.pids()) {
            let name = &member.name;
            self.add(&format!("{name} memory MiB"), usage::rss_mib(&[pid]));
            self.add(&format!("{name} disk MiB"), (usage::disk_bytes(&member.dir) >> 20) as f64);
            self.add(&format!("{name} open files"), usage::open_files(pid) as f64);
        }
    }
}
