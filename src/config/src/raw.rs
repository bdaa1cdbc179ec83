//! Checks the texts that were given for flags, and parses them into [`Flags`].

use crate::flags::{self, Flag, Flags, Kind};
use crate::gates;
use crate::go_syntax::{parse_bool, parse_int, parse_uint};
use crate::url::Url;
use crate::value::FlagValue;
use std::collections::BTreeMap;
use std::time::Duration;

/// The values that etcd 3.7 accepts for `--v2-deprecation`. The oldest, `not-yet`, asked for a part
/// of the API that is gone.
const V2_DEPRECATIONS: [&str; 4] =
    ["write-only", "write-only-skip-check", "write-only-drop-data", "gone"];

/// The flags for which an empty text means the default.
const EMPTY_IS_DEFAULT: [&str; 3] = ["name", "log-format", "auth-token"];

/// The flags for which 0 means the default, as in etcd.
const ZERO_IS_DEFAULT: [&str; 4] = [
    "snapshot-count",
    "auth-token-ttl",
    "watch-progress-notify-interval",
    "warning-unary-request-duration",
];

/// Parses the given texts, which are keyed by the names of their flags.
pub(crate) fn parse(mut texts: BTreeMap<&'static str, String>) -> Result<Flags, String> {
    for (name, text) in &texts {
        let flag = flags::find(name).expect("only flags of the table are given");
        check(flag, text).map_err(|why| format!("invalid value {text:?} for {name}: {why}"))?;
    }

    texts.retain(|name, text| !means_default(name, text));
    Flags::parse(&texts).map_err(|error| error.to_string())
}

/// Whether `text` stands for the default of the flag `name`.
fn means_default(name: &str, text: &str) -> bool {
    let is_zero = parse_uint(text) == Some(0) || Duration::parse(text) == Some(Duration::ZERO);
    (text.is_empty() && EMPTY_IS_DEFAULT.contains(&name))
        || (is_zero && ZERO_IS_DEFAULT.contains(&name))
}

/// Parses the text of `flag` as a list of URLs, which may be empty.
pub(crate) fn urls(flag: &'static str, text: &str) -> Result<Vec<Url>, String> {
    if text.is_empty() {
        return Ok(Vec::new());
    }
    Url::parse_list(text).map_err(|error| format!("--{flag}: {error}"))
}

/// Checks what Go checks while it sets a flag. The error is the reason.
pub(crate) fn check(flag: &Flag, value: &str) -> Result<(), String> {
    let one_of = |valid: &[&str], value: &str| match valid.contains(&value) {
        true => Ok(()),
        false => Err(format!("invalid value {value:?}; choose from {}", valid.join(", "))),
    };
    let is_valid = match (flag.name, flag.kind) {
        ("initial-cluster-state", _) => return one_of(&["new", "existing"], value),
        ("v2-deprecation", _) => {
            return value.split(',').try_for_each(|one| one_of(&V2_DEPRECATIONS, one));
        }
        ("feature-gates", _) => return gates::parse(value).map(drop),
        _ if flag.takes_urls() && !value.is_empty() => return Url::parse_list(value).map(drop),
        (_, Kind::Text | Kind::Obsolete) => true,
        (_, Kind::Bool) => parse_bool(value).is_some(),
        (_, Kind::Int) => parse_int(value).is_some(),
        (_, Kind::Uint) => parse_uint(value).is_some(),
        (_, Kind::Uint32) => parse_uint(value).is_some_and(|number| u32::try_from(number).is_ok()),
        (_, Kind::Duration) => Duration::parse(value).is_some(),
    };
    if is_valid { Ok(()) } else { Err("parse error".to_string()) }
}
