//! `du`: how much space the keys take, by the parts of their names.

use crate::backups::table::size;
use crate::detcdctl::args::bytes;
use crate::detcdctl::failure::{Failure, Result};
use crate::detcdctl::keys::below;
use crate::detcdctl::options::Options;
use crate::detcdctl::output::{Format, json, print, progress_bar};
use bytes::Bytes;
use clap::Args;
use detcd_client::Client;
use detcd_proto::etcdserverpb::RangeRequest;
use detcd_proto::mvccpb::KeyValue;
use std::collections::BTreeMap;

/// Keys in one read.
const PAGE_KEYS: i64 = 1000;
/// How many more parts of a name are looked at: if all keys share a part, the next one is shown.
const MORE_PARTS: usize = 4;

/// Prints how much space keys take, by the parts of their names.
#[derive(Args)]
#[command(after_help = "It reads all values, at a single revision and from a single member.")]
pub(crate) struct Du {
    #[arg(value_name = "[PREFIX]", value_parser = bytes())]
    words: Vec<Bytes>,
    /// Parts of a name to tell apart, after what all keys share.
    #[arg(long, default_value_t = 1)]
    depth: i64,
    /// Print only the largest; 0 for all.
    #[arg(long, default_value_t = 20)]
    limit: i64,
}

/// The keys with the same beginning.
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

/// The beginning of a key, with so many parts after the prefix. A part ends with a slash.
fn beginning(key: &[u8], prefix: usize, parts: usize) -> &[u8] {
    let slashes = key.iter().enumerate().skip(prefix).filter(|(_, byte)| **byte == b'/');
    slashes.map(|(at, _)| at + 1).nth(parts - 1).map_or(key, |end| &key[..end])
}

/// Adds up shares until only `depth` parts are left after those that all keys have.
fn shown(all: &Shares, prefix: usize, depth: usize) -> Shares {
    let summed = |parts| {
        let mut summed = Shares::new();
        for (name, share) in all {
            summed.entry(beginning(name, prefix, parts).to_vec()).or_default().add(*share);
        }
        summed
    };
    let differing = (1..=depth + MORE_PARTS).find(|parts| summed(*parts).len() > 1);
    summed(differing.map_or(depth + MORE_PARTS, |parts| parts + depth - 1))
}

pub(crate) async fn usage(args: Du, options: &Options) -> Result<()> {
    options.output.refuse(&[Format::Table, Format::Fields, Format::Protobuf])?;
    let prefix = match &args.words[..] {
        [] => Bytes::new(),
        [prefix] => prefix.clone(),
        _ => return Err(Failure::misuse("du takes one prefix")),
    };
    let depth = usize::try_from(args.depth).unwrap_or(0).max(1);
    let mut client = options.connect().await?;
    let all = read(&mut client, &prefix, depth + MORE_PARTS).await?;
    let shares = shown(&all, prefix.len(), depth);
    let mut sum = Share::default();
    shares.values().for_each(|share| sum.add(*share));
    let mut rows: Vec<(&Vec<u8>, &Share)> = shares.iter().collect();
    rows.sort_by_key(|(_, share)| std::cmp::Reverse(share.bytes));
    let limit = usize::try_from(args.limit).unwrap_or(0);
    let shown = if limit == 0 { rows.len() } else { limit.min(rows.len()) };
    if options.output.format == Format::Json {
        let rows = rows[..shown].iter().map(|(name, share)| {
            let name = json::string(&String::from_utf8_lossy(name));
            let (keys, bytes) = (share.keys.to_string(), share.bytes.to_string());
            json::object(&[("prefix", name), ("keys", keys), ("bytes", bytes)])
        });
        println!("{}", json::list(rows));
        return Ok(());
    }
    let line = |share: &Share, name: &[u8]| {
        let percent = (share.bytes * 100).checked_div(sum.bytes).unwrap_or(0);
        let (bytes, keys) = (size(share.bytes), share.keys);
        let line = format!("{bytes:>8}  {percent:3}%  {keys:>10}  ");
        print(&[line.as_bytes(), name, b"\n"].concat());
    };
    println!("    SIZE            KEYS");
    rows[..shown].iter().for_each(|(name, share)| line(share, name));
    if shown < rows.len() {
        let mut rest = Share::default();
        rows[shown..].iter().for_each(|(_, share)| rest.add(**share));
        line(&rest, format!("({} others)", rows.len() - shown).as_bytes());
    }
    line(&sum, b"(all)");
    Ok(())
}

/// Reads all keys page by page, at the revision of the first page.
async fn read(client: &mut Client, prefix: &Bytes, parts: usize) -> Result<Shares> {
    let (mut key, range_end) = below(prefix);
    let (mut shares, mut revision, mut seen) = (Shares::new(), 0, 0);
    let progress = progress_bar("keys");
    loop {
        let request = RangeRequest {
            key: key.clone(),
            range_end: range_end.clone(),
            limit: PAGE_KEYS,
            revision,
            // The state of this member is good enough, and the leader has other work.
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
        seen += page.kvs.len() as u64;
        progress.set_length(seen + u64::try_from(page.count).unwrap_or(0));
        progress.set_position(seen);
        match page.kvs.last() {
            Some(last) if page.more => key = [&last.key[..], b"\0"].concat().into(),
            _ => break,
        }
    }
    Ok(shares)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_told_apart_after_what_they_share() {
        let mut all = Shares::new();
        for (key, bytes) in
            [("/registry/pods/a/1", 5), ("/registry/pods/b/1", 7), ("/registry/leases/x", 1)]
        {
            all.insert(key.into(), Share { keys: 1, bytes });
        }
        let names = |depth| -> Vec<(String, u64)> {
            let shown = shown(&all, 0, depth).into_iter();
            shown
                .map(|(name, share)| (String::from_utf8(name).expect("text"), share.bytes))
                .collect()
        };
        assert_eq!(names(1), [("/registry/leases/".into(), 1), ("/registry/pods/".into(), 12)]);
        assert_eq!(names(2).len(), 3);
        assert!(shown(&Shares::new(), 0, 1).is_empty());
    }
}
