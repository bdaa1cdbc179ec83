//! `timeline`: fetches a running cluster's flight recordings and shows what happened.

mod live;
mod panel;

use crate::detcdctl::archive::time_args;
use crate::detcdctl::args::exactly;
use crate::detcdctl::failure::cause::Cause;
use crate::detcdctl::failure::{Failure, Result};
use crate::detcdctl::options::Options;
use crate::detcdctl::output::{self, Format};
use crate::detcdctl::probe::recordings::{ClientPorts, RECENT};
use crate::local_error::prefixed;
use clap::Args;
use detcd_archive::RecoveryPoint;
use detcd_client::Connector;
use detcd_env::OutputKind;
use detcd_env::escape::printable;
use detcd_timeline::diagnosis::diagnose;
use detcd_timeline::fetch::{Depth, FetchError, Fetched, Network};
use detcd_timeline::recording::WallMicros;
use detcd_timeline::{PAGE_FILE, build_timeline, merge, page, render_text};
use std::path::{Path, PathBuf};
use std::time::Duration;

const DEFAULT_WINDOW: Duration = Duration::from_hours(1);

/// Replaces nothing, because members overwrite their recordings: an earlier file may be the only
/// record of another outage.
const SAVED_FILE: OutputKind = OutputKind { name: "empty", recognizes: |_, _| false };

/// Show leader changes and faults as text, HTML or a live dashboard.
#[derive(Args)]
#[command(after_help = "Reads the members' flight recordings, which requires neither quorum nor \
                        authentication.\nTimes are in UTC. For stopped members, use `detcdutl \
                        timeline`.")]
pub(crate) struct Timeline {
    #[arg(hide = true)]
    words: Vec<String>,
    /// Start time, as an age (10m) or a timestamp (2026-03-01T14:30:00Z). Defaults to one hour
    /// before the end, or 5m with --live.
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// End time, in the same format as --since. Defaults to now.
    #[arg(long, value_name = "TIME")]
    until: Option<String>,
    /// Also write the timeline as a self-contained HTML page.
    #[arg(long, value_name = "FILE")]
    page: Option<PathBuf>,
    /// Also save the recordings to a new file, for a bug report or a replay. With "-", print them
    /// instead of the timeline.
    #[arg(long, value_name = "FILE")]
    save: Option<PathBuf>,
    /// Serve a live dashboard on 127.0.0.1, optionally on the given port.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "0")]
    #[arg(conflicts_with_all = ["until", "page", "save"])]
    #[arg(value_name = "PORT")]
    live: Option<u64>,
}

pub(crate) async fn timeline(args: Timeline, options: &Options) -> Result<()> {
    check_outputs(&args)?;
    let [] =
        exactly(args.words, "timeline takes no arguments: use `detcdutl timeline` to read files")?;
    options.output.reject(&[Format::Json, Format::Table, Format::Fields, Format::Protobuf])?;
    Connector::all(&options.client)?;

    let ports = ClientPorts::new(&options.client, options.client.command_timeout);
    let now = ports.now();
    let until = args.until.map(|text| age("--until", &text, now)).transpose()?.unwrap_or_default();
    let since = match args.since {
        Some(text) => age("--since", &text, now)?,
        None if args.live.is_some() => RECENT,
        None => until + DEFAULT_WINDOW,
    };
    if since <= until {
        return Err(Failure::usage("--since must be in the past and before --until"));
    }

    if let Some(port) = args.live {
        let port = u16::try_from(port)
            .map_err(|_| Failure::usage("--live requires a valid port number"))?;
        // Fail now if the endpoints or the certificates are wrong.
        check(&ports.fetch(Duration::ZERO, Depth::Memory).await)?;
        return live::serve(&options.client, port, since).await;
    }

    let fetched = ports.fetch(since, Depth::Files).await;
    check(&fetched)?;
    let mut observations = fetched.observations;
    observations.retain_window(0..=observations.end().saturating_sub(until.as_micros() as u64));
    if observations.recordings.is_empty() {
        return Err(Failure::of("the recordings do not cover that time range").explained());
    }

    let timeline = build_timeline(&merge(&observations, &diagnose(&observations)));
    let mut text = render_text(&timeline);
    if let Some(path) = &args.page {
        write(PAGE_FILE, path, &page(&timeline))?;
        text += &format!("page: {}\n", printable(&path.to_string_lossy()));
    }
    match &args.save {
        Some(path) if path == Path::new("-") => text = observations.to_text(),
        Some(path) => {
            write(SAVED_FILE, path, &observations.to_text())?;
            text += &format!("recordings: {}\n", printable(&path.to_string_lossy()));
        }
        None => {}
    }
    output::print(text.as_bytes());
    Ok(())
}

/// Parses a duration or timestamp flag as an age relative to `now`.
fn age(flag: &str, text: &str, now: WallMicros) -> Result<Duration> {
    if let Ok(age) = time_args::period_or_zero(text) {
        return Ok(age);
    }
    let Ok(RecoveryPoint::Time(time)) = time_args::point(text) else {
        let forms = "a duration (10m) or a timestamp with a time zone (2026-03-01T14:30:00Z)";
        return Err(Failure::usage(format!("{flag} takes {forms}")));
    };
    Ok(Duration::from_millis((now / 1_000).saturating_sub(u64::try_from(time.0).unwrap_or(0))))
}

/// Warns about missing recordings, and fails if there are none at all.
fn check(fetched: &Fetched) -> Result<()> {
    for (address, error) in &fetched.failures {
        eprintln!("Warning: no recording from {}", printable(&format!("{address}: {error}")));
    }
    for note in &fetched.notes {
        eprintln!("Warning: {}", printable(note));
    }
    if !fetched.addresses.is_empty() {
        return Ok(());
    }

    let is_explained = fetched.failures.values().all(|error| *error == FetchError::NotServed);
    let cause = if is_explained { Cause::Explained } else { Cause::Connection };
    let text = "no endpoint returned a recording; use `detcdutl timeline` to read data directories";
    Err(Failure::of(text).because(cause))
}

/// Checks both output paths up front, so that a mistake in one changes neither.
fn check_outputs(args: &Timeline) -> Result<()> {
    let save = args.save.as_deref().filter(|path| *path != Path::new("-"));
    if save.is_some() && save == args.page.as_deref() {
        return Err(Failure::usage("--page and --save name the same file"));
    }

    for (kind, path) in [(PAGE_FILE, args.page.as_deref()), (SAVED_FILE, save)] {
        if let Some(path) = path {
            kind.check(path, &[]).map_err(|error| prefixed(path.display(), error))?;
        }
    }
    Ok(())
}

fn write(kind: OutputKind, path: &Path, contents: &str) -> Result<()> {
    Ok(kind.write(path, &[], contents).map_err(|error| prefixed(path.display(), error))?)
}
