//! The errors that the model judges.

use detcd_proto::{Error, to_status};

/// The text of a call that no server has begun.
pub(crate) const NOT_SENT: &str = "connection refused";

/// The errors that say something about a request or the state. All others leave its outcome open.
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
pub(crate) fn refusal(text: &str) -> Option<Error> {
    REFUSALS.iter().find(|error| is_error(text, (*error).clone())).cloned()
}

/// Whether this is the text of that error.
pub(crate) fn is_error(text: &str, error: Error) -> bool {
    to_status(error).message() == text
}

/// Whether an error promises that its request was not applied, and never will be.
pub(crate) fn has_no_effect(text: &str) -> bool {
    use Error::{
        NoLeader, NotCapable, NotServing, NotSupportedForLearner, OverLimit, TooManyRequests,
    };
    let unsent =
        [NoLeader, NotCapable, NotServing, NotSupportedForLearner, TooManyRequests, OverLimit];
    text == NOT_SENT || refusal(text).is_some() || unsent.into_iter().any(|it| is_error(text, it))
}
