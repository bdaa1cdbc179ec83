//! The errors that the server returns to clients, with a variant for each of etcd's errors.
//!
//! The variants carry no messages. Codes and messages live in the table in `status.rs`, where they
//! can be compared with a real etcd. The list comes from etcd's `api/v3rpc/rpctypes/error.go`.

use std::fmt;

/// An error returned to a client. Bugs cause a panic and disk failures terminate the process, so
/// neither is an `Error`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    // --- invalid requests, which every replica rejects identically ---
    /// The request has no key.
    EmptyKey,
    /// A put with `ignore_value` or `ignore_lease` targets a key that does not exist.
    KeyNotFound,
    /// A put has both a value and `ignore_value`.
    ValueProvided,
    /// A put has both a lease and `ignore_lease`.
    LeaseProvided,
    /// A transaction exceeds `--max-txn-ops`.
    TooManyOps,
    /// A transaction puts a key twice, or both puts and deletes it.
    DuplicateKey,
    /// A range has an unknown sort order or target.
    InvalidSortOption,
    /// The named field has an unknown enum value.
    UnknownEnum(&'static str),
    /// A write exceeds `--max-request-bytes`.
    RequestTooLarge,
    /// The requested revision has been compacted.
    Compacted,
    /// The store has not reached the requested revision.
    FutureRevision,
    /// The lease has expired, was revoked, or never existed.
    LeaseNotFound,
    /// The requested lease ID is already in use.
    LeaseExists,
    /// The requested TTL exceeds 9,000,000,000 seconds.
    LeaseTtlTooLarge,
    /// The quota is exceeded, or a disk is full.
    NoSpace,
    /// The CORRUPT alarm is active, or this member's state is not trusted.
    Corrupt,

    // --- membership ---
    /// A member with this ID already exists.
    MemberExists,
    /// Another member has this peer URL.
    PeerUrlExists,
    /// The change would leave too few started voters to form a quorum.
    NotEnoughStartedMembers,
    /// The member's peer URLs cannot be parsed.
    MemberBadUrls,
    /// No member has this ID.
    MemberNotFound,
    /// The member to promote is already a voter.
    MemberNotLearner,
    /// The learner to promote has not caught up with the leader.
    LearnerNotReady,
    /// Another learner would exceed `--max-learners`.
    TooManyLearners,
    /// The request is meant for another cluster.
    ClusterIdMismatch,
    /// Too few members are connected for a safe change.
    UnhealthyCluster,
    /// This member is a learner, and only voters serve this RPC.
    NotSupportedForLearner,

    // --- auth ---
    /// Authentication can't be enabled without the user `root`.
    RootUserNotExist,
    /// Authentication can't be enabled until the user `root` has the role `root`.
    RootRoleNotExist,
    /// A user with this name already exists.
    UserExists,
    /// No user has this name.
    UserNotFound,
    /// The caller is unauthenticated, or a new user's name is empty.
    UserEmpty,
    /// A role with this name already exists.
    RoleExists,
    /// No role has this name.
    RoleNotFound,
    /// A new role has no name.
    RoleEmpty,
    /// The user name or password is incorrect.
    AuthFailed,
    /// A password was supplied for a passwordless user.
    NoPasswordUser,
    /// The password is so long that bcrypt would truncate it.
    PasswordTooLong,
    /// A grant request does not specify a permission.
    PermissionNotGiven,
    /// The caller's roles do not allow the request.
    PermissionDenied,
    /// The user does not have the role to revoke.
    RoleNotGranted,
    /// The role has no permission for exactly the range to revoke.
    PermissionNotGranted,
    /// A client tried to authenticate while authentication is disabled.
    AuthNotEnabled,
    /// The token is unknown, malformed or expired.
    InvalidAuthToken,
    /// The request would remove root's access while authentication is enabled, or grant an invalid
    /// range.
    InvalidAuthManagement,
    /// Users or roles have changed since the caller was authenticated.
    AuthOldRevision,

    // --- temporary errors; the same request may succeed later ---
    /// This member has no known leader.
    NoLeader,
    /// Only the leader serves this RPC.
    NotLeader,
    /// The leader changed while the request was pending.
    LeaderChanged,
    /// Some member's version does not support the request.
    NotCapable,
    /// The member has stopped. A request that it had sent to a leader may still be applied.
    Stopped,
    /// The member is not serving clients in its current state. The request was not proposed.
    NotServing,
    /// The outcome is unknown: the request may or may not be applied.
    Timeout,
    /// A `Timeout`, possibly caused by a leader failure.
    TimeoutLeaderFail,
    /// A `Timeout`, possibly caused by a lost peer connection.
    TimeoutConnectionLost,
    /// This member did not apply the committed entries in time.
    TimeoutWaitAppliedIndex,
    /// A request queue is full.
    TooManyRequests,
    /// Memory is low, or the client exceeded a per-user limit. The request had no effect.
    OverLimit,
    /// A value can't be read now: it must first be fetched from the disk, or it is corrupt. Callers
    /// get this error only if corruption is not repaired in time.
    Unreadable,
    /// The response would exceed the per-request memory limit. The request had no effect.
    ResponseTooLarge(Shortfall),
    /// Applying the write, such as a very large range delete, would exceed the per-request memory
    /// limit. The request had no effect.
    WriteTooLarge(Shortfall),
    /// A write was applied, but there is not enough memory for its response.
    AppliedWithoutResponse,
    /// A backup was interrupted because the state was replaced while it was being read.
    BackupInterrupted,
    /// The target of a leadership transfer is not a voter.
    BadLeaderTransferee,
    /// The request was canceled before it completed.
    Canceled,

    // --- versions ---
    /// The downgrade target is not a valid version number.
    WrongDowngradeFormat,
    /// The cluster can't be downgraded to this version.
    InvalidDowngradeTarget,
    /// The members have not agreed on a cluster version yet.
    NoClusterVersion,
    /// A downgrade is already in progress.
    DowngradeInProcess,
    /// There is no downgrade to cancel.
    NoInflightDowngrade,

    /// The named RPC is not implemented yet.
    Unimplemented(&'static str),
}

/// How much memory a request needs, and how much it is allowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shortfall {
    needed_mib: u32,
    allowed_mib: u32,
    limit_mib: u32,
}

impl Shortfall {
    /// Creates a shortfall. `allowed_bytes` is the per-request maximum under the member's memory
    /// limit of `limit_bytes`.
    pub fn new(needed_bytes: usize, allowed_bytes: usize, limit_bytes: usize) -> Shortfall {
        // Round the requirement up and the limits down, so that the message shows a difference.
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
            "it needs {needed_mib} MiB of memory, but one request may use only {allowed_mib} MiB \
             of this member's limit of {limit_mib} MiB"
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

/// The result of an API operation.
pub type Result<T> = std::result::Result<T, Error>;
