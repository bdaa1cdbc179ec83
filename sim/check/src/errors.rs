//! The errors that the default sweep must produce. An error that no run produces has untested code
//! on both sides: where it is returned, and where it is handled.

use detcd_proto::Error;

/// The name of the error that the fault `fail-peer-calls` injects.
pub(crate) const PEER_CALL_FAILED: &str = "Reset";
/// The unary RPCs between members, each of which must fail before and after its effect.
const PEER_RPCS: [&str; 6] =
    ["LeaseRenew", "LeaseTimeToLive", "ChangeMembers", "Info", "StateHash", "FetchValues"];
/// The errors of a write that leave its outcome open. Both outcomes must occur.
const AMBIGUOUS: [Error; 2] = [Error::Timeout, Error::Stopped];

/// When a call has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    Any,
    BeforeEffect,
    AfterEffect,
}

impl std::fmt::Display for Moment {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Moment::Any => "",
            Moment::BeforeEffect => "before its effect",
            Moment::AfterEffect => "after its effect",
        })
    }
}

/// Sorts all of the API's errors, so that a new one does not compile until it is listed.
macro_rules! errors {
    (required: $($required:ident)*, others: $($other:ident)*) => {
        const REQUIRED: &[&str] = &[$(stringify!($required)),*];

        pub(crate) fn name_of(error: &Error) -> &'static str {
            match error {
                $(Error::$required { .. } => stringify!($required),)*
                $(Error::$other { .. } => stringify!($other),)*
            }
        }
    };
}

errors! {
    required:
        EmptyKey KeyNotFound ValueProvided LeaseProvided TooManyOps DuplicateKey InvalidSortOption
        RequestTooLarge Compacted FutureRevision LeaseNotFound LeaseExists LeaseTtlTooLarge NoSpace
        MemberExists PeerUrlExists NotEnoughStartedMembers MemberBadUrls MemberNotFound
        MemberNotLearner LearnerNotReady UnhealthyCluster NotSupportedForLearner RootUserNotExist
        RootRoleNotExist UserExists UserNotFound UserEmpty RoleExists RoleNotFound RoleEmpty
        AuthFailed NoPasswordUser PasswordTooLong PermissionNotGiven PermissionDenied RoleNotGranted
        PermissionNotGranted AuthNotEnabled InvalidAuthToken InvalidAuthManagement AuthOldRevision
        NoLeader NotLeader NotCapable Stopped NotServing Timeout TimeoutConnectionLost
        TooManyRequests BadLeaderTransferee WrongDowngradeFormat InvalidDowngradeTarget
        DowngradeInProcess,
    others:
        // The server never returns these.
        ClusterIdMismatch TimeoutLeaderFail TimeoutWaitAppliedIndex NoInflightDowngrade
        Unimplemented
        // These are not counted, because a message does not identify them.
        UnknownEnum OverLimit ResponseTooLarge WriteTooLarge
        // These occur rarely or never in the default sweep.
        Corrupt TooManyLearners LeaderChanged Unreadable AppliedWithoutResponse BackupInterrupted
        Canceled NoClusterVersion
}

/// Names a failure, as in `Put: Timeout after its effect`.
pub(crate) fn label(rpc: &str, error: &str, moment: Moment) -> String {
    format!("{rpc}: {error} {moment}").trim_end().to_string()
}

/// The endings of the labels that the default sweep must produce.
pub(crate) fn required() -> impl Iterator<Item = String> {
    let both =
        |rpc, error| [Moment::BeforeEffect, Moment::AfterEffect].map(|it| label(rpc, error, it));
    let of_clients = REQUIRED.iter().map(|error| label("", error, Moment::Any));
    let of_writes = AMBIGUOUS.into_iter().flat_map(move |error| both("", name_of(&error)));
    let of_peers = PEER_RPCS.into_iter().flat_map(move |rpc| both(rpc, PEER_CALL_FAILED));
    of_clients.chain(of_writes).chain(of_peers)
}
