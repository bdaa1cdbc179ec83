//! `txn`: a transaction that is read from the input.
//!
//! It has three sections: comparisons, operations if all of them hold, and operations otherwise.
//! An empty line ends a section, as in etcdctl. Or each section begins with a line that names it
//! (`compares:`, `success:`, `failure:`); then empty lines have no meaning, and the input may end
//! after any section.

use crate::detcdctl::args::{exactly, parse_words};
use crate::detcdctl::failure::{BAD_INPUT, Failure, Result};
use crate::detcdctl::keys;
use crate::detcdctl::options::Options;
use crate::detcdctl::output::simple::Texts;
use crate::detcdctl::quoting::{split, unquote};
use bytes::Bytes;
use clap::{Args, Parser};
use detcd_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use detcd_proto::etcdserverpb::request_op::Request;
use detcd_proto::etcdserverpb::{Compare, RequestOp, TxnRequest};
use std::io::BufRead;

const EXAMPLE: &str = "\
Reads comparisons, operations if all of them hold, and operations otherwise; an empty line ends \
each part:

  detcdctl txn <<END
  create(\"lock\") = \"0\"

  put lock \"mine\"

  get lock

  END

The parts of a key that can be compared: version, create, mod, value, lease.
The operations: get, put, del, with the options that these commands have.";

/// Runs several operations at once, depending on comparisons.
#[derive(Args)]
#[command(after_help = EXAMPLE)]
pub(crate) struct Txn {
    #[arg(hide = true)]
    words: Vec<String>,
    /// Say which part comes next.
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
    options.output.refuse_table()?;
    let request = read(&mut std::io::stdin().lock(), args.interactive)?;
    let response = options.call(request).await?;
    let simple = || Texts::of(options.output, Texts::transaction, &response);
    options.output.print("TxnResponse", &response, simple, |fields| fields.transaction(&response));
    Ok(())
}

const PROMPTS: [&str; 3] =
    ["compares:", "success requests (get, put, del):", "failure requests (get, put, del):"];

/// The section that a line names.
fn named_section(line: &str) -> Option<usize> {
    let names = [&["compares:", "compare:"], &["success:", "then:"], &["failure:", "else:"]];
    let is_named = |at: &usize| names[*at].contains(&line) || PROMPTS[*at] == line;
    (0..3).find(is_named)
}

fn read(input: &mut dyn BufRead, prompts: bool) -> Result<TxnRequest> {
    let mut txn = TxnRequest::default();
    let (mut section, mut has_names) = (0, false);
    while section < 3 {
        if prompts && !has_names {
            println!("{}", PROMPTS[section]);
        }
        loop {
            let mut line = String::new();
            if input.read_line(&mut line)? == 0 {
                // A part may be missing, so nothing is sent.
                return if has_names { Ok(txn) } else { Err(wrong("EOF")) };
            }
            let line = line.trim();
            if let Some(named) = named_section(line) {
                (section, has_names) = (named, true);
            } else if line.is_empty() {
                if !has_names {
                    break;
                }
            } else if section == 0 {
                txn.compare.push(comparison(line)?);
            } else {
                let ops = if section == 1 { &mut txn.success } else { &mut txn.failure };
                ops.push(operation(line)?);
            }
        }
        section += 1;
    }
    Ok(txn)
}

fn wrong(text: impl Into<String>) -> Failure {
    Failure::new(BAD_INPUT, text)
}

/// Reads a comparison such as `mod("key") > "5"`.
pub(crate) fn comparison(line: &str) -> Result<Compare> {
    let malformed = || wrong(format!("malformed comparison: {line}"));
    let (target, rest) = line.split_once('(').ok_or_else(malformed)?;
    let (key, rest) = unquote(rest).ok_or_else(malformed)?;
    let rest = rest.strip_prefix(')').ok_or_else(malformed)?.trim_start();
    let end = rest.find([' ', '\t', '"']).ok_or_else(malformed)?;
    let (sign, rest) = rest.split_at(end);
    let (value, rest) = unquote(rest.trim_start()).ok_or_else(malformed)?;
    if !rest.trim().is_empty() {
        return Err(malformed());
    }
    let result = match sign {
        "=" => CompareResult::Equal,
        "!=" => CompareResult::NotEqual,
        ">" => CompareResult::Greater,
        "<" => CompareResult::Less,
        _ => return Err(malformed()),
    };
    let text = String::from_utf8_lossy(&value).into_owned();
    let no_number = |_| wrong(format!("invalid txn compare request: {line}"));
    let number = || text.parse::<i64>().map_err(no_number);
    let (target, value) = match target.trim() {
        "ver" | "version" => (CompareTarget::Version, TargetUnion::Version(number()?)),
        "c" | "create" => (CompareTarget::Create, TargetUnion::CreateRevision(number()?)),
        "m" | "mod" => (CompareTarget::Mod, TargetUnion::ModRevision(number()?)),
        "val" | "value" => (CompareTarget::Value, TargetUnion::Value(value.into())),
        "lease" => {
            let lease = i64::from_str_radix(&text, 16).map_err(no_number)?;
            (CompareTarget::Lease, TargetUnion::Lease(lease))
        }
        other => {
            let text = format!("malformed comparison: {line} (unknown target {other})");
            return Err(wrong(text));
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

/// Reads an operation: `get`, `put` or `del` as on the command line.
fn operation(line: &str) -> Result<RequestOp> {
    let words = split(line).map_err(wrong)?;
    if words.len() < 2 {
        return Err(wrong(format!("invalid txn compare request: {line}")));
    }
    let invalid = |_| wrong(format!("invalid txn request: {line}"));
    let request = match parse_words(words).map_err(invalid)? {
        Operation::Get(args) => Request::RequestRange(keys::range_request(&args)?),
        Operation::Put(args) => Request::RequestPut(keys::put_request(args, false)?),
        Operation::Del(args) => Request::RequestDeleteRange(keys::delete_request(&args)?),
    };
    Ok(RequestOp { request: Some(request) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Cursor;

    fn parsed(text: &str) -> Result<TxnRequest> {
        read(&mut Cursor::new(text), false)
    }

    #[test]
    fn sections_end_with_an_empty_line_or_begin_with_their_name() {
        let plain = parsed("value(\"k\") = \"\"\n\nput k \"a b\"\n\nget k\n\n").expect("a txn");
        let named = "compares:\nvalue(\"k\") = \"\"\nsuccess:\nput k \"a b\"\nfailure:\nget k\n";
        assert_eq!(parsed(named).expect("a txn"), plain);
        let sizes = (plain.compare.len(), plain.success.len(), plain.failure.len());
        assert_eq!(sizes, (1, 1, 1));
        let Some(Request::RequestPut(put)) = &plain.success[0].request else { panic!("a put") };
        assert_eq!(put.value, "a b");
        assert_eq!(parsed("\n\nput k\n\n").expect_err("no value").code, 128);
        // The end of the input is missing, so a part may be missing too.
        assert_eq!(parsed("\n\nput k v\n").expect_err("cut off").text, "EOF");
    }

    #[test]
    fn comparisons_name_a_part_of_a_key() {
        let compare = comparison(r#"mod("a\x00") != "5""#).expect("it is one");
        assert_eq!((&compare.key[..], compare.result()), (&b"a\0"[..], CompareResult::NotEqual));
        assert_eq!(compare.target_union, Some(TargetUnion::ModRevision(5)));
        let lease = comparison(r#"lease("a") = "1f""#).expect("it is one");
        assert_eq!(lease.target_union, Some(TargetUnion::Lease(31)));
        for text in ["mod(a) = \"5\"", "mod(\"a\") ~ \"5\"", "mod(\"a\") = 5", "mod(\"a\") = \"x\""]
        {
            assert_eq!(comparison(text).expect_err(text).code, BAD_INPUT);
        }
        let unknown = comparison("size(\"a\") = \"5\"").expect_err("no such part");
        assert!(unknown.text.ends_with("(unknown target size)"));
    }
}
