//! Hints for server errors.

use detcd_client::WireError;
use detcd_proto::Error;

const ANOTHER_MEMBER: &str = "Try again, and name all members with --endpoints.";
const LOG_IN_AGAIN: &str = "Log in again, with --user or a new --auth-jwt-token.";
const CORRUPT: &str =
    "Use another member. `detcdctl doctor` names the corrupt one: docs/runbooks/corruption.md";

/// The hint for each API error. Unlisted errors, such as timeouts, have many possible causes, so
/// `hint.rs` probes the endpoints instead.
const CURES: &[(Error, &str)] = &[
    (Error::EmptyKey, "Name a key. For all keys, use \"\" with --prefix."),
    (Error::KeyNotFound, "The key must exist for --ignore-value and --ignore-lease. Put it first."),
    (Error::ValueProvided, "Leave out either the value or --ignore-value."),
    (Error::LeaseProvided, "Leave out either --lease or --ignore-lease."),
    (Error::TooManyOps, "Split the transaction, or raise the members' --max-txn-ops."),
    (Error::DuplicateKey, "Change each key only once in a transaction."),
    (Error::InvalidSortOption, "`detcdctl get --help` lists the orders."),
    (Error::RequestTooLarge, "Write less at once, or raise the members' --max-request-bytes."),
    (
        Error::Compacted,
        "That history is gone. Read the keys again without --rev, and go on from that revision.",
    ),
    (Error::FutureRevision, "`detcdctl endpoint status -w fields` shows the current revision."),
    (
        Error::LeaseNotFound,
        "It has expired, or was revoked. See `detcdctl lease list`, or grant a new one.",
    ),
    (Error::LeaseExists, "Use that lease, or let the server choose the id."),
    (Error::LeaseTtlTooLarge, "Ask for at most 9000000000 seconds."),
    (
        Error::NoSpace,
        "The quota is exceeded, or a disk is full. `detcdctl doctor` says which: \
         docs/runbooks/space-exceeded.md",
    ),
    (Error::Corrupt, CORRUPT),
    (Error::Unreadable, CORRUPT),
    (Error::MemberExists, "`detcdctl member list` shows it. To replace it, remove it first."),
    (
        Error::PeerUrlExists,
        "`detcdctl member list` shows its owner. Remove it, or use another URL.",
    ),
    (
        Error::NotEnoughStartedMembers,
        "The change would cost the quorum. First start or remove the members that are down.",
    ),
    (Error::MemberBadUrls, "Write each URL with a scheme and a port: https://10.0.0.4:2380"),
    (Error::MemberNotFound, "Use an id from the first column of `detcdctl member list`."),
    (Error::MemberNotLearner, "It votes already. `detcdctl member list` shows the learners."),
    (Error::LearnerNotReady, "Start the learner, and try again when `detcdctl top` shows no lag."),
    (Error::TooManyLearners, "Promote or remove a learner first, or raise --max-learners."),
    (Error::ClusterIdMismatch, "Name only members of one cluster with --endpoints."),
    (
        Error::UnhealthyCluster,
        "All members must have been connected for some seconds. Try again, or see `detcdctl \
         doctor`. To replace a member that is down for good, remove it first.",
    ),
    (Error::NotSupportedForLearner, "Name a voting member with --endpoints."),
    (Error::WrongDowngradeFormat, "Write the version as MAJOR.MINOR."),
    (
        Error::InvalidDowngradeTarget,
        "To go back to an older version, see docs/operations/upgrades.md",
    ),
    (Error::NoClusterVersion, "Start all members, and try again."),
    (Error::DowngradeInProcess, "Finish it, or end it with `detcdctl downgrade cancel`."),
    (Error::NoInflightDowngrade, "No downgrade is in progress. `downgrade enable` begins one."),
    (Error::RootUserNotExist, "Add it first: `detcdctl user add root`."),
    (Error::RootRoleNotExist, "Grant it first: `detcdctl user grant-role root root`."),
    (Error::UserExists, "Choose another name, or change it with `detcdctl user passwd`."),
    (Error::UserNotFound, "`detcdctl user list` shows the users, and `user add` makes one."),
    (Error::UserEmpty, "Log in with --user NAME:PASSWORD, or with a certificate (--cert, --key)."),
    (Error::RoleExists, "Choose another name. `detcdctl role get NAME` shows this role."),
    (Error::RoleNotFound, "`detcdctl role list` shows the roles, and `role add` makes one."),
    (Error::RoleEmpty, "Name the role."),
    (Error::AuthFailed, "Check the name and the password. Root can set one with `user passwd`."),
    (Error::NoPasswordUser, "This user has no password. Use its certificate (--cert, --key)."),
    (Error::PasswordTooLong, "Choose a password of at most 72 bytes."),
    (Error::PermissionNotGiven, "Name read, write or readwrite, and a key."),
    (
        Error::PermissionDenied,
        "Keys need a permission (`detcdctl role grant-permission`). Backups, compactions and \
         changes of members or users need the role root.",
    ),
    (Error::RoleNotGranted, "`detcdctl user get NAME` shows the user's roles."),
    (Error::PermissionNotGranted, "Name the range exactly as `detcdctl role get NAME` shows it."),
    (Error::AuthNotEnabled, "Leave out --user, or run `detcdctl auth enable` first."),
    (Error::InvalidAuthToken, LOG_IN_AGAIN),
    (Error::AuthOldRevision, LOG_IN_AGAIN),
    (
        Error::InvalidAuthManagement,
        "Authentication needs the user root with its role. Run `detcdctl auth disable` first.",
    ),
    (Error::NotLeader, "Name the leader with --endpoints. `detcdctl top` shows it."),
    (Error::LeaderChanged, "Try again. If it happens often, see `detcdctl doctor`."),
    (Error::NotCapable, "Upgrade all members first: docs/operations/upgrades.md"),
    (Error::Stopped, ANOTHER_MEMBER),
    (Error::Canceled, ANOTHER_MEMBER),
    (Error::BackupInterrupted, ANOTHER_MEMBER),
    (Error::TooManyRequests, TOO_MANY),
    (Error::OverLimit, TOO_MANY),
    (Error::AppliedWithoutResponse, "Do not repeat it. Read the previous values with get --rev."),
    (Error::BadLeaderTransferee, "Use the id of a voting member from `detcdctl member list`."),
];

const TOO_MANY: &str =
    "Wait, and try again. `detcdctl top` shows the load. See docs/reference/limits.md";

/// The hint for an error, unless the endpoints must be examined to find it.
pub(crate) fn for_error(error: &WireError) -> Option<&'static str> {
    match error {
        WireError::Api(error) => {
            CURES.iter().find(|(known, _)| known == error).map(|(_, hint)| *hint)
        }
        WireError::SessionExpired => {
            Some("Its lease has ended. See `detcdctl doctor`, and run the command again.")
        }
        WireError::OverSendLimit => Some("Write less at once, or raise --max-request-bytes."),
        WireError::OverReceiveLimit => Some("Read in pages (--limit), or raise --max-recv-bytes."),
        WireError::OverServerLimit => {
            Some("Write less at once, or raise the members' --max-request-bytes.")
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
            .filter(|name| !CURES.iter().any(|(error, _)| format!("{error:?},") == *name))
            .collect();
        assert!(missing.is_empty(), "add these to CURES: {missing:?}");
        for (error, hint) in CURES {
            let status = detcd_proto::to_status(error.clone());
            let parsed = WireError::parse(status.message()).unwrap();
            assert_eq!(for_error(&parsed), Some(*hint));
        }
    }
}
