//! Identifies the caller of a recorded call by its token, and decides whether it may be denied.

use super::{Identity, Model, State, authenticate};
use crate::history::Context;
use crate::history::calls::Request;
use detcd_proto::Error;
use detcd_proto::etcdserverpb::AuthenticateRequest;

/// Who a caller is, according to the tokens that are valid in a state.
pub(crate) fn identify<'a>(state: &'a State, context: &Context) -> Identity<'a> {
    let Some(token) = &context.token else { return Identity::Anonymous };
    state.auth.tokens.get(token).map_or(Identity::InvalidToken, |name| Identity::User(name))
}

impl Model {
    /// The index of the log entry that issued a token, with which every genuine token ends.
    pub(crate) fn login_index(&self, token: &str) -> Option<u64> {
        let (_, index) = token.rsplit_once('.')?;
        let index: u64 = index.parse().ok()?;
        self.states.get(index as usize)?.auth.tokens.contains_key(token).then_some(index)
    }

    /// The state after the log entry that issued a token.
    fn state_at_login(&self, token: &str) -> Option<&State> {
        self.states.get(self.login_index(token)? as usize)
    }

    /// The user for whom a token was issued, even if it is no longer valid.
    pub(crate) fn user_of(&self, token: &str) -> Option<&str> {
        self.state_at_login(token)?.auth.tokens.get(token).map(String::as_str)
    }

    /// Whether the log has issued a token to the user of a login, while that user had its password.
    ///
    /// A password change only invalidates tokens that precede it in the log, so it is not enough
    /// for the password to have been correct at some point during the request.
    pub(crate) fn has_issued(&self, token: &str, login: &AuthenticateRequest) -> bool {
        self.user_of(token) == Some(&login.name)
            && self.state_at_login(token).is_some_and(|it| authenticate(&it.auth, login).is_ok())
    }

    /// Whether the caller may send a request in this state.
    pub(crate) fn permits(&self, state: &State, context: &Context, request: &Request) -> bool {
        self.authorize(state, identify(state, context), request).is_ok()
    }

    /// Whether a member may deny a request with `error`, if it checks permissions against one of
    /// `states`.
    pub(crate) fn may_deny(
        &self,
        states: &[State],
        context: &Context,
        request: &Request,
        error: &Error,
    ) -> bool {
        for state in states {
            if self.authorize(state, identify(state, context), request).as_ref() == Err(error) {
                return true;
            }
        }

        // A member checks the token first, against its local state, and the permissions later. If
        // the auth state changes in between, it may give an error that no single state explains.
        let local = self.local_states(context);
        if !local.iter().any(|state| state.auth.is_enabled) {
            return false;
        }
        let initial = &local[0].auth;
        let has_auth_changed = local.iter().any(|state| {
            state.auth.is_enabled != initial.is_enabled
                || state.auth.change_count != initial.change_count
        });
        let was_auth_off = local.iter().any(|state| !state.auth.is_enabled);
        let has_token = context.token.is_some();

        match error {
            // Users or roles may have changed after the token was checked.
            Error::AuthOldRevision => has_token && has_auth_changed,
            // The member may have accepted the request while authentication was still off.
            Error::UserEmpty => was_auth_off,
            // A member without a leader does not wait for a token while authentication is off.
            Error::InvalidAuthToken => {
                has_token && (!context.knows_token || (was_auth_off && !context.had_leader))
            }
            // The token and the permissions may have been checked in different states.
            Error::PermissionDenied | Error::UserNotFound => {
                has_auth_changed
                    && states.iter().any(|state| !self.permits(state, context, request))
            }
            _ => false,
        }
    }
}
