//! `archive verify`: checksums and trial restores.

use super::target::{self, Scratch};
use crate::detcdctl::failure::{Failure, Result};
use crate::detcdctl::output::{Format, Output};
use clap::Args;
use detcd_archive::{Error, Scope, Verified};
use serde::{Deserialize, Serialize};
use std::fmt;

const AFTER_HELP: &str = "\
The archiver records the cluster's hash shortly after a compaction. A trial restore of that revision
must have the same hash. The exit code is 3 if files are missing or corrupt.";

/// Checks all files, makes a trial restore, and compares it with the cluster's hash.
#[derive(Args)]
#[command(after_help = AFTER_HELP)]
pub(crate) struct Verify {
    /// A directory, or s3://BUCKET/PREFIX.
    archive: String,
    /// Only the newest base, and what follows it.
    #[arg(long)]
    latest: bool,
    /// Only this timeline.
    #[arg(long)]
    timeline: Option<i64>,
    #[command(flatten)]
    scratch: Scratch,
}

/// The line that is printed for an intact timeline.
#[derive(Serialize, Deserialize)]
pub(super) struct Report {
    timeline: i64,
    revision: i64,
    pub(super) hash_revision: Option<i64>,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "timeline {}: revision {} can be restored; ", self.timeline, self.revision)?;
        match self.hash_revision {
            Some(revision) => write!(f, "revision {revision} has the cluster's hash"),
            None => write!(f, "no hash was compared, because none is recorded since its base"),
        }
    }
}

pub(super) async fn run(args: Verify, output: Output) -> Result<()> {
    output.refuse(&[Format::Table, Format::Fields, Format::Protobuf])?;
    let archive = target::open(&args.archive, &args.scratch)?;
    let mut timelines = archive.catalog().await?.timelines;
    timelines.retain(|timeline| args.timeline.is_none_or(|number| number == timeline.id.number));
    let Some(newest) = timelines.last().map(|timeline| timeline.id) else {
        return Err(args.timeline.map_or(Error::Empty, Error::NoTimeline).into());
    };

    let scope = if args.latest { Scope::Latest } else { Scope::All };
    let mut failure: Option<Failure> = None;
    for timeline in timelines.iter().filter(|timeline| !args.latest || timeline.id == newest) {
        match archive.verify(timeline, scope).await {
            Ok(Verified { revision, hash_revision }) => {
                print_report(
                    &Report { timeline: timeline.id.number, revision, hash_revision },
                    output,
                );
            }
            // A timeline may end before its first base is complete.
            Err(error @ Error::NoBase(_)) if timeline.id != newest => eprintln!("Warning: {error}"),
            Err(error) => {
                if let Some(earlier) = failure.replace(error.into()) {
                    eprintln!("Error: {}", earlier.text);
                }
            }
        }
    }
    failure.map_or(Ok(()), Err)
}

fn print_report(report: &Report, output: Output) {
    if output.format == Format::Json {
        println!("{}", serde_json::to_string(report).expect("numbers become JSON"));
    } else {
        println!("{report}");
    }
}
