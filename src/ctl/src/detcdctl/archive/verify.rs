//! `archive verify`: checksums and trial restores.

use super::target::{self, Scratch};
use crate::detcdctl::failure::{Failure, Result};
use crate::detcdctl::output::{Format, Output};
use clap::Args;
use detcd_archive::{Error, Scope, Verified};
use serde::{Deserialize, Serialize};
use std::fmt;

const AFTER_HELP: &str = "\
The archiver records the cluster's hash shortly after a compaction. A test restore of that
revision must produce the same hash. Exits with code 3 if files are missing or corrupt.";

/// Verify all files, run a test restore, and compare its hash with the cluster's.
#[derive(Args)]
#[command(after_help = AFTER_HELP)]
pub(crate) struct Verify {
    /// Archive location: a directory or s3://BUCKET/PREFIX.
    archive: String,
    /// Verify only the latest base snapshot and the segments after it.
    #[arg(long)]
    latest: bool,
    /// Verify only this generation.
    #[arg(long)]
    generation: Option<i64>,
    #[command(flatten)]
    scratch: Scratch,
}

/// The line that is printed for an intact generation.
#[derive(Serialize, Deserialize)]
pub(super) struct Report {
    generation: i64,
    revision: i64,
    pub(super) hash_revision: Option<i64>,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "generation {}: revision {} can be restored; ", self.generation, self.revision)?;
        match self.hash_revision {
            Some(revision) => write!(f, "revision {revision} matches the cluster's hash"),
            None => write!(
                f,
                "no hash was compared because none has been recorded since the base snapshot"
            ),
        }
    }
}

pub(super) async fn run(args: Verify, output: Output) -> Result<()> {
    output.reject(&[Format::Table, Format::Fields, Format::Protobuf])?;
    let archive = target::open(&args.archive, &args.scratch)?;
    let mut generations = archive.catalog().await?.generations;
    generations
        .retain(|generation| args.generation.is_none_or(|number| number == generation.id.number));
    let Some(newest) = generations.last().map(|generation| generation.id) else {
        return Err(args.generation.map_or(Error::Empty, Error::NoGeneration).into());
    };

    let scope = if args.latest { Scope::Latest } else { Scope::All };
    let mut failure: Option<Failure> = None;
    for generation in
        generations.iter().filter(|generation| !args.latest || generation.id == newest)
    {
        match archive.verify(generation, scope).await {
            Ok(Verified { revision, hash_revision }) => {
                print_report(
                    &Report { generation: generation.id.number, revision, hash_revision },
                    output,
                );
            }
            // A generation may end before its first base is complete.
            Err(error @ Error::NoBase(_)) if generation.id != newest => {
                eprintln!("Warning: {error}")
            }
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
        println!("{}", serde_json::to_string(report).expect("a report is serializable"));
    } else {
        println!("{report}");
    }
}
