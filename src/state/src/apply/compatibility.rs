//! Decides whether this build can interpret a checkpoint or a log entry. The server and the offline
//! tools share these checks; `docs/internals/storage-format.md` describes the policy.

use super::followed::{self, Followed};
use super::snapshot::{KNOWN_SECTIONS, recorded_members};
use bytes::Bytes;
use detcd_proto::raftpb::ClusterVersion;
use detcd_raft::{Entry, EntryKind};
use prost::Message;

/// A reader may skip an unknown section only if its name has this prefix.
const OPTIONAL_PREFIX: &str = "optional-";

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
    /// The cluster has used `--follow`.
    #[error(transparent)]
    Followed(#[from] Followed),
}

/// The field of a logged request that raises the feature version. The decoder skips the others.
#[derive(Clone, PartialEq, Message)]
struct VersionOnly {
    #[prost(message, optional, tag = "20")]
    cluster_version: Option<ClusterVersion>,
}

/// Checks that a build with feature version `supported` can load a checkpoint's sections.
///
/// # Errors
///
/// Fails on a higher feature version, an unknown required section, or `--follow` state. Malformed
/// sections are left for `StateMachine::from_image` to report.
pub fn check_sections(sections: &[(String, Bytes)], supported: u32) -> Result<(), Unsupported> {
    followed::check_sections(sections)?;

    if let Some(members) = recorded_members(sections) {
        check_feature_version(members.feature_version(), supported)?;
    }

    for (name, _) in sections {
        if !KNOWN_SECTIONS.contains(&name.as_str()) && !name.starts_with(OPTIONAL_PREFIX) {
            return Err(Unsupported::Section(name.clone()));
        }
    }
    Ok(())
}

/// Checks that a build with feature version `supported` can replay these entries. A new operation
/// is logged only after the feature version has been raised, so it needs no check of its own.
///
/// # Errors
///
/// Fails if an entry raises the feature version above `supported` or is a `--follow` step.
/// Malformed entries are left for `StateMachine::begin` to report.
pub fn check_entries(entries: &[Entry], supported: u32) -> Result<(), Unsupported> {
    for entry in entries.iter().filter(|entry| entry.kind == EntryKind::Normal) {
        followed::check_entry(entry)?;

        if let Ok(request) = VersionOnly::decode(&entry.data[..])
            && let Some(version) = request.cluster_version
        {
            check_feature_version(version.feature_version, supported)?;
        }
    }
    Ok(())
}

fn check_feature_version(needed: u32, supported: u32) -> Result<(), Unsupported> {
    if needed > supported { Err(Unsupported::FeatureVersion { needed, supported }) } else { Ok(()) }
}
