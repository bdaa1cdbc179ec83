//! Validates raw flag values and parses them into [`Flags`].

use crate::flags::{self, BadValue, Flag, Flags, Kind};
use crate::gates::{self, GateError};
use crate::go_syntax::{parse_bool, parse_int, parse_uint};
use crate::url::{Url, UrlError};
use crate::value::FlagValue;
use std::collections::BTreeMap;
use std::time::Duration;

/// The values that etcd 3.7 accepts for `--v2-deprecation`. The oldest value, `not-yet`, required a
/// part of the API that has been removed.
const V2_DEPRECATIONS: [&str; 4] =
    ["write-only", "write-only-skip-check", "write-only-drop-data", "gone"];

/// The flags for which an empty string means the default.
const EMPTY_IS_DEFAULT: [&str; 2] = ["name", "log-format"];

/// The flags for which 0 means the default, as in etcd.
const ZERO_IS_DEFAULT: [&str; 4] = [
    "snapshot-count",
    "auth-token-ttl",
    "watch-progress-notify-interval",
    "warning-unary-request-duration",
];

/// Why a flag value is invalid.
#[derive(Debug, PartialEq, thiserror::Error)]
pub(crate) enum ValueError {
    #[error("parse error")]
    WrongType,
    #[error("list the allowed origins, or use * to allow all")]
    NoOrigins,
    #[error("choose from {}", .choices.join(", "))]
    NotAChoice { choices: &'static [&'static str] },
    #[error(transparent)]
    Gate(#[from] GateError),
    #[error(transparent)]
    Url(#[from] UrlError),
}

/// An invalid value, with the name of its flag.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FlagError {
    #[error("invalid value {text:?} for {name}: {cause}")]
    Invalid { name: &'static str, text: String, cause: ValueError },
    #[error("--{flag}: {error}")]
    Urls { flag: &'static str, error: UrlError },
    #[error(transparent)]
    WrongType(#[from] BadValue),
}

/// Parses raw values keyed by flag name.
pub(crate) fn parse(mut texts: BTreeMap<&'static str, String>) -> Result<Flags, FlagError> {
    for (name, text) in &texts {
        let flag = flags::find(name).expect("only known flags are stored");
        check(flag, text).map_err(|cause| FlagError::Invalid {
            name,
            text: text.clone(),
            cause,
        })?;
    }

    texts.retain(|name, text| !means_default(name, text));
    let mut flags = Flags::parse(&texts)?;

    // An unset template variable must not lift a restriction. As in etcd, a list that is given
    // without any names keeps its blank entries, which match no real name.
    for (name, list) in [
        ("client-cert-allowed-cn", &mut flags.client_cert_allowed_cn),
        ("client-cert-allowed-hostname", &mut flags.client_cert_allowed_hostname),
        ("peer-cert-allowed-cn", &mut flags.peer_cert_allowed_cn),
        ("peer-cert-allowed-hostname", &mut flags.peer_cert_allowed_hostname),
        ("cipher-suites", &mut flags.cipher_suites),
        ("host-whitelist", &mut flags.host_whitelist),
    ] {
        if list.is_empty()
            && let Some(text) = texts.get(name)
        {
            *list = text.split(',').map(String::from).collect();
        }
    }
    Ok(flags)
}

/// Whether a list was given, but has only blank entries.
pub(crate) fn is_blank(list: &[String]) -> bool {
    !list.is_empty() && list.iter().all(|entry| entry.trim().is_empty())
}

/// Whether `text` selects the default value of flag `name`.
fn means_default(name: &str, text: &str) -> bool {
    let is_zero = parse_uint(text) == Some(0) || Duration::parse(text) == Some(Duration::ZERO);
    (text.is_empty() && EMPTY_IS_DEFAULT.contains(&name))
        || (is_zero && ZERO_IS_DEFAULT.contains(&name))
}

/// Checks the syntax of one value, as etcd does while it parses its command line.
pub(crate) fn check(flag: &Flag, value: &str) -> Result<(), ValueError> {
    match flag.name {
        "initial-cluster-state" => check_choice(value, &["new", "existing"])?,
        "v2-deprecation" => {
            for item in value.split(',') {
                check_choice(item, &V2_DEPRECATIONS)?;
            }
        }
        "cors" if value.is_empty() => return Err(ValueError::NoOrigins),
        "feature-gates" => {
            gates::parse(value)?;
        }
        _ => {}
    }
    if flag.takes_urls() && !value.is_empty() {
        Url::parse_list(value)?;
    }

    let has_type = match flag.kind {
        Kind::Text | Kind::Obsolete => true,
        Kind::Bool => parse_bool(value).is_some(),
        Kind::Int => parse_int(value).is_some(),
        Kind::Uint => parse_uint(value).is_some(),
        Kind::Uint32 => u32::parse(value).is_some(),
        Kind::Duration => Duration::parse(value).is_some(),
    };
    if has_type { Ok(()) } else { Err(ValueError::WrongType) }
}

fn check_choice(value: &str, choices: &'static [&'static str]) -> Result<(), ValueError> {
    if choices.contains(&value) {
        return Ok(());
    }
    Err(ValueError::NotAChoice { choices })
}
