//! `du`: how much space the keys take, grouped by prefix like directories.

use crate::backups::table::size;
use crate::detcdctl::args::bytes;
use crate::detcdctl::failure::{Failure, Result};
use crate::detcdctl::options::Options;
use crate::detcdctl::output::quoting::quote_if_needed;
use crate::detcdctl::output::{Format, json, progress_bar};
use crate::help::positionals;
use bytes::Bytes;
use clap::Args;
use detcd_client::{Client, prefix_range};
use detcd_proto::etcdserverpb::{RangeRequest, RangeResponse};
use detcd_proto::mvccpb::KeyValue;
use indicatif::ProgressBar;
use std::collections::BTreeMap;

/// The maximum number of keys per range request.
const PAGE_KEYS: i64 = 1000;
/// The number of path segments that are kept beyond `--depth`, so that leading segments common to
/// all keys, such as `/registry/`, need not count toward the depth.
const COMMON_SEGMENTS_MAX: usize = 4;

/// Show space usage by key prefix.
#[derive(Args)]
#[command(help_template = positionals(&[("[PREFIX]", "Key prefix. Defaults to all keys")]))]
#[command(after_help = "Reads all matching values from one member at a single revision.")]
pub(crate) struct Du {
    #[arg(hide = true, value_parser = bytes())]
    words: Vec<Bytes>,
    /// Number of path segments to group by, after the keys' common prefix.
    #[arg(long, value_name = "COUNT", default_value_t = 1)]
    depth: i64,
    /// Maximum number of groups to print, largest first, or 0 for no limit.
    #[arg(long, value_name = "COUNT", default_value_t = 20)]
    limit: i64,
}

/// The number and the total size of the keys that have one prefix.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Usage {
    keys: u64,
    bytes: u64,
}

impl Usage {
    fn add(&mut self, other: Usage) {
        self.keys += other.keys;
        self.bytes += other.bytes;
    }
}

type UsageByPrefix = BTreeMap<Vec<u8>, Usage>;

/// The first `prefix_len` bytes of a key, plus the next `parts` slash-terminated path segments.
fn group_prefix(key: &[u8], prefix_len: usize, parts: usize) -> &[u8] {
    let slashes = key.iter().enumerate().skip(prefix_len).filter(|(_, byte)| **byte == b'/');
    slashes.map(|(at, _)| at + 1).nth(parts - 1).map_or(key, |end| &key[..end])
}

/// Sums the usage by `depth` path segments, counted from the first one in which any keys differ.
fn group_by_depth(all: &UsageByPrefix, prefix_len: usize, depth: usize) -> UsageByPrefix {
    let parts_max = depth + COMMON_SEGMENTS_MAX;
    let first_differing = (1..=parts_max).find(|parts| group(all, prefix_len, *parts).len() > 1);
    let parts = first_differing.map_or(parts_max, |first| first + depth - 1);
    group(all, prefix_len, parts)
}

/// Sums the usage of the names that have the same first `parts` path segments after the prefix.
fn group(all: &UsageByPrefix, prefix_len: usize, parts: usize) -> UsageByPrefix {
    let mut groups = UsageByPrefix::new();
    for (name, usage) in all {
        groups.entry(group_prefix(name, prefix_len, parts).to_vec()).or_default().add(*usage);
    }
    groups
}

pub(crate) async fn usage(args: Du, options: &Options) -> Result<()> {
    options.output.reject(&[Format::Table, Format::Fields, Format::Protobuf])?;
    let prefix = match &args.words[..] {
        [] => Bytes::new(),
        [prefix] => prefix.clone(),
        _ => return Err(Failure::usage("du accepts at most one prefix")),
    };
    let depth = usize::try_from(args.depth).unwrap_or(0).max(1);

    let mut client = options.connect().await?;
    let all = read(&mut client, &prefix, depth + COMMON_SEGMENTS_MAX).await?;
    let mut rows = Vec::from_iter(group_by_depth(&all, prefix.len(), depth));
    rows.sort_by_key(|(_, usage)| std::cmp::Reverse(usage.bytes));

    let limit = usize::try_from(args.limit).unwrap_or(0);
    let shown = if limit == 0 { rows.len() } else { limit.min(rows.len()) };
    if options.output.format == Format::Json {
        let rows = rows[..shown].iter().map(|(name, usage)| {
            let name = json::string(&String::from_utf8_lossy(name));
            json::object(&[
                ("prefix", name),
                ("keys", usage.keys.to_string()),
                ("bytes", usage.bytes.to_string()),
            ])
        });
        println!("{}", json::list(rows));
        return Ok(());
    }

    let total = sum(&rows);
    let (largest, others) = rows.split_at(shown);
    println!("    SIZE            KEYS");
    for (name, usage) in largest {
        print_row(name, *usage, total);
    }
    if !others.is_empty() {
        print_row(format!("({} others)", others.len()).as_bytes(), sum(others), total);
    }
    print_row(b"(all)", total, total);
    Ok(())
}

fn sum(rows: &[(Vec<u8>, Usage)]) -> Usage {
    let mut total = Usage::default();
    for (_, usage) in rows {
        total.add(*usage);
    }
    total
}

fn print_row(name: &[u8], usage: Usage, total: Usage) {
    let percent = (usage.bytes * 100).checked_div(total.bytes).unwrap_or(0);
    println!(
        "{:>8}  {percent:3}%  {:>10}  {}",
        size(usage.bytes),
        usage.keys,
        quote_if_needed(name)
    );
}

/// Sums the keys under `prefix` by their next `parts` path segments. It reads page by page, at the
/// revision of the first page.
async fn read(client: &mut Client, prefix: &Bytes, parts: usize) -> Result<UsageByPrefix> {
    let (mut key, range_end) = prefix_range(prefix);
    let mut usages = UsageByPrefix::new();
    let mut revision = 0;
    let progress = progress_bar("keys");
    loop {
        let request = RangeRequest {
            key: key.clone(),
            range_end: range_end.clone(),
            limit: PAGE_KEYS,
            revision,
            // A slightly stale result is acceptable and avoids load on the leader.
            serializable: true,
            ..RangeRequest::default()
        };
        let page = client.call(request).await?;
        if revision == 0 {
            revision = page.header.unwrap_or_default().revision;
        }

        for KeyValue { key, value, .. } in &page.kvs {
            let usage = Usage { keys: 1, bytes: (key.len() + value.len()) as u64 };
            let name = group_prefix(key, prefix.len(), parts);
            match usages.get_mut(name) {
                Some(known) => known.add(usage),
                None => drop(usages.insert(name.to_vec(), usage)),
            }
        }
        advance(&progress, &page);

        // The next page starts right after the last key.
        match page.kvs.last() {
            Some(last) if page.more => key = [&last.key[..], b"\0"].concat().into(),
            _ => break,
        }
    }
    Ok(usages)
}

/// Advances the progress bar by one page of keys.
fn advance(progress: &ProgressBar, page: &RangeResponse) {
    // `count` includes this page and all later ones.
    progress.set_length(progress.position() + u64::try_from(page.count).unwrap_or(0));
    progress.inc(page.kvs.len() as u64);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grouping_starts_after_common_prefix() {
        let mut all = UsageByPrefix::new();
        for (key, bytes) in
            [("/registry/pods/a/1", 5), ("/registry/pods/b/1", 7), ("/registry/leases/x", 1)]
        {
            all.insert(key.into(), Usage { keys: 1, bytes });
        }
        let names = |depth| -> Vec<(String, u64)> {
            let shown = group_by_depth(&all, 0, depth).into_iter();
            shown.map(|(name, usage)| (String::from_utf8(name).unwrap(), usage.bytes)).collect()
        };
        assert_eq!(names(1), [("/registry/leases/".into(), 1), ("/registry/pods/".into(), 12)]);
        assert_eq!(names(2).len(), 3);
        assert!(group_by_depth(&UsageByPrefix::new(), 0, 1).is_empty());
    }

    #[test]
    fn progress_counts_each_key_once() {
        let progress = ProgressBar::hidden();
        for count in [4, 2] {
            let kvs = vec![KeyValue::default(); 2];
            advance(&progress, &RangeResponse { kvs, count, ..RangeResponse::default() });
            assert_eq!(progress.length(), Some(4));
        }
        assert_eq!(progress.position(), 4);
    }
}
