//! The types that a flag can have, and how each is parsed.

use crate::duration;
use crate::go_syntax::{parse_bool, parse_int, parse_uint};
use crate::url::Url;
use std::time::Duration;

/// The type of a flag's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Any string.
    Text,
    /// A boolean, as accepted by Go's `strconv.ParseBool`.
    Bool,
    /// An integer.
    Int,
    /// A non-negative integer.
    Uint,
    /// An unsigned 32-bit integer.
    Uint32,
    /// A duration such as `1m30s`, as accepted by Go's `time.ParseDuration`.
    Duration,
    /// Needs no value, like a boolean, but accepts any string after `=` (etcd,
    /// `flags.IgnoredFlag`).
    Obsolete,
}

/// A Rust type that a flag can be declared with.
pub(crate) trait FlagValue: Sized {
    /// The value syntax.
    const KIND: Kind;

    /// Returns `None` if the text is not a value of this type.
    fn parse(text: &str) -> Option<Self>;
}

impl FlagValue for String {
    const KIND: Kind = Kind::Text;

    fn parse(text: &str) -> Option<Self> {
        Some(text.to_string())
    }
}

/// A secret that is accepted but unused. The value is discarded so that it can't be printed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct UnusedSecret;

impl FlagValue for UnusedSecret {
    const KIND: Kind = Kind::Text;

    fn parse(_text: &str) -> Option<Self> {
        Some(UnusedSecret)
    }
}

impl FlagValue for bool {
    const KIND: Kind = Kind::Bool;

    fn parse(text: &str) -> Option<Self> {
        parse_bool(text)
    }
}

impl FlagValue for i64 {
    const KIND: Kind = Kind::Int;

    fn parse(text: &str) -> Option<Self> {
        parse_int(text)
    }
}

impl FlagValue for u64 {
    const KIND: Kind = Kind::Uint;

    fn parse(text: &str) -> Option<Self> {
        parse_uint(text)
    }
}

impl FlagValue for usize {
    const KIND: Kind = Kind::Uint;

    fn parse(text: &str) -> Option<Self> {
        Some(usize::try_from(parse_uint(text)?).unwrap_or(usize::MAX))
    }
}

impl FlagValue for u32 {
    const KIND: Kind = Kind::Uint32;

    fn parse(text: &str) -> Option<Self> {
        u32::try_from(parse_uint(text)?).ok()
    }
}

/// Go allows negative durations. As in etcd, they are treated as 0.
impl FlagValue for Duration {
    const KIND: Kind = Kind::Duration;

    fn parse(text: &str) -> Option<Self> {
        match text.strip_prefix('-') {
            Some(rest) => duration::parse(rest).map(|_| Duration::ZERO),
            None => duration::parse(text),
        }
    }
}

/// A comma-separated list. Empty items are left out.
impl FlagValue for Vec<String> {
    const KIND: Kind = Kind::Text;

    fn parse(text: &str) -> Option<Self> {
        let items = text.split(',').map(str::trim).filter(|item| !item.is_empty());
        Some(items.map(String::from).collect())
    }
}

/// A comma-separated list of URLs, which may be empty.
impl FlagValue for Vec<Url> {
    const KIND: Kind = Kind::Text;

    fn parse(text: &str) -> Option<Self> {
        if text.is_empty() { Some(Vec::new()) } else { Url::parse_list(text).ok() }
    }
}

/// An obsolete flag, whose value is ignored.
impl FlagValue for () {
    const KIND: Kind = Kind::Obsolete;

    fn parse(_: &str) -> Option<Self> {
        Some(())
    }
}
