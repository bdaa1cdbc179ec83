//! Parses the command line and the environment like Go's `flag` and etcd's `pkg/flags`.

use crate::flags::{self, ExplicitFlags, FLAGS, Kind, Mention, Reason, Warning};
use crate::go_syntax::parse_bool;
use crate::raw::check;
use crate::suggestions::similar;

/// The subcommands of `detcd`.
const COMMANDS: [&str; 3] = ["local-cluster", "help", "version"];

/// A configuration error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// The command line can't be parsed: exit code 2.
    #[error("{0}")]
    Usage(String),
    /// The settings are invalid or contradict each other: exit code 1.
    #[error("{0}")]
    Invalid(String),
}

/// The action requested on the command line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Run a server.
    Run(ExplicitFlags),
    /// Print the help.
    Help,
    /// Print the version.
    Version,
}

/// Parses the command line, excluding the program name, and returns the action and the
/// configuration file path, if any. Flags take one or two dashes and are written `--flag=value` or
/// `--flag value`. A boolean flag without a value is true. `help` and `version` are also accepted
/// as subcommands.
///
/// # Errors
///
/// Fails on an unknown flag, a missing or invalid value, or an unexpected positional argument.
pub fn parse_args(args: &[String]) -> Result<(Action, Option<String>), ConfigError> {
    match args.first().map(String::as_str) {
        Some("help") => return Ok((Action::Help, None)),
        Some("version") => return Ok((Action::Version, None)),
        _ => {}
    }

    let mut given = ExplicitFlags::default();
    let mut file: Option<String> = None;
    // The previous flag, if it was a boolean without a value. Used for error hints.
    let mut bare_flag = None;
    let mut args = args.iter().map(String::as_str);
    while let Some(arg) = args.next() {
        let name = arg.strip_prefix("--").or_else(|| arg.strip_prefix('-'));
        let Some(name) = name.filter(|name| !name.is_empty()) else {
            // Two dashes end the flags.
            let word = if arg == "--" { args.next() } else { Some(arg) };
            match word {
                Some(word) => return Err(ConfigError::Invalid(not_a_flag(word, bare_flag))),
                None => break,
            }
        };
        let (name, value) = match name.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (name, None),
        };

        // These flags are not settings, so they are not in the table.
        match name {
            "help" | "h" => return Ok((Action::Help, None)),
            "version" if value.and_then(parse_bool) == Some(false) => continue,
            "version" => return Ok((Action::Version, None)),
            "config-file" => {
                let path = value.or_else(|| args.next()).ok_or_else(|| missing_value(name))?;
                given.overridden_files.extend(file.filter(|earlier| earlier != path));
                file = if path.is_empty() { None } else { Some(path.to_string()) };
                continue;
            }
            _ => {}
        }

        let flag = flags::find_any(name).ok_or_else(|| ConfigError::Usage(unknown_flag(name)))?;
        let is_alone = value.is_none() && matches!(flag.kind, Kind::Bool | Kind::Obsolete);
        bare_flag = is_alone.then_some(name);
        let value = if is_alone { Some("true") } else { value.or_else(|| args.next()) };
        let value = value.ok_or_else(|| missing_value(name))?;

        check(&flag, value).map_err(|cause| {
            ConfigError::Usage(format!("invalid value {value:?} for flag -{name}: {cause}"))
        })?;

        let earlier = given.values.get(flag.name).cloned();
        given.set(name, value);
        if let Some(earlier) = earlier.filter(|earlier| *earlier != given.values[flag.name]) {
            let mention = Mention::of_flag(flag.name, &earlier);
            given.ignored.push(Mention { reason: Reason::Repeated, ..mention });
        }
    }
    Ok((Action::Run(given), file))
}

fn missing_value(name: &str) -> ConfigError {
    ConfigError::Usage(format!("flag needs an argument: -{name}"))
}

/// Builds the error for an unexpected positional argument. `bare_flag` is the boolean flag that
/// directly precedes it, if any.
fn not_a_flag(arg: &str, bare_flag: Option<&str>) -> String {
    let advice = match bare_flag {
        Some("config") => format!("write --config-file={arg}"),
        Some(name) if parse_bool(arg).is_some() => format!("write --{name}={arg}"),
        _ => format!("the commands are {}", COMMANDS.join(", ")),
    };
    format!("{arg:?} is not a valid flag; {advice}")
}

fn unknown_flag(name: &str) -> String {
    let names = FLAGS.iter().map(|flag| flag.name).chain(["config-file", "help", "version"]);
    let similar: Vec<String> =
        similar(name, names).iter().map(|flag| format!("--{flag}")).collect();
    let error = format!("flag provided but not defined: -{name}");
    if similar.is_empty() {
        return error;
    }
    format!("{error}; did you mean {}?", similar.join(" or "))
}

/// Adds the flags that are set in the environment but not on the command line. Empty variables are
/// treated as unset.
///
/// # Errors
///
/// Fails if a value is invalid for its flag, or if an empty security flag would override it.
pub fn add_environment(
    given: &mut ExplicitFlags,
    variables: &[(String, String)],
) -> Result<(), ConfigError> {
    let on_command_line = std::mem::take(&mut given.values);
    for (variable, value) in variables.iter().filter(|(_, value)| !value.is_empty()) {
        let Some(name) = variable.strip_prefix("ETCD_") else { continue };
        let name = name.to_lowercase().replace('_', "-");
        let is_exact_spelling = flags::variable(&name) == *variable;
        let flag = if is_exact_spelling { flags::find_any(&name) } else { None };

        match flag {
            // etcd rejects every such conflict. This one would silently disable a protection.
            Some(flag)
                if flag.affects_security()
                    && on_command_line.get(flag.name).is_some_and(String::is_empty) =>
            {
                return Err(ConfigError::Invalid(format!(
                    "--{name} is empty, but {variable} is set: remove one of them"
                )));
            }
            Some(flag) if on_command_line.contains_key(flag.name) && name != "feature-gates" => {
                given.warnings.push(Warning::NoEffect(format!(
                    "{variable} is ignored: --{} is given",
                    flag.name
                )));
            }
            Some(flag) => {
                check(&flag, value).map_err(|cause| {
                    ConfigError::Invalid(format!("invalid value {value:?} for {variable}: {cause}"))
                })?;
                given.set(&name, value);
            }
            None if name == "version" => {}
            // The value is not logged: etcd's container images take passwords in such variables.
            None => {
                let text = format!("unrecognized environment variable {variable}");
                given.warnings.push(Warning::NoEffect(text));
                given.ignored.push(Mention::of_variable(variable, value, Reason::Unrecognized));
            }
        }
    }

    // The command line comes last, so that its feature gates override those of the environment.
    for (name, value) in &on_command_line {
        given.insert(name, value);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn parse(args: &[&str]) -> Result<(Action, Option<String>), String> {
        let parsed = parse_args(&args.iter().map(|arg| arg.to_string()).collect::<Vec<_>>());
        parsed.map_err(|(ConfigError::Usage(text) | ConfigError::Invalid(text))| text)
    }

    fn values(args: &[&str]) -> Vec<(&'static str, String)> {
        match parse(args) {
            Ok((Action::Run(given), _)) => given.values.into_iter().collect(),
            other => panic!("{args:?} gives {other:?}"),
        }
    }

    #[test]
    fn defaults_parse_as_their_flag_types() {
        // As in etcd, `--cors=` is an error, although the flag is empty by default.
        for flag in FLAGS.iter().filter(|flag| flag.name != "cors") {
            assert_eq!(check(flag, flag.default), Ok(()), "--{}", flag.name);
        }
    }

    #[test]
    fn command_line_follows_go_flag_rules() {
        let two = [("name", "a".to_string()), ("pre-vote", "true".to_string())];
        assert_eq!(values(&["--name", "a", "-pre-vote"]), two);
        assert_eq!(values(&["-name=a", "--pre-vote=true"]), two);
        assert_eq!(values(&["--name=x", "--name=a", "--pre-vote"]), two);
        assert_eq!(parse(&["--nonsense"]), Err("flag provided but not defined: -nonsense".into()));
        assert_eq!(parse(&["--name"]), Err("flag needs an argument: -name".into()));
        assert_eq!(parse(&["--version"]), Ok((Action::Version, None)));
        assert_eq!(parse(&["-h", "--nonsense"]), Ok((Action::Help, None)));
        assert_eq!(parse(&["--config-file", "a.yml"]).unwrap().1.as_deref(), Some("a.yml"));
    }

    #[test]
    fn command_line_errors_suggest_a_fix() {
        assert_eq!(parse(&["help"]), Ok((Action::Help, None)));
        assert_eq!(parse(&["version"]), Ok((Action::Version, None)));
        let rejection = |args: &[&str]| parse(args).unwrap_err();
        let commands = "the commands are local-cluster, help, version";
        assert_eq!(rejection(&["serve"]), format!("\"serve\" is not a valid flag; {commands}"));
        assert_eq!(
            rejection(&["--pre-vote", "false"]),
            "\"false\" is not a valid flag; write --pre-vote=false"
        );

        let unknown = "flag provided but not defined: -data-dri; did you mean --data-dir?";
        assert_eq!(rejection(&["--data-dri", "x"]), unknown);
    }

    #[test]
    fn environment_supplies_flags_missing_from_command_line() {
        let variables = [
            ("ETCD_NAME", "b"),
            ("ETCD_PRE_VOTE", "false"),
            ("ETCD_FEATURE_GATES", "AllAlpha=true"),
            ("PATH", "/"),
            ("ETCD_VERSION", "3.4"),
            ("ETCD_data_dir", "1"),
        ];
        let mut given = ExplicitFlags::default();
        given.set("name", "a");
        given.set("feature-gates", "AllBeta=true");
        let variables = variables.map(|(name, value)| (name.to_string(), value.to_string()));

        assert_eq!(add_environment(&mut given, &variables), Ok(()));
        assert_eq!(given.values["name"], "a");
        assert_eq!(given.values["pre-vote"], "false");
        assert_eq!(given.values["feature-gates"], "AllAlpha=true,AllBeta=true");

        let unknown = "unrecognized environment variable ETCD_data_dir";
        let warnings: Vec<String> = given.warnings.iter().map(Warning::to_string).collect();
        assert_eq!(warnings, ["ETCD_NAME is ignored: --name is given", unknown]);
    }

    /// Mostly real flags, because parsing stops at the first unknown one.
    fn argument() -> impl Strategy<Value = String> {
        let real = ("--?", 0..FLAGS.len(), "(=(true|[0-9]{1,3}|.{0,4}))?")
            .prop_map(|(dashes, index, value)| format!("{dashes}{}{value}", FLAGS[index].name));
        prop_oneof![4 => real, 1 => "-{0,2}[a-z-]{0,12}=?.{0,4}"]
    }

    /// Whether an error quotes this argument, or names its flag.
    fn is_named(arg: &str, error: &str) -> bool {
        let name = arg.trim_start_matches('-').split('=').next().unwrap();
        error.contains(&format!("{arg:?}")) || error.contains(&format!("-{name}"))
    }

    proptest! {
        #[test]
        fn rejection_of_a_command_line_names_an_argument(
            args in prop::collection::vec(argument(), 0..6),
        ) {
            if let Err(error) = parse(&args.iter().map(String::as_str).collect::<Vec<_>>()) {
                prop_assert!(args.iter().any(|arg| is_named(arg, &error)), "{}", error);
            }
        }
    }
}
