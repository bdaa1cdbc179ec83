//! What a request touches, as the audit log shows it; never a value or a password.

use crate::metrics::hex;
use bytes::Bytes;
use detcd_proto::raftpb::ConfChange;
use serde::Serialize;

/// The most keys or ranges that a line names.
pub(crate) const SHOWN_KEYS_MAX: usize = 64;
/// A key or name is cut after this many bytes.
const SHOWN_BYTES_MAX: usize = 256;

/// The part of the API that a request belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Area {
    /// Keys are read or written.
    Keys,
    /// Leases are granted or revoked.
    Leases,
    /// Somebody signs in, or users, roles or permissions are changed.
    Users,
    /// Members, alarms or the leader are changed, history is compacted, or a backup is taken.
    Cluster,
    /// The request changes nothing, such as Status or UserList.
    Inspection,
}

/// Keys that a request reads or writes: a range in the form of the API.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Keys {
    /// The first key.
    pub key: Bytes,
    /// The first key after the range. Empty for a single key, and a zero byte for no end.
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

/// The keys of a lease, which a request reads or deletes without naming them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseKeys {
    /// The id of the lease.
    pub id: i64,
    /// True if the keys are deleted, false if they are read.
    pub written: bool,
}

impl Subject {
    /// A request without keys. Long names are cut.
    pub fn of<const N: usize>(area: Area, names: [(&'static str, String); N]) -> Subject {
        // Untrusted clients choose these names, and may make them as long as a request.
        let names = names.into_iter().map(|(name, value)| (name, text(value.as_bytes())));
        Subject { area, keys: Vec::new(), names: names.collect(), lease: None }
    }

    /// A request that changes nothing and names nothing.
    pub fn empty() -> Subject {
        Subject::of(Area::Inspection, [])
    }

    /// A request that reads or writes these keys.
    pub fn keys(keys: Vec<Keys>) -> Subject {
        Subject { area: Area::Keys, keys, ..Subject::empty() }
    }

    /// The keys that are read, as a line shows them.
    pub fn reads(&self) -> Vec<Shown> {
        self.shown(false)
    }

    /// The keys that are written, as a line shows them.
    pub fn writes(&self) -> Vec<Shown> {
        self.shown(true)
    }

    /// The written or the read keys: the first `SHOWN_KEYS_MAX`, and then a count of the rest.
    fn shown(&self, written: bool) -> Vec<Shown> {
        let mut keys = self.keys.iter().filter(|keys| keys.written == written);
        let mut shown: Vec<Shown> = keys.by_ref().take(SHOWN_KEYS_MAX).map(Shown::of).collect();
        let more = keys.count();
        if more > 0 {
            shown.push(Shown::More { more });
        }
        shown
    }
}

/// The subject of a membership change that another member asks for.
pub(crate) fn conf_change(request: &ConfChange) -> Subject {
    let member = request.member.clone().unwrap_or_default();
    let names = [
        ("action", request.kind().as_str_name().to_string()),
        ("member", hex(member.id)),
        ("urls", member.peer_urls.join(",")),
    ];
    Subject::of(Area::Cluster, names)
}

/// A key or a range as a line shows it.
#[derive(Debug, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum Shown {
    /// A single key.
    Key(String),
    /// The keys from `from` up to `to`, which is not included.
    Range {
        /// The first key.
        from: String,
        /// Not set if the range has no end.
        #[serde(skip_serializing_if = "Option::is_none")]
        to: Option<String>,
    },
    /// The number of further keys or ranges that are left out.
    More {
        /// How many they are.
        more: usize,
    },
}

impl Shown {
    /// Turns the keys into text. Long ones are cut.
    pub fn of(keys: &Keys) -> Shown {
        let from = text(&keys.key);
        match &keys.range_end[..] {
            [] => Shown::Key(from),
            [0] => Shown::Range { from, to: None },
            end => Shown::Range { from, to: Some(text(end)) },
        }
    }
}

/// Bytes as text, cut at `SHOWN_BYTES_MAX`. Invalid UTF-8 is escaped, as in `\xff`.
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
    fn long_lists_and_long_names_are_cut() {
        let key = Keys { key: vec![b'x'; 1 << 20].into(), range_end: Bytes::new(), written: true };
        let subject = Subject::keys(vec![key; SHOWN_KEYS_MAX + 7]);
        let shown = subject.writes();
        assert_eq!(shown.last(), Some(&Shown::More { more: 7 }));
        let line = serde_json::to_string(&shown).expect("JSON");
        assert!(line.len() < (SHOWN_KEYS_MAX + 1) * (SHOWN_BYTES_MAX + 10), "{}", line.len());
        assert_eq!(text(&[b'a', 255]), "a\\xff");
        let signs_in = Subject::of(Area::Users, [("name", "x".repeat(1 << 20))]);
        assert!(signs_in.names[0].1.len() < SHOWN_BYTES_MAX + 10);
    }
}
