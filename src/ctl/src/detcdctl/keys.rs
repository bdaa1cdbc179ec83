//! `get`, `put`, `del` and `compaction`. The first three are also the operations of a transaction.

use crate::args::{Args, command, number, parse_decimal, switch, text};
use crate::failure::{BAD_FEATURE, ERROR, Failure, Result};
use crate::options::Options;
use crate::output::simple::Texts;
use crate::output::{Format, Output};
use bytes::Bytes;
use clap::{ArgMatches, Command};
use detcd_client::Client;
use detcd_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use detcd_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse,
};
use std::io::Read;
use std::time::Duration;

/// The time in which one can still stop a deletion of two words, as in etcdctl.
const SECOND_THOUGHTS: Duration = Duration::from_secs(2);

pub fn get_command() -> Command {
    command("get", "KEY [END]", "Prints a key, or the keys from KEY up to END")
        .arg(switch("prefix", "All keys that begin with KEY"))
        .arg(switch("from-key", "All keys from KEY on"))
        .arg(number("limit", "0", "At most so many keys; 0 for all"))
        .arg(number("rev", "0", "As it was at this revision; 0 for now"))
        .arg(text("order", "", "ASCEND or DESCEND"))
        .arg(text("sort-by", "", "CREATE, KEY, MODIFY, VALUE or VERSION"))
        .arg(text(
            "consistency",
            "l",
            "l: the latest state; s: what this member has, without a quorum",
        ))
        .arg(switch("keys-only", "Without the values"))
        .arg(switch("count-only", "Only the number of keys (with -w fields)"))
        .arg(switch("print-value-only", "Without the keys"))
        .arg(number("min-create-rev", "0", "Only keys created at this revision or later"))
        .arg(number("max-create-rev", "0", "Only keys created at this revision or earlier"))
        .arg(number("min-mod-rev", "0", "Only keys changed at this revision or later"))
        .arg(number("max-mod-rev", "0", "Only keys changed at this revision or earlier"))
        .arg(switch("stream", "Get the answer in pieces (RangeStream)"))
}

pub fn put_command() -> Command {
    command("put", "KEY [VALUE]", "Writes a key; reads the value from the input if it is not given")
        .arg(text("lease", "0", "Delete the key when this lease ends (id in hexadecimal)"))
        .arg(switch("prev-kv", "Print the value before"))
        .arg(switch("ignore-value", "Keep the value"))
        .arg(switch("ignore-lease", "Keep the lease"))
        .after_help("A value that begins with a dash comes after two dashes: put KEY -- -1")
}

pub fn del_command() -> Command {
    command("del", "KEY [END]", "Deletes a key, or the keys from KEY up to END")
        .arg(switch("prefix", "All keys that begin with KEY"))
        .arg(switch("from-key", "All keys from KEY on"))
        .arg(switch("prev-kv", "Print the keys and values that were deleted"))
        .arg(switch("range", "Delete up to END without waiting two seconds"))
}

pub fn compaction_command() -> Command {
    command("compaction", "REVISION", "Discards all versions of keys before a revision")
        .arg(switch("physical", "Wait until they are removed"))
}

/// The end of the range of all keys that begin with `prefix`.
pub fn prefix_end(prefix: &[u8]) -> Bytes {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < 0xff {
            end.push(last + 1);
            return end.into();
        }
    }
    Bytes::from_static(b"\0")
}

/// The range of all keys that begin with `prefix`, as (key, end). An empty prefix means all keys.
pub fn below(prefix: &Bytes) -> (Bytes, Bytes) {
    let all = || Bytes::from_static(b"\0");
    if prefix.is_empty() { (all(), all()) } else { (prefix.clone(), prefix_end(prefix)) }
}

/// The keys that the words and `--prefix` or `--from-key` name, as (key, end).
fn range(args: Args, mut words: Vec<Bytes>) -> Result<(Bytes, Bytes)> {
    let (prefix, from_key) = (args.is("prefix"), args.is("from-key"));
    if words.len() > 1 && (prefix || from_key) {
        return Err(Failure::misuse(
            "too many arguments, only accept one argument when `--prefix` or `--from-key` is set",
        ));
    }
    let end = if words.len() > 1 { words.remove(1) } else { Bytes::new() };
    let key = words.remove(0);
    let all = || Bytes::from_static(b"\0");
    Ok(match (prefix, from_key) {
        (true, _) => below(&key),
        (_, true) => (if key.is_empty() { all() } else { key }, all()),
        _ => (key, end),
    })
}

pub fn is_serializable(args: Args) -> Result<bool> {
    match args.text("consistency") {
        "s" => Ok(true),
        "l" => Ok(false),
        other => Err(Failure::new(BAD_FEATURE, format!("unknown consistency flag {other:?}"))),
    }
}

/// The request of `get`.
pub fn range_request(args: Args) -> Result<RangeRequest> {
    let words = args.bytes();
    if words.is_empty() {
        return Err(Failure::misuse(
            "get command needs one argument as key and an optional argument as range_end",
        ));
    }
    let both = |one: &str, other: &str| {
        let text = format!("`--{one}` and `--{other}` cannot be set at the same time, choose one");
        if args.is(one) && args.is(other) { Err(Failure::misuse(text)) } else { Ok(()) }
    };
    both("prefix", "from-key")?;
    both("keys-only", "count-only")?;
    let serializable = is_serializable(args)?;
    let (key, range_end) = range(args, words)?;
    let unknown = |what: &str, name: &str| {
        let text = format!("bad sort {what} {}", args.text(name));
        Failure::new(BAD_FEATURE, text)
    };
    let order = match args.text("order").to_uppercase().as_str() {
        "" => SortOrder::None,
        "ASCEND" => SortOrder::Ascend,
        "DESCEND" => SortOrder::Descend,
        _ => return Err(unknown("order", "order")),
    };
    let target = match args.text("sort-by").to_uppercase().as_str() {
        "" | "KEY" => SortTarget::Key,
        "CREATE" => SortTarget::Create,
        "MODIFY" => SortTarget::Mod,
        "VALUE" => SortTarget::Value,
        "VERSION" => SortTarget::Version,
        _ => return Err(unknown("target", "sort-by")),
    };
    // This is the order without sorting, and then the server need not read all keys first.
    let order = match (order, target) {
        (SortOrder::Ascend, SortTarget::Key) => SortOrder::None,
        (order, _) => order,
    };
    let bounds = |least: &str, greatest: &str, names: [&str; 2]| {
        let (min, max) = (args.number(least).max(0), args.number(greatest).max(0));
        if max > 0 && min > max {
            let text = format!("{}(={min}) > {}(={max})", names[0], names[1]);
            return Err(Failure::new(BAD_FEATURE, text));
        }
        Ok((min, max))
    };
    let created = ["getMinCreateRev", "getMaxCreateRev"];
    let (min_create_revision, max_create_revision) =
        bounds("min-create-rev", "max-create-rev", created)?;
    let changed = ["getMinModRev", "getMaxModRev"];
    let (min_mod_revision, max_mod_revision) = bounds("min-mod-rev", "max-mod-rev", changed)?;
    Ok(RangeRequest {
        key,
        range_end,
        limit: args.number("limit"),
        revision: args.number("rev").max(0),
        sort_order: order.into(),
        sort_target: target.into(),
        serializable,
        keys_only: args.is("keys-only"),
        count_only: args.is("count-only"),
        min_mod_revision,
        max_mod_revision,
        min_create_revision,
        max_create_revision,
    })
}

pub async fn get(matches: &ArgMatches, options: &Options) -> Result<()> {
    let args = Args(matches);
    let (request, output) = (range_request(args)?, options.output);
    if request.count_only && output.format != Format::Fields {
        return Err(Failure::misuse("--count-only is only for `--write-out=fields`"));
    }
    if args.is("print-value-only") && output.format != Format::Simple {
        return Err(Failure::misuse("print-value-only is only for `--write-out=simple`"));
    }
    output.refuse_table()?;
    let mut client = options.connect().await?;
    let answer = if args.is("stream") {
        streamed(&mut client, request).await?
    } else {
        client.call(request).await?
    };
    print_range(output, &answer, args.is("print-value-only"));
    Ok(())
}

pub fn print_range(output: Output, answer: &RangeResponse, values_only: bool) {
    let simple = || {
        let mut texts = Texts { values_only, ..Texts::new(output) };
        texts.range(answer);
        texts.bytes
    };
    output.print("RangeResponse", answer, simple, |fields| fields.range(answer));
}

/// Puts the pieces of an answer together.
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
pub fn put_request(args: Args, may_read_input: bool) -> Result<PutRequest> {
    let missing = "put command needs 1 argument and input from stdin or 2 arguments";
    let mut words = args.bytes();
    if words.is_empty() {
        return Err(Failure::misuse(missing));
    }
    let ignore_value = args.is("ignore-value");
    if ignore_value && words.len() > 1 {
        let text = "put command needs only 1 argument when 'ignore-value' is set";
        return Err(Failure::misuse(text));
    }
    let lease = i64::from_str_radix(args.text("lease"), 16).map_err(|_| {
        let text = args.text("lease");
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
        prev_kv: args.is("prev-kv"),
        ignore_value,
        ignore_lease: args.is("ignore-lease"),
    })
}

pub async fn put(matches: &ArgMatches, options: &Options) -> Result<()> {
    options.output.refuse_table()?;
    let request = put_request(Args(matches), true)?;
    let answer = options.call(request).await?;
    let simple = || {
        let mut texts = Texts::new(options.output);
        texts.put(&answer);
        texts.bytes
    };
    options.output.print("PutResponse", &answer, simple, |fields| fields.put(&answer));
    Ok(())
}

/// The request of `del`.
pub fn delete_request(args: Args) -> Result<DeleteRangeRequest> {
    let words = args.bytes();
    if words.is_empty() || words.len() > 2 {
        return Err(Failure::misuse(
            "del command needs one argument as key and an optional argument as range_end",
        ));
    }
    if args.is("prefix") && args.is("from-key") {
        let text = "`--prefix` and `--from-key` cannot be set at the same time, choose one";
        return Err(Failure::misuse(text));
    }
    let (key, range_end) = range(args, words)?;
    Ok(DeleteRangeRequest { key, range_end, prev_kv: args.is("prev-kv") })
}

pub async fn del(matches: &ArgMatches, options: &Options) -> Result<()> {
    let args = Args(matches);
    options.output.refuse_table()?;
    let request = delete_request(args)?;
    if let [from, to] = &args.words()[..]
        && !args.is("range")
    {
        eprintln!(
            "Warning: Keys between {from:?} and {to:?} will be deleted. Please interrupt the \
             command within next 2 seconds to cancel. You can provide `--range` flag to avoid the \
             delay."
        );
        tokio::time::sleep(SECOND_THOUGHTS).await;
    }
    let answer = options.call(request).await?;
    let simple = || {
        let mut texts = Texts::new(options.output);
        texts.deletion(&answer);
        texts.bytes
    };
    options.output.print("DeleteRangeResponse", &answer, simple, |f| f.deletion(&answer));
    Ok(())
}

pub async fn compaction(matches: &ArgMatches, options: &Options) -> Result<()> {
    let args = Args(matches);
    let revision = args.only_word("compaction command needs 1 argument")?;
    let revision = parse_decimal(&revision).map_err(|text| Failure::new(ERROR, text))?;
    let request = CompactionRequest { revision, physical: args.is("physical") };
    options.call(request).await?;
    println!("compacted revision {revision}");
    Ok(())
}
