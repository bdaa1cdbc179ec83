//! Derives the membership from log entries, without applying them to a state machine.

use super::request::{self, Op};
use crate::membership::Members;
use detcd_proto::raftpb::ConfChange;
use detcd_raft::{Entry, EntryKind};

/// Returns the membership after `entries`, which must directly follow the index of `members`. It
/// reflects membership changes and peer URL updates, but not published names or client URLs.
///
/// Entries that fail to decode are skipped, because the applier reports them.
pub fn members_after<'a>(
    mut members: Members,
    entries: impl IntoIterator<Item = &'a Entry>,
) -> Members {
    for change in entries.into_iter().filter_map(change_in) {
        // As in apply, there is no limit on the number of learners.
        if members.validate(&change, usize::MAX).is_ok() {
            members.apply(&change);
        }
    }
    members
}

/// The change that an entry requests. An update can decide whether a later addition is valid.
fn change_in(entry: &Entry) -> Option<ConfChange> {
    match entry.kind {
        EntryKind::ConfChange => request::try_decode_conf_change(&entry.data),
        EntryKind::Normal => match request::try_decode(&entry.data).ok()?.op? {
            Op::MemberUpdate(change) => Some(change),
            _ => None,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::alarm::Alarms;
    use crate::apply::StateMachine;
    use crate::auth::Identity;
    use crate::lease::Lessor;
    use crate::mvcc::store::Store;
    use detcd_proto::raftpb::ConfChangeKind::{self, AddLearner, AddVoter, Update};
    use detcd_proto::raftpb::Member;
    use std::time::Duration;

    fn entry(index: u64, kind: ConfChangeKind, id: u64, url: &str) -> Entry {
        let member = Some(Member { id, peer_urls: vec![url.into()], ..Member::default() });
        let change = ConfChange { kind: kind.into(), member, ..ConfChange::default() };
        if kind == Update {
            let data = request::encode(1, &Identity::Server, Op::MemberUpdate(change));
            return Entry { term: 1, index, kind: EntryKind::Normal, data };
        }
        let data = request::encode_conf_change(&change);
        Entry { term: 1, index, kind: EntryKind::ConfChange, data }
    }

    #[test]
    fn updated_peer_url_decides_later_additions_as_in_apply() {
        let log = [
            entry(1, AddVoter, 1, "http://a:1"),
            entry(2, Update, 1, "http://b:1"),
            entry(3, AddLearner, 2, "http://b:1"),
            entry(4, AddLearner, 3, "http://a:1"),
        ];
        let mut machine =
            StateMachine::new(Store::new(), Lessor::new(1), Members::default(), Alarms::default());
        for entry in &log {
            machine.apply(entry, Duration::ZERO);
        }

        let members = members_after(Members::default(), &log);
        assert_eq!(members.learners(), [3]);
        assert_eq!(members.encode(), machine.members.encode());
    }
}
