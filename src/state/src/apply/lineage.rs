//! The replicated state's part in telling two histories apart: the entry that stamps a term, the
//! history's origin, and the stored form of the lineage. `detcd_raft`'s `fork` module has the
//! rules.
//!
//! The lineage is not part of the state hash, because members may know different amounts of it.

use super::operations::{self, STAMPED_HISTORY};
use super::request::{self, Op};
use crate::auth::Identity;
use crate::membership::Members;
use bytes::Bytes;
use detcd_proto::raftpb as pb;
use detcd_raft::{Anchor, Entry, EntryKind, Lineage, Origin, Term, TermStart, stamp_of};
use prost::Message;

/// The size of every entry that `stamp_entry` encodes.
const STAMP_ENTRY_BYTES: usize = 14;

/// Encodes the first entry of a term. It sets the attributes of member 0, which does not exist,
/// because versions without stamps apply that as a no-op too.
pub fn stamp_entry(random: u64) -> Bytes {
    let op = Op::MemberAttributes(pb::MemberAttributes::default());
    // A nonce of 0 would not be encoded.
    request::encode_with_nonce(0, random.max(1), &Identity::Server, op)
}

/// Whether `entry` is the no-op with which a leader begins its term.
pub fn is_no_op(entry: &Entry) -> bool {
    let is_stamp = |request: pb::Request| entry.data == stamp_entry(request.nonce);
    entry.kind == EntryKind::Normal
        && match entry.data.len() {
            0 => true,
            STAMP_ENTRY_BYTES => request::try_decode(&entry.data).is_ok_and(is_stamp),
            _ => false,
        }
}

/// The origin of a history that had `origin` before an entry with this `data` and `op`.
///
/// A cluster's first version entry decides whether it was founded with stamps. If so, no version
/// that drops the origin can ever run in it, so data without one belongs to another history.
pub(super) fn origin_after(origin: Option<Origin>, data: &[u8], op: &Op) -> Option<Origin> {
    let is_stamped = || operations::feature_version_needed(op) >= STAMPED_HISTORY;
    match origin {
        Some(Origin::Unstamped) if is_stamped() => Some(Origin::Upgraded(stamp_of(data))),
        Some(origin) => Some(origin),
        None if is_stamped() => Some(Origin::Founded(stamp_of(data))),
        None => {
            let sets_version = matches!(op, Op::ClusterVersion(set) if !set.version.is_empty());
            sets_version.then_some(Origin::Unstamped)
        }
    }
}

/// The lineage of a checkpoint that a version without stamps has written.
pub(super) fn unrecorded(members: &Members) -> Lineage {
    let mut lineage = Lineage::default();
    if !members.cluster_version().is_empty() {
        lineage.origin = Some(Origin::Unstamped);
    }
    lineage
}

/// Returns the lineage after `entries`, which must directly follow the last entry of `lineage`,
/// whose term is `term`.
pub fn lineage_after<'a>(
    mut lineage: Lineage,
    mut term: Term,
    entries: impl IntoIterator<Item = &'a Entry>,
) -> Lineage {
    for entry in entries {
        lineage.record(term, entry);
        term = entry.term;
        if matches!(lineage.origin, None | Some(Origin::Unstamped))
            && entry.kind == EntryKind::Normal
            && let Ok(pb::Request { op: Some(op), .. }) = request::try_decode(&entry.data)
        {
            lineage.origin = origin_after(lineage.origin, &entry.data, &op);
        }
    }
    lineage
}

/// Encodes a lineage for a checkpoint.
pub fn encode(lineage: &Lineage) -> Bytes {
    let terms = lineage.terms().map(|TermStart { index, term, stamp }| pb::TermStart {
        index,
        term,
        stamp,
    });
    let stored = pb::Lineage { origin: lineage.origin.map(encode_origin), terms: terms.collect() };
    stored.encode_to_vec().into()
}

/// Decodes the result of [`encode`], or returns `None` if it is malformed.
pub fn decode(bytes: &[u8]) -> Option<Lineage> {
    let stored = pb::Lineage::decode(bytes).ok()?;
    let terms = stored.terms.into_iter().map(|pb::TermStart { index, term, stamp }| TermStart {
        index,
        term,
        stamp,
    });
    Lineage::new(stored.origin.map(decode_origin), terms.collect())
}

/// Converts an anchor for the peer protocol.
pub fn encode_anchor(anchor: Anchor) -> pb::Anchor {
    let Anchor { origin, index, term, stamp } = anchor;
    pb::Anchor { origin: origin.map(encode_origin), index, term, stamp }
}

/// Converts an anchor from the peer protocol.
pub fn decode_anchor(anchor: pb::Anchor) -> Anchor {
    let pb::Anchor { origin, index, term, stamp } = anchor;
    Anchor { origin: origin.map(decode_origin), index, term, stamp }
}

fn encode_origin(origin: Origin) -> pb::Origin {
    match origin {
        Origin::Unstamped => pb::Origin { stamp: None, is_upgraded: false },
        Origin::Upgraded(stamp) => pb::Origin { stamp: Some(stamp), is_upgraded: true },
        Origin::Founded(stamp) => pb::Origin { stamp: Some(stamp), is_upgraded: false },
    }
}

fn decode_origin(origin: pb::Origin) -> Origin {
    match origin.stamp {
        None => Origin::Unstamped,
        Some(stamp) if origin.is_upgraded => Origin::Upgraded(stamp),
        Some(stamp) => Origin::Founded(stamp),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(index: u64, term: Term, data: Bytes) -> Entry {
        Entry { term, index, kind: EntryKind::Normal, data }
    }

    fn version(nonce: u64, version: &str, feature_version: u32) -> Bytes {
        let op = Op::ClusterVersion(pb::ClusterVersion {
            version: version.into(),
            feature_version,
            ..Default::default()
        });
        request::encode_with_nonce(1, nonce, &Identity::Server, op)
    }

    fn lineage_of(log: &[Bytes]) -> Lineage {
        let entries: Vec<Entry> =
            (1..).zip(log).map(|(index, data)| entry(index, 2, data.clone())).collect();
        lineage_after(Lineage::default(), 1, &entries)
    }

    #[test]
    fn only_a_terms_first_entry_is_a_no_op() {
        for data in [Bytes::new(), stamp_entry(0), stamp_entry(u64::MAX)] {
            assert!(is_no_op(&entry(1, 1, data)));
        }
        let request = version(0, "3.7.0", 0);
        assert_eq!(request.len(), STAMP_ENTRY_BYTES);
        assert!(!is_no_op(&entry(1, 1, request)));
    }

    #[test]
    fn first_version_entry_decides_the_origin() {
        let old = version(1, "3.7.0", STAMPED_HISTORY - 1);
        let new = version(2, "3.7.0", STAMPED_HISTORY);
        let raise = version(3, "", STAMPED_HISTORY);
        let founded = Origin::Founded(stamp_of(&new));
        let upgraded = Origin::Upgraded(stamp_of(&raise));

        for (log, origin) in [
            (vec![stamp_entry(7)], None),
            (vec![old.clone()], Some(Origin::Unstamped)),
            (vec![old, raise.clone(), new.clone()], Some(upgraded)),
            (vec![new, raise], Some(founded)),
        ] {
            let lineage = lineage_of(&log);
            assert_eq!(lineage.origin, origin);
            assert_eq!(decode(&encode(&lineage)), Some(lineage));
        }
    }
}
