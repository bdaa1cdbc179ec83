//! The words of a command line, with the texts of etcdctl for wrong ones.

use crate::command_line::go_style;
use crate::detcdctl::failure::{Failure, Result};
use bytes::Bytes;
use clap::Parser;
use clap::builder::{OsStringValueParser, TypedValueParser};
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

/// The parser of keys and values, which need not be UTF-8.
pub(crate) fn bytes() -> impl TypedValueParser<Value = Bytes> {
    OsStringValueParser::new().map(|word| Bytes::from(word.into_vec()))
}

pub(crate) fn lossy(word: &[u8]) -> String {
    String::from_utf8_lossy(word).into_owned()
}

/// Checks the number of positional arguments. clap does not, because etcdctl has a text for each
/// command and the exit code 128.
pub(crate) fn exactly<T, const N: usize>(words: Vec<T>, error: &str) -> Result<[T; N]> {
    words.try_into().map_err(|_| Failure::misuse(error))
}

/// Parses a line of another input as if it was a command line.
pub(crate) fn parse_words<P: Parser>(words: Vec<Vec<u8>>) -> clap::error::Result<P> {
    let command = go_style(P::command()).no_binary_name(true);
    P::from_arg_matches(&command.try_get_matches_from(words.into_iter().map(OsString::from_vec))?)
}

/// Parses a number in hexadecimal; errors are worded as in Go.
pub(crate) fn parse_hex(text: &str, go_function: &str) -> std::result::Result<u64, String> {
    let wrong = || format!("{go_function}: parsing {text:?}: invalid syntax");
    if text.starts_with('+') {
        return Err(wrong());
    }
    u64::from_str_radix(text, 16).map_err(|_| wrong())
}

/// Parses a decimal number; errors are worded as in Go.
pub(crate) fn parse_decimal(text: &str) -> std::result::Result<i64, String> {
    text.parse().map_err(|_| format!("strconv.ParseInt: parsing {text:?}: invalid syntax"))
}
