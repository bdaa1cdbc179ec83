//! Parses YAML into a tree of bounded size that keeps duplicate keys.

use serde::Deserialize;
use serde::de::{self, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use std::cell::Cell;
use std::fmt;

/// The size limit of a configuration file, and of its text after aliases are expanded.
pub const FILE_BYTES_MAX: u64 = 1 << 20;
/// The limit on keys and values after aliases are expanded. Setting every flag takes about 400.
const VALUES_MAX: usize = 10_000;
/// The parser's running time is quadratic in the depth of brackets, and its own limit of 128 levels
/// applies only after parsing. The total count bounds the depth without a second parser.
const BRACKETS_MAX: usize = 1000;

/// Why a file is not one YAML document within the limits.
#[derive(Debug, thiserror::Error)]
pub(super) enum SyntaxError {
    #[error("error unmarshaling configuration file: {0}")]
    Invalid(yaml_serde::Error),
    #[error(
        "line {line} is outside the first YAML document and would be ignored: remove any \
         indentation before the first key, and any --- or ... between the settings"
    )]
    SecondDocument { line: usize },
    #[error("the file exceeds the limit of {BRACKETS_MAX} opening brackets")]
    TooManyBrackets,
}

/// A YAML value. The library's own type can't be used because it rejects duplicate keys.
pub(super) enum Node {
    Null,
    Number(String),
    Text(String),
    List(Vec<Node>),
    /// The entries in file order, including duplicate keys.
    Map(Vec<(String, Node)>),
}

impl Node {
    pub(super) fn scalar(&self) -> Option<&String> {
        match self {
            Node::Number(text) | Node::Text(text) => Some(text),
            Node::Null | Node::List(_) | Node::Map(_) => None,
        }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct EmptyMap {}

/// Parses the first document of `text`. All further documents must be empty.
pub(super) fn parse(text: &str) -> Result<Node, SyntaxError> {
    if text.matches(['[', '{']).count() > BRACKETS_MAX {
        return Err(SyntaxError::TooManyBrackets);
    }

    let mut documents = yaml_serde::Deserializer::from_str(text);
    let Some(first) = documents.next() else { return Ok(Node::Null) };
    let node = NodeSeed(&Size::default()).deserialize(first).map_err(SyntaxError::Invalid)?;

    // A line that is indented less than the first key also ends the first document.
    for document in documents {
        if let Err(error) = Option::<EmptyMap>::deserialize(document) {
            return Err(match error.location() {
                Some(location) => SyntaxError::SecondDocument { line: location.line() },
                None => SyntaxError::Invalid(error),
            });
        }
    }
    Ok(node)
}

/// The size of the tree so far. An alias counts each time that it is expanded.
#[derive(Default)]
struct Size {
    values: Cell<usize>,
    bytes: Cell<u64>,
}

impl Size {
    /// Counts one key or value that contains `text`.
    fn add<E: de::Error>(&self, text: &str) -> Result<(), E> {
        self.values.set(self.values.get() + 1);
        self.bytes.set(self.bytes.get() + text.len() as u64);

        let limit = if self.values.get() > VALUES_MAX {
            format!("{VALUES_MAX} values")
        } else if self.bytes.get() > FILE_BYTES_MAX {
            format!("{FILE_BYTES_MAX} bytes")
        } else {
            return Ok(());
        };
        Err(E::custom(format!("with aliases expanded, the file exceeds the limit of {limit}")))
    }
}

#[derive(Clone, Copy)]
struct NodeSeed<'a>(&'a Size);

impl NodeSeed<'_> {
    fn number<E: de::Error>(self, number: impl fmt::Display) -> Result<Node, E> {
        let text = number.to_string();
        self.0.add(&text).map(|()| Node::Number(text))
    }
}

impl<'de> DeserializeSeed<'de> for NodeSeed<'_> {
    type Value = Node;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Node, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for NodeSeed<'_> {
    type Value = Node;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string, a number, a list or a map")
    }

    fn visit_unit<E: de::Error>(self) -> Result<Node, E> {
        self.0.add("").map(|()| Node::Null)
    }

    fn visit_none<E: de::Error>(self) -> Result<Node, E> {
        self.visit_unit()
    }

    fn visit_bool<E: de::Error>(self, truth: bool) -> Result<Node, E> {
        self.visit_str(&truth.to_string())
    }

    fn visit_i64<E: de::Error>(self, number: i64) -> Result<Node, E> {
        self.number(number)
    }

    fn visit_u64<E: de::Error>(self, number: u64) -> Result<Node, E> {
        self.number(number)
    }

    /// Helm writes large integers like `8.589934592e+09`. This formats them without a decimal
    /// point.
    fn visit_f64<E: de::Error>(self, number: f64) -> Result<Node, E> {
        self.number(number)
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Node, E> {
        self.0.add(text).map(|()| Node::Text(text.to_string()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Node, A::Error> {
        self.0.add("")?;

        let mut list = Vec::new();
        while let Some(item) = items.next_element_seed(self)? {
            list.push(item);
        }
        Ok(Node::List(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut pairs: A) -> Result<Node, A::Error> {
        self.0.add("")?;

        let mut entries = Vec::new();
        let mut merged = Vec::new();
        while let Some(key) = pairs.next_key::<String>()? {
            self.0.add(&key)?;
            match pairs.next_value_seed(self)? {
                Node::List(maps) if key == "<<" => merged.extend(maps),
                map if key == "<<" => merged.push(map),
                value => entries.push((key, value)),
            }
        }

        // `<<` merges other maps into this one, whose own keys deliberately override theirs.
        for map in merged {
            let mut inherited = match map {
                Node::Null => continue,
                Node::Map(inherited) => inherited,
                Node::Number(_) | Node::Text(_) | Node::List(_) => {
                    return Err(de::Error::custom("<< is not a map of keys to values"));
                }
            };
            inherited.retain(|(key, _)| entries.iter().all(|(own, _)| own != key));
            entries.extend(inherited);
        }
        Ok(Node::Map(entries))
    }
}
