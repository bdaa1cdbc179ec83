//! The state in which a member begins, by what it has found on its disk.

use super::recovery::Recovery;
use super::server_config::ServerConfig;
use crate::member::Findings;
use detcd_env::recorder;
use detcd_env::recorder::{Integrity, Recorder};
use detcd_raft::{Entry, EntryKind};
use detcd_state::apply::request;

/// The first state of a member. It is recorded if the data is not trusted.
pub(crate) fn first_state(
    found: &Recovery,
    config: &ServerConfig,
    recorder: &dyn Recorder,
) -> Findings {
    let integrity = match (found.is_corrupt, config.initial_corrupt_check) {
        (true, _) => Integrity::Quarantined,
        (false, true) => Integrity::Unverified,
        (false, false) => Integrity::Trusted,
    };
    if integrity != Integrity::Trusted {
        let index = found.state.applied().index;
        recorder.record(&recorder::Event::Integrity { integrity, index });
    }
    // Before its first checkpoint, only the log of a member says that it was added.
    let names_me = |entry: &Entry| {
        let change = Some(entry).filter(|entry| entry.kind == EntryKind::ConfChange);
        let change = change.and_then(|entry| request::try_decode_conf_change(&entry.data));
        change.and_then(|change| change.member).is_some_and(|added| added.id == found.member_id)
    };
    let is_listed = found.state.members.get(found.member_id).is_some();
    Findings::new(is_listed || found.core.entries.iter().any(names_me), integrity)
}
