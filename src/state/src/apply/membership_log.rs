//! Derives the membership from log entries, without applying them to a state machine.

use super::request::{self, Op};
use crate::membership::Members;
use detcd_raft::{Entry, EntryKind};

/// Returns the membership after `entries`, which must directly follow the index of `members`. It
/// reflects membership changes, peer URL updates and published attributes.
///
/// Entries that fail to decode are skipped, because the applier reports them.
pub fn members_after<'a>(
    mut members: Members,
    entries: impl IntoIterator<Item = &'a Entry>,
) -> Members {
    for entry in entries {
        let change = match entry.kind {
            EntryKind::ConfChange => request::try_decode_conf_change(&entry.data),
            EntryKind::Normal => match request::try_decode(&entry.data).ok().and_then(|it| it.op) {
                // An update can decide whether a later addition is valid.
                Some(Op::MemberUpdate(change)) => Some(change),
                Some(Op::MemberAttributes(attributes)) => {
                    members.set_attributes(&attributes);
                    None
                }
                _ => None,
            },
        };

        // As in apply, there is no limit on the number of learners.
        if let Some(change) = change
            && members.validate(&change, usize::MAX).is_ok()
        {
            members.apply(&change);
        }
    }
    members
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
    use detcd_proto::raftpb::{ConfChange, Member, MemberAttributes};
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

    fn change(kind: ConfChangeKind, id: u64) -> Entry {
        let member = Some(Member { id, ..Member::default() });
        let change = ConfChange { kind: kind.into(), member, ..ConfChange::default() };
        let data = request::encode_conf_change(&change);
        Entry { term: 1, index: 1, kind: EntryKind::ConfChange, data }
    }

    fn publish(id: u64, client_urls: &[&str]) -> Entry {
        let client_urls = client_urls.iter().map(ToString::to_string).collect();
        let attributes = MemberAttributes { id, name: format!("m{id}"), client_urls };
        let data = request::encode(1, &Identity::Server, Op::MemberAttributes(attributes));
        Entry { term: 1, index: 1, kind: EntryKind::Normal, data }
    }

    #[test]
    fn membership_may_precede_only_its_own_future() {
        // Each entry, and whether the membership before it contradicts the one after it.
        let log = [
            (change(ConfChangeKind::AddVoter, 1), true),
            (change(ConfChangeKind::AddLearner, 2), true),
            (publish(2, &["http://m2:2379"]), true),
            (publish(2, &["http://moved:2379"]), false),
            (change(ConfChangeKind::Promote, 2), false),
            (change(ConfChangeKind::Remove, 2), true),
            (change(ConfChangeKind::AddVoter, 2), false),
        ];

        let mut history = vec![Members::default()];
        for (entry, is_irreversible) in &log {
            let before = history.last().unwrap().clone();
            let after = members_after(before.clone(), [entry]);

            assert!(history.iter().all(|earlier| earlier.may_precede(&after)), "{after:?}");
            assert_eq!(after.may_precede(&before), !is_irreversible, "{after:?}");
            history.push(after);
        }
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
