//! Hints for server errors.

use detcd_client::WireError;
use detcd_proto::Error;

const ANOTHER_MEMBER: &str = "Try again with all members listed in --endpoints.";
const LOG_IN_AGAIN: &str = "Log in again with --user or a new --auth-jwt-token.";
const CORRUPT: &str =
    "Run `detcdctl doctor` to identify the corrupt member: docs/runbooks/corruption.md";

/// The hint for each API error. Unlisted errors, such as timeouts, have many possible causes, so
/// `hint.rs` probes the endpoints instead.
const HINTS: &[(Error, &str)] = &[
    (Error::EmptyKey, "Specify a key. For all keys, use \"\" with --prefix."),
    (
        Error::KeyNotFound,
        "--ignore-value and --ignore-lease require an existing key. Create it first.",
    ),
    (Error::ValueProvided, "Omit either the value or --ignore-value."),
    (Error::LeaseProvided, "Omit either --lease or --ignore-lease."),
    (Error::TooManyOps, "Split the transaction, or raise the members' --max-txn-ops."),
    (Error::DuplicateKey, "Change each key only once in a transaction."),
    (Error::InvalidSortOption, "`detcdctl get --help` lists the sort options."),
    (Error::RequestTooLarge, "Send a smaller request, or raise the members' --max-request-bytes."),
    (
        Error::Compacted,
        "That history is no longer available. Read the keys again without --rev, and resume from \
         the current revision.",
    ),
    (Error::FutureRevision, "`detcdctl endpoint status -w fields` shows the current revision."),
    (
        Error::LeaseNotFound,
        "The lease expired or was revoked. See `detcdctl lease list`, or grant a new one.",
    ),
    (Error::LeaseExists, "Use the existing lease, or let the server choose the ID."),
    (Error::LeaseTtlTooLarge, "The maximum TTL is 9000000000 seconds."),
    (
        Error::NoSpace,
        "The quota is exceeded or a disk is full. Run `detcdctl doctor` to find out which: \
         docs/runbooks/space-exceeded.md",
    ),
    (Error::Corrupt, CORRUPT),
    (Error::Unreadable, CORRUPT),
    (Error::MemberExists, "See `detcdctl member list`. To replace a member, remove it first."),
    (
        Error::PeerUrlExists,
        "`detcdctl member list` shows which member has this URL. Remove it, or use another URL.",
    ),
    (
        Error::NotEnoughStartedMembers,
        "This change would break quorum. First start or remove the members that are down.",
    ),
    (Error::MemberBadUrls, "Include a scheme and a port in each URL: https://10.0.0.4:2380"),
    (Error::MemberNotFound, "Use an ID from the first column of `detcdctl member list`."),
    (
        Error::MemberNotLearner,
        "The member is already a voter. `detcdctl member list` shows the learners.",
    ),
    (Error::LearnerNotReady, "Start the learner, and try again when `detcdctl top` shows no lag."),
    (Error::TooManyLearners, "Promote or remove a learner first, or raise --max-learners."),
    (Error::ClusterIdMismatch, "Pass only members of one cluster to --endpoints."),
    (
        Error::UnhealthyCluster,
        "All members must have been connected for several seconds. Try again, or run `detcdctl \
         doctor`. To replace a permanently failed member, remove it first.",
    ),
    (Error::NotSupportedForLearner, "Pass a voting member to --endpoints."),
    (Error::WrongDowngradeFormat, "Specify the version as MAJOR.MINOR."),
    (Error::InvalidDowngradeTarget, "To downgrade, see docs/operations/upgrades.md"),
    (Error::NoClusterVersion, "Start all members, and try again."),
    (
        Error::DowngradeInProcess,
        "Finish the downgrade, or cancel it with `detcdctl downgrade cancel`.",
    ),
    (Error::NoInflightDowngrade, "No downgrade is in progress. Start one with `downgrade enable`."),
    (Error::RootUserNotExist, "Add it first: `detcdctl user add root`."),
    (Error::RootRoleNotExist, "Grant it first: `detcdctl user grant-role root root`."),
    (
        Error::UserExists,
        "Choose another name, or change the user's password with `detcdctl user passwd`.",
    ),
    (Error::UserNotFound, "List users with `detcdctl user list`, or create one with `user add`."),
    (Error::UserEmpty, "Log in with --user NAME:PASSWORD, or with a certificate (--cert, --key)."),
    (Error::RoleExists, "Choose another name. `detcdctl role get NAME` shows this role."),
    (Error::RoleNotFound, "List roles with `detcdctl role list`, or create one with `role add`."),
    (Error::RoleEmpty, "Specify a role name."),
    (
        Error::AuthFailed,
        "Check the username and password. The root user can reset a password with `user passwd`.",
    ),
    (Error::NoPasswordUser, "This user has no password. Use its certificate (--cert, --key)."),
    (Error::PasswordTooLong, "Choose a password of at most 72 bytes."),
    (Error::PermissionNotGiven, "Specify a permission (read, write or readwrite) and a key."),
    (
        Error::PermissionDenied,
        "Key access requires a permission (`detcdctl role grant-permission`). Backups, compaction, \
         and member or user changes require the root role.",
    ),
    (Error::RoleNotGranted, "`detcdctl user get NAME` shows the user's roles."),
    (
        Error::PermissionNotGranted,
        "Specify the range exactly as shown by `detcdctl role get NAME`.",
    ),
    (Error::AuthNotEnabled, "Omit --user, or run `detcdctl auth enable` first."),
    (Error::InvalidAuthToken, LOG_IN_AGAIN),
    (Error::AuthOldRevision, LOG_IN_AGAIN),
    (
        Error::InvalidAuthManagement,
        "Authentication requires the root user and its root role. Run `detcdctl auth disable` \
         first.",
    ),
    (Error::NotLeader, "Pass the leader to --endpoints. `detcdctl top` shows the current leader."),
    (Error::LeaderChanged, "Try again. If it happens often, see `detcdctl doctor`."),
    (Error::NotCapable, "Upgrade all members first: docs/operations/upgrades.md"),
    (Error::Stopped, ANOTHER_MEMBER),
    (Error::Canceled, ANOTHER_MEMBER),
    (Error::BackupInterrupted, ANOTHER_MEMBER),
    (Error::TooManyRequests, TOO_MANY),
    (Error::OverLimit, TOO_MANY),
    (
        Error::AppliedWithoutResponse,
        "Do not retry the request. Read the previous values with get --rev.",
    ),
    (Error::BadLeaderTransferee, "Use the ID of a voting member from `detcdctl member list`."),
];

const TOO_MANY: &str =
    "Try again later. `detcdctl top` shows the load. See docs/reference/limits.md";

/// The hint for an error, unless the endpoints must be examined to find it.
pub(crate) fn for_error(error: &WireError) -> Option<&'static str> {
    match error {
        WireError::Api(error) => {
            HINTS.iter().find(|(known, _)| known == error).map(|(_, hint)| *hint)
        }
        WireError::SessionExpired => Some(
            "The session's lease expired, was revoked or was not renewed in time, or its key was \
             deleted. Run `detcdctl doctor`, then try again.",
        ),
        WireError::OverSendLimit => Some("Send a smaller request, or raise --max-request-bytes."),
        WireError::OverReceiveLimit => Some("Paginate with --limit, or raise --max-recv-bytes."),
        WireError::OverServerLimit => {
            Some("Send a smaller request, or raise the members' --max-request-bytes.")
        }
        WireError::Transport => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_server_error_has_a_hint() {
        let examined = ["NoLeader", "NotServing", "Timeout", "Unimplemented", "UnknownEnum"];
        let source = include_str!("../../../../proto/src/error.rs");
        let body = source.split("pub enum Error {").nth(1).unwrap();
        let lines = body.lines().skip(1).take_while(|line| *line != "}").map(str::trim);
        let variants = lines.filter(|line| !line.starts_with("//") && line.ends_with(','));
        let missing: Vec<&str> = variants
            .filter(|name| !examined.iter().any(|one| name.starts_with(one)))
            // These messages already include the hint.
            .filter(|name| !name.contains("(Shortfall)"))
            .filter(|name| !HINTS.iter().any(|(error, _)| format!("{error:?},") == *name))
            .collect();
        assert!(missing.is_empty(), "add these to CURES: {missing:?}");
        for (error, hint) in HINTS {
            let status = detcd_proto::to_status(error.clone());
            let parsed = WireError::parse(status.message()).unwrap();
            assert_eq!(for_error(&parsed), Some(*hint));
        }
    }
}
