//! Parses a configuration file into raw values keyed by flag name.
//!
//! Keys are flag names, although some are nested in sections. A duration is either an integer
//! number of nanoseconds, as in etcd, or a string as on the command line. etcd reads YAML 1.1 and
//! converts it to JSON, so `yes` is true, keys are case-insensitive, and the last duplicate key
//! wins. Keys that have no effect are recorded, because they may ask for a protection.

mod tree;

use crate::flags::{self, ExplicitFlags, Flag, Kind, Mention, Reason, Warning};
use crate::go_syntax::parse_uint;
use crate::sources::ConfigError;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use tree::{Node, SyntaxError};

pub use tree::FILE_BYTES_MAX;

/// Each section, and the prefix that turns its keys into flag names.
const SECTIONS: [(&str, &str); 4] = [
    ("client-transport-security", ""),
    ("peer-transport-security", "peer-"),
    ("socket-options", "socket-"),
    ("discovery-config", "discovery-"),
];
/// The keys in a TLS section that differ from their flag's name: the key, then the flags for client
/// ports and for peer ports.
const RENAMED: [(&str, [&str; 2]); 4] = [
    ("allowed-cn", ["client-cert-allowed-cn", "peer-cert-allowed-cn"]),
    ("allowed-hostname", ["client-cert-allowed-hostname", "peer-cert-allowed-hostname"]),
    ("crl-file", ["client-crl-file", "peer-crl-file"]),
    // Clients have no such flag: only a peer's certificate is checked against its address.
    ("skip-client-san-verification", ["", "peer-skip-client-san-verification"]),
];

/// A flag whose name has one of these suffixes may have a list or a map as its value.
const LISTS: [&str; 11] = [
    "-urls",
    "-allowed-cn",
    "-allowed-hostname",
    "initial-cluster",
    "feature-gates",
    "cors",
    "host-whitelist",
    "cipher-suites",
    "log-outputs",
    "audit-rules",
    "discovery-endpoints",
];

/// Longer paths of keys are truncated in messages.
const PATH_LETTERS_MAX: usize = 200;

/// An invalid configuration file.
#[derive(Debug, thiserror::Error)]
enum YamlError {
    #[error(transparent)]
    Syntax(#[from] SyntaxError),
    #[error(
        "the configuration file is empty: restore its settings, or add a comment to it to use the \
         defaults"
    )]
    Blank,
    #[error("{0} is not a map of keys to values")]
    NotAMap(String),
    #[error("{0} has the wrong type")]
    WrongType(String),
}

impl From<YamlError> for ConfigError {
    fn from(error: YamlError) -> ConfigError {
        ConfigError::Invalid(error.to_string())
    }
}

/// Converts the contents of a configuration file, as read by `detcd_env::text`, to a string.
///
/// # Errors
///
/// Fails with the line number if the contents are not valid UTF-8.
pub fn to_text(contents: Vec<u8>) -> io::Result<String> {
    String::from_utf8(contents).map_err(|error| {
        let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
        let line = valid.split(|byte| *byte == b'\n').count();
        let message = format!("line {line} is not valid UTF-8: save the file as UTF-8");
        io::Error::new(io::ErrorKind::InvalidData, message)
    })
}

/// Parses a configuration file. Keys with a missing or empty value are treated as unset, unless
/// that would make a security setting more permissive than in etcd.
///
/// # Errors
///
/// Fails if the file is blank, is not a single YAML map, exceeds a limit, or has a value of the
/// wrong shape.
pub fn parse(text: &str) -> Result<ExplicitFlags, ConfigError> {
    // A full disk or a failed template leaves such a file, and the defaults protect nothing.
    if text.lines().all(|line| matches!(line.trim(), "" | "---" | "..." | "null" | "~")) {
        return Err(YamlError::Blank.into());
    }
    let root = tree::parse(text).map_err(YamlError::Syntax)?;

    let mut given = ExplicitFlags::default();
    for (key, value) in last_entries(&root, "the configuration file")? {
        let name = key.to_lowercase();
        let Some(prefix) = section_prefix(&name) else {
            set(&mut given, &name, key, value)?;
            continue;
        };
        for (inner, value) in last_entries(value, key)? {
            let flag = flag_in_section(prefix, &inner.to_lowercase());
            set(&mut given, &flag, &format!("{key}.{inner}"), value)?;
        }
    }

    record_ignored(&mut given, "", &root);
    Ok(given)
}

/// The last value of each key in a node that must be a map, or empty. `name` names the node in the
/// error.
fn last_entries<'a>(node: &'a Node, name: &str) -> Result<BTreeMap<&'a str, &'a Node>, YamlError> {
    match node {
        Node::Null => Ok(BTreeMap::new()),
        Node::Map(map) => Ok(map.iter().map(|(key, value)| (key.as_str(), value)).collect()),
        Node::Number(_) | Node::Text(_) | Node::List(_) => {
            Err(YamlError::NotAMap(name.to_string()))
        }
    }
}

fn section_prefix(name: &str) -> Option<&'static str> {
    let section = SECTIONS.iter().find(|(section, _)| section.eq_ignore_ascii_case(name));
    section.map(|(_, prefix)| *prefix)
}

/// Records each key in `node`, at any depth, whose value is not in effect. `section` is the path of
/// `node`, which is empty for the whole file.
fn record_ignored(given: &mut ExplicitFlags, section: &str, node: &Node) {
    let entries = match node {
        Node::Map(entries) => entries,
        Node::List(items) => {
            return items.iter().for_each(|item| record_ignored(given, section, item));
        }
        Node::Null | Node::Number(_) | Node::Text(_) => return,
    };
    let prefix = if section.is_empty() { None } else { section_prefix(section) };

    let mut seen = BTreeSet::new();
    for (key, value) in entries {
        let spelling = if section.is_empty() { key.clone() } else { format!("{section}.{key}") };
        let spelling = shortened(&spelling);
        if !seen.insert(key) {
            let text = format!("duplicate key {spelling} in the configuration file: the last wins");
            given.warnings.push(Warning::NoEffect(text));
        }

        let name = key.to_lowercase();
        let flag = match prefix {
            Some(prefix) => flags::find_any(&flag_in_section(prefix, &name)),
            None if section.is_empty() => flags::find_any(&name),
            None => None,
        };

        if let Some(flag) = flag {
            let value = text(&flag, value).unwrap_or_default();
            if given.values.get(flag.name) != Some(&value) {
                let mention = Mention::of_flag(flag.name, &value);
                given.ignored.push(Mention { spelling, reason: Reason::Overridden, ..mention });
            }
        } else if let Some((name, value)) = name_and_value(key, value) {
            let section = section.to_string();
            let reason = Reason::Unrecognized;
            given.ignored.push(Mention { spelling, section, name, value, reason });
        } else {
            record_ignored(given, &spelling, value);
        }
    }
}

/// The setting in an entry with an unknown key, or `None` if the entry may contain further keys.
fn name_and_value(key: &str, value: &Node) -> Option<(String, String)> {
    // Between braces, `a:b` without a space is a key that has no value.
    if let (Node::Null, Some((name, value))) = (value, key.split_once([':', '='])) {
        return Some((name.to_string(), value.to_string()));
    }
    Some((key.to_string(), joined(value)?))
}

/// Makes a key's path fit for a one-line message.
fn shortened(path: &str) -> String {
    path.chars().take(PATH_LETTERS_MAX).collect::<String>().replace(char::is_control, "?")
}

/// A scalar, or the comma-separated items of a list of scalars.
fn joined(value: &Node) -> Option<String> {
    let Node::List(items) = value else { return value.scalar().cloned() };
    let items: Option<Vec<&str>> = items.iter().map(|item| Some(&**item.scalar()?)).collect();
    Some(items?.join(","))
}

/// The name of the flag for `key` in the section that has `prefix`.
fn flag_in_section(prefix: &str, key: &str) -> String {
    match (prefix, RENAMED.iter().find(|(of, _)| *of == key)) {
        ("", Some((_, [of_clients, _]))) => of_clients.to_string(),
        ("peer-", Some((_, [_, of_members]))) => of_members.to_string(),
        _ => format!("{prefix}{key}"),
    }
}

/// Sets the flag `name`. `key` is its spelling in the file, for messages.
fn set(given: &mut ExplicitFlags, name: &str, key: &str, value: &Node) -> Result<(), YamlError> {
    if matches!(value, Node::Null) {
        return Ok(());
    }
    let Some(flag) = flags::find_any(name).filter(|flag| flag.kind != Kind::Obsolete) else {
        let text = format!("unrecognized key {} in the configuration file", shortened(key));
        given.warnings.push(Warning::NoEffect(text));
        return Ok(());
    };

    let text = text(&flag, value).ok_or_else(|| YamlError::WrongType(key.to_string()))?;
    let is_unset = match name {
        // As in etcd, an empty cluster token is kept rather than replaced by the default. This
        // matters because member and cluster IDs are derived from it.
        "initial-cluster-token" => false,
        "self-signed-cert-validity" => text == "0",
        // Only etcd's own spelling of "unset" may disable a protection.
        "cors" | "host-whitelist" => matches!(value, Node::Text(text) if text.is_empty()),
        _ if flag.is_allowlist() => matches!(value, Node::List(items) if items.is_empty()),
        _ if flag.affects_security() && !name.starts_with("audit-") => false,
        _ => text.is_empty(),
    };
    if !is_unset {
        given.set(name, &text);
    }
    Ok(())
}

/// Converts a value to its command-line form.
fn text(flag: &Flag, value: &Node) -> Option<String> {
    let is_list = LISTS.iter().any(|end| flag.name.ends_with(end));
    let items: Option<Vec<String>> = match (value, flag.kind) {
        (Node::Number(number), Kind::Duration) => return Some(format!("{number}ns")),
        // The library parses a number with underscores as a string.
        (Node::Text(text), Kind::Duration) if parse_uint(text).is_some() => {
            return Some(format!("{}ns", parse_uint(text)?));
        }
        (Node::Text(text), Kind::Bool) => {
            return Some(match &*text.to_lowercase() {
                "y" | "yes" | "on" => "true".to_string(),
                "n" | "no" | "off" => "false".to_string(),
                _ => text.clone(),
            });
        }
        (Node::List(_), _) if is_list => return joined(value),
        // A map becomes `name=value` pairs, for example in initial-cluster or feature-gates.
        (Node::Map(_), _) if is_list => {
            let entries = last_entries(value, flag.name).ok()?;
            entries.iter().map(|(key, value)| Some(format!("{key}={}", value.scalar()?))).collect()
        }
        _ => return value.scalar().cloned(),
    };
    Some(items?.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn config_file_keys_map_to_flags() {
        let given = parse(
            "name: m1\n\
             election-timeout: 2000\n\
             pre-vote: false\n\
             watch-progress-notify-interval: 5000000000\n\
             grpc-keepalive-interval: 1h\n\
             feature-gates: {InitialCorruptCheck: true}\n\
             peer-transport-security:\n  cert-file: /a\n  client-cert-auth: true\n\
             \x20 allowed-cn: [m1, m2]\n\
             client-transport-security:\n  cert-file: /b\n  allowed-hostname: [a]\n\
             colour: red\n",
        )
        .unwrap();

        assert_eq!(given.values["name"], "m1");
        assert_eq!(given.values["election-timeout"], "2000");
        assert_eq!(given.values["pre-vote"], "false");
        assert_eq!(given.values["watch-progress-notify-interval"], "5000000000ns");
        assert_eq!(given.values["grpc-keepalive-interval"], "1h");
        assert_eq!(given.values["feature-gates"], "InitialCorruptCheck=true");
        assert_eq!(given.values["peer-cert-file"], "/a");
        assert_eq!(given.values["peer-client-cert-auth"], "true");
        assert_eq!(given.values["cert-file"], "/b");
        assert_eq!(given.values["peer-cert-allowed-cn"], "m1,m2");
        assert_eq!(given.values["client-cert-allowed-hostname"], "a");

        let unknown = "unrecognized key colour in the configuration file";
        assert!(given.warnings.contains(&Warning::NoEffect(unknown.into())));
    }

    #[test]
    fn rejects_non_map_yaml() {
        assert_eq!(parse("# Nothing.\n"), Ok(ExplicitFlags::default()));
        assert!(parse("- a\n- b\n").is_err());
        assert!(parse("name: [\n").is_err());
        assert!(parse("peer-transport-security: 3\n").is_err());
    }
}
