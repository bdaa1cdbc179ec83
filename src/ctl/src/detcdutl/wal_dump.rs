//! `detcdutl wal dump`: prints a member's WAL records in write order, like `etcd-dump-logs`.

use crate::detcdutl::display_value::{DisplayValue, conf_change, request};
use crate::detcdutl::wal_dir::WalDirFlag;
use crate::local_error::prefixed;
use anyhow::{Result, bail};
use clap::{ArgGroup, Args, Subcommand};
use detcd_env::RealDisk;
use detcd_env::escape::printable;
use detcd_proto::raftpb;
use detcd_raft::{Entry, EntryKind, HardState, Stamp, stamp_of};
use detcd_state::apply::lineage::is_no_op;
use detcd_state::apply::request::try_decode;
use detcd_storage::{End, Record, SegmentHeader, Step, etcd_wal, walk};
use prost::Message;
use serde_json::json;
use std::io::{self, BufWriter, Write};
use std::ops::{ControlFlow, RangeInclusive};
use std::path::PathBuf;

#[derive(Subcommand)]
pub(crate) enum Wal {
    Dump(Dump),
}

/// Print WAL records in the order they were written, without modifying the WAL.
///
/// The output includes entries that were later overwritten, and stops at the first invalid record.
/// If the member is running, the last record may appear incomplete.
#[derive(Args)]
#[group(skip)]
#[command(group = ArgGroup::new("dir").args(["data_dir", "wal_dir"]).required(true).multiple(true))]
pub(crate) struct Dump {
    /// Path to the member's data directory. The WAL is located automatically.
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Path to the WAL directory.
    #[arg(long, value_name = "DIR")]
    wal_dir: Option<PathBuf>,
    /// First log index to print.
    #[arg(long, value_name = "INDEX")]
    start_index: Option<u64>,
    /// Last log index to print.
    #[arg(long, value_name = "INDEX")]
    end_index: Option<u64>,
}

/// Prints the log in the format of `--write-out`.
///
/// # Errors
///
/// Fails at the first corruption, reporting its file and offset.
pub(crate) async fn dump(args: &Dump, format: &str) -> Result<()> {
    let dir = wal_dir(args).await?;
    let start = args.start_index;
    let end = args.end_index;
    let mut printer = Printer {
        out: BufWriter::new(io::stdout().lock()),
        is_json: format == "json",
        is_bounded: start.is_some() || end.is_some(),
        indexes: start.unwrap_or(0)..=end.unwrap_or(u64::MAX),
        entries: 0,
        has_printed_header: false,
    };

    let mut print_result = Ok(());
    let walked = walk(&RealDisk::blocking(), &dir, |step| match printer.print(step) {
        Ok(()) => ControlFlow::Continue(()),
        Err(error) => {
            print_result = Err(error);
            ControlFlow::Break(())
        }
    })
    .await;
    match print_result.and_then(|()| printer.out.flush()) {
        // The reader closed the pipe.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => return Ok(()),
        printed => printed.map_err(|error| prefixed("cannot write output", error))?,
    }

    let count = printer.entries;
    let end = walked.map_err(|error| prefixed(format!("after {count} entries"), error))?;
    if let Some(End { path, offset, torn }) = end {
        let path = path.display();
        match torn {
            None => eprintln!("{count} entries; the log ends at byte {offset} of {path}"),
            Some(reason) => eprintln!(
                "{count} entries; torn batch at byte {offset} of {path} ({reason}), which the \
                 member will truncate at its next startup"
            ),
        }
    }
    Ok(())
}

/// Locates the WAL directory.
async fn wal_dir(args: &Dump) -> Result<PathBuf> {
    let dir = match &args.data_dir {
        Some(data_dir) => WalDirFlag { wal_dir: args.wal_dir.clone() }.locate(data_dir).await?,
        None => args.wal_dir.clone().expect("clap requires --data-dir or --wal-dir"),
    };
    let etcd_segments = etcd_wal::segments(&RealDisk::blocking(), &dir).await;
    if etcd_segments.is_ok_and(|segments| !segments.is_empty()) {
        bail!("{} contains an etcd WAL; use etcd-dump-logs to read it", dir.display());
    }
    Ok(dir)
}

struct Printer<W: Write> {
    out: W,
    is_json: bool,
    /// Whether an index range was given, in which case records without an index are omitted.
    is_bounded: bool,
    indexes: RangeInclusive<u64>,
    entries: u64,
    has_printed_header: bool,
}

impl<W: Write> Printer<W> {
    fn print(&mut self, step: Step) -> io::Result<()> {
        match step {
            Step::Segment(header) => self.segment(header),
            Step::Record { segment, offset, batch, record } => match record {
                Record::Entry(entry) if self.indexes.contains(&entry.index) => {
                    self.entries += 1;
                    self.entry(segment, offset, batch, &entry)
                }
                Record::HardState(state) if !self.is_bounded => self.hard_state(&state),
                Record::Reset { index, term } if self.indexes.contains(&index) => {
                    self.reset(index, term)
                }
                Record::Entry(_) | Record::HardState(_) | Record::Reset { .. } => Ok(()),
            },
        }
    }

    fn segment(&mut self, header: &SegmentHeader) -> io::Result<()> {
        let name = header.name.file_name();
        let member = format!("{:x}", header.metadata.member_id);
        let cluster = format!("{:x}", header.metadata.cluster_id);
        if self.is_json {
            let HardState { term, vote, commit } = header.hard_state;
            let vote = vote.unwrap_or(0);
            let line = json!({
                "type": "segment", "segment": name, "firstIndex": header.name.first_index,
                "nodeID": member, "clusterID": cluster,
                "term": term, "vote": format!("{vote:x}"), "commit": commit,
            });
            return writeln!(self.out, "{line}");
        }

        if !self.has_printed_header {
            self.has_printed_header = true;
            writeln!(self.out, "WAL metadata: nodeID={member} clusterID={cluster}")?;
            writeln!(self.out, "{:>6} {:>10}  {:<5} {:>9}  data", "term", "index", "type", "size")?;
        }
        writeln!(self.out, "# {name}")
    }

    fn entry(
        &mut self,
        segment: &SegmentHeader,
        offset: u64,
        batch: u64,
        entry: &Entry,
    ) -> io::Result<()> {
        let data = EntryData::of(entry);
        let kind = match entry.kind {
            EntryKind::Normal => "norm",
            EntryKind::ConfChange => "conf",
        };
        let Entry { term, index, .. } = entry;
        let size = entry.data.len();
        if !self.is_json {
            return writeln!(self.out, "{term:>6} {index:>10}  {kind:<5} {size:>9}  {data}");
        }

        let mut line = json!({
            "type": kind, "term": term, "index": index, "size": size,
            "segment": segment.name.file_name(), "offset": offset, "batch": batch,
        });
        match data {
            EntryData::NoOp(stamp) => line["stamp"] = format!("{stamp:x}").into(),
            EntryData::Request { id, value } => {
                line["id"] = format!("{id:x}").into();
                line["request"] = value.to_json();
            }
            EntryData::Change(value) => line["change"] = value.to_json(),
            EntryData::Unknown(error) => line["error"] = error.into(),
        }
        writeln!(self.out, "{}", printable(&line.to_string()))
    }

    fn hard_state(&mut self, state: &HardState) -> io::Result<()> {
        let HardState { term, vote, commit } = *state;
        let vote = vote.unwrap_or(0);
        if self.is_json {
            let vote = format!("{vote:x}");
            let line = json!({ "type": "state", "term": term, "vote": vote, "commit": commit });
            return writeln!(self.out, "{line}");
        }
        writeln!(self.out, "{term:>6} {:>10}  state {:>9}  vote={vote:x} commit={commit}", "", "")
    }

    fn reset(&mut self, index: u64, term: u64) -> io::Result<()> {
        if self.is_json {
            let line = json!({ "type": "reset", "term": term, "index": index });
            return writeln!(self.out, "{line}");
        }
        let description = "a checkpoint replaces the log up to this index";
        writeln!(self.out, "{term:>6} {index:>10}  reset {:>9}  {description}", "")
    }
}

/// The decoded data of an entry.
enum EntryData {
    /// The entry that a leader appends at the start of its term.
    NoOp(Stamp),
    Request {
        id: u64,
        value: DisplayValue,
    },
    Change(DisplayValue),
    Unknown(String),
}

impl EntryData {
    fn of(entry: &Entry) -> EntryData {
        let data = match entry.kind {
            _ if is_no_op(entry) => Ok(EntryData::NoOp(stamp_of(&entry.data))),
            EntryKind::Normal => try_decode(&entry.data).map(|decoded| {
                let value = decoded.op.as_ref().map_or(DisplayValue::Fields(Vec::new()), request);
                EntryData::Request { id: decoded.id, value }
            }),
            EntryKind::ConfChange => raftpb::ConfChange::decode(entry.data.clone())
                .map(|change| EntryData::Change(conf_change(&change))),
        };
        data.unwrap_or_else(|error| EntryData::Unknown(error.to_string()))
    }
}

impl std::fmt::Display for EntryData {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            EntryData::NoOp(stamp) => write!(f, "(new leader's no-op, stamp {stamp:x})"),
            EntryData::Request { id, value } => write!(f, "ID={id:x} {value}"),
            EntryData::Change(value) => write!(f, "{value}"),
            EntryData::Unknown(error) => write!(f, "(cannot decode: {error})"),
        }
    }
}
