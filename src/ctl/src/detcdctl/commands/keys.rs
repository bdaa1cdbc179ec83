//! `get`, `put`, `del` and `compaction`. The first three are also the operations of a transaction.

use crate::detcdctl::args::{at_most, bytes, exactly, lossy, parse_decimal, parse_lease_id};
use crate::detcdctl::failure::cause::{BadArgument, Cause};
use crate::detcdctl::failure::{BAD_FEATURE, Failure, Result, with_timeout};
use crate::detcdctl::input;
use crate::detcdctl::options::Options;
use crate::detcdctl::output::quoting::quote;
use crate::detcdctl::output::simple::BytesFormatter;
use crate::detcdctl::output::{Format, Output, print};
use crate::help::{KEY, RANGE_END, examples, positionals};
use bytes::Bytes;
use clap::Args;
use detcd_client::{Client, Retry, prefix_range};
use detcd_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use detcd_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse,
};
use std::time::Duration;
use tonic::Code;

/// In etcd's API, a zero byte is both the lowest key and the end of a range without an upper bound.
pub(crate) const UNBOUNDED: Bytes = Bytes::from_static(b"\0");

/// How long `del KEY END` waits, so that the user can still cancel it. etcdctl does the same.
const CONFIRM_DELAY: Duration = Duration::from_secs(2);

/// Get a key or a range of keys.
#[derive(Args)]
#[command(help_template = positionals(&[KEY, RANGE_END]))]
#[command(after_help = examples(&[
    "detcdctl get /config/color",
    "detcdctl get /config/ --prefix --keys-only",
    "detcdctl get /config/color --rev 1234",
]))]
pub(crate) struct Get {
    #[arg(hide = true, value_parser = bytes())]
    words: Vec<Bytes>,
    /// Match all keys with the prefix KEY.
    #[arg(long)]
    prefix: bool,
    /// Match all keys greater than or equal to KEY.
    #[arg(long)]
    from_key: bool,
    /// Maximum number of keys, or 0 for no limit.
    #[arg(long, value_name = "COUNT", default_value_t = 0)]
    limit: i64,
    /// Revision to read at, or 0 for the latest.
    #[arg(long, value_name = "REVISION", default_value_t = 0)]
    rev: i64,
    /// Sort order: ASCEND or DESCEND. Defaults to ascending order.
    #[arg(long, default_value = "")]
    order: String,
    /// Field to sort by: CREATE, KEY, MODIFY, VALUE or VERSION.
    #[arg(long, value_name = "FIELD", default_value = "")]
    sort_by: String,
    /// Consistency level: l (linearizable) or s (serializable: needs no quorum, but may be stale).
    #[arg(long, value_name = "LEVEL", default_value = "l")]
    consistency: String,
    /// Print only the keys.
    #[arg(long)]
    keys_only: bool,
    /// Print only the number of keys (requires -w fields).
    #[arg(long)]
    count_only: bool,
    /// Print only the values.
    #[arg(long)]
    print_value_only: bool,
    /// Return only keys created at or after this revision. 0 means no lower bound.
    #[arg(long, value_name = "REVISION", default_value_t = 0)]
    min_create_rev: i64,
    /// Return only keys created at or before this revision. 0 means no upper bound.
    #[arg(long, value_name = "REVISION", default_value_t = 0)]
    max_create_rev: i64,
    /// Return only keys last modified at or after this revision. 0 means no lower bound.
    #[arg(long, value_name = "REVISION", default_value_t = 0)]
    min_mod_rev: i64,
    /// Return only keys last modified at or before this revision. 0 means no upper bound.
    #[arg(long, value_name = "REVISION", default_value_t = 0)]
    max_mod_rev: i64,
    /// Stream the response in chunks (RangeStream).
    #[arg(long)]
    stream: bool,
}

/// Set the value of a key.
#[derive(Args)]
#[command(help_template = positionals(&[
    ("<KEY>", "Key to write"),
    ("[VALUE]", "Value to store. Read from stdin if omitted"),
]))]
#[command(after_help = examples(&[
    "detcdctl put /config/color blue",
    "detcdctl put /services/web-1 10.0.0.7 --lease 694d77aa9e38260f",
    "detcdctl put /config/offset -- -1   # use -- before a value that starts with a dash",
]))]
pub(crate) struct Put {
    #[arg(hide = true, value_parser = bytes())]
    words: Vec<Bytes>,
    /// Attach the key to this lease (hexadecimal ID).
    #[arg(long, value_name = "LEASE_ID", default_value = "0")]
    lease: String,
    /// Print the previous value.
    #[arg(long)]
    prev_kv: bool,
    /// Keep the key's current value.
    #[arg(long)]
    ignore_value: bool,
    /// Keep the key's current lease.
    #[arg(long)]
    ignore_lease: bool,
}

/// Delete a key or a range of keys.
#[derive(Args)]
#[command(help_template = positionals(&[KEY, RANGE_END]))]
#[command(after_help = examples(&["detcdctl del /config/color", "detcdctl del /config/ --prefix"]))]
pub(crate) struct Del {
    #[arg(hide = true, value_parser = bytes())]
    words: Vec<Bytes>,
    /// Match all keys with the prefix KEY.
    #[arg(long)]
    prefix: bool,
    /// Match all keys greater than or equal to KEY.
    #[arg(long)]
    from_key: bool,
    /// Print the deleted keys and values.
    #[arg(long)]
    prev_kv: bool,
    /// Delete a range without the two-second safety delay, even if its ends share no prefix.
    #[arg(long)]
    range: bool,
}

/// Discard key history before a revision.
#[derive(Args)]
#[command(help_template = positionals(&[("<REVISION>", "Oldest revision to keep")]))]
pub(crate) struct Compaction {
    #[arg(hide = true)]
    words: Vec<String>,
    /// Wait until the old revisions are physically removed.
    #[arg(long)]
    physical: bool,
}

/// The (key, end) range selected by the arguments and `--prefix` or `--from-key`.
fn range(words: &[Bytes], prefix: bool, from_key: bool) -> Result<(Bytes, Bytes)> {
    if words.len() > 1 && (prefix || from_key) {
        return Err(Failure::usage(
            "too many arguments, only accept one argument when `--prefix` or `--from-key` is set",
        ));
    }

    at_most(words, 2)?;

    let key = words[0].clone();
    if prefix {
        Ok(prefix_range(&key))
    } else if from_key {
        let start = if key.is_empty() { UNBOUNDED } else { key };
        Ok((start, UNBOUNDED))
    } else {
        Ok((key, words.get(1).cloned().unwrap_or_default()))
    }
}

pub(crate) fn is_serializable(consistency: &str) -> Result<bool> {
    match consistency {
        "s" => Ok(true),
        "l" => Ok(false),
        other => Err(Failure::new(BAD_FEATURE, format!("unknown consistency flag {other:?}"))),
    }
}

/// Fails if the mutually exclusive flags `one` and `other` are both given (`are_set`).
pub(crate) fn exclude(are_set: bool, one: &str, other: &str) -> Result<()> {
    let text = format!("`--{one}` and `--{other}` cannot be set at the same time, choose one");
    if are_set { Err(Failure::usage(text)) } else { Ok(()) }
}

/// Builds the request for `get`.
pub(crate) fn range_request(args: &Get) -> Result<RangeRequest> {
    if args.words.is_empty() {
        return Err(Failure::usage(
            "get command needs one argument as key and an optional argument as range_end",
        ));
    }
    exclude(args.prefix && args.from_key, "prefix", "from-key")?;
    exclude(args.keys_only && args.count_only, "keys-only", "count-only")?;

    let serializable = is_serializable(&args.consistency)?;
    let (key, range_end) = range(&args.words, args.prefix, args.from_key)?;
    let (order, target) = sorting(args)?;
    check_bounds(args.min_create_rev, args.max_create_rev, "CreateRev")?;
    check_bounds(args.min_mod_rev, args.max_mod_rev, "ModRev")?;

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
        min_mod_revision: args.min_mod_rev.max(0),
        max_mod_revision: args.max_mod_rev.max(0),
        min_create_revision: args.min_create_rev.max(0),
        max_create_revision: args.max_create_rev.max(0),
    })
}

/// Parses `--order` and `--sort-by`.
fn sorting(args: &Get) -> Result<(SortOrder, SortTarget)> {
    let order = match args.order.to_uppercase().as_str() {
        "" => SortOrder::None,
        "ASCEND" => SortOrder::Ascend,
        "DESCEND" => SortOrder::Descend,
        _ => return Err(Failure::new(BAD_FEATURE, format!("bad sort order {}", args.order))),
    };
    let target = match args.sort_by.to_uppercase().as_str() {
        "" | "KEY" => SortTarget::Key,
        "CREATE" => SortTarget::Create,
        "MODIFY" => SortTarget::Mod,
        "VALUE" => SortTarget::Value,
        "VERSION" => SortTarget::Version,
        _ => return Err(Failure::new(BAD_FEATURE, format!("bad sort target {}", args.sort_by))),
    };

    // Keys are returned in ascending order anyway, and an explicit sort makes the server read them
    // all first.
    if order == SortOrder::Ascend && target == SortTarget::Key {
        return Ok((SortOrder::None, target));
    }
    Ok((order, target))
}

/// Fails if a minimum revision is above its maximum. A maximum of 0 means that there is none.
fn check_bounds(min: i64, max: i64, name: &str) -> Result<()> {
    if max > 0 && min > max {
        let text = format!("getMin{name}(={min}) > getMax{name}(={max})");
        return Err(Failure::new(BAD_FEATURE, text));
    }
    Ok(())
}

pub(crate) async fn get(args: Get, options: &Options) -> Result<()> {
    let request = range_request(&args)?;
    let output = options.output;
    if request.count_only && output.format != Format::Fields {
        return Err(Failure::usage("--count-only is only for `--write-out=fields`"));
    }
    if args.print_value_only && output.format != Format::Simple {
        return Err(Failure::usage("print-value-only is only for `--write-out=simple`"));
    }
    output.reject_table()?;

    let mut client = options.connect().await?;
    let response = if args.stream {
        with_timeout(options.client.command_timeout, streamed(&mut client, request)).await?
    } else {
        client.call(request).await?
    };
    print_range(output, &response, args.print_value_only);
    Ok(())
}

pub(crate) fn print_range(output: Output, response: &RangeResponse, values_only: bool) {
    print(&render_range(output, response, values_only));
}

pub(crate) fn render_range(output: Output, response: &RangeResponse, values_only: bool) -> Vec<u8> {
    output.render(
        "RangeResponse",
        response,
        || range_text(output, response, values_only),
        |fields| fields.range(response),
    )
}

fn range_text(output: Output, response: &RangeResponse, values_only: bool) -> Vec<u8> {
    let mut texts = BytesFormatter { values_only, ..BytesFormatter::new(output) };
    texts.range(response);
    texts.bytes
}

/// Reads a range with the RangeStream RPC and merges the chunks into one response.
async fn streamed(client: &mut Client, request: RangeRequest) -> Result<RangeResponse> {
    let mut retry = Retry::at_most_once();
    let mut chunks = loop {
        match client.kv().range_stream(client.request(request.clone())).await {
            Ok(response) => break response.into_inner(),
            Err(status) if status.code() == Code::Unimplemented => {
                return Err(Failure::from(status).with_bad_argument(BadArgument::Stream));
            }
            Err(status) => client.recover(&mut retry, status.into()).await?,
        }
    };

    let mut whole = RangeResponse::default();
    while let Some(chunk) = chunks.message().await? {
        let Some(mut chunk) = chunk.range_response else { continue };
        whole.header = chunk.header.or(whole.header);
        whole.kvs.append(&mut chunk.kvs);
        whole.more |= chunk.more;
        whole.count = whole.count.max(chunk.count);
    }
    Ok(whole)
}

/// Builds the request for `put`. With `stdin_bytes_max`, a missing value is read from stdin.
pub(crate) fn put_request(args: Put, stdin_bytes_max: Option<u64>) -> Result<PutRequest> {
    let missing = "put command needs 1 argument and input from stdin or 2 arguments";
    let mut words = args.words;
    if words.is_empty() {
        return Err(Failure::usage(missing));
    }
    let ignore_value = args.ignore_value;
    if ignore_value && words.len() > 1 {
        let text = "put command needs only 1 argument when 'ignore-value' is set";
        return Err(Failure::usage(text));
    }

    at_most(&words, 2)?;

    let lease = parse_lease_id(&args.lease).map_err(|error| {
        Failure::usage(format!("bad lease ID ({error}), expecting ID in Hex"))
            .with_bad_argument(BadArgument::LeaseId)
    })?;

    let value = if ignore_value {
        Bytes::new()
    } else if words.len() > 1 {
        words.swap_remove(1)
    } else {
        let input = stdin_bytes_max.map(input::read_value).transpose()?.unwrap_or_default();
        if input.is_empty() {
            return Err(Failure::usage(missing));
        }
        input.into()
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

/// Runs `put`. If the arguments have no value, it is read from stdin.
pub(crate) async fn put(args: Put, options: &Options) -> Result<()> {
    options.output.reject_table()?;
    let request = put_request(args, Some(input::size_bytes_max(&options.client)))?;
    let response = options.call(request).await?;
    options.output.print(
        "PutResponse",
        &response,
        || BytesFormatter::of(options.output, BytesFormatter::put, &response),
        |fields| fields.put(&response),
    );
    Ok(())
}

/// Builds the request for `del`.
pub(crate) fn delete_request(args: &Del) -> Result<DeleteRangeRequest> {
    if args.words.is_empty() || args.words.len() > 2 {
        return Err(Failure::usage(
            "del command needs one argument as key and an optional argument as range_end",
        ));
    }
    exclude(args.prefix && args.from_key, "prefix", "from-key")?;
    let (key, range_end) = range(&args.words, args.prefix, args.from_key)?;
    if args.words.len() == 2 && !range_end.is_empty() {
        check_range_is_intended(&key, &range_end, args.range)?;
    }
    Ok(DeleteRangeRequest { key, range_end, prev_kv: args.prev_kv })
}

/// Rejects a range whose `end` is probably a stray word, as in `del /app/my key` or
/// `del /app/x --prev-kv true`. Such a range usually covers most of the keys.
fn check_range_is_intended(key: &[u8], end: &[u8], has_range_flag: bool) -> Result<()> {
    let mistake = if end.eq_ignore_ascii_case(b"true") || end.eq_ignore_ascii_case(b"false") {
        "To set a flag, use an equals sign, as in --prev-kv=true"
    } else if !has_range_flag && !share_prefix(key, end) {
        "Quote a key that contains spaces, or pass --range to delete that range"
    } else {
        return Ok(());
    };
    let text =
        format!("this would delete all keys from {} to {}. {mistake}", quote(key), quote(end));
    Err(Failure::usage(text).explained())
}

/// Whether two keys start with the same character, apart from leading slashes.
pub(super) fn share_prefix(one: &[u8], other: &[u8]) -> bool {
    let shared_bytes = one.iter().zip(other).take_while(|(one, other)| one == other).count();
    // Most letters of a non-Latin alphabet have the same first byte.
    let shared_bytes =
        str::from_utf8(one).map_or(shared_bytes, |text| text.floor_char_boundary(shared_bytes));
    one[..shared_bytes].iter().any(|byte| *byte != b'/')
}

pub(crate) async fn del(args: Del, options: &Options) -> Result<()> {
    options.output.reject_table()?;
    let request = delete_request(&args)?;

    if let [from, to] = &args.words[..]
        && !args.range
    {
        let from = lossy(from);
        let to = lossy(to);
        eprintln!(
            "Warning: Keys between {from:?} and {to:?} will be deleted. Please interrupt the \
             command within next 2 seconds to cancel. You can provide `--range` flag to avoid the \
             delay."
        );
        tokio::time::sleep(CONFIRM_DELAY).await;
    }

    let response = options.call(request).await?;
    options.output.print(
        "DeleteRangeResponse",
        &response,
        || BytesFormatter::of(options.output, BytesFormatter::deletion, &response),
        |fields| fields.deletion(&response),
    );
    Ok(())
}

pub(crate) async fn compaction(args: Compaction, options: &Options) -> Result<()> {
    let [revision] = exactly(args.words, "compaction command needs 1 argument")?;
    let revision =
        parse_decimal(&revision).map_err(|error| Failure::of(error).because(Cause::Usage))?;
    let request = CompactionRequest { revision, physical: args.physical };
    options.call(request).await?;
    println!("compacted revision {revision}");
    Ok(())
}
