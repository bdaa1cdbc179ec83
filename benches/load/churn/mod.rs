//! A long, steady churn on three members, which shows whether memory, disk space, open files or
//! latency creep up.

mod clients;
mod samples;

use crate::objects;
use crate::stats::{Report, Sample};
use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use clients::{Clients, Tally};
use harness::{Cluster, usage};
use samples::{MEMBERS, Samples};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::time::{Duration, Instant};

const PROBE_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone, Debug, Args)]
pub(crate) struct ChurnOptions {
    /// The detcd to measure.
    #[arg(long, default_value = env!("CARGO_BIN_EXE_detcd"))]
    detcd: PathBuf,
    /// How long it runs. A quarter of it should be a multiple of the compaction interval.
    #[arg(long, default_value_t = 60.0)]
    minutes: f64,
    /// Writes a second.
    #[arg(long, default_value_t = 500)]
    rate: u64,
    /// Keys that exist at any time.
    #[arg(long, default_value_t = 50_000)]
    keys: u64,
    /// Bytes of a value.
    #[arg(long, default_value_t = 2048)]
    val_size: usize,
    /// The interval of compactions. Each keeps the history of the last interval.
    #[arg(long, default_value_t = 300)]
    compact_seconds: u64,
    /// The interval of samples.
    #[arg(long, default_value_t = 10)]
    sample_seconds: u64,
    /// A new file, which gets one line of JSON for each sample.
    #[arg(long, value_name = "FILE")]
    samples: PathBuf,
    /// Where to write the chart, as SVG.
    #[arg(long, value_name = "FILE")]
    chart: Option<PathBuf>,
    /// Run nothing: make the chart and the table from existing samples.
    #[arg(long)]
    render: bool,
}

/// Runs the churn, draws the chart and prints the table. Fails if the verdict does.
pub(crate) async fn run(options: &ChurnOptions) -> Result<()> {
    if !options.render {
        record(options).await?;
    }

    let samples = Samples::read(&options.samples)?;
    let verdict = samples.judge();
    if let Some(path) = &options.chart {
        fs::write(path, samples.chart()).with_context(|| path.display().to_string())?;
    }
    verdict
}

/// Runs the cluster and its clients, and appends each sample to the file.
async fn record(options: &ChurnOptions) -> Result<()> {
    let mut cluster = Cluster::start(&options.detcd, MEMBERS.len(), &[])?;
    let mut file = File::create_new(&options.samples).context("--samples must be a new file")?;
    for (member, pid) in cluster.members.iter().zip(cluster.pids()) {
        println!("pid {pid}, {}, {}", member.client_url, member.dir.display());
    }

    let probe = File::create(cluster.members[0].dir.with_file_name("probe"))?;
    let clients = Clients::new(cluster.endpoints(), options.keys, options.val_size).await?;
    let mut tasks = clients.spawn(options.rate, Duration::from_secs(options.compact_seconds));

    let begin = Instant::now();
    let mut before = Clocks::read(&cluster);
    for number in 1..=(options.minutes * 60.0) as u64 / options.sample_seconds {
        let due = begin + Duration::from_secs(number * options.sample_seconds);
        let probe = probe.try_clone()?;
        let probe_p99_ms = tokio::task::spawn_blocking(move || probe_disk(&probe, due)).await??;

        let now = Clocks::read(&cluster);
        let tally = std::mem::take(&mut *clients.tally());
        let keys = objects::count(clients.channel(number), 0).await;

        let mut figures = Figures::default();
        figures.add("seconds", (now.wall - begin).as_secs_f64());
        figures.add("probe p99 ms", probe_p99_ms);
        figures.add("keys", keys.map_or(f64::NAN, |keys| keys as f64));
        figures.add_clients(tally, now.wall - before.wall);
        figures.add_cores(&before, &now);
        figures.add_members(&cluster);
        before = now;

        let line = serde_json::to_string(&figures.0)? + "\n";
        file.write_all(line.as_bytes())?;
        print!("{line}");

        ensure!(tasks.try_join_next().is_none(), "a client has panicked");
        if let Some(index) = cluster.find_ended()? {
            bail!("m{index} has exited:\n{}", cluster.log(index)?);
        }
    }
    Ok(())
}

/// Syncs one block again and again until `end`, and returns the p99 in milliseconds. If it rises
/// together with that of the writes, then the disk was slow.
fn probe_disk(file: &File, end: Instant) -> Result<f64> {
    let mut sample = Sample::default();
    while Instant::now() < end {
        let begin = Instant::now();
        file.write_all_at(&[1; 4096], 0)?;
        file.sync_data()?;
        sample.success(begin.elapsed());
        std::thread::sleep(PROBE_INTERVAL);
    }
    Ok(sample.p99_over_time_ms(1).pop().unwrap_or(f64::NAN))
}

/// A moment, and the CPU time that had been used until then.
struct Clocks {
    wall: Instant,
    machine_seconds: f64,
    server_seconds: f64,
    client_seconds: f64,
}

impl Clocks {
    fn read(cluster: &Cluster) -> Clocks {
        Clocks {
            wall: Instant::now(),
            machine_seconds: usage::machine_busy_seconds(),
            server_seconds: usage::cpu_seconds(&cluster.pids()),
            client_seconds: usage::own_cpu_seconds(),
        }
    }
}

/// One sample: figures by name, rounded to two decimals.
#[derive(Default)]
struct Figures(BTreeMap<String, f64>);

impl Figures {
    fn add(&mut self, name: &str, value: f64) {
        self.0.insert(name.to_string(), (value * 100.0).round() / 100.0);
    }

    fn add_clients(&mut self, tally: Tally, elapsed: Duration) {
        let writes = Report::new(String::new(), tally.writes, elapsed);
        for (text, count) in &writes.errors {
            println!("  {count} writes FAILED: {text}");
        }

        let [p50, _, p99, _, max] = writes.percentiles_ms;
        self.add("writes/s", writes.per_second());
        self.add("p50 ms", p50);
        self.add("p99 ms", p99);
        self.add("max ms", max);
        self.add("errors", (tally.errors + writes.errors.values().sum::<u64>()) as f64);
        self.add("events", tally.events as f64);
        self.add("reconnects", tally.reconnects as f64);
        self.add("leases", tally.leases as f64);
        self.add("pages", tally.pages as f64);
        self.add("compactions", tally.compactions as f64);
    }

    fn add_cores(&mut self, before: &Clocks, now: &Clocks) {
        let seconds = (now.wall - before.wall).as_secs_f64();
        let machine = (now.machine_seconds - before.machine_seconds) / seconds;
        let servers = (now.server_seconds - before.server_seconds) / seconds;
        let clients = (now.client_seconds - before.client_seconds) / seconds;

        self.add("server cores", servers);
        self.add("client cores", clients);
        self.add("other cores", (machine - servers - clients).max(0.0));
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
