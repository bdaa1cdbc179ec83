//! Cluster membership, which is replicated state changed only by log entries.
//!
//! IDs are computed as in etcd (`server/etcdserver/api/membership/`), so that a cluster keeps them
//! when migrating between etcd and detcd.

use detcd_proto::detcd::raft::{ConfChange, ConfChangeKind, Member, MemberAttributes};
use detcd_proto::{Error, Result};
use prost::Message;
use sha1::{Digest, Sha1};
use std::collections::{BTreeMap, BTreeSet};

/// The members, the removed members, and the cluster version.
///
/// Invariants:
/// - an ID is never both a member and removed, and a removed ID is never used again;
/// - no two members have the same peer URL.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Members {
    members: BTreeMap<u64, Member>,
    removed: BTreeSet<u64>,
    /// `major.minor.patch`; empty until the leader has set it.
    cluster_version: String,
    /// The target version of the downgrade in progress, or empty if there is none.
    downgrade_target: String,
    /// The feature version supported by every member (`apply/operations.rs`). 0 is treated as 1.
    feature_version: u32,
}

/// The encoding of `Members` in a checkpoint.
#[derive(Clone, PartialEq, Message)]
struct Stored {
    #[prost(message, repeated, tag = "1")]
    members: Vec<Member>,
    #[prost(uint64, repeated, tag = "2")]
    removed: Vec<u64>,
    #[prost(string, tag = "3")]
    cluster_version: String,
    #[prost(string, tag = "4")]
    downgrade_target: String,
    #[prost(uint32, tag = "5")]
    feature_version: u32,
}

/// Computes a member ID from the peer URLs and the cluster token. For a member that joins a running
/// cluster, the time of the addition (in seconds) is included too, so that the member can be
/// removed and added again.
pub fn member_id(peer_urls: &[String], token: &str, added_at_seconds: Option<u64>) -> u64 {
    let mut urls: Vec<&str> = peer_urls.iter().map(String::as_str).collect();
    urls.sort_unstable();
    let mut hash = Sha1::new();
    for url in urls {
        hash.update(url);
    }
    hash.update(token);
    if let Some(seconds) = added_at_seconds {
        hash.update(seconds.to_string());
    }
    id_from_hash(hash)
}

/// Computes the cluster ID from the initial member IDs.
pub fn cluster_id(member_ids: impl IntoIterator<Item = u64>) -> u64 {
    let sorted: BTreeSet<u64> = member_ids.into_iter().collect();
    let mut hash = Sha1::new();
    for id in sorted {
        hash.update(id.to_be_bytes());
    }
    id_from_hash(hash)
}

/// Whether `member` has ever run. It publishes its client URLs on its first startup, and they never
/// become empty, because an empty `--advertise-client-urls` means the default.
pub fn has_run(member: &Member) -> bool {
    !member.client_urls.is_empty()
}

fn id_from_hash(hash: Sha1) -> u64 {
    let digest = hash.finalize();
    u64::from_be_bytes(digest[..8].try_into().expect("a SHA-1 has twenty bytes"))
}

impl Members {
    /// Creates the membership of a new cluster from each member's name and peer URLs.
    pub fn bootstrap(initial_cluster: &[(String, Vec<String>)], token: &str) -> Members {
        let mut members = Members::default();
        for (name, peer_urls) in initial_cluster {
            let mut peer_urls = peer_urls.clone();
            peer_urls.sort_unstable();
            let id = member_id(&peer_urls, token, None);
            let member = Member { id, name: name.clone(), peer_urls, ..Default::default() };
            let other = members.members.insert(id, member);
            assert!(other.is_none(), "{name} and {other:?} have the same ID and peer URLs");
        }
        members
    }

    /// Creates a membership from existing members, such as those reported by a peer or read from
    /// etcd's log.
    pub fn of(initial_members: impl IntoIterator<Item = Member>) -> Members {
        let members = initial_members.into_iter().map(|member| (member.id, member)).collect();
        Members { members, ..Members::default() }
    }

    /// Adds the IDs of removed members, such as those reported by a peer.
    pub fn with_removed(mut self, removed: impl IntoIterator<Item = u64>) -> Members {
        self.removed.extend(removed);
        self
    }

    /// All members, sorted by ID.
    pub fn iter(&self) -> impl Iterator<Item = &Member> {
        self.members.values()
    }

    /// The current member with this ID.
    pub fn get(&self, id: u64) -> Option<&Member> {
        self.members.get(&id)
    }

    /// The first member with this name.
    pub fn by_name(&self, name: &str) -> Option<&Member> {
        self.iter().find(|member| member.name == name)
    }

    /// The number of members, learners included.
    pub fn len(&self) -> usize {
        self.members.len()
    }

    /// Whether there are no members.
    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// Whether this ID belonged to a member that was removed.
    pub fn is_removed(&self, id: u64) -> bool {
        self.removed.contains(&id)
    }

    /// The IDs of removed members, which can never be used again.
    pub fn removed(&self) -> impl Iterator<Item = u64> {
        self.removed.iter().copied()
    }

    /// The IDs of the voters, sorted.
    pub fn voters(&self) -> Vec<u64> {
        self.iter().filter(|member| !member.is_learner).map(|member| member.id).collect()
    }

    /// The IDs of the learners, sorted.
    pub fn learners(&self) -> Vec<u64> {
        self.iter().filter(|member| member.is_learner).map(|member| member.id).collect()
    }

    /// The cluster version; empty until it is set.
    pub fn cluster_version(&self) -> &str {
        &self.cluster_version
    }

    pub(crate) fn set_cluster_version(&mut self, version: &str) {
        self.cluster_version = version.to_string();
    }

    /// The feature version supported by every member.
    pub fn feature_version(&self) -> u32 {
        self.feature_version.max(1)
    }

    /// Whether a feature version was ever recorded. A new cluster has none until all of its members
    /// have reported theirs.
    pub fn has_feature_version(&self) -> bool {
        self.feature_version > 0
    }

    /// Records that every member supports a feature version. The version never decreases, because
    /// the log may already contain operations that require it.
    pub fn raise_feature_version(&mut self, feature_version: u32) {
        self.feature_version = self.feature_version.max(feature_version);
    }

    /// The target version of the downgrade in progress, if any.
    pub fn downgrade_target(&self) -> Option<&str> {
        if self.downgrade_target.is_empty() { None } else { Some(&self.downgrade_target) }
    }

    /// Starts a downgrade to a version, or cancels it if `target` is empty.
    pub(crate) fn set_downgrade_target(&mut self, target: &str) {
        self.downgrade_target = target.to_string();
    }

    /// Whether `later` can be the membership at the same or a later index of the same log. In one
    /// history, a known ID stays listed or removed, and a member that has run stays so.
    ///
    /// Members that bootstrap again on empty disks get their former IDs, so without stamps, this
    /// is the only way to tell their new cluster from the old one.
    pub fn may_precede(&self, later: &Members) -> bool {
        let is_kept = |member: &Member| match later.get(member.id) {
            Some(listed) => has_run(listed) || !has_run(member),
            None => later.is_removed(member.id),
        };
        self.removed.is_subset(&later.removed) && self.iter().all(is_kept)
    }

    /// Validates a membership change. All members check it against the same state at the same log
    /// index, so they either all accept it or all reject it.
    ///
    /// # Errors
    ///
    /// Fails if the member is unknown or was removed, if a new ID or peer URL is already in use, or
    /// if the change would exceed `max_learners`, promote a non-learner or remove the last voter.
    pub fn validate(&self, change: &ConfChange, max_learners: usize) -> Result<()> {
        // Earlier versions could log a change that specifies no member.
        let member = change.member.as_ref().ok_or(Error::MemberNotFound)?;
        let existing = self.members.get(&member.id);
        // ID 0 means "no member" in the Raft core.
        if member.id == 0 || self.removed.contains(&member.id) {
            return Err(Error::MemberNotFound);
        }
        match kind(change) {
            ConfChangeKind::AddVoter | ConfChangeKind::AddLearner if existing.is_some() => {
                Err(Error::MemberExists)
            }
            ConfChangeKind::AddVoter => self.check_peer_urls(member),
            ConfChangeKind::AddLearner => {
                self.check_peer_urls(member)?;
                let has_room = self.learners().len() < max_learners;
                if has_room { Ok(()) } else { Err(Error::TooManyLearners) }
            }
            ConfChangeKind::Promote => match existing {
                None => Err(Error::MemberNotFound),
                Some(existing) if !existing.is_learner => Err(Error::MemberNotLearner),
                Some(_) => Ok(()),
            },
            ConfChangeKind::Remove if existing.is_none() => Err(Error::MemberNotFound),
            // The cluster needs at least one voter.
            ConfChangeKind::Remove if self.voters() == [member.id] => {
                Err(Error::NotEnoughStartedMembers)
            }
            ConfChangeKind::Remove => Ok(()),
            ConfChangeKind::Update if existing.is_none() => Err(Error::MemberNotFound),
            ConfChangeKind::Update => self.check_peer_urls(member),
        }
    }

    /// Rejects peer URLs that another member already uses.
    fn check_peer_urls(&self, member: &Member) -> Result<()> {
        let others = self.iter().filter(|other| other.id != member.id);
        let mut taken = others.flat_map(|other| &other.peer_urls);
        if taken.any(|url| member.peer_urls.contains(url)) {
            return Err(Error::PeerUrlExists);
        }
        Ok(())
    }

    /// Applies a change that `validate` has accepted for the same state.
    pub fn apply(&mut self, change: &ConfChange) {
        let member = subject(change);
        match kind(change) {
            added @ (ConfChangeKind::AddVoter | ConfChangeKind::AddLearner) => {
                let is_learner = added == ConfChangeKind::AddLearner;
                let other = self.members.insert(member.id, Member { is_learner, ..member.clone() });
                assert!(other.is_none(), "added {:x} twice: {other:?}", member.id);
            }
            ConfChangeKind::Promote => self.member_mut(member.id).is_learner = false,
            ConfChangeKind::Remove => {
                let removed = self.members.remove(&member.id);
                assert!(removed.is_some(), "removed non-member {:x}", member.id);
                self.removed.insert(member.id);
            }
            // The member keeps its voting status, name and client URLs.
            ConfChangeKind::Update => {
                self.member_mut(member.id).peer_urls = member.peer_urls.clone();
            }
        }

        if let Some(changed) = self.get(member.id) {
            debug_assert!(!self.removed.contains(&changed.id), "{changed:?} was removed");
            debug_assert!(self.check_peer_urls(changed).is_ok(), "{changed:?} shares a peer URL");
        }
    }

    /// Sets the name and the client URLs that a member has published. A removed member is ignored.
    pub fn set_attributes(&mut self, attributes: &MemberAttributes) {
        if let Some(member) = self.members.get_mut(&attributes.id) {
            member.name = attributes.name.clone();
            member.client_urls = attributes.client_urls.clone();
        }
    }

    fn member_mut(&mut self, id: u64) -> &mut Member {
        self.members
            .get_mut(&id)
            .unwrap_or_else(|| panic!("unvalidated change for non-member {id:x}"))
    }

    /// Whether the started voters would still be a quorum after adding a voter, which has not
    /// started yet. A single member may always add a second one, because it has no other way to
    /// grow.
    pub fn may_add_voter(&self) -> bool {
        let (started, voters) = self.count_voters(None);
        (started == 1 && voters == 1) || has_quorum(started, voters + 1)
    }

    /// Whether the started voters would still form a quorum after removing this member.
    pub fn may_remove(&self, id: u64) -> bool {
        let (started, voters) = self.count_voters(Some(id));
        has_quorum(started, voters)
    }

    /// Whether the started voters would form a quorum after promoting a learner.
    pub fn may_promote(&self) -> bool {
        let (started, voters) = self.count_voters(None);
        has_quorum(started + 1, voters + 1)
    }

    /// The numbers of started voters and of all voters. A member counts as started once it has
    /// published its name.
    fn count_voters(&self, except: Option<u64>) -> (usize, usize) {
        let mut started = 0;
        let mut voters = 0;
        for member in self.iter() {
            if member.is_learner || Some(member.id) == except {
                continue;
            }
            voters += 1;
            if !member.name.is_empty() {
                started += 1;
            }
        }
        (started, voters)
    }

    /// Encodes the membership for a checkpoint.
    pub fn encode(&self) -> Vec<u8> {
        let stored = Stored {
            members: self.members.values().cloned().collect(),
            removed: self.removed.iter().copied().collect(),
            cluster_version: self.cluster_version.clone(),
            downgrade_target: self.downgrade_target.clone(),
            feature_version: self.feature_version,
        };
        stored.encode_to_vec()
    }

    /// The inverse of `encode`.
    ///
    /// # Errors
    ///
    /// Fails if `bytes` is not a valid protobuf encoding of the membership.
    pub fn decode(bytes: &[u8]) -> std::result::Result<Members, prost::DecodeError> {
        let stored = Stored::decode(bytes)?;
        Ok(Members {
            members: stored.members.into_iter().map(|member| (member.id, member)).collect(),
            removed: stored.removed.into_iter().collect(),
            cluster_version: stored.cluster_version,
            downgrade_target: stored.downgrade_target,
            feature_version: stored.feature_version,
        })
    }
}

/// Whether `started` members are a majority of `voters`.
fn has_quorum(started: usize, voters: usize) -> bool {
    started > voters / 2
}

/// The member that a change adds, promotes, removes or updates.
fn subject(change: &ConfChange) -> &Member {
    change.member.as_ref().expect("a proposed change names its member")
}

fn kind(change: &ConfChange) -> ConfChangeKind {
    ConfChangeKind::try_from(change.kind).expect("a proposed change is of a known kind")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn urls(list: &[&str]) -> Vec<String> {
        list.iter().map(|url| url.to_string()).collect()
    }

    fn three_voters() -> Members {
        let named = |n: u64| (format!("m{n}"), urls(&[&format!("http://10.0.0.{n}:2380")]));
        Members::bootstrap(&[named(1), named(2), named(3)], "etcd-cluster")
    }

    fn change(kind: ConfChangeKind, id: u64, peer_urls: &[&str]) -> ConfChange {
        let member = Member { id, peer_urls: urls(peer_urls), ..Default::default() };
        ConfChange { id: 1, nonce: 0, kind: kind as i32, member: Some(member) }
    }

    #[test]
    fn ids_match_etcd() {
        // The IDs of an etcd member that is started with the default flags.
        let id = member_id(&urls(&["http://localhost:2380"]), "etcd-cluster", None);
        assert_eq!(id, 0x8e9e_05c5_2164_694d);
        assert_eq!(cluster_id([id]), 0xcdf8_1819_4e3a_8c32);
    }

    #[test]
    fn ids_depend_on_the_time_but_not_on_the_order_of_their_inputs() {
        let two = urls(&["http://b:1", "http://a:1"]);
        let swapped = urls(&["http://a:1", "http://b:1"]);
        assert_eq!(member_id(&two, "t", None), member_id(&swapped, "t", None));
        assert_ne!(member_id(&two, "t", None), member_id(&two, "t", Some(1)));
        assert_eq!(cluster_id([1, 2]), cluster_id([2, 1]));
    }

    #[test]
    fn new_member_requires_unique_id_and_urls() {
        let members = three_voters();
        let taken = members.voters()[0];
        let validate = |kind, id, url: &str| members.validate(&change(kind, id, &[url]), 1);
        let add = ConfChangeKind::AddVoter;
        assert_eq!(validate(add, 9, "http://10.0.0.9:2380"), Ok(()));
        assert_eq!(validate(add, taken, "http://10.0.0.9:2380"), Err(Error::MemberExists));
        assert_eq!(validate(add, 9, "http://10.0.0.2:2380"), Err(Error::PeerUrlExists));

        let learner = ConfChangeKind::AddLearner;
        assert_eq!(validate(learner, 9, "http://10.0.0.2:2380"), Err(Error::PeerUrlExists));
    }

    #[test]
    fn learner_is_rejected_if_the_limit_is_zero() {
        let add = change(ConfChangeKind::AddLearner, 9, &["http://x:1"]);
        assert_eq!(three_voters().validate(&add, 0), Err(Error::TooManyLearners));
    }

    #[test]
    fn only_learners_can_be_promoted() {
        let mut members = three_voters();
        let voter = members.voters()[0];
        let add = change(ConfChangeKind::AddLearner, 9, &["http://x:1"]);
        assert_eq!(members.validate(&add, 1), Ok(()));

        members.apply(&add);
        assert_eq!(members.learners(), [9]);
        let more = change(ConfChangeKind::AddLearner, 10, &["http://y:1"]);
        assert_eq!(members.validate(&more, 1), Err(Error::TooManyLearners));

        let promote = |id| change(ConfChangeKind::Promote, id, &[]);
        assert_eq!(members.validate(&promote(11), 1), Err(Error::MemberNotFound));
        assert_eq!(members.validate(&promote(voter), 1), Err(Error::MemberNotLearner));
        assert_eq!(members.validate(&promote(9), 1), Ok(()));

        members.apply(&promote(9));
        assert!(members.voters().contains(&9));
        assert_eq!(members.validate(&promote(9), 1), Err(Error::MemberNotLearner));
    }

    #[test]
    fn removed_member_id_cannot_be_reused() {
        let mut members = three_voters();
        let id = members.voters()[1];
        let remove = change(ConfChangeKind::Remove, id, &[]);
        assert_eq!(members.validate(&remove, 1), Ok(()));

        members.apply(&remove);
        assert!(members.is_removed(id));
        assert_eq!(members.validate(&remove, 1), Err(Error::MemberNotFound));

        let back = change(ConfChangeKind::AddVoter, id, &["http://x:1"]);
        assert_eq!(members.validate(&back, 1), Err(Error::MemberNotFound));
        let unknown = change(ConfChangeKind::Remove, 9, &[]);
        assert_eq!(members.validate(&unknown, 1), Err(Error::MemberNotFound));
    }

    #[test]
    fn rejects_member_id_zero() {
        let members = three_voters();
        for kind in 0..5 {
            let kind = ConfChangeKind::try_from(kind).unwrap();
            let zero_id = change(kind, 0, &["http://x:1"]);
            assert_eq!(members.validate(&zero_id, 1), Err(Error::MemberNotFound), "{kind:?}");
        }
    }

    #[test]
    fn member_update_changes_only_peer_urls() {
        let mut members = three_voters();
        let id = members.by_name("m1").unwrap().id;
        let own = change(ConfChangeKind::Update, id, &["http://10.0.0.1:2380", "http://z:1"]);
        assert_eq!(members.validate(&own, 1), Ok(()));

        members.apply(&own);
        let member = members.get(id).unwrap();
        assert_eq!((member.name.as_str(), member.peer_urls.len()), ("m1", 2));
        assert!(!member.is_learner);

        let taken = change(ConfChangeKind::Update, id, &["http://10.0.0.2:2380"]);
        assert_eq!(members.validate(&taken, 1), Err(Error::PeerUrlExists));
        let unknown = change(ConfChangeKind::Update, 9, &["http://q:1"]);
        assert_eq!(members.validate(&unknown, 1), Err(Error::MemberNotFound));
    }

    #[test]
    fn strict_reconfig_check_requires_a_quorum_of_started_voters() {
        let one = Members::bootstrap(&[("a".into(), urls(&["http://a:1"]))], "t");
        assert!(one.may_add_voter());
        let mut members = three_voters();
        assert!(members.may_add_voter() && members.may_promote());
        members.apply(&change(ConfChangeKind::AddVoter, 9, &["http://x:1"]));
        // Three of four voters have started, which is also a quorum of five.
        assert!(members.may_add_voter());
        members.apply(&change(ConfChangeKind::AddVoter, 10, &["http://y:1"]));
        assert!(!members.may_add_voter());

        // Removing a started voter would leave only two of four started.
        let started = members.by_name("m1").unwrap().id;
        assert!(!members.may_remove(started));
        assert!(members.may_remove(10));

        // Member 10 starts and publishes its name.
        members.set_attributes(&MemberAttributes {
            id: 10,
            name: "m5".into(),
            ..Default::default()
        });
        assert!(members.may_remove(started));
    }

    #[test]
    fn checkpoint_encoding_round_trips() {
        let mut members = three_voters();
        let id = members.voters()[2];
        members.apply(&change(ConfChangeKind::Remove, id, &[]));
        members.apply(&change(ConfChangeKind::AddLearner, 9, &["http://x:1"]));
        members.set_cluster_version("3.6.0");
        members.set_attributes(&MemberAttributes {
            id: 9,
            name: "nine".into(),
            client_urls: urls(&["http://x:2"]),
        });

        assert_eq!(Members::decode(&members.encode()), Ok(members));
        assert_eq!(Members::decode(&[]), Ok(Members::default()));
        assert!(Members::decode(&[0xff]).is_err());
    }
}
