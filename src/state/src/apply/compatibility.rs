//! Decides whether this build can interpret a checkpoint or a log entry. The server and the offline
//! tools share these checks; `docs/internals/storage-format.md` describes the policy.

use super::request::{self, Op};
use super::snapshot::{KNOWN_SECTIONS, recorded_members};
use bytes::Bytes;
use detcd_raft::{Entry, EntryKind};
use prost::Message;

/// A reader may skip an unknown section only if its name has this prefix.
const OPTIONAL_PREFIX: &str = "optional-";
/// The section in which versions before 0.6.0 stored the state of `--follow`.
pub const RETIRED_SECTION: &str = "migration";

/// The data is intact, but requires a different version of detcd.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unsupported {
    /// The cluster has raised its feature version beyond this build's.
    #[error(
        "the data was written by a newer version of detcd (feature version {needed}; this version \
         supports {supported}): use that version"
    )]
    FeatureVersion {
        /// The cluster's feature version.
        needed: u32,
        /// The highest feature version that this build supports.
        supported: u32,
    },
    /// The checkpoint has a required section with this name, which this build does not know.
    #[error(
        "the data was written by a newer version of detcd (unknown checkpoint section {0:?}): use \
         that version"
    )]
    Section(String),
    /// The data contains the section or the operation of `--follow`, which 0.6.0 removed. This is
    /// reported only if no other reason applies, because the conversion tolerates it.
    #[error(
        "the data was written by a version of detcd older than 0.6.0 that used --follow: stop all \
         members, convert the data with `detcdutl salvage --data-dir DIR --backup FILE`, and \
         restore that backup (docs/operations/followed.md)"
    )]
    Followed,
}

/// The only operation that 0.6.0 stopped applying. The decoder skips the other fields.
#[derive(Clone, PartialEq, Message)]
struct RetiredOperation {
    #[prost(bytes = "bytes", optional, tag = "50")]
    encoded: Option<Bytes>,
}

/// Checks that a build with feature version `supported` can load a checkpoint's sections.
///
/// # Errors
///
/// Fails on a higher feature version, or an unknown or retired required section. Malformed
/// sections are left for `StateMachine::from_image` to report.
pub fn check_sections(sections: &[(String, Bytes)], supported: u32) -> Result<(), Unsupported> {
    if let Some(members) = recorded_members(sections) {
        check_feature_version(members.feature_version(), supported)?;
    }

    let mut checked = Ok(());
    for (name, _) in sections {
        if name == RETIRED_SECTION {
            checked = Err(Unsupported::Followed);
        } else if !KNOWN_SECTIONS.contains(&name.as_str()) && !name.starts_with(OPTIONAL_PREFIX) {
            return Err(Unsupported::Section(name.clone()));
        }
    }
    checked
}

/// Checks that a build with feature version `supported` can replay these entries. A new operation
/// is logged only after the feature version has been raised, so it needs no check of its own.
///
/// # Errors
///
/// Fails if an entry raises the feature version above `supported` or is a retired operation.
/// Malformed entries are left for `StateMachine::begin` to report.
pub fn check_entries(entries: &[Entry], supported: u32) -> Result<(), Unsupported> {
    let mut checked = Ok(());
    for entry in entries.iter().filter(|entry| entry.kind == EntryKind::Normal) {
        // Decode exactly as validation and apply do. Otherwise a field that they ignore, in a
        // request from a faulty peer, could prevent every member from restarting.
        let Ok(request) = request::try_decode(&entry.data) else { continue };

        if let Some(Op::ClusterVersion(version)) = &request.op {
            check_feature_version(version.feature_version, supported)?;
        }
        if request.op.is_none() && retired_operation(entry).is_some() {
            checked = Err(Unsupported::Followed);
        }
    }
    checked
}

/// Returns the encoded `--follow` step, if that is this entry's only operation.
pub fn retired_operation(entry: &Entry) -> Option<Bytes> {
    if entry.kind != EntryKind::Normal {
        return None;
    }

    let encoded = RetiredOperation::decode(entry.data.clone()).ok()?.encoded?;
    request::try_decode(&entry.data).ok()?.op.is_none().then_some(encoded)
}

fn check_feature_version(needed: u32, supported: u32) -> Result<(), Unsupported> {
    if needed > supported { Err(Unsupported::FeatureVersion { needed, supported }) } else { Ok(()) }
}
