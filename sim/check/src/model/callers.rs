//! Identifies the caller of a recorded call by its token, and decides whether it may be denied.

use super::{Model, State, Who};
use crate::history::Context;
use crate::history::calls::Request;
use detcd_proto::Error;

/// Who a caller is, according to the tokens that are valid in a state.
pub(crate) fn identify<'a>(state: &'a State, context: &Context) -> Who<'a> {
    let Some(token) = &context.token else { return Who::Anonymous };
    state.auth.tokens.get(token).map_or(Who::InvalidToken, |name| Who::User(name))
}

impl Model {
    /// The user for whom a token was issued, even if it is no longer valid.
    pub(crate) fn user_of(&self, token: &str) -> Option<&str> {
        // A token ends with the index of the log entry that issued it.
        let (_, index) = token.rsplit_once('.')?;
        let index: usize = index.parse().ok()?;
        self.states.get(index)?.auth.tokens.get(token).map(String::as_str)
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
            state.auth.is_enabled != initial.is_enabled || state.auth.changes != initial.changes
        });
        let has_token = context.token.is_some();

        match error {
            Error::AuthOldRevision => has_token && has_auth_changed,
            // The member may have accepted the request while authentication was still off.
            Error::UserEmpty => local.iter().any(|state| !state.auth.is_enabled),
            Error::InvalidAuthToken => {
                let at_return = local.last().map(|state| identify(state, context));
                let is_invalidated = matches!(at_return, Some(Who::InvalidToken));
                has_token && (!context.knows_token || is_invalidated)
            }
            Error::PermissionDenied | Error::UserNotFound => {
                has_auth_changed
                    && states.iter().any(|state| !self.permits(state, context, request))
            }
            _ => false,
        }
    }
}
