//! The random marks that tell histories apart: a term's stamp, and a history's origin.

use std::fmt;
use std::num::ParseIntError;
use std::str::FromStr;

use crate::random::SplitMix;

/// Distinguishes terms that have the same number. It is 0 for a term that did not begin with a
/// random entry.
pub type Stamp = u64;

/// Hashes an entry's data into a stamp, which is 0 for no data. Members store and compare the
/// result, so it must never change.
pub fn stamp_of(data: &[u8]) -> Stamp {
    data.iter().fold(0, |hash, byte| SplitMix::new(hash ^ u64::from(*byte)).next())
}

/// Whether both stamps are known, and differ.
pub(crate) fn stamps_differ(one: Option<Stamp>, other: Option<Stamp>) -> bool {
    one.zip(other).is_some_and(|(one, other)| one != other)
}

/// How a history began. Unlike the stamps of old terms, this is never forgotten. The driver derives
/// it from the entries that it applies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Origin {
    /// The history began without stamps, and may still have members that do not keep them.
    Unstamped,
    /// The history began without stamps, and committed this one once all members supported them.
    Upgraded(Stamp),
    /// The history began with this stamp.
    Founded(Stamp),
}

impl Origin {
    /// Whether no history can have had both origins.
    pub fn conflicts_with(self, other: Origin) -> bool {
        match (self, other) {
            (Origin::Unstamped, Origin::Upgraded(_)) | (Origin::Upgraded(_), Origin::Unstamped) => {
                false
            }
            _ => self != other,
        }
    }
}

/// Formats an origin as `unstamped`, `upgraded-HEX` or `founded-HEX`.
impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Origin::Unstamped => f.write_str("unstamped"),
            Origin::Upgraded(stamp) => write!(f, "upgraded-{stamp:x}"),
            Origin::Founded(stamp) => write!(f, "founded-{stamp:x}"),
        }
    }
}

impl FromStr for Origin {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Origin, ParseIntError> {
        if text == "unstamped" {
            Ok(Origin::Unstamped)
        } else if let Some(hex) = text.strip_prefix("upgraded-") {
            Stamp::from_str_radix(hex, 16).map(Origin::Upgraded)
        } else {
            let hex = text.strip_prefix("founded-").unwrap_or_default();
            Stamp::from_str_radix(hex, 16).map(Origin::Founded)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stamps_are_stable() {
        assert_eq!(stamp_of(b""), 0);
        assert_eq!(stamp_of(b"\0"), 0xe220_a839_7b1d_cdaf);
        assert_ne!(stamp_of(b"ab"), stamp_of(b"ba"));
    }

    #[test]
    fn only_an_upgrade_changes_an_origin() {
        use Origin::{Founded, Unstamped, Upgraded};
        let all = [Unstamped, Upgraded(1), Upgraded(2), Founded(1), Founded(2)];
        for one in all {
            assert_eq!(one.to_string().parse(), Ok(one));
            for other in all {
                let is_upgrade =
                    matches!([one, other], [Unstamped, Upgraded(_)] | [Upgraded(_), Unstamped]);
                assert_eq!(one.conflicts_with(other), one != other && !is_upgrade);
            }
        }
        assert!("12".parse::<Origin>().is_err());
    }
}
