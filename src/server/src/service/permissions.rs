//! Caller identity, and the permission checks that run before a request is proposed.

use crate::admission::Permit;
use crate::authenticator::Authenticator;
use crate::consensus::{Consensus, RaftStatus};
use crate::state::State;
use detcd_env::preemption::preemption_point;
use detcd_proto::{Error, Result};
use detcd_state::apply::Authorizer;
use detcd_state::apply::operations::{self, RequiredAccess};
use detcd_state::apply::request::Op;
use detcd_state::auth::Identity;
use std::borrow::Cow;
use std::sync::Arc;

/// The caller of a request, and the options and limits that apply to it.
#[derive(Clone, Debug)]
pub struct Caller {
    /// The identity that permissions are checked for.
    pub identity: Identity,
    /// Whether the client wants to fail fast when there is no leader (`hasleader` metadata).
    pub require_leader: bool,
    /// The request's admission permit.
    pub permit: Permit,
}

impl Caller {
    /// This member itself.
    pub fn server() -> Caller {
        Caller { identity: Identity::Server, require_leader: false, permit: Permit::default() }
    }

    /// The same caller in a long-lived call, such as Lock; see `Identity::long_lived`.
    pub fn long_lived(&self) -> Caller {
        Caller { identity: self.identity.long_lived(), ..self.clone() }
    }

    /// A client without credentials.
    pub fn anonymous() -> Caller {
        Caller { identity: Identity::Anonymous, require_leader: false, permit: Permit::default() }
    }
}

/// Authorizes callers against the users and roles in the state.
pub struct Permissions {
    pub(crate) state: Arc<State>,
    pub(crate) status: Arc<RaftStatus>,
    pub(crate) authenticator: Arc<Authenticator>,
    pub(crate) consensus: Arc<Consensus>,
}

impl Permissions {
    /// Checks a permission. A lagging member may not have the latest permissions, so it catches up
    /// before denying access.
    ///
    /// # Errors
    /// Returns the error from `is_permitted`, or `NotServing` if this member has no usable state.
    /// Also fails if the member can't catch up with the leader.
    pub async fn check(
        &self,
        caller: &Caller,
        is_permitted: impl Fn(&Authorizer) -> Result<()>,
    ) -> Result<()> {
        preempt_client_request(&caller.identity).await;
        if self.check_now(caller, &is_permitted).is_ok() {
            return Ok(());
        }

        Box::pin(self.consensus.linearizable_barrier()).await?;
        self.check_now(caller, &is_permitted)
    }

    /// Checks that the caller may propose `op`. Returns the caller to record in the entry.
    pub(crate) async fn authorize_write<'a>(
        &self,
        caller: &'a Caller,
        op: &Op,
    ) -> Result<Cow<'a, Caller>> {
        // For key writes, the applier rejects a revoked token based on its auth revision. For other
        // operations, catch up first so that the check below rejects it.
        let writes_keys = matches!(op, Op::Put(_) | Op::DeleteRange(_) | Op::Txn(_));
        let mut caller = Cow::Borrowed(caller);
        if caller.identity.has_token() && !writes_keys {
            caller = Cow::Owned(Box::pin(self.catch_up(&caller)).await?);
        }

        let required_access = operations::of(op).required_access;
        self.check(&caller, |authorizer| {
            authorizer.check(&required_access)?;
            // Require a user. Otherwise, an anonymous caller could append a transaction to the Raft
            // log as long as it touched no keys.
            if writes_keys { authorizer.check(&RequiredAccess::User) } else { Ok(()) }
        })
        .await?;
        Ok(caller)
    }

    /// Checks a permission against the current local state.
    fn check_now(
        &self,
        caller: &Caller,
        is_permitted: impl Fn(&Authorizer) -> Result<()>,
    ) -> Result<()> {
        let state = self.state.read_if_joined().ok_or(Error::NotServing)?;
        is_permitted(&state.authorizer(&caller.identity))
    }

    /// Catches up with the cluster, and returns the caller as it would be identified now.
    ///
    /// A lagging member may have accepted a token that is already revoked. Any later check detects
    /// a password change, but only this function detects that authentication was disabled, which
    /// revokes all simple tokens.
    pub(crate) async fn catch_up(&self, caller: &Caller) -> Result<Caller> {
        self.consensus.linearizable_barrier().await?;

        let mut caller = caller.clone();
        let state = self.state.read();
        let has_simple_token = caller.identity.has_token() && self.authenticator.signer.is_none();
        if has_simple_token
            && let Identity::User(user) = &caller.identity
            && self.authenticator.tokens.were_revoked_since(user.revision)
        {
            let is_enabled = state.auth.is_enabled();
            caller.identity = if is_enabled { Identity::BadToken } else { Identity::Anonymous };
        }
        Ok(caller)
    }

    /// Checks that the caller has the `root` role. Succeeds if authentication is disabled.
    ///
    /// A lagging member may not know that a token or role was revoked, so it catches up first.
    ///
    /// # Errors
    /// Fails if the caller is not an administrator or this member can't catch up with the leader.
    pub async fn check_admin(&self, caller: &Caller) -> Result<()> {
        let mut caller = Cow::Borrowed(caller);
        if matches!(caller.identity, Identity::User(_)) {
            caller = Cow::Owned(Box::pin(self.catch_up(&caller)).await?);
        }
        self.check(&caller, |authorizer| authorizer.check(&RequiredAccess::Admin)).await
    }

    /// Like `check_admin`, but falls back to the local state when there is no leader. Use it for
    /// requests that must work during an outage and change no replicated state, such as backups.
    ///
    /// # Errors
    /// Fails if the caller is not an administrator, or if there is a leader and this member can't
    /// catch up with it.
    pub async fn check_admin_despite_outage(&self, caller: &Caller) -> Result<()> {
        if self.status.has_leader() {
            let checked = self.check_admin(caller).await;
            // Fall through only if the check failed and the leader was lost in the meantime.
            if checked.is_ok() || self.status.has_leader() {
                return checked;
            }
        }
        self.check(caller, |authorizer| authorizer.check(&RequiredAccess::Admin)).await
    }

    /// Checks that the caller is a user. Succeeds if authentication is disabled.
    pub(crate) async fn check_user(&self, caller: &Caller) -> Result<()> {
        self.check(caller, |authorizer| authorizer.check(&RequiredAccess::User)).await
    }

    /// Completes with an error as soon as a long-lived RPC loses its permission. `identity` comes
    /// from `Identity::long_lived`.
    pub(crate) async fn rejected(
        &self,
        identity: &Identity,
        check: impl Fn(&Authorizer) -> Result<()>,
    ) -> Error {
        let changes = &self.authenticator.changes;
        loop {
            let seen = changes.get();
            let checked = check(&self.state.read().authorizer(identity));
            if let Err(rejection) = checked {
                return rejection;
            }
            changes.wait_for(|changes| *changes != seen).await;
        }
    }
}

/// Marks a point between two steps of a request at which shared data may change. This is a no-op in
/// production, where requests and consensus run on different threads. The single-threaded simulator
/// may pause the request here instead.
///
/// The member's own tasks are never paused. They share a thread in production too.
#[track_caller]
pub(crate) fn preempt_client_request(identity: &Identity) -> impl Future<Output = ()> {
    let preemption = preemption_point();
    async move {
        if *identity != Identity::Server {
            preemption.await;
        }
    }
}
