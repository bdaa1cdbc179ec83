//! `txn`: runs a transaction read from stdin.
//!
//! The input has three sections: comparisons, success operations and failure operations. As in
//! etcdctl, an empty line ends each section. Alternatively, each section can start with a heading
//! (`compares:`, `success:`, `failure:`), in which case empty lines are ignored and the input must
//! end in the failure section. Input that is cut short or has text left over is rejected.

use crate::detcdctl::args::{exactly, lossy, parse_words};
use crate::detcdctl::commands::keys;
use crate::detcdctl::failure::cause::BadArgument;
use crate::detcdctl::failure::{BAD_INPUT, Failure, Result};
use crate::detcdctl::input::{self, Lines, Stdin, trim};
use crate::detcdctl::options::Options;
use crate::detcdctl::output::quoting::{before_comment, split, split_before, unquote};
use crate::detcdctl::output::simple::BytesFormatter;
use bytes::Bytes;
use clap::{Args, Parser};
use detcd_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use detcd_proto::etcdserverpb::request_op::Request;
use detcd_proto::etcdserverpb::{Compare, RequestOp, TxnRequest};
use std::io::{BufRead, BufReader, IsTerminal};

/// The limit for comparisons and operations in total. By default, a member accepts 128 per section.
const OPERATIONS_MAX: usize = 100_000;

const EXAMPLE: &str = "\
Reads three sections from stdin, each terminated by an empty line: comparisons, operations to run
if all comparisons succeed, and operations to run otherwise. For example:

  detcdctl txn <<END
  create(\"lock\") = \"0\"

  put lock \"mine\"

  get lock

  END

Comparison targets: version, create, mod, value, lease.
Operations: get, put and del, with their usual options.
Comments start with \"# \".";

/// Run an atomic transaction.
#[derive(Args)]
#[command(after_help = EXAMPLE)]
pub(crate) struct Txn {
    #[arg(hide = true)]
    words: Vec<String>,
    /// Prompt for each part of the transaction.
    #[arg(long, short)]
    interactive: bool,
}

#[derive(Parser)]
#[command(infer_subcommands = true)]
enum Operation {
    Get(keys::Get),
    Put(keys::Put),
    Del(keys::Del),
}

pub(crate) async fn txn(args: Txn, options: &Options) -> Result<()> {
    let [] = exactly(args.words, "txn command does not accept argument")?;
    options.output.reject_table()?;
    let request = read_stdin(args.interactive, input::size_bytes_max(&options.client)).await?;
    let response = options.call(request).await?;
    options.output.print(
        "TxnResponse",
        &response,
        || BytesFormatter::of(options.output, BytesFormatter::transaction, &response),
        |fields| fields.transaction(&response),
    );
    Ok(())
}

/// Reads a transaction, and checks that a redirected stdin holds nothing else.
async fn read_stdin(prompts: bool, size_bytes_max: u64) -> Result<TxnRequest> {
    // In a dialog, waiting for a byte order mark would delay the prompt after an empty line.
    let is_terminal = std::io::stdin().is_terminal();
    let stdin = if is_terminal || prompts { Stdin::raw()? } else { Stdin::text()? };
    let mut lines = Lines::new(BufReader::new(stdin), size_bytes_max);

    let txn = read(&mut lines, prompts)?;
    if is_terminal {
        return Ok(txn);
    }

    let leftover = if prompts {
        lines.leftover_unless_idle(usize::MAX, is_comment).await?
    } else {
        lines.leftover(usize::MAX, is_comment)?
    };
    match leftover {
        None => Ok(txn),
        Some(number) => Err(bad_input(format!(
            "line {number} follows the end of the transaction; each empty line ends one of its \
             three sections"
        ))),
    }
}

#[derive(Clone, Copy)]
enum Section {
    Compares,
    Success,
    Failure,
}

impl Section {
    const ALL: [Section; 3] = [Section::Compares, Section::Success, Section::Failure];

    /// The section that begins with this line, if the line is a heading.
    fn from_heading(line: &[u8]) -> Option<Section> {
        match line {
            b"compare:" => Some(Section::Compares),
            b"success:" | b"then:" => Some(Section::Success),
            b"failure:" | b"else:" => Some(Section::Failure),
            _ => Section::ALL.into_iter().find(|section| section.prompt().as_bytes() == line),
        }
    }

    fn prompt(self) -> &'static str {
        match self {
            Section::Compares => "compares:",
            Section::Success => "success requests (get, put, del):",
            Section::Failure => "failure requests (get, put, del):",
        }
    }

    /// Parses a line of this section, and adds it to the transaction.
    fn add_line(self, line: &[u8], txn: &mut TxnRequest) -> Result<()> {
        if is_comment(line) {
            return Ok(());
        }
        if txn.compare.len() + txn.success.len() + txn.failure.len() == OPERATIONS_MAX {
            let text = format!("the transaction exceeds the limit of {OPERATIONS_MAX} operations");
            return Err(bad_input(text));
        }

        match self {
            Section::Compares => txn.compare.push(comparison(line)?),
            Section::Success => txn.success.push(operation(line)?),
            Section::Failure => txn.failure.push(operation(line)?),
        }
        Ok(())
    }
}

fn is_comment(line: &[u8]) -> bool {
    line.starts_with(b"#")
}

/// Reads a transaction: comparisons, success and failure operations, each ended by an empty line.
/// After a heading such as `success:`, headings separate the sections instead.
fn read(input: &mut Lines<impl BufRead>, prompts: bool) -> Result<TxnRequest> {
    let mut txn = TxnRequest::default();
    let mut has_comment = false;
    for section in Section::ALL {
        if prompts {
            println!("{}", section.prompt());
        }

        loop {
            let raw_line = input.read()?;
            let line = trim(&raw_line);
            if let Some(section) = Section::from_heading(line) {
                check_complete(&raw_line, input.number)?;
                return read_with_headings(input, section, txn);
            }

            // An input that ends early may be truncated, so it must not be sent.
            if !raw_line.ends_with(b"\n") {
                return Err(bad_input("EOF").with_bad_argument(BadArgument::IncompleteTxn));
            }
            if line.is_empty() {
                break;
            }
            has_comment |= is_comment(line);
            section.add_line(line, &mut txn)?;
        }
    }

    // An empty line that only sets a comment apart still ends a section.
    if has_comment && txn.compare.is_empty() && !txn.failure.is_empty() {
        let text = "the failure operations can never run, because there is no comparison. Each \
                    empty line ends a section, also after a comment";
        return Err(bad_input(text).explained());
    }
    Ok(txn)
}

/// Reads the rest of the input, after the heading of `section`.
fn read_with_headings(
    input: &mut Lines<impl BufRead>,
    mut section: Section,
    mut txn: TxnRequest,
) -> Result<TxnRequest> {
    loop {
        let raw_line = input.read()?;
        if raw_line.is_empty() {
            break;
        }
        check_complete(&raw_line, input.number)?;

        let line = trim(&raw_line);
        if let Some(next) = Section::from_heading(line) {
            section = next;
        } else if !line.is_empty() {
            section.add_line(line, &mut txn)?;
        }
    }

    if !matches!(section, Section::Failure) {
        let text = "the input may be truncated: its last heading must be `failure:`, even if that \
                    section is empty";
        return Err(bad_input(text).explained());
    }
    Ok(txn)
}

/// Rejects a line that may have been cut short, as in `del --prefix /app/` for `/app/cache/`.
fn check_complete(raw_line: &[u8], number: usize) -> Result<()> {
    if raw_line.ends_with(b"\n") {
        return Ok(());
    }
    Err(bad_input(format!(
        "line {number} does not end with a newline, so the input may be truncated"
    )))
}

fn bad_input(text: impl Into<String>) -> Failure {
    Failure::new(BAD_INPUT, text)
}

/// The parts of `TARGET("KEY") OPERATOR "VALUE"`.
struct ComparisonParts<'a> {
    target: &'a str,
    key: Vec<u8>,
    result: CompareResult,
    value: Vec<u8>,
}

/// Splits a leading Go string literal, in double quotes or backquotes, from the rest of `text`.
fn go_string(text: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let Some(raw) = text.strip_prefix(b"`") else { return unquote(text) };
    let (string, rest) = split_before(raw, |byte| *byte == b'`');
    Some((string.to_vec(), rest.strip_prefix(b"`")?))
}

fn split_comparison(line: &[u8]) -> Option<ComparisonParts<'_>> {
    let (target, rest) = split_before(line, |byte| *byte == b'(');
    let (key, rest) = go_string(rest.strip_prefix(b"(")?)?;
    let rest = rest.strip_prefix(b")")?.trim_ascii_start();
    let (operator, rest) = split_before(rest, |byte| b" \t\"`".contains(byte));
    let (value, rest) = go_string(rest.trim_ascii_start())?;
    if !rest.is_empty() && !is_comment(rest.trim_ascii_start()) {
        return None;
    }

    let result = match operator {
        b"=" => CompareResult::Equal,
        b"!=" => CompareResult::NotEqual,
        b">" => CompareResult::Greater,
        b"<" => CompareResult::Less,
        _ => return None,
    };
    Some(ComparisonParts { target: str::from_utf8(target).ok()?.trim(), key, result, value })
}

/// Reads a comparison such as `mod("key") > "5"`.
fn comparison(line: &[u8]) -> Result<Compare> {
    let parts = split_comparison(line);
    let line = lossy(line);
    let Some(ComparisonParts { target, key, result, value }) = parts else {
        return Err(bad_input(format!("malformed comparison: {line}")));
    };

    // All targets but `value` are compared with a number. Lease IDs are hexadecimal.
    let radix = if target == "lease" { 16 } else { 10 };
    let number = i64::from_str_radix(&String::from_utf8_lossy(&value), radix)
        .map_err(|_| bad_input(format!("invalid txn compare request: {line}")));
    let (target, value) = match target {
        "ver" | "version" => (CompareTarget::Version, TargetUnion::Version(number?)),
        "c" | "create" => (CompareTarget::Create, TargetUnion::CreateRevision(number?)),
        "m" | "mod" => (CompareTarget::Mod, TargetUnion::ModRevision(number?)),
        "val" | "value" => (CompareTarget::Value, TargetUnion::Value(value.into())),
        "lease" => (CompareTarget::Lease, TargetUnion::Lease(number?)),
        other => {
            let text = format!("malformed comparison: {line} (unknown target {other})");
            return Err(bad_input(text));
        }
    };

    Ok(Compare {
        result: result.into(),
        target: target.into(),
        key: key.into(),
        range_end: Bytes::new(),
        target_union: Some(value),
    })
}

/// Reads an operation. As in etcdctl, `#` is a valid key or value, so it starts a comment only
/// where it cannot be an argument.
fn operation(line: &[u8]) -> Result<RequestOp> {
    match (parse_operation(line), before_comment(line)) {
        (Err(_), Some(uncommented)) => parse_operation(uncommented),
        (parsed, _) => parsed,
    }
}

/// Parses `get`, `put` or `del` as on the command line.
fn parse_operation(line: &[u8]) -> Result<RequestOp> {
    let words = split(line).map_err(|error| bad_input(error.to_string()))?;
    let line = lossy(line);
    if words.len() < 2 {
        return Err(bad_input(format!("invalid txn compare request: {line}")));
    }

    let operation =
        parse_words(words).map_err(|_| bad_input(format!("invalid txn request: {line}")))?;
    let request = match operation {
        Operation::Get(args) => Request::RequestRange(keys::range_request(&args)?),
        // `None`: the value can't come from stdin, which holds the transaction.
        Operation::Put(args) => Request::RequestPut(keys::put_request(args, None)?),
        Operation::Del(args) => Request::RequestDeleteRange(keys::delete_request(&args)?),
    };
    Ok(RequestOp { request: Some(request) })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str) -> Result<TxnRequest> {
        read(&mut Lines::new(text.as_bytes(), u64::MAX), false)
    }

    #[test]
    fn sections_are_delimited_by_blank_lines_or_headings() {
        let plain = parsed("value(\"k\") = \"\"\n\nput k \"a b\"\n\nget k\n\n").unwrap();
        let named = "compares:\nvalue(\"k\") = \"\"\nsuccess:\nput k \"a b\"\nfailure:\nget k\n";
        assert_eq!(parsed(named).unwrap(), plain);
        let sizes = (plain.compare.len(), plain.success.len(), plain.failure.len());
        assert_eq!(sizes, (1, 1, 1));
        let Some(Request::RequestPut(put)) = &plain.success[0].request else { panic!("a put") };
        assert_eq!(put.value, "a b");
        assert_eq!(parsed("\n\nput k\n\n").unwrap_err().code, 128);
        // Input that ends early is rejected, because it may have been truncated.
        assert_eq!(parsed("\n\nput k v\n").unwrap_err().text, "EOF");
        assert_eq!(parsed("\nput k v\n\n  ").unwrap_err().text, "EOF");
    }

    #[test]
    fn only_ascii_whitespace_separates_words() {
        for key in ["a\u{a0}z".as_bytes(), "a\u{3000}z".as_bytes(), b"a\xffz"] {
            let input = [b"\ndel ", key, b"\n\n\n"].concat();
            let txn = read(&mut Lines::new(&input[..], u64::MAX), false).unwrap();

            let Some(Request::RequestDeleteRange(delete)) = &txn.success[0].request else {
                panic!("a delete")
            };
            assert_eq!((&delete.key[..], &delete.range_end[..]), (key, &b""[..]));
        }
    }

    #[test]
    fn parses_comparison_targets() {
        let compare = comparison(br#"mod("a\x00") != "5""#).unwrap();
        assert_eq!((&compare.key[..], compare.result()), (&b"a\0"[..], CompareResult::NotEqual));
        assert_eq!(compare.target_union, Some(TargetUnion::ModRevision(5)));
        assert_eq!(comparison(br"mod(`a\n`) != `5`").unwrap().key, r"a\n");
        let lease = comparison(br#"lease("a") = "1f""#).unwrap();
        assert_eq!(lease.target_union, Some(TargetUnion::Lease(31)));
        for text in ["mod(a) = \"5\"", "mod(\"a\") ~ \"5\"", "mod(\"a\") = 5", "mod(\"a\") = \"x\""]
        {
            assert_eq!(comparison(text.as_bytes()).expect_err(text).code, BAD_INPUT);
        }
        let unknown = comparison(b"size(\"a\") = \"5\"").unwrap_err();
        assert!(unknown.text.ends_with("(unknown target size)"));
    }
}
