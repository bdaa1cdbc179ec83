//! Flags and words of a command line, with the rules of etcdctl: flags and words in any order, and
//! `--flag`, `--flag=true` or `--flag=false` for what is on or off.

use crate::failure::{Failure, Result};
use bytes::Bytes;
use clap::builder::{OsStringValueParser, TypedValueParser};
use clap::{Arg, ArgAction, Command, Parser};
use std::any::TypeId;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

/// Applies these rules to a derived command and to all its subcommands.
pub(crate) fn go_style(command: Command) -> Command {
    command.args_override_self(true).mut_args(go_flag).mut_subcommands(|inner| {
        // As in etcdctl, a command such as `lease list` ignores positional arguments.
        let ignore_words = |leaf: Command| match leaf.get_positionals().count() {
            0 => leaf.arg(Arg::new("words").num_args(0..).hide(true)),
            _ => leaf,
        };
        go_style(inner).disable_help_subcommand(true).mut_subcommands(ignore_words)
    })
}

fn go_flag(arg: Arg) -> Arg {
    let is_switch = matches!(arg.get_action(), ArgAction::SetTrue);
    if arg.is_positional() || is_switch && arg.get_short().is_some() {
        return arg;
    }
    let has_default = arg.get_default_values().iter().any(|value| !value.is_empty());
    let arg = arg.hide_default_value(!has_default);
    if is_switch {
        let arg = if has_default { arg } else { arg.default_value("false") };
        let arg = arg.action(ArgAction::Set).value_parser(parse_bool).value_name("BOOL");
        arg.num_args(0..=1).require_equals(true).default_missing_value("true")
    } else if arg.get_value_parser().type_id() == TypeId::of::<i64>() {
        arg.value_name("N").allow_negative_numbers(true)
    } else {
        arg.value_name("TEXT").allow_hyphen_values(true)
    }
}

/// The words that Go accepts.
fn parse_bool(text: &str) -> std::result::Result<bool, String> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        other => Err(format!("{other:?} is neither true nor false")),
    }
}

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

/// The command line with the names of the command first. etcdctl accepts the options of a command
/// even before its name: `--consistency s get KEY`.
pub(crate) fn command_first(command: &Command) -> Vec<OsString> {
    let mut words = std::env::args_os();
    let program = words.next().unwrap_or_default();
    [vec![program], reordered(command, words.collect())].concat()
}

fn reordered(command: &Command, words: Vec<OsString>) -> Vec<OsString> {
    let has_own_value = |flag: &str| {
        let is_switch = |arg: &Arg| {
            let long = flag.strip_prefix("--");
            long.is_some() && arg.get_long() == long && arg.is_require_equals_set()
        };
        flag.contains('=') || command.get_arguments().any(is_switch)
    };
    let mut at = 0;
    while let Some(flag) = words.get(at).and_then(|word| word.to_str())
        && flag.starts_with('-')
    {
        // An option that only the command knows is taken to have a value, as in etcdctl.
        at += if flag == "--help" || flag == "-h" || has_own_value(flag) { 1 } else { 2 };
    }
    let Some(name) = words.get(at) else { return words };
    let mut names = vec![name.clone()];
    let mut rest = words[at + 1..].to_vec();
    let found = command.get_subcommands().find(|one| name == one.get_name());
    if found.is_some_and(Command::has_subcommands) && !rest.is_empty() {
        names.push(rest.remove(0));
    }
    [names, words[..at].to_vec(), rest].concat()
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_of_a_command_may_stand_before_its_name() {
        let member = Command::new("member").subcommand(Command::new("add"));
        let hex = Arg::new("hex").long("hex").action(ArgAction::SetTrue);
        let program =
            go_style(Command::new("x").arg(hex).subcommands([Command::new("get"), member]));
        for (line, expected) in [
            ("--consistency s get a", "get --consistency s a"),
            ("--hex -w json get a --hex", "get --hex -w json a --hex"),
            ("--endpoints=a member add b", "member add --endpoints=a b"),
            ("get a -- -1", "get a -- -1"),
            ("--help", "--help"),
            ("", ""),
        ] {
            let words = line.split(' ').filter(|word| !word.is_empty()).map(OsString::from);
            let found = reordered(&program, words.collect());
            assert_eq!(found.join(&OsString::from(" ")), expected);
        }
    }
}
