//! `du`: how much space the keys take, grouped by prefix like directories.

use crate::backups::table::size;
use crate::detcdctl::args::bytes;
use crate::detcdctl::commands::keys::prefix_range;
use crate::detcdctl::failure::{Failure, Result};
use crate::detcdctl::options::Options;
use crate::detcdctl::output::{Format, json, print, progress_bar};
use crate::help::positionals;
use bytes::Bytes;
use clap::Args;
use detcd_client::Client;
use detcd_proto::etcdserverpb::{RangeRequest, RangeResponse};
use detcd_proto::mvccpb::KeyValue;
use indicatif::ProgressBar;
use std::collections::BTreeMap;

/// The maximum number of keys per range request.
const PAGE_KEYS: i64 = 1000;
/// The number of path segments that are kept beyond `--depth`, so that leading segments common to
/// all keys, such as `/registry/`, need not count toward the depth.
const MORE_PARTS: usize = 4;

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
struct Share {
    keys: u64,
    bytes: u64,
}

impl Share {
    fn add(&mut self, other: Share) {
        self.keys += other.keys;
        self.bytes += other.bytes;
    }
}

type Shares = BTreeMap<Vec<u8>, Share>;

/// The first `prefix_len` bytes of a key, plus the next `parts` slash-terminated path segments.
fn beginning(key: &[u8], prefix_len: usize, parts: usize) -> &[u8] {
    let slashes = key.iter().enumerate().skip(prefix_len).filter(|(_, byte)| **byte == b'/');
    slashes.map(|(at, _)| at + 1).nth(parts - 1).map_or(key, |end| &key[..end])
}

/// Sums the usage by `depth` path segments, counted from the first one in which any keys differ.
fn group_by_depth(all: &Shares, prefix_len: usize, depth: usize) -> Shares {
    let parts_max = depth + MORE_PARTS;
    let first_differing = (1..=parts_max).find(|parts| group(all, prefix_len, *parts).len() > 1);
    let parts = first_differing.map_or(parts_max, |first| first + depth - 1);
    group(all, prefix_len, parts)
}

/// Sums the usage of the names that have the same first `parts` path segments after the prefix.
fn group(all: &Shares, prefix_len: usize, parts: usize) -> Shares {
    let mut groups = Shares::new();
    for (name, share) in all {
        groups.entry(beginning(name, prefix_len, parts).to_vec()).or_default().add(*share);
    }
    groups
}

pub(crate) async fn usage(args: Du, options: &Options) -> Result<()> {
    options.output.reject(&[Format::Table, Format::Fields, Format::Protobuf])?;
    let prefix = match &args.words[..] {
        [] => Bytes::new(),
        [prefix] => prefix.clone(),
        _ => return Err(Failure::misuse("du accepts at most one prefix")),
    };
    let depth = usize::try_from(args.depth).unwrap_or(0).max(1);

    let mut client = options.connect().await?;
    let all = read(&mut client, &prefix, depth + MORE_PARTS).await?;
    let mut rows = Vec::from_iter(group_by_depth(&all, prefix.len(), depth));
    rows.sort_by_key(|(_, share)| std::cmp::Reverse(share.bytes));

    let limit = usize::try_from(args.limit).unwrap_or(0);
    let shown = if limit == 0 { rows.len() } else { limit.min(rows.len()) };
    if options.output.format == Format::Json {
        let rows = rows[..shown].iter().map(|(name, share)| {
            let name = json::string(&String::from_utf8_lossy(name));
            json::object(&[
                ("prefix", name),
                ("keys", share.keys.to_string()),
                ("bytes", share.bytes.to_string()),
            ])
        });
        println!("{}", json::list(rows));
        return Ok(());
    }

    let total = sum(&rows);
    let (largest, others) = rows.split_at(shown);
    println!("    SIZE            KEYS");
    for (name, share) in largest {
        print_row(name, *share, total);
    }
    if !others.is_empty() {
        print_row(format!("({} others)", others.len()).as_bytes(), sum(others), total);
    }
    print_row(b"(all)", total, total);
    Ok(())
}

fn sum(rows: &[(Vec<u8>, Share)]) -> Share {
    let mut total = Share::default();
    for (_, share) in rows {
        total.add(*share);
    }
    total
}

fn print_row(name: &[u8], share: Share, total: Share) {
    let percent = (share.bytes * 100).checked_div(total.bytes).unwrap_or(0);
    let numbers = format!("{:>8}  {percent:3}%  {:>10}  ", size(share.bytes), share.keys);
    print(&[numbers.as_bytes(), name, b"\n"].concat());
}

/// Sums the keys under `prefix` by their next `parts` path segments. It reads page by page, at the
/// revision of the first page.
async fn read(client: &mut Client, prefix: &Bytes, parts: usize) -> Result<Shares> {
    let (mut key, range_end) = prefix_range(prefix);
    let mut shares = Shares::new();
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
            let share = Share { keys: 1, bytes: (key.len() + value.len()) as u64 };
            let name = beginning(key, prefix.len(), parts);
            match shares.get_mut(name) {
                Some(known) => known.add(share),
                None => drop(shares.insert(name.to_vec(), share)),
            }
        }
        advance(&progress, &page);

        // The next page starts right after the last key.
        match page.kvs.last() {
            Some(last) if page.more => key = [&last.key[..], b"\0"].concat().into(),
            _ => break,
        }
    }
    Ok(shares)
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
        let mut all = Shares::new();
        for (key, bytes) in
            [("/registry/pods/a/1", 5), ("/registry/pods/b/1", 7), ("/registry/leases/x", 1)]
        {
            all.insert(key.into(), Share { keys: 1, bytes });
        }
        let names = |depth| -> Vec<(String, u64)> {
            let shown = group_by_depth(&all, 0, depth).into_iter();
            shown.map(|(name, share)| (String::from_utf8(name).unwrap(), share.bytes)).collect()
        };
        assert_eq!(names(1), [("/registry/leases/".into(), 1), ("/registry/pods/".into(), 12)]);
        assert_eq!(names(2).len(), 3);
        assert!(group_by_depth(&Shares::new(), 0, 1).is_empty());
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
