//! Users and roles: who a client is, how they get a token, and the calls that change permissions.

use super::permissions::{Caller, Permissions};
use super::proposer::Proposer;
use crate::admission::{Permit, Work};
use crate::authenticator::Authenticator;
use crate::consensus::{Consensus, RaftStatus};
use crate::context::Context;
use crate::state::State;
use detcd_env::{PASSWORD_BYTES_MAX, RateLimiter, Secrets};
use detcd_proto::etcdserverpb::ResponseHeader;
use detcd_proto::raftpb::AuthToken;
use detcd_proto::{Error, Result};
use detcd_state::apply::Response;
use detcd_state::apply::request::Op;
use detcd_state::auth::{AuthStore, Credentials, Fingerprint, Identity, User};
use std::sync::Arc;
use std::time::Duration;

/// How long the response to a wrong password is held back, so that guessing takes long.
const WRONG_PASSWORD_PAUSE: Duration = Duration::from_secs(1);
/// A user name in the log is cut to this length, because an unauthenticated client chooses it.
const LOGGED_NAME_BYTES_MAX: usize = 256;
/// The number of random letters in a simple token, which has the form `letters.index`.
const TOKEN_LETTERS: usize = 16;

/// Authenticates clients, and changes users and roles.
pub struct AuthService {
    pub(crate) context: Arc<Context>,
    pub(crate) secrets: Arc<dyn Secrets>,
    pub(crate) state: Arc<State>,
    pub(crate) status: Arc<RaftStatus>,
    pub(crate) authenticator: Arc<Authenticator>,
    pub(crate) consensus: Arc<Consensus>,
    /// Authorizes callers.
    pub permissions: Arc<Permissions>,
    /// Public for the simulator, which proposes changes of users without the checks of a call.
    pub proposer: Arc<Proposer>,
    /// Limits the warnings about wrong passwords, in case somebody is guessing.
    pub(crate) refusals: RateLimiter,
}

impl AuthService {
    /// Does all waiting that must come before `identify`.
    ///
    /// It catches up with the cluster if a client's token is newer than this member's state. A
    /// simple token ends with the index of its log entry, and a signed token has the auth revision.
    pub async fn await_token(&self, credentials: &Credentials, permit: &Permit) {
        let Some(token) = &credentials.token else { return };

        // Checking a signature can take milliseconds, and anybody can send forged ones.
        if self.authenticator.signer.is_some() && permit.began_unauthenticated() {
            permit.pace(Work::Input).await;
        }

        let is_ahead = match &self.authenticator.signer {
            Some(signer) => {
                let signed_at = signer.claimed_revision(token);
                signed_at.is_some_and(|signed_at| signed_at > self.state.read().auth.revision())
            }
            None => {
                let made_at = token.rsplit_once('.').and_then(|(_, index)| index.parse().ok());
                made_at.is_some_and(|made_at: u64| made_at > self.status.view().applied)
            }
        };

        // A member that lags may not even know that authentication is on. It does not wait for
        // that without a leader: the token may only be left over from before a restore.
        let is_awaited =
            is_ahead && (self.status.has_leader() || self.state.read().auth.is_enabled());

        // A forged token may claim any number. So wait only for what is committed, not for that
        // number.
        if is_awaited && self.consensus.linearizable_barrier().await.is_ok() {
            tracing::debug!("waited for the entry of a token");
        }
    }

    /// The user that a token or a certificate belongs to; no user while authentication is off.
    pub fn identify(&self, credentials: &Credentials) -> Identity {
        // A signature takes too long to be checked while the state is locked.
        let signed = self.authenticator.signer.as_ref().zip(credentials.token.as_ref());
        let signed = signed.map(|(signer, token)| signer.user(token, self.context.clock.wall()));

        let state = self.state.read();
        let auth = &state.auth;
        let revision = auth.revision();
        if !auth.is_enabled() {
            let name = credentials.certificate.as_ref().map(|names| &names.common_name[..]);
            let name = name.filter(|name| !name.is_empty());
            return name.map_or(Identity::Anonymous, |name| Identity::Unchecked(name.into()));
        }

        // A token takes precedence over a certificate.
        let user = match (signed, &credentials.token, &credentials.certificate) {
            (Some(user), ..) => user.and_then(|user| with_password(user, auth)),
            (None, Some(token), _) => {
                let name = self.authenticator.tokens.user(token, self.context.clock.now());
                name.map(|name| User { password: auth.fingerprint_of(&name), name, revision })
            }
            // As in etcd, a certificate without a common name is a user without permissions. It
            // may do what any user may, such as a health check.
            (None, None, Some(names)) => return Identity::user(&names.common_name, revision),
            (None, None, None) => return Identity::Anonymous,
        };
        user.map_or(Identity::BadToken, Identity::User)
    }

    /// Identifies the caller of an open stream for its next request, because a token can end
    /// meanwhile. `opener` is who has opened the stream.
    pub fn identify_again(&self, opener: &Identity, credentials: &Credentials) -> Identity {
        // A forged signature is not checked again for each of thousands of requests.
        let is_refused = *opener == Identity::BadToken && self.authenticator.signer.is_some();
        if is_refused && self.is_enabled() {
            return Identity::BadToken;
        }
        self.identify(credentials)
    }

    /// Exchanges a password for a token.
    ///
    /// # Errors
    /// When the password is wrong, or authentication is off.
    pub async fn authenticate(
        &self,
        caller: &Caller,
        name: &str,
        password: String,
    ) -> Result<String> {
        self.consensus.linearizable_barrier().await?;

        // Counted from here, so that the time for bcrypt does not tell whether the user exists.
        let refuse_at = self.context.clock.now() + WRONG_PASSWORD_PAUSE;
        loop {
            let (hash, revision) = {
                let state = self.state.read();
                (state.auth.password_of(name), state.auth.revision())
            };

            // An unknown user goes through bcrypt too. Under load that takes longer than the pause,
            // so skipping it would reveal that the user does not exist.
            let compared = match &hash {
                Ok(hash) => hash.to_vec(),
                Err(Error::AuthFailed | Error::NoPasswordUser) => Vec::new(),
                Err(error) => return Err(error.clone()),
            };
            if !self.is_right(&caller.permit, password.clone(), compared).await {
                let user = &name[..name.floor_char_boundary(LOGGED_NAME_BYTES_MAX)];
                if let Some(others) = self.refusals.allows(self.context.clock.now()) {
                    tracing::warn!(user, others, "a wrong password was given");
                }
                self.context.clock.sleep_until(refuse_at).await;
                return Err(hash.err().unwrap_or(Error::AuthFailed));
            }

            if let Some(signer) = &self.authenticator.signer {
                let password = Some(Fingerprint::of(&hash?));
                let user = User { name: name.into(), revision, password };
                let token = signer.sign(&user, self.context.clock.wall());
                return token.ok_or(Error::AuthNotEnabled);
            }

            let token = self.propose_token(name).await?;
            // The password may have changed while it was checked. If so, check it again.
            if self.state.read().auth.revision() == revision {
                return Ok(token);
            }
        }
    }

    /// Waits in the fair queue of logins, and then compares a password with a hash.
    async fn is_right(&self, permit: &Permit, password: String, hash: Vec<u8>) -> bool {
        let turn = permit.turn(Work::Login).await;

        // A hash that has begun can't be cancelled. So a task of its own keeps the turn, even if
        // the caller leaves.
        let authenticator = self.authenticator.clone();
        let comparison = tokio::spawn(async move {
            let _turn = turn;
            authenticator.passwords.is_right(password, &hash).await
        });

        // The task is cancelled only when the server stops.
        comparison.await.unwrap_or(false)
    }

    /// Creates a simple token. It goes through the log, so that every member accepts it.
    async fn propose_token(&self, name: &str) -> Result<String> {
        let request = AuthToken {
            username: name.to_string(),
            token: self.random_letters(),
            issued_at_ms: u64::try_from(self.context.clock.wall().as_millis()).unwrap_or(0),
        };
        match self.proposer.propose(&Caller::server(), Op::AuthToken(request)).await? {
            Response::Token(token) => Ok(token),
            other => unreachable!("a request for a token got the response {other:?}"),
        }
    }

    /// The random part of a simple token.
    fn random_letters(&self) -> String {
        const LETTERS: &[u8] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
        let mut bytes = [0; 4 * TOKEN_LETTERS];
        self.secrets.fill(&mut bytes);

        // With four random bytes for each letter, the bias of the modulo is negligible.
        let (words, _) = bytes.as_chunks();
        let numbers = words.iter().map(|word| u32::from_le_bytes(*word) as usize);
        numbers.map(|number| char::from(LETTERS[number % LETTERS.len()])).collect()
    }

    /// The hash of a new password.
    ///
    /// # Errors
    /// When the password is so long that bcrypt would ignore its end.
    pub async fn hash_password(&self, password: String) -> Result<String> {
        if password.len() > PASSWORD_BYTES_MAX {
            return Err(Error::PasswordTooLong);
        }
        let mut salt = [0; 16];
        self.secrets.fill(&mut salt);
        Ok(self.authenticator.passwords.hash(password, salt).await)
    }

    /// Changes users, roles or permissions.
    pub async fn change_auth(&self, caller: &Caller, op: Op) -> Result<ResponseHeader> {
        match self.proposer.propose(caller, op).await? {
            Response::Done => Ok(self.status.header()),
            other => unreachable!("a change of users got the response {other:?}"),
        }
    }

    /// Reads users and roles, as they are after everything that was committed before. `read` also
    /// gets the caller as it is identified by then.
    pub async fn read_auth<T>(
        &self,
        caller: &Caller,
        read: impl FnOnce(&AuthStore, &Identity) -> Result<T>,
    ) -> Result<T> {
        let caller = self.permissions.catch_up(caller).await?;
        read(&self.state.read().auth, &caller.who)
    }

    /// Whether authentication is on, as far as this member has applied.
    #[inline]
    pub fn is_enabled(&self) -> bool {
        self.state.read().auth.is_enabled()
    }
}

/// Completes the user of a signed token with the fingerprint of the password that it was issued
/// for. `None` if its auth revision is in the future: then the token is from another cluster, or
/// from before a restore.
fn with_password(user: User, auth: &AuthStore) -> Option<User> {
    if user.revision > auth.revision() {
        return None;
    }

    let password = match user.password {
        Some(password) => Some(password),
        None if user.revision == auth.revision() => auth.fingerprint_of(&user.name),
        // Users have changed since the token was signed, and this password may have too.
        None => Some(Fingerprint::UNKNOWN),
    };
    Some(User { password, ..user })
}
