//! `archive run`: runs the archiver, scheduled verification and the monitoring endpoint.

use super::errors::{CONFLICT, CORRUPT, NEWER};
use super::monitoring::Monitoring;
use super::reporter::Reporter;
use super::target::{self, Scratch};
use super::time_args;
use super::verify::Report;
use crate::detcdctl::failure::cause::Cause;
use crate::detcdctl::failure::{Failure, Result};
use crate::detcdctl::options::Options;
use anyhow::bail;
use clap::Args;
use detcd_archive::{Archiver, Settings};
use detcd_env::{RealClock, platform};
use detcd_net::tls::SocketOptions;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::process::Command;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::sleep;

/// After a signal, the archiver has this long to store the last writes.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum delay before a failed verification is retried.
const VERIFY_RETRY: Duration = Duration::from_secs(30 * 60);

const AFTER_HELP: &str = "\
Runs until interrupted, archiving every revision within about two seconds. Exit code 6 means that
the archive belongs to another archiver or cluster, so restarting will not help.

Configure S3 with AWS_REGION, AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_ENDPOINT_URL,
AWS_CA_BUNDLE and AWS_TIMEOUT. Without access keys, the archiver uses the IAM role of the pod or
machine.

Examples:
  detcdctl archive run /var/backups/archive --listen-metrics 127.0.0.1:2382
  detcdctl archive run s3://bucket/prod --retention 30d";

/// Continuously archive every revision to a directory or S3 (beta).
#[derive(Args)]
#[command(after_help = AFTER_HELP)]
pub(crate) struct Run {
    /// Archive location: a directory or s3://BUCKET/PREFIX.
    archive: String,
    /// Point-in-time recovery window. Time during which the archiver is down does not count.
    #[arg(long, default_value = "7d", value_parser = time_args::period, value_name = "DURATION")]
    retention: Duration,
    /// How often to flush new revisions (at least 1s). Unflushed revisions cannot be restored.
    #[arg(long, default_value = "1s", value_parser = time_args::period, value_name = "DURATION")]
    flush_every: Duration,
    /// How often to take a new base snapshot.
    #[arg(long, default_value = "24h", value_parser = time_args::period, value_name = "DURATION")]
    base_every: Duration,
    /// How often to run `archive verify --latest`, or 0 to disable verification.
    #[arg(long, default_value = "6h", value_parser = time_args::period_or_zero)]
    #[arg(value_name = "DURATION")]
    verify_every: Duration,
    /// Serve /health and /metrics at this address, such as 127.0.0.1:2382.
    #[arg(long, value_name = "ADDRESS")]
    listen_metrics: Option<String>,
    /// Start a new generation instead of failing if the cluster was restored or replaced.
    #[arg(long)]
    allow_new_cluster: bool,
    #[command(flatten)]
    scratch: Scratch,
}

pub(super) async fn run(args: Run, options: &Options) -> Result<()> {
    if args.flush_every < Settings::default().poll_interval {
        return Err(Failure::usage("--flush-every must be at least 1s"));
    }

    let reporter = Arc::new(Reporter::queued()?);
    let result = run_archiver(args, options, &reporter).await;
    reporter.flush();
    result
}

async fn run_archiver(args: Run, options: &Options, reporter: &Arc<Reporter>) -> Result<()> {
    let target = args.archive.as_str();

    // Fail fast on an invalid target. Later store failures are treated as outages and retried.
    let mut archive = target::open_to_write(target, args.scratch).await?;
    archive.catalog().await?;
    let scratch_dir = archive.scratch_dir.clone();

    let observer = reporter.clone();
    archive.observer = Arc::new(move |event| observer.report(event));
    if target::is_url(target) {
        reporter.log(&format!("archiving to {target}"));
    } else {
        reporter.log(&format!("archiving to directory {}", std::path::absolute(target)?.display()));
    }

    let defaults = Settings::default();
    let settings = Settings {
        retention: args.retention,
        flush_interval: args.flush_every,
        base_interval: args.base_every,
        maintenance_interval: defaults.maintenance_interval.min(args.base_every),
        allow_new_cluster: args.allow_new_cluster,
        ..defaults
    };
    let clock = Arc::new(RealClock::new());
    let archiver = Archiver::new(archive, options.client.clone(), clock.clone(), settings);
    let monitoring = Arc::new(Monitoring::new(archiver.clone(), clock, args.flush_every));

    if let Some(address) = &args.listen_metrics {
        let listener = listen(address).await;
        let listener = listener
            .map_err(|error| Failure::usage(format!("--listen-metrics {address}: {error}")))?;
        tokio::spawn(monitoring.clone().serve(listener));
    }

    let verifier = Verifier { target, scratch_dir: &scratch_dir, archiver: &archiver, reporter };
    let verification = verifier.run(args.verify_every, &monitoring);
    tokio::select! {
        biased;
        result = stop_on_signal(&archiver) => result?,
        result = archiver.run() => result?,
        failure = verification, if !args.verify_every.is_zero() => return Err(failure),
    }

    let status = archiver.status();
    if status.base.is_none() {
        reporter.log(
            "Warning: no base snapshot has been confirmed yet; `archive list` shows what can be \
             restored",
        );
    }
    if status.has_unarchived_users() {
        reporter.log("Warning: the latest change to users or roles is not archived yet");
    }
    reporter.log(&format!("stopped at revision {}", status.archived_revision));
    Ok(())
}

/// Listens on the first usable address of `HOST:PORT`. As for a member, a wildcard address covers
/// both IPv4 and IPv6.
async fn listen(address: &str) -> io::Result<TcpListener> {
    let mut result = Err(io::ErrorKind::AddrNotAvailable.into());
    for resolved in tokio::net::lookup_host(address).await? {
        result = result.or_else(|_| SocketOptions::default().listen(resolved));
    }
    result
}

/// Asks the archiver to stop after a signal. Returns only if that takes too long.
async fn stop_on_signal(archiver: &Archiver) -> Result<()> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        biased;
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
    }

    archiver.stop();
    sleep(STOP_TIMEOUT).await;
    Err(Failure::of("stopped, but the last writes may not be archived").explained())
}

/// The message of a verification that found a file from a newer release.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct NewerFormat(String);

/// Verifies the archive in a child process, because a trial restore holds all keys in memory. This
/// keeps the archiver small and responsive.
struct Verifier<'a> {
    target: &'a str,
    scratch_dir: &'a Path,
    archiver: &'a Archiver,
    reporter: &'a Reporter,
}

impl Verifier<'_> {
    /// Verifies as soon as there is a base, and then after each `interval`. Returns only if the
    /// archive contains a newer release's files, since this release could not restore it.
    async fn run(&self, interval: Duration, monitoring: &Monitoring) -> Failure {
        loop {
            while self.archiver.status().base.is_none() {
                sleep(Duration::from_secs(1)).await;
            }

            let result = self.verify().await;
            monitoring.record_verification(result.as_ref().ok());
            match result {
                Ok(report) => {
                    self.reporter.log(&format!("verified {report}"));
                    self.archiver.set_corrupt(false);
                    sleep(interval).await;
                }
                Err(error) if error.is::<NewerFormat>() => {
                    let failure = Failure::new(CONFLICT, error.to_string());
                    return failure.because(Cause::File { hint: NEWER });
                }
                Err(error) => {
                    self.reporter.log(&format!("Warning: verification failed: {error}"));
                    sleep(interval.min(VERIFY_RETRY)).await;
                }
            }
        }
    }

    async fn verify(&self) -> anyhow::Result<Report> {
        let mut command = Command::new(platform::current().own_program()?);
        command.args(["archive", "verify", "--latest", "--write-out=json", "--user="]);
        command.arg("--scratch-dir").arg(self.scratch_dir).args(["--", self.target]);
        let output = command.kill_on_drop(true).output().await?;

        if output.status.code() == Some(CORRUPT.into()) {
            self.archiver.set_corrupt(true);
        }
        if !output.status.success() {
            let stderr = String::from_utf8_lossy(&output.stderr);
            let reason = stderr.lines().find_map(|line| line.strip_prefix("Error: "));
            let reason = reason.unwrap_or("no message");
            if output.status.code() == Some(CONFLICT.into()) {
                bail!(NewerFormat(reason.to_string()));
            }
            bail!("{reason} ({})", output.status);
        }
        Ok(serde_json::from_slice(&output.stdout)?)
    }
}
