//! The texts of all flags, and how each type of value is parsed.

use crate::duration;
use crate::flags::{self, Kind};
use crate::url::Url;
use std::collections::BTreeMap;
use std::time::Duration;

/// The values that etcd 3.7 accepts for `--v2-deprecation`. The oldest, `not-yet`, asked for a part
/// of the API that is gone.
const V2_DEPRECATIONS: [&str; 4] =
    ["write-only", "write-only-skip-check", "write-only-drop-data", "gone"];

/// The texts by flag name, before they are parsed.
pub(crate) struct Raw {
    values: BTreeMap<&'static str, String>,
}

impl Raw {
    pub(crate) fn new(values: BTreeMap<&'static str, String>) -> Raw {
        Raw { values }
    }

    pub(crate) fn is_given(&self, name: &str) -> bool {
        self.values.contains_key(name)
    }

    pub(crate) fn text(&self, name: &str) -> &str {
        let default = || flags::find(name).map_or("", |flag| flag.default);
        self.values.get(name).map_or_else(default, String::as_str)
    }

    /// Checks the type of each value. Go does this while it parses the command line.
    pub(crate) fn check_kinds(&self) -> Result<(), String> {
        for (name, value) in &self.values {
            let flag = flags::find(name).expect("only flags of the table are given");
            let is_valid = match flag.kind {
                Kind::Text => true,
                Kind::Bool => go_bool(value).is_some(),
                Kind::Int => value.parse::<i64>().is_ok(),
                Kind::Uint => value.parse::<u64>().is_ok(),
                Kind::Uint32 => value.parse::<u32>().is_ok(),
                Kind::Duration => duration::parse(value).is_some(),
            };
            if !is_valid {
                return Err(format!("invalid value {value:?} for flag -{name}: parse error"));
            }
            if *name == "v2-deprecation" && !V2_DEPRECATIONS.contains(&value.as_str()) {
                return Err(format!(
                    "invalid value {value:?} for flag -{name}: invalid value {value:?}"
                ));
            }
        }
        Ok(())
    }

    pub(crate) fn uint(&self, name: &str) -> u64 {
        self.text(name).parse().expect("check_kinds has read it")
    }

    pub(crate) fn int(&self, name: &str) -> i64 {
        self.text(name).parse().expect("check_kinds has read it")
    }

    pub(crate) fn size(&self, name: &str) -> usize {
        usize::try_from(self.uint(name)).unwrap_or(usize::MAX)
    }

    /// A non-negative integer.
    pub(crate) fn count(&self, name: &str) -> Result<usize, String> {
        let text = self.text(name);
        text.parse().map_err(|_| format!("--{name} must not be negative (set to {text})"))
    }

    pub(crate) fn bool(&self, name: &str) -> bool {
        go_bool(self.text(name)).expect("check_kinds has read it")
    }

    pub(crate) fn duration(&self, name: &str) -> Duration {
        duration::parse(self.text(name)).expect("check_kinds has read it")
    }

    /// A list of URLs; an empty text is an empty list.
    pub(crate) fn urls(&self, name: &str) -> Result<Vec<Url>, String> {
        match self.text(name) {
            "" => Ok(Vec::new()),
            text => Url::parse_list(text).map_err(|error| format!("--{name}: {error}")),
        }
    }

    /// A list of texts.
    pub(crate) fn list(&self, name: &str) -> Vec<String> {
        let items = self.text(name).split(',').map(str::trim).filter(|item| !item.is_empty());
        items.map(String::from).collect()
    }

    /// A list of names. `*` allows all names and gives an empty list.
    pub(crate) fn names(&self, name: &str) -> Vec<String> {
        let names = self.list(name);
        if names.iter().any(|name| name == "*") { Vec::new() } else { names }
    }
}

/// Parses a boolean as Go does.
pub(crate) fn go_bool(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}
