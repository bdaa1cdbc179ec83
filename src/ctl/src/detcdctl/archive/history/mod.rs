//! `history`: lists key changes from the cluster or an archive.

mod bursts;
mod cluster;
mod timestamps;

use super::matching::Matching;
use super::target::{self, Scratch};
use super::values::Decoder;
use crate::detcdctl::args::bytes;
use crate::detcdctl::failure::Result;
use crate::detcdctl::options::Options;
use crate::detcdctl::output::quoting::quote;
use crate::detcdctl::output::{Format, json};
use bursts::Deletions;
use bytes::Bytes;
use clap::Args;
use detcd_archive::{ChangePosition, History, KeySet};
use detcd_proto::LeaseId;
use detcd_proto::mvccpb::Event;
use detcd_proto::mvccpb::event::EventType;
use std::collections::VecDeque;

const AFTER_HELP: &str = "\
The cluster keeps changes only since its last compaction, without timestamps. Use an archive for
older changes and timestamps. To undo a change, revert to the preceding revision.

Examples:
  detcdctl history /config/color
  detcdctl history /config/ --prefix --keys-only --archive /var/backups/archive
  detcdctl history '' --prefix --deletions --archive s3://bucket/prod";

/// Show the change history of keys (beta).
#[derive(Args)]
#[command(after_help = AFTER_HELP)]
pub(crate) struct Flags {
    /// Key, prefix or glob pattern.
    #[arg(value_name = "KEY", value_parser = bytes())]
    word: Bytes,
    #[command(flatten)]
    matching: Matching,
    /// Maximum number of recent changes or deletion bursts to print, or 0 for no limit.
    #[arg(long, value_name = "COUNT", default_value_t = 10)]
    limit: i64,
    /// Read from this archive (a directory or s3://BUCKET/PREFIX) instead of the cluster.
    #[arg(long)]
    archive: Option<String>,
    /// Read only this archive generation.
    #[arg(long, requires = "archive")]
    generation: Option<i64>,
    /// List the largest bursts of deletions instead, excluding leased keys.
    #[arg(long)]
    deletions: bool,
    /// Print only the keys.
    #[arg(long)]
    keys_only: bool,
    #[command(flatten)]
    decoder: Decoder,
    #[command(flatten)]
    scratch: Scratch,
}

impl Flags {
    fn limit(&self) -> usize {
        if self.limit > 0 { self.limit as usize } else { usize::MAX }
    }
}

pub(crate) async fn run(args: Flags, options: &Options) -> Result<()> {
    options.output.reject(&[Format::Table, Format::Fields, Format::Protobuf])?;
    let mut history = if args.deletions {
        list_bursts(&args, options).await?
    } else {
        list_changes(&args, options).await?
    };

    // Without this note, a lagging archive could make an earlier mistake look like the latest one.
    if let Some(end) = history.end() {
        eprintln!("Note: the archive ends at {end}. For later changes, omit --archive.");
    }
    for gap in &history.gaps {
        eprintln!("Note: changes in revisions {} to {} may be missing.", gap.start(), gap.end());
    }

    let Some(last) = history.defects.pop() else { return Ok(()) };
    for defect in &history.defects {
        eprintln!("Error: {defect}");
    }
    Err(last.into())
}

/// Passes each change to `visit`, oldest first.
async fn read(
    args: &Flags,
    options: &Options,
    visit: &mut (dyn FnMut(ChangePosition, Event) + Send),
) -> Result<History> {
    let selector = args.matching.selector(args.word.clone())?;
    let Some(archive) = &args.archive else {
        cluster::read(options, &selector, visit).await?;
        return Ok(History::default());
    };

    let archive = target::open(archive, &args.scratch)?;
    let keys_only = args.keys_only || args.deletions;
    Ok(archive.history(&KeySet(vec![selector]), args.generation, keys_only, visit).await?)
}

async fn list_bursts(args: &Flags, options: &Options) -> Result<History> {
    let mut deletions = Deletions::default();
    let history =
        read(args, options, &mut |position, event| deletions.add(position, &event)).await?;
    let mut bursts = deletions.into_bursts(|position| history.time_bounds(position).time());
    bursts.truncate(args.limit());

    if options.output.format == Format::Json {
        let objects = bursts.iter().map(|burst| burst.to_json(&history));
        println!("{}", objects.collect::<serde_json::Value>());
    } else if bursts.is_empty() {
        print_none("deletion", args);
    } else {
        for burst in &bursts {
            println!("{}", burst.describe(&history));
        }
    }
    Ok(history)
}

async fn list_changes(args: &Flags, options: &Options) -> Result<History> {
    let mut changes = VecDeque::new();
    let mut skipped = 0_u64;
    let mut keep_recent = |position, event| {
        if changes.len() == args.limit() {
            changes.pop_front();
            skipped += 1;
        }
        changes.push_back((position, event));
    };
    let history = read(args, options, &mut keep_recent).await?;

    if options.output.format == Format::Json {
        let mut objects = Vec::new();
        for (position, event) in changes {
            let mut object = to_json(event, args).await?;
            timestamps::add_fields(&mut object, position, &history);
            objects.push(object);
        }
        println!("{}", serde_json::Value::from(objects));
        return Ok(history);
    }

    if changes.is_empty() {
        print_none("change", args);
    }
    if skipped > 0 {
        println!("({skipped} earlier changes omitted; use --limit 0 to show all)\n");
    }
    for (position, event) in changes {
        let time = timestamps::describe(position, &history);
        println!("revision {}{time}  {}", position.revision, describe(event, args).await?);
    }
    Ok(history)
}

fn print_none(noun: &str, args: &Flags) {
    if args.archive.is_some() {
        println!("No matching {noun} in the archive.");
    } else {
        println!(
            "No matching {noun} since the last compaction. For older history, pass --archive."
        );
    }

    if args.matching.is_exact() {
        println!("Add --prefix to match keys by prefix, or --glob to match a pattern.");
    }
    if args.deletions {
        println!("Leased keys are not counted. To include them, omit --deletions.");
    }
}

/// Describes a change, including a diff against the previous value.
async fn describe(event: Event, args: &Flags) -> Result<String> {
    let is_delete = event.r#type() == EventType::Delete;
    let kv = event.kv.unwrap_or_default();
    let verb = if is_delete {
        "deleted"
    } else if kv.version == 1 {
        "created"
    } else {
        "updated"
    };

    let title = format!("{verb} {}", quote(&kv.key));
    if args.keys_only {
        return Ok(title);
    }
    if is_delete {
        return Ok(title + "\n");
    }

    let lease =
        if kv.lease == 0 { String::new() } else { format!("  lease {:016x}", LeaseId(kv.lease)) };
    let title = format!("{title}  version {}  {} bytes{lease}", kv.version, kv.value.len());

    // Without the previous value, the diff shows each line as added.
    let is_whole = kv.version > 1 && event.prev_kv.is_none();
    let note =
        if is_whole { "  (previous value unavailable; showing the full new value)" } else { "" };
    let diff = args.decoder.diff(event.prev_kv.as_ref(), &kv).await?;
    Ok(format!("{title}{note}\n{diff}"))
}

/// The event as `watch` prints it.
async fn to_json(mut event: Event, args: &Flags) -> Result<serde_json::Value> {
    for kv in event.kv.iter_mut().chain(&mut event.prev_kv) {
        if args.keys_only {
            kv.value.clear();
        }
        args.decoder.decode(kv).await?;
    }

    let array = json::events(&[event]).expect("there is an event");
    let [object] = serde_json::from_str::<[serde_json::Value; 1]>(&array)
        .expect("events are encoded as a JSON array");
    Ok(object)
}
