//! `get`, `put`, `del` and `compaction`. The first three are also the operations of a transaction.

use crate::detcdctl::args::{bytes, exactly, lossy, parse_decimal};
use crate::detcdctl::failure::{BAD_FEATURE, ERROR, Failure, Result};
use crate::detcdctl::options::Options;
use crate::detcdctl::output::simple::Texts;
use crate::detcdctl::output::{Format, Output};
use bytes::Bytes;
use clap::Args;
use detcd_client::Client;
use detcd_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use detcd_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse,
};
use detcd_proto::prefix_end;
use std::io::Read;
use std::time::Duration;

/// The time in which one can still stop a deletion of two words, as in etcdctl.
const CONFIRM_DELAY: Duration = Duration::from_secs(2);

/// Prints a key, or the keys from KEY up to END.
#[derive(Args)]
pub(crate) struct Get {
    #[arg(value_name = "KEY [END]", value_parser = bytes())]
    words: Vec<Bytes>,
    /// All keys that begin with KEY.
    #[arg(long)]
    prefix: bool,
    /// All keys from KEY on.
    #[arg(long)]
    from_key: bool,
    /// At most so many keys; 0 for all.
    #[arg(long, default_value_t = 0)]
    limit: i64,
    /// As it was at this revision; 0 for now.
    #[arg(long, default_value_t = 0)]
    rev: i64,
    /// ASCEND or DESCEND.
    #[arg(long, default_value = "")]
    order: String,
    /// CREATE, KEY, MODIFY, VALUE or VERSION.
    #[arg(long, default_value = "")]
    sort_by: String,
    /// l: the latest state; s: what this member has, without a quorum.
    #[arg(long, default_value = "l")]
    consistency: String,
    /// Without the values.
    #[arg(long)]
    keys_only: bool,
    /// Only the number of keys (with -w fields).
    #[arg(long)]
    count_only: bool,
    /// Without the keys.
    #[arg(long)]
    print_value_only: bool,
    /// Only keys created at this revision or later.
    #[arg(long, default_value_t = 0)]
    min_create_rev: i64,
    /// Only keys created at this revision or earlier.
    #[arg(long, default_value_t = 0)]
    max_create_rev: i64,
    /// Only keys changed at this revision or later.
    #[arg(long, default_value_t = 0)]
    min_mod_rev: i64,
    /// Only keys changed at this revision or earlier.
    #[arg(long, default_value_t = 0)]
    max_mod_rev: i64,
    /// Get the response in chunks (RangeStream).
    #[arg(long)]
    stream: bool,
}

/// Writes a key; reads the value from the input if it is not given.
#[derive(Args)]
#[command(after_help = "A value that begins with a dash comes after two dashes: put KEY -- -1")]
pub(crate) struct Put {
    #[arg(value_name = "KEY [VALUE]", value_parser = bytes())]
    words: Vec<Bytes>,
    /// Delete the key when this lease ends (id in hexadecimal).
    #[arg(long, default_value = "0")]
    lease: String,
    /// Print the value before.
    #[arg(long)]
    prev_kv: bool,
    /// Keep the value.
    #[arg(long)]
    ignore_value: bool,
    /// Keep the lease.
    #[arg(long)]
    ignore_lease: bool,
}

/// Deletes a key, or the keys from KEY up to END.
#[derive(Args)]
pub(crate) struct Del {
    #[arg(value_name = "KEY [END]", value_parser = bytes())]
    words: Vec<Bytes>,
    /// All keys that begin with KEY.
    #[arg(long)]
    prefix: bool,
    /// All keys from KEY on.
    #[arg(long)]
    from_key: bool,
    /// Print the keys and values that were deleted.
    #[arg(long)]
    prev_kv: bool,
    /// Delete up to END without waiting two seconds.
    #[arg(long)]
    range: bool,
}

/// Discards all versions of keys before a revision.
#[derive(Args)]
pub(crate) struct Compaction {
    #[arg(value_name = "REVISION")]
    words: Vec<String>,
    /// Wait until they are removed.
    #[arg(long)]
    physical: bool,
}

/// The range of all keys that begin with `prefix`, as (key, end). An empty prefix means all keys.
pub(crate) fn below(prefix: &Bytes) -> (Bytes, Bytes) {
    let all = || Bytes::from_static(b"\0");
    if prefix.is_empty() { (all(), all()) } else { (prefix.clone(), prefix_end(prefix)) }
}

/// The keys that the words and `--prefix` or `--from-key` name, as (key, end).
fn range(words: &[Bytes], prefix: bool, from_key: bool) -> Result<(Bytes, Bytes)> {
    if words.len() > 1 && (prefix || from_key) {
        return Err(Failure::misuse(
            "too many arguments, only accept one argument when `--prefix` or `--from-key` is set",
        ));
    }
    let (key, end) = (words[0].clone(), words.get(1).cloned().unwrap_or_default());
    let all = || Bytes::from_static(b"\0");
    Ok(match (prefix, from_key) {
        (true, _) => below(&key),
        (_, true) => (if key.is_empty() { all() } else { key }, all()),
        _ => (key, end),
    })
}

pub(crate) fn is_serializable(consistency: &str) -> Result<bool> {
    match consistency {
        "s" => Ok(true),
        "l" => Ok(false),
        other => Err(Failure::new(BAD_FEATURE, format!("unknown consistency flag {other:?}"))),
    }
}

/// Refuses two flags if both are set.
pub(crate) fn exclude(are_set: bool, one: &str, other: &str) -> Result<()> {
    let text = format!("`--{one}` and `--{other}` cannot be set at the same time, choose one");
    if are_set { Err(Failure::misuse(text)) } else { Ok(()) }
}

/// The request of `get`.
pub(crate) fn range_request(args: &Get) -> Result<RangeRequest> {
    if args.words.is_empty() {
        return Err(Failure::misuse(
            "get command needs one argument as key and an optional argument as range_end",
        ));
    }
    exclude(args.prefix && args.from_key, "prefix", "from-key")?;
    exclude(args.keys_only && args.count_only, "keys-only", "count-only")?;
    let serializable = is_serializable(&args.consistency)?;
    let (key, range_end) = range(&args.words, args.prefix, args.from_key)?;
    let unknown = |what, text| Failure::new(BAD_FEATURE, format!("bad sort {what} {text}"));
    let order = match args.order.to_uppercase().as_str() {
        "" => SortOrder::None,
        "ASCEND" => SortOrder::Ascend,
        "DESCEND" => SortOrder::Descend,
        _ => return Err(unknown("order", &args.order)),
    };
    let target = match args.sort_by.to_uppercase().as_str() {
        "" | "KEY" => SortTarget::Key,
        "CREATE" => SortTarget::Create,
        "MODIFY" => SortTarget::Mod,
        "VALUE" => SortTarget::Value,
        "VERSION" => SortTarget::Version,
        _ => return Err(unknown("target", &args.sort_by)),
    };
    // This is the order without sorting, and then the server need not read all keys first.
    let order = match (order, target) {
        (SortOrder::Ascend, SortTarget::Key) => SortOrder::None,
        (order, _) => order,
    };
    let bounds = |min: i64, max: i64, name: &str| match max > 0 && min > max {
        true => {
            Err(Failure::new(BAD_FEATURE, format!("getMin{name}(={min}) > getMax{name}(={max})")))
        }
        false => Ok((min.max(0), max.max(0))),
    };
    let (min_create_revision, max_create_revision) =
        bounds(args.min_create_rev, args.max_create_rev, "CreateRev")?;
    let (min_mod_revision, max_mod_revision) =
        bounds(args.min_mod_rev, args.max_mod_rev, "ModRev")?;
    Ok(RangeRequest {
        key,
        range_end,
        limit: args.limit,
        revision: args.rev.max(0),
        sort_order: order.into(),
        sort_target: target.into(),
        serializable,
        keys_only: args.keys_only,
        count_only: args.count_only,
        min_mod_revision,
        max_mod_revision,
        min_create_revision,
        max_create_revision,
    })
}

pub(crate) async fn get(args: Get, options: &Options) -> Result<()> {
    let (request, output) = (range_request(&args)?, options.output);
    if request.count_only && output.format != Format::Fields {
        return Err(Failure::misuse("--count-only is only for `--write-out=fields`"));
    }
    if args.print_value_only && output.format != Format::Simple {
        return Err(Failure::misuse("print-value-only is only for `--write-out=simple`"));
    }
    output.refuse_table()?;
    let mut client = options.connect().await?;
    let response = if args.stream {
        streamed(&mut client, request).await?
    } else {
        client.call(request).await?
    };
    print_range(output, &response, args.print_value_only);
    Ok(())
}

pub(crate) fn print_range(output: Output, response: &RangeResponse, values_only: bool) {
    let simple = || {
        let mut texts = Texts { values_only, ..Texts::new(output) };
        texts.range(response);
        texts.bytes
    };
    output.print("RangeResponse", response, simple, |fields| fields.range(response));
}

/// Puts the pieces of a response together.
async fn streamed(client: &mut Client, request: RangeRequest) -> Result<RangeResponse> {
    let mut kv = client.kv();
    let mut pieces = kv.range_stream(client.request(request)).await?.into_inner();
    let mut whole = RangeResponse::default();
    while let Some(piece) = pieces.message().await? {
        let Some(mut piece) = piece.range_response else { continue };
        whole.header = piece.header.or(whole.header);
        whole.kvs.append(&mut piece.kvs);
        whole.more |= piece.more;
        whole.count = whole.count.max(piece.count);
    }
    Ok(whole)
}

/// The request of `put`. Only outside of a transaction the value may come from the input.
pub(crate) fn put_request(args: Put, may_read_input: bool) -> Result<PutRequest> {
    let missing = "put command needs 1 argument and input from stdin or 2 arguments";
    let mut words = args.words;
    if words.is_empty() {
        return Err(Failure::misuse(missing));
    }
    let ignore_value = args.ignore_value;
    if ignore_value && words.len() > 1 {
        let text = "put command needs only 1 argument when 'ignore-value' is set";
        return Err(Failure::misuse(text));
    }
    let lease = i64::from_str_radix(&args.lease, 16).map_err(|_| {
        let text = &args.lease;
        let reason = format!("strconv.ParseInt: parsing {text:?}: invalid syntax");
        Failure::misuse(format!("bad lease ID ({reason}), expecting ID in Hex"))
    })?;
    let value = match words.len() {
        _ if ignore_value => Bytes::new(),
        1 if may_read_input => {
            let mut input = Vec::new();
            std::io::stdin().read_to_end(&mut input)?;
            if input.is_empty() {
                return Err(Failure::misuse(missing));
            }
            input.into()
        }
        1 => return Err(Failure::misuse(missing)),
        _ => words.swap_remove(1),
    };
    Ok(PutRequest {
        key: words.swap_remove(0),
        value,
        lease,
        prev_kv: args.prev_kv,
        ignore_value,
        ignore_lease: args.ignore_lease,
    })
}

pub(crate) async fn put(args: Put, options: &Options) -> Result<()> {
    options.output.refuse_table()?;
    let request = put_request(args, true)?;
    let response = options.call(request).await?;
    let simple = || Texts::of(options.output, Texts::put, &response);
    options.output.print("PutResponse", &response, simple, |fields| fields.put(&response));
    Ok(())
}

/// The request of `del`.
pub(crate) fn delete_request(args: &Del) -> Result<DeleteRangeRequest> {
    if args.words.is_empty() || args.words.len() > 2 {
        return Err(Failure::misuse(
            "del command needs one argument as key and an optional argument as range_end",
        ));
    }
    exclude(args.prefix && args.from_key, "prefix", "from-key")?;
    let (key, range_end) = range(&args.words, args.prefix, args.from_key)?;
    Ok(DeleteRangeRequest { key, range_end, prev_kv: args.prev_kv })
}

pub(crate) async fn del(args: Del, options: &Options) -> Result<()> {
    options.output.refuse_table()?;
    let request = delete_request(&args)?;
    if let [from, to] = &args.words[..]
        && !args.range
    {
        let (from, to) = (lossy(from), lossy(to));
        eprintln!(
            "Warning: Keys between {from:?} and {to:?} will be deleted. Please interrupt the \
             command within next 2 seconds to cancel. You can provide `--range` flag to avoid the \
             delay."
        );
        tokio::time::sleep(CONFIRM_DELAY).await;
    }
    let response = options.call(request).await?;
    let simple = || Texts::of(options.output, Texts::deletion, &response);
    options.output.print("DeleteRangeResponse", &response, simple, |f| f.deletion(&response));
    Ok(())
}

pub(crate) async fn compaction(args: Compaction, options: &Options) -> Result<()> {
    let [revision] = exactly(args.words, "compaction command needs 1 argument")?;
    let revision = parse_decimal(&revision).map_err(|text| Failure::new(ERROR, text))?;
    let request = CompactionRequest { revision, physical: args.physical };
    options.call(request).await?;
    println!("compacted revision {revision}");
    Ok(())
}
