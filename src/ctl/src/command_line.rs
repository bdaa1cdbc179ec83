//! Reads a command line by the rules of etcd's tools (cobra and pflag): flags stand before, between
//! or after the words, the last of two counts, and `--flag`, `--flag=true` or `--flag=false` turn
//! something on or off.

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgAction, ArgMatches, Command};
use detcd_config::go_syntax::{parse_bool, parse_int, parse_uint};
use std::any::TypeId;
use std::ffi::{OsStr, OsString};
use std::path::PathBuf;

/// Parses the arguments of this process for a command from [`go_style`]. `None` means that help
/// was printed.
pub(crate) fn parse(command: Command) -> Result<Option<ArgMatches>, String> {
    let name = command.get_name().to_string();
    let mut words = std::env::args_os();
    let program = words.next().unwrap_or_default();
    let words = [vec![program], names_first(&command, words.collect())].concat();
    match command.try_get_matches_from(words) {
        Ok(matches) => Ok(Some(matches)),
        Err(error) => refuse(&error, &name).map(|()| None),
    }
}

/// The program and the command that the arguments of this process name: `detcdctl member add`.
pub(crate) fn called(root: &Command) -> String {
    let (mut command, mut names) = (root, vec![root.get_name()]);
    for word in names_first(root, std::env::args_os().skip(1).collect()) {
        let Some(inner) = subcommand(command, &word) else { break };
        command = inner;
        names.push(inner.get_name());
    }
    names.join(" ")
}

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
    if arg.is_positional() {
        return arg;
    }
    let has_default = arg.get_default_values().iter().any(|value| !value.is_empty());
    let arg = arg.hide_default_value(!has_default);
    if matches!(arg.get_action(), ArgAction::SetTrue) {
        let arg = if has_default { arg } else { arg.default_value("false") };
        let switch = |text: &str| parse_bool(text).ok_or("neither true nor false");
        let arg = arg.action(ArgAction::Set).value_parser(switch).value_name("BOOL");
        return arg.num_args(0..=1).require_equals(true).default_missing_value("true");
    }
    // The word after the flag is its value, whatever it looks like.
    let arg = arg.allow_hyphen_values(true);
    let kind = arg.get_value_parser().type_id();
    if kind == TypeId::of::<i64>() {
        arg.value_name("N").value_parser(|text: &str| parse_int(text).ok_or("not an integer"))
    } else if kind == TypeId::of::<u64>() {
        arg.value_name("N").value_parser(|text: &str| parse_uint(text).ok_or("not a count"))
    } else if kind == TypeId::of::<PathBuf>() {
        arg.value_name("PATH")
    } else {
        arg.value_name("TEXT")
    }
}

/// Moves the names of the command to the front, because clap knows a command's flags only after
/// its name. They are found as cobra finds them (`Command.Find`).
fn names_first(root: &Command, mut words: Vec<OsString>) -> Vec<OsString> {
    let (mut command, mut names) = (root, Vec::new());
    let mut switches = ["--help", "-h", "--version", "-V"].map(String::from).to_vec();
    while command.has_subcommands() {
        for arg in command.get_arguments().filter(|arg| arg.is_require_equals_set()) {
            switches.extend(arg.get_long().map(|long| format!("--{long}")));
        }
        let Some(at) = first_word(&words, &switches) else { break };
        let name = words.remove(at);
        let found = subcommand(command, &name);
        names.push(name);
        let Some(found) = found else { break };
        command = found;
    }
    [names, words].concat()
}

/// The position of the first word that is neither a flag nor its value. A flag that is not known
/// yet is taken to have a value.
fn first_word(words: &[OsString], switches: &[String]) -> Option<usize> {
    let mut at = 0;
    loop {
        let word = words.get(at).filter(|word| *word != "--")?.to_string_lossy();
        if !word.starts_with('-') {
            return Some(at);
        }
        let may_have_value = word.starts_with("--") || word.len() == 2;
        let is_complete = word.contains('=') || switches.iter().any(|switch| *switch == word);
        at += if may_have_value && !is_complete { 2 } else { 1 };
    }
}

/// The subcommand of this name, or the only one whose name begins so.
fn subcommand<'a>(command: &'a Command, name: &OsStr) -> Option<&'a Command> {
    let name = name.to_str()?;
    let mut begun = command.get_subcommands().filter(|one| one.get_name().starts_with(name));
    command.find_subcommand(name).or_else(|| begun.next().filter(|_| begun.next().is_none()))
}

/// Explains a command line that can't be read, with the texts of etcdctl. Prints help if that was
/// asked for.
fn refuse(error: &clap::Error, name: &str) -> Result<(), String> {
    let words = |kind, separator| match error.get(kind) {
        Some(ContextValue::String(word)) => word.clone(),
        Some(ContextValue::Strings(words)) => words.join(separator),
        _ => String::new(),
    };
    let flag = words(ContextKind::InvalidArg, ", ");
    Err(match error.kind() {
        ErrorKind::DisplayHelp
        | ErrorKind::DisplayVersion
        | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            println!("{}", error.render().to_string().trim_end());
            return Ok(());
        }
        ErrorKind::InvalidSubcommand => {
            let word = words(ContextKind::InvalidSubcommand, ", ");
            let similar = match words(ContextKind::SuggestedSubcommand, "\n\t") {
                // Many are no hint.
                similar if similar.is_empty() || similar.lines().count() > 3 => String::new(),
                similar => format!("\n\nDid you mean this?\n\t{similar}\n"),
            };
            format!(
                "unknown command {word:?} for {name:?}{similar}\nRun '{name} --help' for usage."
            )
        }
        ErrorKind::UnknownArgument if flag.starts_with("--") => format!("unknown flag: {flag}"),
        ErrorKind::UnknownArgument if flag.starts_with('-') => {
            let letter = flag.chars().nth(1).unwrap_or('-');
            format!("unknown shorthand flag: '{letter}' in {flag}")
        }
        _ => {
            let text = error.render().to_string();
            text.strip_prefix("error: ").unwrap_or(&text).trim_end().to_string()
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_may_stand_before_and_between_the_names() {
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
            let found = names_first(&program, words.collect());
            assert_eq!(found.join(&OsString::from(" ")), expected);
        }
    }
}
