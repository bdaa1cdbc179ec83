//! The retry policy, which decides what happens after every failed request or stream.
//!
//! The rules are those of etcd's `client/v3` (`retry.go` and `retry_interceptor.go`) and of gRPC's
//! transparent retries:
//!
//! | Failure | Remedy | Applies to |
//! |---|---|---|
//! | the token is stale or missing | log in again | all requests |
//! | a learner rejected the request | switch to a voter | all requests |
//! | no member processed the request | fail over | all but pinned requests |
//! | an outage during a login | fail over | all but pinned requests |
//! | an outage, with an unknown outcome | fail over | repeatable and persistent requests |
//!
//! In the first four cases the request had no effect, so a write is applied at most once.

use crate::error::{Error, Result};
use detcd_proto::Error::{
    AuthOldRevision, InvalidAuthToken, NotSupportedForLearner, PermissionDenied, UserEmpty,
};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::timeout;

/// The maximum number of logins for one request, like clientv3's `defaultUnaryMaxRetries`.
const LOGINS_MAX: usize = 100;
/// The deadline for the first attempt of a persistent request, unless the caller chooses one.
pub(crate) const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);

/// When a request may be sent again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Policy {
    /// Outages are left to the caller, which needs the response of one particular member.
    Pinned,
    /// The request is resent only if it had no effect.
    AtMostOnce,
    /// The request is also resent if its outcome is unknown.
    Repeatable,
    /// A repeatable request of a long-running command. No overall timeout ends it, so it must not
    /// wait for a member that is frozen or partitioned: it requires a leader, and each attempt has
    /// a deadline.
    Persistent,
}

/// What a client can present to authenticate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Credentials {
    /// A client certificate, or nothing.
    None,
    /// A token from the configuration, which the client cannot replace.
    FixedToken,
    /// A password, but no token, because authentication was disabled at the last login.
    Password,
    /// A password, and the token that was issued for it.
    PasswordAndToken,
}

/// What to do before the next attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Remedy {
    LogIn,
    LeaveLearner,
    FailOver,
}

/// The retry state of one request. Pass it to [`Client::recover`](crate::Client::recover) after
/// each failed attempt.
pub struct Retry {
    pub(crate) policy: Policy,
    /// The deadline for the next attempt. It doubles whenever it expires, so that a slow cluster is
    /// not mistaken for a dead one forever.
    attempt_timeout: Option<Duration>,
    /// The indexes of the endpoints that have failed. The others are tried first.
    pub(crate) failed_endpoints: BTreeSet<usize>,
    /// The last outage, as `endpoint: reason`.
    pub(crate) last_outage: Option<String>,
    login_count: usize,
}

impl Retry {
    /// The state for a request that must not be resent if it may have been processed.
    pub fn at_most_once() -> Retry {
        Retry::new(Policy::AtMostOnce)
    }

    /// The state for a request that may be resent after any outage.
    pub fn repeatable() -> Retry {
        Retry::new(Policy::Repeatable)
    }

    pub(crate) fn persistent(attempt_timeout: Duration) -> Retry {
        Retry { attempt_timeout: Some(attempt_timeout), ..Retry::new(Policy::Persistent) }
    }

    /// Like [`Retry::repeatable`], but each attempt has a deadline.
    pub(crate) fn impatient(attempt_timeout: Duration) -> Retry {
        Retry { attempt_timeout: Some(attempt_timeout), ..Retry::repeatable() }
    }

    pub(crate) fn new(policy: Policy) -> Retry {
        Retry {
            policy,
            attempt_timeout: None,
            failed_endpoints: BTreeSet::new(),
            last_outage: None,
            login_count: 0,
        }
    }

    /// Runs one attempt, which fails with [`Error::Timeout`] at its deadline, if it has one.
    pub(crate) async fn attempt<T>(&mut self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let Some(limit) = self.attempt_timeout else { return work.await };
        let result = timeout(limit, work).await;
        if result.is_err() {
            self.attempt_timeout = Some(limit.saturating_mul(2));
        }
        result.unwrap_or(Err(Error::Timeout))
    }

    /// Applies the rules in the table above. Returns `None` if the error is final.
    pub(crate) fn remedy(&mut self, error: &Error, credentials: Credentials) -> Option<Remedy> {
        if needs_login(error, credentials) {
            self.login_count += 1;
            return (self.login_count <= LOGINS_MAX).then_some(Remedy::LogIn);
        }
        if error.is(NotSupportedForLearner) {
            return Some(Remedy::LeaveLearner);
        }

        let may_resend = match self.policy {
            Policy::Pinned => false,
            Policy::AtMostOnce if matches!(error, Error::Login(_)) => error.is_outage(),
            Policy::AtMostOnce => error.is_unsent(),
            Policy::Repeatable | Policy::Persistent => error.is_outage(),
        };
        may_resend.then_some(Remedy::FailOver)
    }
}

/// Whether the server rejected a request for a reason that a new login can remove.
fn needs_login(error: &Error, credentials: Credentials) -> bool {
    // Users or roles changed during the request. Without a password, resending it is enough.
    let is_outdated = error.is(AuthOldRevision);
    let is_unidentified = error.is(InvalidAuthToken) || error.is(UserEmpty);

    match credentials {
        Credentials::FixedToken => false,
        Credentials::None => is_outdated,
        Credentials::PasswordAndToken => is_outdated || is_unidentified,
        // Authentication has just been enabled, which a watch may report as a missing permission.
        Credentials::Password => is_outdated || is_unidentified || error.is(PermissionDenied),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::DialError;
    use detcd_proto::to_status;
    use tonic::Status;

    fn remedy(policy: Policy, error: &Error) -> Option<Remedy> {
        Retry::new(policy).remedy(error, Credentials::PasswordAndToken)
    }

    fn stream_reset(reason: h2::Reason) -> Error {
        Status::from_error(Box::new(h2::Error::from(reason))).into()
    }

    #[test]
    fn write_with_an_unknown_outcome_is_never_resent() {
        let unknown_outcomes = [
            Error::Timeout,
            to_status(detcd_proto::Error::Timeout).into(),
            to_status(detcd_proto::Error::LeaderChanged).into(),
            to_status(detcd_proto::Error::Stopped).into(),
            stream_reset(h2::Reason::CANCEL),
        ];
        for error in &unknown_outcomes {
            assert_eq!(remedy(Policy::AtMostOnce, error), None, "{error}");
            assert_eq!(remedy(Policy::Repeatable, error), Some(Remedy::FailOver), "{error}");
        }
    }

    #[test]
    fn write_that_no_member_processed_is_resent() {
        let redial = Status::from_error(Box::new(DialError::other("connection refused")));
        for error in [redial.into(), stream_reset(h2::Reason::REFUSED_STREAM)] {
            assert_eq!(remedy(Policy::AtMostOnce, &error), Some(Remedy::FailOver), "{error}");
            assert_eq!(remedy(Policy::Pinned, &error), None, "{error}");
        }
    }

    #[test]
    fn outage_during_a_login_does_not_fail_a_write() {
        let outage = Error::Login(to_status(detcd_proto::Error::Stopped));
        assert_eq!(remedy(Policy::AtMostOnce, &outage), Some(Remedy::FailOver));

        let rejection = Error::Login(to_status(detcd_proto::Error::AuthFailed));
        assert_eq!(remedy(Policy::AtMostOnce, &rejection), None);
    }

    #[test]
    fn client_logs_in_only_if_a_new_token_can_help() {
        let is_retried = |error, credentials| needs_login(&to_status(error).into(), credentials);

        assert!(is_retried(UserEmpty, Credentials::Password));
        assert!(is_retried(InvalidAuthToken, Credentials::PasswordAndToken));
        assert!(is_retried(AuthOldRevision, Credentials::None));
        assert!(!is_retried(UserEmpty, Credentials::None));
        assert!(!is_retried(InvalidAuthToken, Credentials::FixedToken));
        assert!(!is_retried(PermissionDenied, Credentials::PasswordAndToken));
    }
}
