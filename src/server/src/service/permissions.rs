//! The caller of a request, and the checks of its permissions before anything is proposed.

use super::consensus::Consensus;
use crate::admission::Permit;
use crate::member::{Authenticator, RaftStatus, State};
use detcd_env::Clock;
use detcd_proto::{Error, Result};
use detcd_state::apply::Authorizer;
use detcd_state::apply::operations::Needs;
use detcd_state::auth::Identity;
use std::sync::Arc;

/// The sender of a request, and what they want beside it.
#[derive(Clone, Debug)]
pub struct Caller {
    /// The identity that permissions are checked for.
    pub who: Identity,
    /// The client wants an error at once when there is no leader (`hasleader` metadata).
    pub require_leader: bool,
    pub(crate) permit: Permit,
}

impl Caller {
    /// This member itself.
    pub fn server() -> Caller {
        Caller { who: Identity::Server, require_leader: false, permit: Permit::default() }
    }

    /// The same caller in a long call; see `Identity::for_long`.
    pub(crate) fn for_long(&self) -> Caller {
        Caller { who: self.who.for_long(), ..self.clone() }
    }

    /// Somebody who does not say who they are.
    pub fn anonymous() -> Caller {
        Caller { who: Identity::Anonymous, require_leader: false, permit: Permit::default() }
    }
}

/// Authorizes callers by the users and roles in the state.
pub(crate) struct Permissions {
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) state: Arc<State>,
    pub(crate) status: Arc<RaftStatus>,
    pub(crate) authenticator: Arc<Authenticator>,
    pub(crate) consensus: Arc<Consensus>,
    /// This member has `--follow`.
    pub(crate) follows: bool,
}

impl Permissions {
    /// Checks a permission. A member that lags behind may not know the newest ones, so it refuses
    /// only after it has caught up.
    pub(crate) async fn check(
        &self,
        caller: &Caller,
        is_permitted: impl Fn(&Authorizer) -> Result<()>,
    ) -> Result<()> {
        next_step(&*self.clock, &caller.who).await;
        let check =
            || is_permitted(&self.state.known().ok_or(Error::NotServing)?.authorizer(&caller.who));
        if check().is_ok() {
            return Ok(());
        }
        Box::pin(self.consensus.linearizable_barrier()).await?;
        check()
    }

    /// Checks that the caller has the role `root`. Passes if authentication is off.
    ///
    /// A member that lags behind may not know that a token or a role is gone, so it catches up
    /// first. Without a leader it decides by what it knows: a backup must be possible then.
    pub(crate) async fn check_admin(&self, caller: &Caller) -> Result<()> {
        self.check_users_known(caller)?;
        if matches!(caller.who, Identity::User(_)) && self.status.has_leader() {
            let caught_up = Box::pin(self.consensus.linearizable_barrier()).await;
            caught_up
                .or_else(|error| if self.status.has_leader() { Err(error) } else { Ok(()) })?;
        }
        self.check(caller, |authorizer| authorizer.check(&Needs::Admin)).await
    }

    /// Refuses until a copy has the users of its source. Having none is not "authentication is
    /// off".
    pub(crate) fn check_users_known(&self, caller: &Caller) -> Result<()> {
        let is_known = || self.state.read().migration.get().is_some_and(|state| state.has_users);
        if self.follows && caller.who != Identity::Server && !is_known() {
            return Err(detcd_state::migration::IS_IMPORTING);
        }
        Ok(())
    }

    /// Checks that the caller is a user. Passes if authentication is off.
    pub(crate) async fn check_user(&self, caller: &Caller) -> Result<()> {
        self.check(caller, |authorizer| authorizer.check(&Needs::User)).await
    }

    /// Completes with the refusal as soon as a long call is no longer permitted. `who` comes from
    /// `Identity::for_long`.
    pub(crate) async fn refused(
        &self,
        who: &Identity,
        check: impl Fn(&Authorizer) -> Result<()>,
    ) -> Error {
        let changes = &self.authenticator.changes;
        loop {
            let seen = changes.get();
            let checked = check(&self.state.read().authorizer(who));
            if let Err(refusal) = checked {
                return refusal;
            }
            changes.wait_for(|changes| *changes != seen).await;
        }
    }
}

/// Must be awaited between two steps of a call that look at shared data. Calls run on other threads
/// than consensus, so that data may change in between. The simulator changes it here.
///
/// The tasks of this member share a thread, and their proposals enter the log in the order in
/// which they decide on them (`lease_driver`). So they are not interrupted.
pub(crate) async fn next_step(clock: &dyn Clock, who: &Identity) {
    if *who == Identity::Server {
        return;
    }
    if let Some(pause) = clock.interruption() {
        clock.sleep(pause).await;
    }
}
