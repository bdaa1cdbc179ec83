//! Converts the state machine to and from a checkpoint. The store's records are saved separately,
//! and everything else is stored in named sections.

use super::lineage;
use super::machine::{Position, StateMachine};
use super::operations::LEASES_WITHOUT_KEYS;
use crate::alarm::Alarms;
use crate::auth::stored::StoredAuth;
use crate::auth::users::AuthStore;
use crate::lease::Lessor;
use crate::membership::Members;
use crate::mvcc::jumps::Jumps;
use crate::mvcc::store::{STATE_HASH_VERSION, Store};
use bytes::Bytes;
use detcd_proto::etcdserverpb::AlarmResponse;
use detcd_raft::{ConfState, Lineage};
use prost::Message;
use std::fmt;

const LEASES: &str = "leases";
const MEMBERS: &str = "members";
const ALARMS: &str = "alarms";
/// Only present if there are users or roles.
const AUTH: &str = "auth";
/// The state hash, used to verify that a loaded state matches the saved one. Encoded as a 4-byte
/// hash version followed by the 8-byte hash, both little-endian.
const HASH: &str = "state-hash";
/// Versions without stamps skip this section, and omit it from their own checkpoints.
const LINEAGE: &str = "optional-lineage";
/// These two are present only if they are not empty.
const JUMPS: &str = "revision-jumps";
const HELD_ALARMS: &str = "held-alarms";
pub(super) const KNOWN_SECTIONS: [&str; 7] =
    [LEASES, MEMBERS, ALARMS, AUTH, HASH, JUMPS, HELD_ALARMS];

/// Invariant checks are skipped above this many records and leases, because they would stall a
/// member started with `cargo run`.
const CHECKED_MAX: usize = 2_000;

/// A snapshot of the state machine, excluding the store's records, taken between two entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Image {
    /// The last entry that the image includes.
    pub applied: Position,
    /// The Raft configuration as of that entry.
    pub conf_state: ConfState,
    /// The image covers records up to this revision.
    pub revision: i64,
    /// The compact revision, or -1 before the first compaction.
    pub compact_revision: i64,
    /// Named sections for leases, members, alarms and users, each with its own encoding.
    pub sections: Vec<(String, Bytes)>,
}

/// A section that is missing or can't be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("section {name:?} of the checkpoint: {detail}")]
pub struct BadSection {
    /// The section's name in the manifest.
    pub name: String,
    /// A description of the problem.
    pub detail: String,
}

impl StateMachine {
    /// If debug assertions are enabled, checks the invariants of the store, the lessor and the auth
    /// store. Called before writing a checkpoint and after loading one.
    pub fn debug_assert_invariants(&self) {
        if !cfg!(debug_assertions) || self.store.record_count() + self.lessor.len() > CHECKED_MAX {
            return;
        }

        self.auth.assert_invariants();
        self.lessor.assert_invariants();
        self.store.assert_invariants(self.lessor.leased_keys());
        self.store.assert_leased_key_count(self.lessor.leased_keys().count());
    }

    /// Captures everything except the records. The cost depends on the number of leases, users and
    /// permissions.
    pub fn image(&self) -> Image {
        let alarms = AlarmResponse { header: None, alarms: self.alarms.to_checkpoint() };
        let mut sections =
            encode_sections(&self.lessor, &self.members, &alarms, &self.auth.to_stored());
        sections.extend(jumps_section(self.store.jumps()));
        sections.extend(unless_empty(HELD_ALARMS, self.alarms.encode_held()));
        let hash = [&STATE_HASH_VERSION.to_le_bytes()[..], &self.state_hash().to_le_bytes()];
        sections.push((HASH.to_string(), Bytes::from(hash.concat())));
        sections.push((LINEAGE.to_string(), lineage::encode(&self.lineage)));

        Image {
            applied: self.applied(),
            conf_state: self.conf_state(),
            revision: self.store.revision(),
            compact_revision: self.store.compact_revision(),
            sections,
        }
    }

    /// The Raft configuration as of the last applied entry.
    pub fn conf_state(&self) -> ConfState {
        ConfState {
            voters: self.members.voters().into_iter().collect(),
            learners: self.members.learners().into_iter().collect(),
        }
    }

    /// Builds the state machine from the sections of a checkpoint and the records in `store`. The
    /// sections must have passed [`check_sections`](super::compatibility::check_sections).
    ///
    /// This visits every record to attach keys to their leases, so a server should call it on
    /// another thread.
    ///
    /// # Errors
    ///
    /// Fails if a section is missing or can't be decoded.
    pub fn from_image(
        mut store: Store,
        applied: Position,
        sections: &[(String, Bytes)],
        min_ttl_secs: i64,
    ) -> Result<StateMachine, BadSection> {
        let lessor = Lessor::restore(min_ttl_secs, section(sections, LEASES)?, store.leased_keys())
            .map_err(|error| bad(LEASES, error))?;
        let members =
            Members::decode(section(sections, MEMBERS)?).map_err(|error| bad(MEMBERS, error))?;
        let alarms = AlarmResponse::decode(section(sections, ALARMS)?.clone())
            .map_err(|error| bad(ALARMS, error))?;
        let mut alarms = Alarms::restore(&alarms.alarms);
        if let Ok(held) = section(sections, HELD_ALARMS) {
            alarms.decode_held(held).map_err(|error| bad(HELD_ALARMS, error))?;
        }
        if let Ok(jumps) = section(sections, JUMPS) {
            let jumps = Jumps::decode(&jumps[..]).ok().filter(Jumps::is_valid);
            store.set_jumps(jumps.ok_or_else(|| bad(JUMPS, "not a list of ascending revisions"))?);
        }
        let mut machine = StateMachine::at(applied, store, lessor, members, alarms);
        machine.lineage = recorded_lineage(sections).ok_or_else(|| bad(LINEAGE, "malformed"))?;

        // This section is optional.
        if let Ok(auth) = section(sections, AUTH) {
            let stored = StoredAuth::decode(auth.clone()).map_err(|error| bad(AUTH, error))?;
            machine.auth = AuthStore::from_stored(&stored).map_err(|error| bad(AUTH, error))?;
            machine.hash_cluster();
        }
        Ok(machine)
    }
}

/// Encodes checkpoint sections from their parts. Use this for a state that was not built by
/// applying entries, such as one restored from a backup.
pub fn encode_sections(
    lessor: &Lessor,
    members: &Members,
    alarms: &AlarmResponse,
    auth: &StoredAuth,
) -> Vec<(String, Bytes)> {
    // Until the feature version is raised, an older binary may have to load this checkpoint.
    let leases = if members.feature_version() >= LEASES_WITHOUT_KEYS {
        lessor.encode()
    } else {
        lessor.encode_with_keys()
    };

    let mut sections = vec![
        (LEASES.to_string(), Bytes::from(leases)),
        (MEMBERS.to_string(), Bytes::from(members.encode())),
        (ALARMS.to_string(), Bytes::from(alarms.encode_to_vec())),
    ];
    if !auth.is_empty() {
        sections.push((AUTH.to_string(), Bytes::from(auth.encode_to_vec())));
    }
    sections
}

/// The section for a store's jumps, unless it has none.
pub fn jumps_section(jumps: &Jumps) -> Option<(String, Bytes)> {
    unless_empty(JUMPS, jumps.encode_to_vec())
}

fn unless_empty(name: &str, encoded: Vec<u8>) -> Option<(String, Bytes)> {
    (!encoded.is_empty()).then(|| (name.to_string(), Bytes::from(encoded)))
}

/// Returns the state hash saved in these sections, or `None` if it is absent or uses a different
/// hash version from this binary.
pub fn recorded_hash(sections: &[(String, Bytes)]) -> Option<u64> {
    let (version, hash) = section(sections, HASH).ok()?.split_first_chunk::<4>()?;
    let hash = hash.first_chunk::<8>()?;
    if u32::from_le_bytes(*version) != STATE_HASH_VERSION {
        return None;
    }
    Some(u64::from_le_bytes(*hash))
}

/// The members in these sections; `None` if they can't be decoded.
pub fn recorded_members(sections: &[(String, Bytes)]) -> Option<Members> {
    Members::decode(section(sections, MEMBERS).ok()?).ok()
}

/// The lineage in these sections; `None` if it can't be decoded.
pub fn recorded_lineage(sections: &[(String, Bytes)]) -> Option<Lineage> {
    match section(sections, LINEAGE) {
        Ok(stored) => lineage::decode(stored),
        Err(_) => Some(lineage::unrecorded(&recorded_members(sections)?)),
    }
}

fn section<'a>(sections: &'a [(String, Bytes)], name: &str) -> Result<&'a Bytes, BadSection> {
    let found = sections.iter().find(|(known, _)| known == name);
    found.map(|(_, bytes)| bytes).ok_or_else(|| bad(name, "missing section"))
}

fn bad(name: &str, detail: impl fmt::Display) -> BadSection {
    BadSection { name: name.to_string(), detail: detail.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lease::Grant;
    use crate::mvcc::restore::{Restore, Restored};
    use crate::mvcc::revision::Revision;
    use detcd_proto::etcdserverpb::{AlarmType, PutRequest};
    use std::time::Duration;

    /// A state with a checkpointed lease, an alarm, a compaction, and keys with and without the
    /// lease.
    fn machine() -> StateMachine {
        let initial_members = [("a".to_string(), vec!["http://a:1".to_string()])];
        let mut lessor = Lessor::new(1);
        let grant = Grant { id: 7, index: 3 };
        lessor.grant(grant, 60, Duration::ZERO).unwrap();
        lessor.checkpoint(grant, 20);
        let mut alarms = Alarms::default();
        alarms.activate(3, AlarmType::Nospace);
        let mut machine = StateMachine::new(
            Store::new(),
            lessor,
            Members::bootstrap(&initial_members, "t"),
            alarms,
        );
        for n in 0..5 {
            let request = PutRequest {
                key: Bytes::from(format!("k{}", n % 3)),
                value: Bytes::from_static(b"v"),
                lease: 7 * (n % 2),
                ..Default::default()
            };
            let put = machine.store.put(&request, &|_| true).unwrap();
            for change in &*put.changes {
                machine.lessor.detach(&change.kv.key, change.prev_lease());
                machine.lessor.attach(&change.kv.key, change.kv.lease);
            }
        }
        machine.store.compact(4).unwrap();
        machine
    }

    #[test]
    fn image_round_trip_preserves_state_hash() {
        for feature_version in [LEASES_WITHOUT_KEYS - 1, LEASES_WITHOUT_KEYS] {
            assert_round_trip(&machine_at(feature_version));
        }
    }

    #[test]
    fn leased_keys_are_listed_only_until_the_feature_version_is_raised() {
        let lists_keys = |feature_version| {
            let image = machine_at(feature_version).image();
            section(&image.sections, LEASES).unwrap().windows(2).any(|bytes| bytes == b"k0")
        };
        assert!(lists_keys(LEASES_WITHOUT_KEYS - 1));
        assert!(!lists_keys(LEASES_WITHOUT_KEYS));
    }

    fn machine_at(feature_version: u32) -> StateMachine {
        let mut machine = machine();
        machine.members.raise_feature_version(feature_version);
        machine.hash_cluster();
        machine
    }

    fn assert_round_trip(machine: &StateMachine) {
        let image = machine.image();
        let Image { revision, compact_revision, .. } = image;
        let mut restore = Restore::new(None, Restored { revision, compact_revision });
        for record in machine.store.records(Revision::new(0, 0)) {
            restore.push(record, None);
        }
        let store = restore.finish();
        let back = StateMachine::from_image(store, image.applied, &image.sections, 1).unwrap();
        assert_eq!(back.state_hash(), machine.state_hash());
        assert_eq!(recorded_hash(&image.sections), Some(machine.state_hash()));
        // The first three sections do not include the hash.
        assert_eq!(recorded_hash(&image.sections[..3]), None);
        assert_eq!(back.image(), image);
    }

    #[test]
    fn error_names_missing_or_invalid_section() {
        let image = machine().image();
        for (at, name) in [(0, LEASES), (1, MEMBERS), (2, ALARMS)] {
            let from = |sections: &[(String, Bytes)]| {
                let applied = Position::default();
                StateMachine::from_image(Store::new(), applied, sections, 1).err()
            };
            let mut without = image.sections.clone();
            without.remove(at);
            assert_eq!(from(&without), Some(bad(name, "missing section")));
            let mut foreign = image.sections.clone();
            foreign[at].1 = Bytes::from_static(&[0xff; 3]);
            assert_eq!(from(&foreign).map(|error| error.name), Some(name.to_string()));
        }
    }
}
