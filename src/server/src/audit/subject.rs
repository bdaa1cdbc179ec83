//! Describes what a request touches for the audit log, never including values or passwords.

use crate::metrics::hex;
use bytes::Bytes;
use detcd_proto::raftpb::ConfChange;
use serde::Serialize;

/// The maximum number of keys or ranges per line.
pub(crate) const SHOWN_KEYS_MAX: usize = 64;
/// Keys and names are truncated to this many bytes.
const SHOWN_BYTES_MAX: usize = 256;

/// The part of the API that a request belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Area {
    /// Key reads and writes.
    Keys,
    /// Lease grants and revocations.
    Leases,
    /// Logins, and changes to users, roles or permissions.
    Users,
    /// Membership, alarm and leadership changes, compactions, and backups.
    Cluster,
    /// Requests that change nothing, such as Status or UserList.
    Inspection,
}

/// A key range that a request reads or writes, in the API's representation.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Keys {
    /// The first key.
    pub key: Bytes,
    /// The exclusive end of the range. Empty for a single key, or a zero byte if unbounded.
    pub range_end: Bytes,
    /// False if the keys are only read.
    pub written: bool,
}

/// The keys and names that a request touches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subject {
    /// The part of the API that the request belongs to.
    pub area: Area,
    /// The ranges that the request names.
    pub keys: Vec<Keys>,
    /// Other names and numbers in the request.
    pub names: Vec<(&'static str, String)>,
    /// The lease whose keys the request touches, if any.
    pub lease: Option<LeaseKeys>,
}

/// The keys attached to a lease, which a request reads or deletes implicitly.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseKeys {
    /// The ID of the lease.
    pub id: i64,
    /// True if the keys are deleted, false if they are read.
    pub written: bool,
}

impl Subject {
    /// A request without keys. Long names are truncated.
    pub fn of<const N: usize>(area: Area, names: [(&'static str, String); N]) -> Subject {
        // Untrusted clients choose these names, and may make them as long as a request.
        let names = names.into_iter().map(|(name, value)| (name, text(value.as_bytes())));
        Subject { area, keys: Vec::new(), names: names.collect(), lease: None }
    }

    /// The subject of a read-only request that refers to no keys or names.
    pub fn empty() -> Subject {
        Subject::of(Area::Inspection, [])
    }

    /// A request that reads or writes these keys.
    pub fn keys(keys: Vec<Keys>) -> Subject {
        Subject { area: Area::Keys, keys, ..Subject::empty() }
    }

    /// The keys read, formatted for the log.
    pub fn reads(&self) -> Vec<LoggedKeys> {
        self.logged_keys(false)
    }

    /// The keys written, formatted for the log.
    pub fn writes(&self) -> Vec<LoggedKeys> {
        self.logged_keys(true)
    }

    /// Returns the first `SHOWN_KEYS_MAX` keys written or read, followed by a count of the rest.
    fn logged_keys(&self, written: bool) -> Vec<LoggedKeys> {
        let mut keys = self.keys.iter().filter(|keys| keys.written == written);
        let mut shown: Vec<LoggedKeys> =
            keys.by_ref().take(SHOWN_KEYS_MAX).map(LoggedKeys::of).collect();
        let more = keys.count();
        if more > 0 {
            shown.push(LoggedKeys::More { more });
        }
        shown
    }
}

/// The subject of a membership change requested by a peer.
pub(crate) fn conf_change(request: &ConfChange) -> Subject {
    let member = request.member.clone().unwrap_or_default();
    let names = [
        ("action", request.kind().as_str_name().to_string()),
        ("member", hex(member.id)),
        ("urls", member.peer_urls.join(",")),
    ];
    Subject::of(Area::Cluster, names)
}

/// A key or range, formatted for the log.
#[derive(Debug, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum LoggedKeys {
    /// A single key.
    Key(String),
    /// The keys from `from` (inclusive) to `to` (exclusive).
    Range {
        /// The first key.
        from: String,
        /// `None` if the range is unbounded.
        #[serde(skip_serializing_if = "Option::is_none")]
        to: Option<String>,
    },
    /// A placeholder for omitted keys or ranges.
    More {
        /// The number omitted.
        more: usize,
    },
}

impl LoggedKeys {
    /// Formats the keys as strings, truncating long ones.
    pub fn of(keys: &Keys) -> LoggedKeys {
        let from = text(&keys.key);
        match &keys.range_end[..] {
            [] => LoggedKeys::Key(from),
            [0] => LoggedKeys::Range { from, to: None },
            end => LoggedKeys::Range { from, to: Some(text(end)) },
        }
    }
}

/// Formats bytes, truncated to `SHOWN_BYTES_MAX`. Invalid UTF-8 is escaped, as in `\xff`.
fn text(bytes: &[u8]) -> String {
    let shown = match std::str::from_utf8(bytes) {
        Ok(text) => &text[..text.floor_char_boundary(SHOWN_BYTES_MAX)],
        Err(_) => return bytes[..bytes.len().min(SHOWN_BYTES_MAX)].escape_ascii().to_string(),
    };
    if shown.len() < bytes.len() { format!("{shown}...") } else { shown.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_lists_and_names_are_truncated() {
        let key = Keys { key: vec![b'x'; 1 << 20].into(), range_end: Bytes::new(), written: true };
        let subject = Subject::keys(vec![key; SHOWN_KEYS_MAX + 7]);
        let shown = subject.writes();
        assert_eq!(shown.last(), Some(&LoggedKeys::More { more: 7 }));

        let line = serde_json::to_string(&shown).unwrap();
        assert!(line.len() < (SHOWN_KEYS_MAX + 1) * (SHOWN_BYTES_MAX + 10), "{}", line.len());
        assert_eq!(text(&[b'a', 255]), "a\\xff");

        let signs_in = Subject::of(Area::Users, [("name", "x".repeat(1 << 20))]);
        assert!(signs_in.names[0].1.len() < SHOWN_BYTES_MAX + 10);
    }
}
