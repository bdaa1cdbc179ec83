//! Exit codes and hints for archive errors.

use crate::detcdctl::failure::cause::Cause;
use crate::detcdctl::failure::{BAD_INPUT, ERROR, Failure};
use detcd_archive::Error;

/// The exit code for missing or corrupt archive files.
pub(super) const CORRUPT: u8 = BAD_INPUT;
/// The exit code if the archive belongs to another archiver or cluster, or to a newer release.
pub(super) const CONFLICT: u8 = 6;

const CORRUPTION: &str = "Revisions before this point, or after a later base snapshot, may still \
    be restorable: see `detcdctl archive list`.";
const STORE: &str = "Check that the directory or bucket exists, has free space, and is accessible \
    to this user. `detcdctl archive run --help` lists the S3 environment variables.";
const OTHER_CLUSTER: &str = "Check --endpoints. If the cluster was intentionally restored or \
    replaced, pass --allow-new-cluster to `archive run`, or --allow-other-cluster to `undo`.";
const DIVERGED: &str = "Check that the target belongs to this cluster. If the cluster has lost its \
    data, restore it from this archive. If it was intentionally restored, forced or wiped, pass \
    --allow-new-cluster.";
pub(super) const NEWER: &str =
    "Keep the archive. Use the newer detcdctl, or archive to another target.";
const ONE_ARCHIVER: &str = "Run only one archiver per target.";
const TIME: &str = "Choose a time or revision within these ranges. Timestamps are stored only once \
    a minute while the cluster is idle; use `latest` to include all archived writes.";
const LIST: &str = "`detcdctl archive list` shows the generations and their restorable ranges.";

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        let (code, hint) = match error {
            Error::Cluster(error) => return error.into(),
            Error::Store { .. } => (ERROR, STORE),
            Error::OtherCluster { .. } => (CONFLICT, OTHER_CLUSTER),
            Error::Diverged(_) => (CONFLICT, DIVERGED),
            Error::TimeOutside { .. } => (ERROR, TIME),
            Error::Superseded => (CONFLICT, ONE_ARCHIVER),
            Error::NewerFormat(_) => (CONFLICT, NEWER),
            Error::AmbiguousGeneration(_) | Error::NoGeneration(_) | Error::NoBase(_) => {
                (ERROR, LIST)
            }
            _ if error.is_corruption() => (CORRUPT, CORRUPTION),
            _ => return Failure::of(error).explained(),
        };
        Failure::new(code, error.to_string()).because(Cause::File { hint })
    }
}
