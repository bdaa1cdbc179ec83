//! Parses a configuration file into raw values keyed by flag name.
//!
//! Keys are flag names, although some are nested in sections. A duration is either an integer
//! number of nanoseconds, as in etcd, or a string as on the command line. etcd reads YAML 1.1 and
//! converts it to JSON, so `yes` is true, keys are case-insensitive, and the last duplicate key
//! wins.

use crate::flags::{self, ExplicitFlags, Flag, Kind, Warning};
use crate::go_syntax::parse_uint;
use crate::sources::ConfigError;
use serde::de::{self, Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use std::collections::BTreeMap;
use std::fmt;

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

/// An invalid configuration file.
#[derive(Debug, thiserror::Error)]
enum YamlError {
    #[error("error unmarshaling configuration file: {0}")]
    Syntax(yaml_serde::Error),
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

/// A YAML value. The library's own type can't be used because it rejects duplicate keys.
enum Node {
    Null,
    Number(String),
    Text(String),
    List(Vec<Node>),
    Map(BTreeMap<String, Node>),
}

/// Parses the first YAML document in a configuration file. Keys with a missing or empty value are
/// treated as unset, unless that would make a security setting more permissive than in etcd.
///
/// # Errors
///
/// Fails if the file is not a valid YAML map, or a value has the wrong shape.
pub fn parse(text: &str) -> Result<ExplicitFlags, ConfigError> {
    // Windows editors add a byte order mark. The parser would treat it as indentation and silently
    // end the document after the first key.
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    let first = yaml_serde::Deserializer::from_str(text).next();
    let node = first.map_or(Ok(Node::Null), Node::deserialize);
    let node = node.map_err(YamlError::Syntax)?;

    let mut given = ExplicitFlags::default();
    for (key, value) in entries(node, "the configuration file")? {
        let name = key.to_lowercase();
        let Some((_, prefix)) = SECTIONS.iter().find(|(section, _)| *section == name) else {
            set(&mut given, &name, &key, &value)?;
            continue;
        };
        for (inner, value) in entries(value, &key)? {
            let flag = flag_in_section(prefix, &inner.to_lowercase());
            set(&mut given, &flag, &format!("{key}.{inner}"), &value)?;
        }
    }
    Ok(given)
}

/// The entries of a node that must be a map, or empty. `name` names the node in the error.
fn entries(node: Node, name: &str) -> Result<BTreeMap<String, Node>, YamlError> {
    match node {
        Node::Null => Ok(BTreeMap::new()),
        Node::Map(map) => Ok(map),
        Node::Number(_) | Node::Text(_) | Node::List(_) => {
            Err(YamlError::NotAMap(name.to_string()))
        }
    }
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
        given
            .warnings
            .push(Warning::NoEffect(format!("unrecognized key {key} in the configuration file")));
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
        (Node::List(items), _) if is_list => {
            items.iter().map(|item| item.scalar().cloned()).collect()
        }
        // A map becomes `name=value` pairs, for example in initial-cluster or feature-gates.
        (Node::Map(map), _) if is_list => {
            map.iter().map(|(key, value)| Some(format!("{key}={}", value.scalar()?))).collect()
        }
        _ => return value.scalar().cloned(),
    };
    Some(items?.join(","))
}

impl Node {
    fn scalar(&self) -> Option<&String> {
        match self {
            Node::Number(text) | Node::Text(text) => Some(text),
            Node::Null | Node::List(_) | Node::Map(_) => None,
        }
    }
}

impl<'de> Deserialize<'de> for Node {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Node, D::Error> {
        deserializer.deserialize_any(NodeVisitor)
    }
}

struct NodeVisitor;

impl<'de> Visitor<'de> for NodeVisitor {
    type Value = Node;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string, a number, a list or a map")
    }

    fn visit_unit<E>(self) -> Result<Node, E> {
        Ok(Node::Null)
    }

    fn visit_none<E>(self) -> Result<Node, E> {
        Ok(Node::Null)
    }

    fn visit_bool<E>(self, truth: bool) -> Result<Node, E> {
        Ok(Node::Text(truth.to_string()))
    }

    fn visit_i64<E>(self, number: i64) -> Result<Node, E> {
        Ok(Node::Number(number.to_string()))
    }

    fn visit_u64<E>(self, number: u64) -> Result<Node, E> {
        Ok(Node::Number(number.to_string()))
    }

    /// Helm writes large integers like `8.589934592e+09`. This formats them without a decimal
    /// point.
    fn visit_f64<E>(self, number: f64) -> Result<Node, E> {
        Ok(Node::Number(number.to_string()))
    }

    fn visit_str<E>(self, text: &str) -> Result<Node, E> {
        Ok(Node::Text(text.to_string()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Node, A::Error> {
        let mut list = Vec::new();
        while let Some(item) = items.next_element()? {
            list.push(item);
        }
        Ok(Node::List(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut pairs: A) -> Result<Node, A::Error> {
        let mut map = BTreeMap::new();
        while let Some((key, value)) = pairs.next_entry::<String, Node>()? {
            if key != "<<" {
                map.insert(key, value);
                continue;
            }

            // `<<` merges other maps into this one, whose own keys have priority.
            let maps = if let Node::List(maps) = value { maps } else { vec![value] };
            for merged in maps {
                for (key, value) in entries(merged, "<<").map_err(de::Error::custom)? {
                    map.entry(key).or_insert(value);
                }
            }
        }
        Ok(Node::Map(map))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn byte_order_mark_is_ignored() {
        let given = parse("\u{feff}name: m1\ndata-dir: /data\n").unwrap();
        assert_eq!(given.values["name"], "m1");
        assert_eq!(given.values["data-dir"], "/data");
    }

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
        assert_eq!(parse(""), Ok(ExplicitFlags::default()));
        assert!(parse("- a\n- b\n").is_err());
        assert!(parse("name: [\n").is_err());
        assert!(parse("peer-transport-security: 3\n").is_err());
    }
}
