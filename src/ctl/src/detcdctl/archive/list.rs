//! `archive list`: what can be restored.

use super::target::{self, Scratch};
use crate::backups::table::size;
use crate::detcdctl::failure::Result;
use crate::detcdctl::output::{Format, Output};
use clap::Args;
use detcd_archive::{Error, Timeline};
use serde_json::{Value, json};

const AFTER_HELP: &str = "\
A timeline is an unbroken history. A new one begins after a gap, or when the cluster was restored.
This command reads only the names of the files; `archive verify` reads their contents.";

/// Lists the revisions and times that can be restored, and the gaps.
#[derive(Args)]
#[command(after_help = AFTER_HELP)]
pub(crate) struct List {
    /// A directory, or s3://BUCKET/PREFIX.
    archive: String,
}

pub(super) async fn run(args: List, output: Output) -> Result<()> {
    output.refuse(&[Format::Table, Format::Fields, Format::Protobuf])?;
    let timelines = target::open(&args.archive, &Scratch::default())?.catalog().await?.timelines;
    if timelines.is_empty() {
        return Err(Error::Empty.into());
    }

    if output.format == Format::Json {
        println!("{}", timelines.iter().map(to_json).collect::<Value>());
        return Ok(());
    }
    print_timeline(&timelines[0]);
    for pair in timelines.windows(2) {
        println!("");
        print_gap(&pair[0], &pair[1]);
        print_timeline(&pair[1]);
    }
    Ok(())
}

fn print_timeline(timeline: &Timeline) {
    println!("Timeline {}, of cluster {:x}", timeline.id.number, timeline.id.cluster_id);
    for range in timeline.restorable() {
        let (from, to) = timeline.times(&range).into_inner();
        println!("  revisions {} to {}, from {from} to {to}", range.start(), range.end());
    }
    for defect in timeline.defects() {
        println!("  DAMAGED: {defect}");
    }

    if timeline.bases.is_empty() {
        println!("  no base, so nothing can be restored");
    }
    for base in &timeline.bases {
        let size = size(base.size_bytes as u64);
        println!("  base at revision {}, {}, {size}", base.revision, base.id.time);
    }
    let bytes = timeline.segments.iter().map(|segment| segment.size_bytes as u64).sum();
    println!("  segments: {}, {}", timeline.segments.len(), size(bytes));
}

/// Names the revisions between two timelines. They may be lost, or a restore may have skipped them.
fn print_gap(earlier: &Timeline, later: &Timeline) {
    let last = earlier.last_revision();
    if let Some(base) = later.bases.first()
        && base.revision > last + 1
    {
        println!("Gap after revision {last}, and before {}.", base.revision);

        let restorable = later.restorable_gap(earlier);
        if !restorable.is_empty() {
            println!(
                "The next base can restore it from revision {} on, but not by time.",
                restorable.start
            );
        }
        println!("");
    }
}

fn to_json(timeline: &Timeline) -> Value {
    let ranges = timeline.restorable().into_iter().map(|range| {
        let (from, to) = timeline.times(&range).into_inner();
        json!({
            "first_revision": range.start(),
            "last_revision": range.end(),
            "first_time": from.to_string(),
            "last_time": to.to_string(),
        })
    });
    let bases = timeline.bases.iter().map(|base| {
        let time = base.id.time.to_string();
        json!({ "revision": base.revision, "time": time, "size_bytes": base.size_bytes })
    });

    json!({
        "timeline": timeline.id.number,
        "cluster_id": format!("{:x}", timeline.id.cluster_id),
        "restorable": ranges.collect::<Value>(),
        "bases": bases.collect::<Value>(),
        "segments": timeline.segments.len(),
        "defects": timeline.defects().iter().map(Error::to_string).collect::<Value>(),
    })
}
