//! The errors that a caller of the server can get, with one variant for each of etcd's errors.
//!
//! The variants contain no text. Codes and texts are in the table in `status.rs`, where they
//! can be compared with a real etcd. The list comes from etcd's `api/v3rpc/rpctypes/error.go`.

use std::fmt;

/// An error that is returned to a caller. A bug causes a panic, and a broken disk ends the process,
/// so neither is an `Error`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)] // Named after etcd's errors; `status.rs` has the text of each.
pub enum Error {
    // --- invalid requests; every replica refuses them alike ---
    EmptyKey,
    KeyNotFound,
    ValueProvided,
    LeaseProvided,
    TooManyOps,
    DuplicateKey,
    InvalidSortOption,
    /// A number that is not in the enum of the API. The text names the field.
    UnknownEnum(&'static str),
    RequestTooLarge,
    Compacted,
    FutureRevision,
    LeaseNotFound,
    LeaseExists,
    LeaseTtlTooLarge,
    NoSpace,
    Corrupt,

    // --- membership ---
    MemberExists,
    PeerUrlExists,
    NotEnoughStartedMembers,
    MemberBadUrls,
    MemberNotFound,
    MemberNotLearner,
    LearnerNotReady,
    TooManyLearners,
    ClusterIdMismatch,
    UnhealthyCluster,
    NotSupportedForLearner,

    // --- auth ---
    RootUserNotExist,
    RootRoleNotExist,
    UserExists,
    UserNotFound,
    UserEmpty,
    RoleExists,
    RoleNotFound,
    RoleEmpty,
    AuthFailed,
    /// Somebody gave a password for a user who has none.
    NoPasswordUser,
    /// Bcrypt would ignore the end of the password.
    PasswordTooLong,
    PermissionNotGiven,
    PermissionDenied,
    RoleNotGranted,
    PermissionNotGranted,
    AuthNotEnabled,
    InvalidAuthToken,
    InvalidAuthManagement,
    AuthOldRevision,

    // --- temporary errors; the same request may succeed later ---
    NoLeader,
    NotLeader,
    LeaderChanged,
    NotCapable,
    /// The member has stopped. A request that it had sent to a leader may still be applied.
    Stopped,
    /// The member serves no clients in its present state. The request was not proposed.
    NotServing,
    /// The outcome is unknown: the request may or may not be applied.
    Timeout,
    TimeoutLeaderFail,
    TimeoutConnectionLost,
    TimeoutWaitAppliedIndex,
    TooManyRequests,
    /// Memory is scarce, or the client is beyond a limit of its user. Nothing was done.
    OverLimit,
    /// A value can't be read now: it must first be fetched from the disk, or it is corrupt. Callers
    /// get this error only if corruption is not repaired in time.
    Unreadable,
    /// The response needs more memory than one call can have. Nothing was done.
    ResponseTooLarge(Shortfall),
    /// Applying a write, such as the deletion of very many keys, needs more memory than one call
    /// can have. Nothing was done.
    WriteTooLarge(Shortfall),
    /// A write was applied, but there is not enough memory for its response.
    AppliedWithoutResponse,
    /// A backup was interrupted, because the state was replaced while it was read.
    BackupInterrupted,
    BadLeaderTransferee,
    Canceled,

    // --- versions ---
    WrongDowngradeFormat,
    InvalidDowngradeTarget,
    NoClusterVersion,
    DowngradeInProcess,
    NoInflightDowngrade,

    /// A migration from or to another cluster forbids the request. The text says why.
    Migrating(&'static str),

    /// The call is not implemented yet. The text names it.
    Unimplemented(&'static str),
}

/// How much memory a call needs, and how much it can have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shortfall {
    needed_mib: u32,
    allowed_mib: u32,
    limit_mib: u32,
}

impl Shortfall {
    /// `allowed_bytes` is what one call can have under the member's limit of `limit_bytes`.
    pub fn new(needed_bytes: usize, allowed_bytes: usize, limit_bytes: usize) -> Shortfall {
        // The need is rounded up and the limits down, so that the message shows a difference.
        Shortfall {
            needed_mib: saturating_u32(needed_bytes.div_ceil(1 << 20)),
            allowed_mib: saturating_u32(allowed_bytes >> 20),
            limit_mib: saturating_u32(limit_bytes >> 20),
        }
    }
}

fn saturating_u32(value: usize) -> u32 {
    u32::try_from(value).unwrap_or(u32::MAX)
}

impl fmt::Display for Shortfall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Shortfall { needed_mib, allowed_mib, limit_mib } = self;
        write!(
            f,
            "it needs {needed_mib} MiB of memory, and one call can have {allowed_mib} MiB of this \
             member's limit of {limit_mib} MiB"
        )
    }
}

impl Error {
    /// Whether every replica that applies the same entry to the same state returns this error.
    ///
    /// Apply may return only such errors. Any other error in apply is a bug, and the member stops
    /// before the replicas diverge.
    pub fn is_deterministic(&self) -> bool {
        !matches!(
            self,
            Error::NoLeader
                | Error::NotLeader
                | Error::LeaderChanged
                | Error::Stopped
                | Error::NotServing
                | Error::Timeout
                | Error::TimeoutLeaderFail
                | Error::TimeoutConnectionLost
                | Error::TimeoutWaitAppliedIndex
                | Error::TooManyRequests
                | Error::OverLimit
                | Error::UnhealthyCluster
                | Error::Unreadable
                | Error::ResponseTooLarge(_)
                | Error::WriteTooLarge(_)
                | Error::AppliedWithoutResponse
                | Error::BackupInterrupted
                | Error::Canceled
        )
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:?}")
    }
}

impl std::error::Error for Error {}

/// The result of an operation that can be refused.
pub type Result<T> = std::result::Result<T, Error>;
