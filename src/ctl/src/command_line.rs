//! Parses command lines like etcd's tools (cobra and pflag). Flags may appear before, between or
//! after positional arguments, the last occurrence of a flag wins, and booleans are written
//! `--flag`, `--flag=true` or `--flag=false`.

use clap::builder::{PathBufValueParser, TypedValueParser};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use detcd_config::go_syntax::{parse_bool, parse_int, parse_uint};
use std::any::TypeId;
use std::ffi::{OsStr, OsString};
use std::net::IpAddr;
use std::path::{Path, PathBuf};

/// The ID of the hidden argument that [`ignore_stray_words`] adds.
const STRAY_WORDS: &str = "stray_words";

/// A command-line parse error. The messages match etcdctl's.
#[derive(Debug, thiserror::Error)]
pub(crate) enum UsageError {
    #[error(
        "unknown command {word:?} for {program:?}{suggestion}\nRun '{program} --help' for usage."
    )]
    UnknownCommand { word: String, program: String, suggestion: String },
    #[error("unknown flag: {0}")]
    UnknownFlag(String),
    #[error("unknown shorthand flag: '{letter}' in {flag}")]
    UnknownShorthand { letter: char, flag: String },
    #[error("unexpected argument {0:?}; select members with --endpoints=A,B")]
    StrayEndpoint(String),
    #[error("unexpected argument {0:?}; a flag starts with two ASCII hyphens")]
    StrayDash(String),
    #[error("unexpected argument {word:?}; write {flag}=false")]
    StrayFalse { flag: String, word: String },
    /// Any other error, with clap's message.
    #[error("{0}")]
    Other(String),
}

impl UsageError {
    /// Whether the message already mentions `--help`, making a hint unnecessary.
    pub(crate) fn mentions_help(&self) -> bool {
        matches!(self, UsageError::UnknownCommand { .. } | UsageError::Other(_))
    }
}

/// Parses the arguments of this process for a command from [`go_style`]. `None` means that help
/// was printed.
pub(crate) fn parse(command: Command) -> Result<Option<ArgMatches>, UsageError> {
    let name = command.get_name().to_string();
    let mut words = std::env::args_os();
    let program = words.next().unwrap_or_default();
    let words = [vec![program], move_subcommands_first(&command, words.collect())].concat();

    let parent = last_subcommand(&command, &words[1..]);
    let names: Vec<String> = parent.get_subcommands().map(|it| it.get_name().into()).collect();

    let error = match command.try_get_matches_from(&words) {
        Ok(matches) => return check_stray_words(&matches, &words).map(|()| Some(matches)),
        Err(error) => error,
    };
    match error.kind() {
        ErrorKind::DisplayHelp
        | ErrorKind::DisplayVersion
        | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            println!("{}", error.render().to_string().trim_end());
            Ok(None)
        }
        _ => Err(usage_error(&error, name, &names)),
    }
}

/// Makes the subcommand at `path`, which has no operands, ignore extra words as it does in etcd's
/// tools. [`parse`] still rejects those that were probably meant to change the command's effect.
pub(crate) fn ignore_stray_words(command: Command, path: &str) -> Command {
    if path.is_empty() {
        let words = Arg::new(STRAY_WORDS).action(ArgAction::Append).hide(true);
        return command.arg(words.value_parser(value_parser!(OsString)));
    }

    // `mut_subcommand` would move the subcommand to the end of the help page.
    let (name, rest) = path.split_once(' ').unwrap_or((path, ""));
    command.mut_subcommands(|inner| {
        if inner.get_name() == name { ignore_stray_words(inner, rest) } else { inner }
    })
}

fn check_stray_words(matches: &ArgMatches, words: &[OsString]) -> Result<(), UsageError> {
    if let Some((_, inner)) = matches.subcommand() {
        return check_stray_words(inner, words);
    }

    let Ok(Some(strays)) = matches.try_get_many::<OsString>(STRAY_WORDS) else { return Ok(()) };
    for stray in strays {
        let word = stray.to_string_lossy().into_owned();
        if looks_like_endpoint(&word) {
            return Err(UsageError::StrayEndpoint(word));
        }
        // Word processors turn `--` into a dash, and a broken line continuation adds a space.
        if word.trim_start().starts_with(['\u{2013}', '\u{2014}', '-']) {
            return Err(UsageError::StrayDash(word));
        }

        let mut previous = words.windows(2).filter(|pair| pair[1] == *stray).map(|pair| &pair[0]);
        let switch = previous.find_map(|word| {
            word.to_str().filter(|word| word.starts_with("--") && !word.contains('='))
        });
        if let Some(flag) = switch
            && means_false(&word)
        {
            return Err(UsageError::StrayFalse { flag: flag.to_string(), word });
        }
    }
    Ok(())
}

/// Whether `word` has a port or a scheme, or is an IP address, a domain name, or a numbered host
/// name such as `etcd-2`.
fn looks_like_endpoint(word: &str) -> bool {
    let is_numbered = word.starts_with(char::is_alphabetic) && word.contains(char::is_numeric);
    let is_domain =
        word.rsplit_once('.').is_some_and(|(_, last)| last.starts_with(char::is_alphabetic));
    word.contains([':', ','])
        || word == "localhost"
        || is_domain
        || is_numbered
        || word.parse::<IpAddr>().is_ok()
}

/// Whether a person would read `text` as false. Go accepts only some of these spellings.
pub(crate) fn means_false(text: &str) -> bool {
    ["0", "f", "false", "n", "no", "off"].iter().any(|word| text.eq_ignore_ascii_case(word))
}

/// A parser for the path of an output that can't be streamed. Other tools take `-` for stdout, so
/// `COMMAND - > FILE` would succeed and leave the file empty.
pub(crate) fn output_path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|path| {
        if path == Path::new("-") {
            return Err("this cannot be written to standard output; specify a path");
        }
        Ok(path)
    })
}

/// The invoked program and subcommand, such as `detcdctl member add`.
pub(crate) fn invoked_command(root: &Command) -> String {
    let mut command = root;
    let mut names = vec![root.get_name()];
    for word in move_subcommands_first(root, std::env::args_os().skip(1).collect()) {
        let Some(inner) = subcommand(command, &word) else { break };
        command = inner;
        names.push(inner.get_name());
    }
    names.join(" ")
}

/// Makes a command and all its subcommands parse their arguments as Go's cobra and pflag do.
pub(crate) fn go_style(command: Command) -> Command {
    let command = command.args_override_self(true).mut_args(go_flag);
    command.mut_subcommands(|inner| go_style(inner).disable_help_subcommand(true))
}

/// Makes a flag accept its values as Go's pflag does.
fn go_flag(arg: Arg) -> Arg {
    if arg.is_positional() {
        return arg;
    }
    let has_default = arg.get_default_values().iter().any(|value| !value.is_empty());
    let arg = arg.hide_default_value(!has_default);

    // A boolean flag takes a value only in the form `--flag=VALUE`.
    if matches!(arg.get_action(), ArgAction::SetTrue) {
        let arg = if has_default { arg } else { arg.default_value("false") };
        let arg = arg
            .action(ArgAction::Set)
            .value_parser(|text: &str| parse_bool(text).ok_or("expected true or false"))
            .value_name("BOOL");
        return arg.num_args(0..=1).require_equals(true).default_missing_value("true");
    }

    // The next argument is always the flag's value, even if it starts with a dash.
    let arg = arg.allow_hyphen_values(true);
    let kind = arg.get_value_parser().type_id();
    if kind == TypeId::of::<i64>() {
        arg.value_parser(|text: &str| parse_int(text).ok_or("expected an integer"))
    } else if kind == TypeId::of::<u64>() {
        arg.value_parser(|text: &str| parse_uint(text).ok_or("expected a non-negative integer"))
    } else {
        arg
    }
}

/// Moves subcommand names to the front, because clap recognizes a subcommand's flags only after its
/// name. Names are located with cobra's algorithm (`Command.Find`).
fn move_subcommands_first(root: &Command, mut words: Vec<OsString>) -> Vec<OsString> {
    let mut command = root;
    let mut names = Vec::new();
    // The flags that take no value.
    let mut switches = ["--help", "-h", "--version", "-V"].map(String::from).to_vec();
    while command.has_subcommands() {
        for arg in command.get_arguments().filter(|arg| arg.is_require_equals_set()) {
            switches.extend(arg.get_long().map(|long| format!("--{long}")));
        }

        let Some(at) = first_word(&words, &switches) else { break };
        let name = words.remove(at);
        // An empty variable in quotes, as in `etcdctl "$FLAGS" member list`.
        if name.is_empty() {
            continue;
        }
        let found = subcommand(command, &name);
        names.push(name);
        let Some(found) = found else { break };
        command = found;
    }
    [names, words].concat()
}

/// The position of the first argument that is neither a flag nor a flag value. Unknown flags are
/// assumed to take a value.
fn first_word(words: &[OsString], switches: &[String]) -> Option<usize> {
    let mut at = 0;
    loop {
        let word = words.get(at).filter(|word| *word != "--")?.to_string_lossy();
        if !word.starts_with('-') {
            return Some(at);
        }
        // `--flag` and `-f` may take the next word as their value. `-fVALUE` does not.
        let may_have_value = word.starts_with("--") || word.len() == 2;
        let is_complete = word.contains('=') || switches.iter().any(|switch| *switch == word);
        at += if may_have_value && !is_complete { 2 } else { 1 };
    }
}

/// Finds a subcommand by exact name or unique prefix.
fn subcommand<'a>(command: &'a Command, name: &OsStr) -> Option<&'a Command> {
    let name = name.to_str()?;
    if let Some(exact) = command.find_subcommand(name) {
        return Some(exact);
    }

    let candidates: Vec<&Command> =
        command.get_subcommands().filter(|inner| inner.get_name().starts_with(name)).collect();
    match candidates[..] {
        [only] => Some(only),
        _ => None,
    }
}

/// The innermost command that the leading `words` name.
fn last_subcommand<'a>(root: &'a Command, words: &[OsString]) -> &'a Command {
    let inner = words.first().and_then(|word| subcommand(root, word));
    inner.map_or(root, |inner| last_subcommand(inner, &words[1..]))
}

/// Translates a clap error into etcdctl's wording. `commands` are those that an unknown word could
/// have been meant as.
fn usage_error(error: &clap::Error, program: String, commands: &[String]) -> UsageError {
    let flag = context(error, ContextKind::InvalidArg).join(", ");
    match error.kind() {
        ErrorKind::InvalidSubcommand => {
            let word = context(error, ContextKind::InvalidSubcommand).join(", ");

            // clap's measure of similarity misses a single typo in a short word, such as `gte`.
            let mut similar = commands.to_vec();
            similar.retain(|command| strsim::osa_distance(command, &word) == 1);
            if similar.is_empty() {
                similar = context(error, ContextKind::SuggestedSubcommand).to_vec();
            }

            // A long list of suggestions would not help.
            let suggestion = if (1..=3).contains(&similar.len()) {
                format!("\n\nDid you mean this?\n\t{}\n", similar.join("\n\t"))
            } else {
                String::new()
            };
            UsageError::UnknownCommand { word, program, suggestion }
        }
        ErrorKind::UnknownArgument if flag.starts_with("--") => UsageError::UnknownFlag(flag),
        ErrorKind::UnknownArgument if flag.starts_with('-') => {
            let letter = flag.chars().nth(1).unwrap_or('-');
            UsageError::UnknownShorthand { letter, flag }
        }
        _ => {
            let text = error.render().to_string();
            UsageError::Other(text.strip_prefix("error: ").unwrap_or(&text).trim_end().to_string())
        }
    }
}

/// The context values of the given kind attached to a clap error.
fn context(error: &clap::Error, kind: ContextKind) -> &[String] {
    match error.get(kind) {
        Some(ContextValue::String(word)) => std::slice::from_ref(word),
        Some(ContextValue::Strings(words)) => words,
        _ => &[],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_may_precede_or_separate_subcommand_names() {
        let member = Command::new("member").subcommand(Command::new("add"));
        let hex = Arg::new("hex").long("hex").action(ArgAction::SetTrue);
        let program =
            go_style(Command::new("x").arg(hex).subcommands([Command::new("get"), member]));
        for (line, expected) in [
            ("--consistency s get a", "get --consistency s a"),
            ("--hex -w json get a --hex", "get --hex -w json a --hex"),
            ("-wjson get a", "get -wjson a"),
            ("--endpoints=a member add b", "member add --endpoints=a b"),
            (
                "--user add mem --peer-urls add --hex a b",
                "mem a --user add --peer-urls add --hex b",
            ),
            ("get a -- -1", "get a -- -1"),
            ("member -- add", "member -- add"),
            ("--help", "--help"),
            ("", ""),
        ] {
            let words = line.split(' ').filter(|word| !word.is_empty()).map(OsString::from);
            let found = move_subcommands_first(&program, words.collect());
            assert_eq!(found.join(&OsString::from(" ")), expected);
        }
    }
}
