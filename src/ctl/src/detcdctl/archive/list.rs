//! `archive list`: what can be restored.

use super::target::{self, Scratch};
use crate::backups::table::size;
use crate::detcdctl::failure::Result;
use crate::detcdctl::output::{Format, Output};
use clap::Args;
use detcd_archive::{Error, Generation};
use serde_json::{Value, json};

const AFTER_HELP: &str = "\
A generation is an unbroken sequence of revisions. A new one starts after a gap or a cluster
restore. This command reads only file names; use `archive verify` to check the contents.";

/// List the restorable revisions and times, and any gaps.
#[derive(Args)]
#[command(after_help = AFTER_HELP)]
pub(crate) struct List {
    /// Archive location: a directory or s3://BUCKET/PREFIX.
    archive: String,
}

pub(super) async fn run(args: List, output: Output) -> Result<()> {
    output.reject(&[Format::Table, Format::Fields, Format::Protobuf])?;
    let generations =
        target::open(&args.archive, &Scratch::default())?.catalog().await?.generations;
    if generations.is_empty() {
        return Err(Error::Empty.into());
    }

    if output.format == Format::Json {
        println!("{}", generations.iter().map(to_json).collect::<Value>());
        return Ok(());
    }
    print_generation(&generations[0]);
    for pair in generations.windows(2) {
        println!("");
        print_gap(&pair[0], &pair[1]);
        print_generation(&pair[1]);
    }
    Ok(())
}

fn print_generation(generation: &Generation) {
    println!("Generation {} (cluster {:x})", generation.id.number, generation.id.cluster_id);
    for range in generation.restorable() {
        let (from, to) = generation.times(&range).into_inner();
        println!("  revisions {} to {}, from {from} to {to}", range.start(), range.end());
    }
    for defect in generation.defects() {
        println!("  DAMAGED: {defect}");
    }

    if generation.bases.is_empty() {
        println!("  no base snapshot, so nothing can be restored");
    }
    for base in &generation.bases {
        let size = size(base.size_bytes as u64);
        println!("  base at revision {}, {}, {size}", base.revision, base.id.time);
    }
    let bytes = generation.segments.iter().map(|segment| segment.size_bytes as u64).sum();
    println!("  segments: {}, {}", generation.segments.len(), size(bytes));
}

/// Prints the revision gap between two generations. These revisions were either lost or skipped by
/// a restore.
fn print_gap(earlier: &Generation, later: &Generation) {
    let last = earlier.last_revision();
    if let Some(base) = later.bases.first()
        && base.revision > last + 1
    {
        println!("Gap between revisions {last} and {}.", base.revision);

        let restorable = later.restorable_gap(earlier);
        if !restorable.is_empty() {
            println!(
                "Revisions from {} onward can be restored from the next base snapshot, but not by \
                 time, and not those that a revision jump has skipped.",
                restorable.start
            );
        }
        println!("");
    }
}

fn to_json(generation: &Generation) -> Value {
    let ranges = generation.restorable().into_iter().map(|range| {
        let (from, to) = generation.times(&range).into_inner();
        json!({
            "first_revision": range.start(),
            "last_revision": range.end(),
            "first_time": from.to_string(),
            "last_time": to.to_string(),
        })
    });
    let bases = generation.bases.iter().map(|base| {
        let time = base.id.time.to_string();
        json!({ "revision": base.revision, "time": time, "size_bytes": base.size_bytes })
    });

    json!({
        "generation": generation.id.number,
        "cluster_id": format!("{:x}", generation.id.cluster_id),
        "restorable": ranges.collect::<Value>(),
        "bases": bases.collect::<Value>(),
        "segments": generation.segments.len(),
        "defects": generation.defects().iter().map(Error::to_string).collect::<Value>(),
    })
}
