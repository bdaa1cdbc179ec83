//! The errors that the model judges.

use detcd_proto::{Error, to_status};

/// The error text of a call that has never reached a server.
pub const NOT_SENT: &str = "connection refused";

/// The errors that reject a request because of its content or the state of the store. Others, such
/// as timeouts, are not predicted by the model.
const REFUSALS: &[Error] = {
    use Error::*;
    &[
        EmptyKey,
        KeyNotFound,
        ValueProvided,
        LeaseProvided,
        TooManyOps,
        DuplicateKey,
        InvalidSortOption,
        RequestTooLarge,
        Compacted,
        FutureRevision,
        LeaseNotFound,
        LeaseExists,
        LeaseTtlTooLarge,
        NoSpace,
        MemberNotFound,
        MemberExists,
        PeerUrlExists,
        MemberNotLearner,
        LearnerNotReady,
        TooManyLearners,
        NotEnoughStartedMembers,
        RootUserNotExist,
        RootRoleNotExist,
        UserExists,
        UserNotFound,
        UserEmpty,
        RoleExists,
        RoleNotFound,
        RoleEmpty,
        AuthFailed,
        NoPasswordUser,
        PermissionNotGiven,
        PermissionDenied,
        RoleNotGranted,
        PermissionNotGranted,
        AuthNotEnabled,
        InvalidAuthToken,
        InvalidAuthManagement,
        AuthOldRevision,
    ]
};

/// The refusal with this text, if it is one.
pub fn refusal(text: &str) -> Option<Error> {
    REFUSALS.iter().find(|error| is_error(text, (*error).clone())).cloned()
}

/// Whether `text` is the gRPC status message of `error`.
pub fn is_error(text: &str, error: Error) -> bool {
    to_status(error).message() == text
}

/// Whether an error promises that its request was not applied, and never will be.
pub fn has_no_effect(text: &str) -> bool {
    use Error::{
        NoLeader, NotCapable, NotServing, NotSupportedForLearner, OverLimit, TooManyRequests,
    };
    let before_proposal =
        [NoLeader, NotCapable, NotServing, NotSupportedForLearner, TooManyRequests, OverLimit];
    text == NOT_SENT
        || refusal(text).is_some()
        || before_proposal.into_iter().any(|error| is_error(text, error))
}
