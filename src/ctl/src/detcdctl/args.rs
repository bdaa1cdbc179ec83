//! Flags and words of a command line, with the rules of etcdctl: flags and words in any order, and
//! `--flag`, `--flag=true` or `--flag=false` for what is on or off.

use crate::failure::{Failure, Result};
use bytes::Bytes;
use clap::builder::OsStringValueParser;
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command, value_parser};
use std::any::Any;
use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt, OsStringExt};

/// The name of the words that are not flags.
const WORDS: &str = "words";

/// A command with its words. `usage` lists them as they appear in the help.
pub fn command(name: &'static str, usage: &'static str, about: &'static str) -> Command {
    let command = Command::new(name).about(about);
    if usage.is_empty() {
        return command.arg(words().hide(true));
    }
    command.arg(words().value_name(usage))
}

/// A command that only contains others.
pub fn group(name: &'static str, about: &'static str, commands: Vec<Command>) -> Command {
    Command::new(name)
        .about(about)
        .subcommand_required(true)
        .arg_required_else_help(true)
        .disable_help_subcommand(true)
        .subcommands(commands)
}

fn words() -> Arg {
    Arg::new(WORDS).num_args(0..).value_parser(OsStringValueParser::new())
}

/// A flag that is on or off.
pub fn switch(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name)
        .long(name)
        .num_args(0..=1)
        .require_equals(true)
        .default_missing_value("true")
        .value_parser(parse_bool)
        .hide_possible_values(true)
        .value_name("BOOL")
        .help(help)
}

/// The words that Go accepts.
pub fn parse_bool(text: &str) -> std::result::Result<bool, String> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        other => Err(format!("{other:?} is neither true nor false")),
    }
}

/// A flag with a text.
pub fn text(name: &'static str, default: &'static str, help: &'static str) -> Arg {
    let arg = Arg::new(name).long(name).value_name("TEXT").allow_hyphen_values(true).help(help);
    if default.is_empty() { arg } else { arg.default_value(default) }
}

/// A flag with a number.
pub fn number(name: &'static str, default: &'static str, help: &'static str) -> Arg {
    let arg = Arg::new(name).long(name).value_name("N").help(help).allow_negative_numbers(true);
    arg.value_parser(value_parser!(i64)).default_value(default)
}

/// The options and words of a command line.
#[derive(Clone, Copy)]
pub struct Args<'a>(pub &'a ArgMatches);

impl<'a> Args<'a> {
    pub fn is(&self, name: &str) -> bool {
        self.0.get_one::<bool>(name).copied().unwrap_or(false)
    }

    pub fn text(&self, name: &str) -> &'a str {
        self.0.get_one::<String>(name).map_or("", String::as_str)
    }

    pub fn number(&self, name: &str) -> i64 {
        self.0.get_one::<i64>(name).copied().unwrap_or(0)
    }

    /// The value of a flag, if it was given on the command line.
    pub fn given<T: Any + Clone + Send + Sync>(&self, name: &str) -> Option<&'a T> {
        let is_given = self.0.value_source(name) == Some(ValueSource::CommandLine);
        is_given.then(|| self.0.get_one(name)).flatten()
    }

    /// The words as bytes: a key may be any of them.
    pub fn bytes(&self) -> Vec<Bytes> {
        let words = self.0.get_many::<OsString>(WORDS).unwrap_or_default();
        words.map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
    }

    pub fn words(&self) -> Vec<String> {
        let words = self.bytes();
        words.iter().map(|word| String::from_utf8_lossy(word).into_owned()).collect()
    }

    /// The only word; otherwise `refusal` says which one is missing.
    pub fn only_word(&self, refusal: &str) -> Result<String> {
        match <[String; 1]>::try_from(self.words()) {
            Ok([word]) => Ok(word),
            Err(_) => Err(Failure::misuse(refusal)),
        }
    }

    pub fn no_words(&self, refusal: &str) -> Result<()> {
        if self.bytes().is_empty() { Ok(()) } else { Err(Failure::misuse(refusal)) }
    }
}

/// The command line with the names of the command first. etcdctl accepts the options of a command
/// even before its name: `--consistency s get KEY`.
pub fn command_first(command: Command) -> Vec<OsString> {
    let mut words = std::env::args_os();
    let program = words.next().unwrap_or_default();
    [vec![program], reordered(&command, words.collect())].concat()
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
pub fn parse_words(command: Command, words: Vec<Vec<u8>>) -> clap::error::Result<ArgMatches> {
    command.no_binary_name(true).try_get_matches_from(words.into_iter().map(OsString::from_vec))
}

/// Parses a number in hexadecimal; errors are worded as in Go.
pub fn parse_hex(text: &str, go_function: &str) -> std::result::Result<u64, String> {
    let wrong = || format!("{go_function}: parsing {text:?}: invalid syntax");
    if text.starts_with('+') {
        return Err(wrong());
    }
    u64::from_str_radix(text, 16).map_err(|_| wrong())
}

/// Parses a decimal number; errors are worded as in Go.
pub fn parse_decimal(text: &str) -> std::result::Result<i64, String> {
    text.parse().map_err(|_| format!("strconv.ParseInt: parsing {text:?}: invalid syntax"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_of_a_command_may_stand_before_its_name() {
        let get = command("get", "KEY", "").arg(text("consistency", "l", ""));
        let member = group("member", "", vec![command("add", "NAME", "")]);
        let program = Command::new("x").arg(switch("hex", "")).subcommands([get, member]);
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
