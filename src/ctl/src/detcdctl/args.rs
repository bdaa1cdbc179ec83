//! Parses positional arguments, with etcdctl's error messages.

use crate::command_line::go_style;
use crate::detcdctl::failure::{Failure, Result};
use crate::detcdctl::output::quoting::quote;
use bytes::Bytes;
use clap::Parser;
use clap::builder::{OsStringValueParser, TypedValueParser};
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

/// A parser for keys and values, which need not be UTF-8.
pub(crate) fn bytes() -> impl TypedValueParser<Value = Bytes> {
    OsStringValueParser::new().map(|word| Bytes::from(word.into_vec()))
}

pub(crate) fn lossy(word: &[u8]) -> String {
    String::from_utf8_lossy(word).into_owned()
}

/// Checks the number of positional arguments. This is not left to clap, because etcdctl has a
/// specific message for each command and exits with code 128.
pub(crate) fn exactly<T, const N: usize>(words: Vec<T>, error: &str) -> Result<[T; N]> {
    words.try_into().map_err(|_| Failure::usage(error))
}

/// Fails if there are more than `count` positional arguments. etcdctl ignores the others, so that
/// `put key hello world` stores `hello`.
pub(crate) fn at_most(words: &[Bytes], count: usize) -> Result<()> {
    let Some(extra) = words.get(count) else { return Ok(()) };
    let text = format!("unexpected argument {}; quote text that contains spaces", quote(extra));
    Err(Failure::usage(text))
}

/// Parses a line of input as if it were a command line.
pub(crate) fn parse_words<P: Parser>(words: Vec<Vec<u8>>) -> clap::error::Result<P> {
    let command = go_style(P::command()).no_binary_name(true);
    P::from_arg_matches(&command.try_get_matches_from(words.into_iter().map(OsString::from_vec))?)
}

/// A non-numeric argument. The message matches Go's `strconv`.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NumberError {
    #[error("strconv.ParseInt: parsing {0:?}: invalid syntax")]
    Signed(String),
    #[error("strconv.ParseUint: parsing {0:?}: invalid syntax")]
    Unsigned(String),
}

/// Parses a member ID, which is hexadecimal. As in Go, it may not have a sign.
pub(crate) fn parse_member_id(text: &str) -> std::result::Result<u64, NumberError> {
    match u64::from_str_radix(text, 16) {
        Ok(id) if !text.starts_with('+') => Ok(id),
        _ => Err(NumberError::Unsigned(text.to_string())),
    }
}

/// Parses a lease ID, which is hexadecimal and may be negative.
pub(crate) fn parse_lease_id(text: &str) -> std::result::Result<i64, NumberError> {
    i64::from_str_radix(text, 16).map_err(|_| NumberError::Signed(text.to_string()))
}

pub(crate) fn parse_decimal(text: &str) -> std::result::Result<i64, NumberError> {
    text.parse().map_err(|_| NumberError::Signed(text.to_string()))
}
