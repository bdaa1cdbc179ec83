//! `archive get` and `archive diff`: read historical keys from an archive or a snapshot file.

use super::matching::Matching;
use super::target::{self, Scratch};
use super::time_args;
use super::values::Decoder;
use crate::detcdctl::args::bytes;
use crate::detcdctl::commands::keys::render_range;
use crate::detcdctl::failure::{Failure, Result};
use crate::detcdctl::output::quoting::quote;
use crate::detcdctl::output::{self, Format, Output, json};
use bytes::Bytes;
use clap::Args;
use detcd_archive::{Change, Keys, RecoveryPoint, read_snapshot};
use detcd_env::escape::printable_lines;
use detcd_proto::etcdserverpb::{RangeResponse, ResponseHeader};
use detcd_proto::mvccpb::event::EventType;
use detcd_proto::mvccpb::{Event, KeyValue};
use std::io::{self, IsTerminal};

const GET_HELP: &str = "\
Examples:
  detcdctl archive get /var/backups/archive /config/ --prefix --at '10m ago'
  detcdctl archive get snapshot.db /config/color --print-value-only";

const DIFF_HELP: &str = "\
Examples:
  detcdctl archive diff /var/backups/archive /config/ --prefix --from '1h ago'
  detcdctl archive diff s3://bucket/prod '' --prefix --from 1200 --to 1300 --keys-only";

/// Which keys to read, and from where.
#[derive(Args)]
struct Selection {
    /// Archive (a directory or s3://BUCKET/PREFIX) or snapshot file.
    source: String,
    /// Keys, prefixes or glob patterns.
    #[arg(value_name = "KEY", required = true, value_parser = bytes())]
    words: Vec<Bytes>,
    #[command(flatten)]
    matching: Matching,
    /// Print only the keys.
    #[arg(long)]
    keys_only: bool,
    /// Generation to use if the time or revision is ambiguous (see `archive list`).
    #[arg(long)]
    generation: Option<i64>,
    #[command(flatten)]
    decoder: Decoder,
    #[command(flatten)]
    scratch: Scratch,
}

impl Selection {
    /// Drops or decodes the value according to the flags.
    async fn prepare(&self, kv: &mut KeyValue) -> Result<()> {
        if self.keys_only {
            kv.value.clear();
        }
        self.decoder.decode(kv).await
    }

    /// Returns the revision for `point` and the keys at that revision.
    async fn read(&self, point: RecoveryPoint) -> Result<(i64, Keys)> {
        let set = self.matching.key_set(&self.words)?;
        if !target::is_backup_file(&self.source) {
            let archive = target::open(&self.source, &self.scratch)?;
            let target = archive.locate(point, self.generation).await?;
            return Ok((target.revision, archive.read_keys(&target, &set).await?));
        }

        let revision = match point {
            RecoveryPoint::Latest => None,
            RecoveryPoint::Revision(revision) => Some(revision),
            RecoveryPoint::Time(_) => {
                return Err(Failure::usage("a snapshot has no timestamps: specify a revision"));
            }
        };
        let snapshot = target::open_backup(&self.source).await?;
        Ok(read_snapshot(&snapshot, revision, &set).await?)
    }
}

/// Print keys as of a point in time.
#[derive(Args)]
#[command(after_help = GET_HELP)]
pub(crate) struct Get {
    #[command(flatten)]
    selection: Selection,
    /// Point in time: a revision, a timestamp such as 2026-03-01T14:30:00Z, or "10m ago".
    #[arg(long, value_name = "MOMENT", default_value = "latest", value_parser = time_args::point)]
    at: RecoveryPoint,
    /// Print only the values.
    #[arg(long, conflicts_with = "keys_only")]
    print_value_only: bool,
}

/// Show the changes between two points in time.
#[derive(Args)]
#[command(after_help = DIFF_HELP)]
pub(crate) struct Diff {
    #[command(flatten)]
    selection: Selection,
    /// Starting point: a revision, a timestamp such as 2026-03-01T14:30:00Z, or "10m ago".
    #[arg(long, value_name = "MOMENT", value_parser = time_args::point)]
    from: RecoveryPoint,
    /// End point, in the same format as --from.
    #[arg(long, value_name = "MOMENT", default_value = "latest", value_parser = time_args::point)]
    to: RecoveryPoint,
}

pub(super) async fn get(args: Get, output: Output) -> Result<()> {
    output.reject_table()?;
    let (revision, keys) = args.selection.read(args.at).await?;

    let mut kvs: Vec<KeyValue> = keys.into_values().collect();
    for kv in &mut kvs {
        args.selection.prepare(kv).await?;
    }
    let header = Some(ResponseHeader { revision, ..ResponseHeader::default() });
    let response = RangeResponse { header, count: kvs.len() as i64, kvs, more: false };

    // A pipe or a file gets the exact bytes, as from `get`.
    let bytes = render_range(output, &response, args.print_value_only);
    if io::stdout().is_terminal() {
        print!("{}", printable_lines(&String::from_utf8_lossy(&bytes)));
    } else {
        output::print(&bytes);
    }
    Ok(())
}

pub(super) async fn diff(args: Diff, output: Output) -> Result<()> {
    output.reject(&[Format::Table, Format::Fields, Format::Protobuf])?;
    let keys_only = args.selection.keys_only;
    let (from, before) = args.selection.read(args.from).await?;
    let (to, after) = args.selection.read(args.to).await?;
    let changes = detcd_archive::diff(before, after);

    if output.format == Format::Json {
        let mut events: Vec<Event> = changes.into_iter().map(to_event).collect();
        for event in &mut events {
            for kv in event.kv.iter_mut().chain(&mut event.prev_kv) {
                args.selection.prepare(kv).await?;
            }
        }
        println!("{}", json::events(&events).as_deref().unwrap_or("[]"));
        return Ok(());
    }
    for change in &changes {
        println!("{}d {}", verb(change), quote(&change.key));
        if !keys_only && let Some(after) = &change.after {
            print!("{}", args.selection.decoder.diff(change.before.as_ref(), after).await?);
        }
    }
    println!("Keys that differ between revisions {from} and {to}: {}", changes.len());
    Ok(())
}

pub(super) fn verb(change: &Change) -> &'static str {
    match (&change.before, &change.after) {
        (None, _) => "create",
        (Some(_), Some(_)) => "update",
        (Some(_), None) => "delete",
    }
}

/// Converts a change to a watch event.
fn to_event(change: Change) -> Event {
    let kind = if change.after.is_some() { EventType::Put } else { EventType::Delete };
    let kv = change.after.unwrap_or(KeyValue { key: change.key, ..KeyValue::default() });
    Event { r#type: kind.into(), kv: Some(kv), prev_kv: change.before }
}
