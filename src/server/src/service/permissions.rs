//! The caller of a request, and the checks of its permissions before anything is proposed.

use crate::admission::Permit;
use crate::authenticator::Authenticator;
use crate::consensus::{Consensus, RaftStatus};
use crate::state::State;
use detcd_env::steps::preemption_point;
use detcd_proto::{Error, Result};
use detcd_state::apply::Authorizer;
use detcd_state::apply::operations::{self, Needs};
use detcd_state::apply::request::Op;
use detcd_state::auth::Identity;
use std::borrow::Cow;
use std::sync::Arc;

/// Who makes a call, and the options and limits that apply to it.
#[derive(Clone, Debug)]
pub struct Caller {
    /// The identity that permissions are checked for.
    pub who: Identity,
    /// The client wants an error at once while a leader is missing (`hasleader` metadata).
    pub require_leader: bool,
    /// The call's share of memory and work.
    pub permit: Permit,
}

impl Caller {
    /// This member itself.
    pub fn server() -> Caller {
        Caller { who: Identity::Server, require_leader: false, permit: Permit::default() }
    }

    /// The same caller in a long-lived call, such as Lock; see `Identity::for_long`.
    pub fn for_long(&self) -> Caller {
        Caller { who: self.who.for_long(), ..self.clone() }
    }

    /// A client without credentials.
    pub fn anonymous() -> Caller {
        Caller { who: Identity::Anonymous, require_leader: false, permit: Permit::default() }
    }
}

/// Authorizes callers by the users and roles in the state.
pub struct Permissions {
    pub(crate) state: Arc<State>,
    pub(crate) status: Arc<RaftStatus>,
    pub(crate) authenticator: Arc<Authenticator>,
    pub(crate) consensus: Arc<Consensus>,
}

impl Permissions {
    /// Checks a permission. A member that lags behind may not know the newest ones, so it refuses
    /// only after it has caught up.
    pub async fn check(
        &self,
        caller: &Caller,
        is_permitted: impl Fn(&Authorizer) -> Result<()>,
    ) -> Result<()> {
        next_step(&caller.who).await;
        if self.check_now(caller, &is_permitted).is_ok() {
            return Ok(());
        }

        Box::pin(self.consensus.linearizable_barrier()).await?;
        self.check_now(caller, &is_permitted)
    }

    /// Checks that the caller may propose `op`. Returns the caller as the entry must name it.
    pub(crate) async fn authorize_write<'a>(
        &self,
        caller: &'a Caller,
        op: &Op,
    ) -> Result<Cow<'a, Caller>> {
        // For a write of keys, apply itself refuses a token that has ended, by its auth revision.
        // For other operations this member catches up first, so that the check below refuses it.
        let writes_keys = matches!(op, Op::Put(_) | Op::DeleteRange(_) | Op::Txn(_));
        let mut caller = Cow::Borrowed(caller);
        if caller.who.has_token() && !writes_keys {
            caller = Cow::Owned(Box::pin(self.catch_up(&caller)).await?);
        }

        let needs = operations::of(op).needs;
        self.check(&caller, |authorizer| {
            authorizer.check(&needs)?;
            // Otherwise an anonymous caller could log a transaction that names no key.
            if writes_keys { authorizer.check(&Needs::User) } else { Ok(()) }
        })
        .await?;
        Ok(caller)
    }

    /// Checks a permission against the state that this member has now.
    fn check_now(
        &self,
        caller: &Caller,
        is_permitted: impl Fn(&Authorizer) -> Result<()>,
    ) -> Result<()> {
        let state = self.state.known().ok_or(Error::NotServing)?;
        is_permitted(&state.authorizer(&caller.who))
    }

    /// Catches up with the cluster, and returns the caller as it would be identified now.
    ///
    /// A member that lags behind may have accepted a token that has ended already. If its password
    /// has changed, any later check sees that. But only this one sees that authentication was
    /// turned off, which ends all simple tokens.
    pub(crate) async fn catch_up(&self, caller: &Caller) -> Result<Caller> {
        self.consensus.linearizable_barrier().await?;

        let mut caller = caller.clone();
        let state = self.state.read();
        let has_simple_token = caller.who.has_token() && self.authenticator.signer.is_none();
        if has_simple_token
            && let Identity::User(user) = &caller.who
            && self.authenticator.tokens.have_ended_since(user.revision)
        {
            let is_enabled = state.auth.is_enabled();
            caller.who = if is_enabled { Identity::BadToken } else { Identity::Anonymous };
        }
        Ok(caller)
    }

    /// Checks that the caller has the role `root`. Passes if authentication is off.
    ///
    /// A member that lags behind may not know that a token or a role is gone, so it catches up
    /// first, and fails if it can't.
    pub async fn check_admin(&self, caller: &Caller) -> Result<()> {
        let mut caller = Cow::Borrowed(caller);
        if matches!(caller.who, Identity::User(_)) {
            caller = Cow::Owned(Box::pin(self.catch_up(&caller)).await?);
        }
        self.check(&caller, |authorizer| authorizer.check(&Needs::Admin)).await
    }

    /// Like `check_admin`, but without a leader this member decides by what it knows. It is for
    /// calls that must work during an outage, such as a backup, and that change nothing which is
    /// replicated.
    pub async fn check_admin_despite_outage(&self, caller: &Caller) -> Result<()> {
        if self.status.has_leader() {
            let checked = self.check_admin(caller).await;
            if checked.is_ok() || self.status.has_leader() {
                return checked;
            }
        }
        self.check(caller, |authorizer| authorizer.check(&Needs::Admin)).await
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

/// Marks a point between two steps of a call at which shared data may change. In production that
/// can happen because calls run on other threads than consensus, and this does nothing. The
/// simulator has one thread, so it may pause the call here.
///
/// The member's own tasks are never paused. They share a thread in production too.
#[track_caller]
pub(crate) fn next_step(who: &Identity) -> impl Future<Output = ()> {
    let preemption = preemption_point();
    async move {
        if *who != Identity::Server {
            preemption.await;
        }
    }
}
