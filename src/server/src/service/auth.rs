//! The Auth service: identifies clients, issues tokens, and manages users and roles.

use super::permissions::{Caller, Permissions};
use super::proposer::Proposer;
use crate::admission::{Permit, WorkKind};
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

/// How long to delay the response to a wrong password, to slow down guessing.
const WRONG_PASSWORD_PAUSE: Duration = Duration::from_secs(1);
/// Logged user names are truncated to this length, because unauthenticated clients choose them.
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
    /// Public for the simulator, which proposes auth changes without the usual request checks.
    pub proposer: Arc<Proposer>,
    /// Rate-limits warnings about wrong passwords, in case of a brute-force attack.
    pub(crate) rejections: RateLimiter,
}

impl AuthService {
    /// Performs any waiting required before `identify`.
    ///
    /// Catches up with the cluster if the client's token is newer than this member's state. A
    /// simple token ends with the index of its log entry, and a signed token contains the auth
    /// revision.
    ///
    /// # Errors
    /// Fails if this member can't catch up, and therefore can't tell whether the token is valid.
    pub async fn await_token(&self, credentials: &Credentials, permit: &Permit) -> Result<()> {
        let Some(token) = &credentials.token else { return Ok(()) };

        // Verifying a signature can take milliseconds, and any client can send forged ones.
        if self.authenticator.signer.is_some() && permit.began_unauthenticated() {
            permit.pace(WorkKind::Input).await;
        }

        let is_ahead = match &self.authenticator.signer {
            Some(signer) => {
                let signed_at = signer.claimed_revision(token);
                signed_at.is_some_and(|signed_at| signed_at > self.state.read().auth.revision())
            }
            None => {
                let issued_index = token.rsplit_once('.').and_then(|(_, index)| index.parse().ok());
                issued_index
                    .is_some_and(|issued_index: u64| issued_index > self.status.view().applied)
            }
        };

        // A lagging member may not even know that authentication is enabled. Don't wait to find out
        // if there is no leader, because the token may just be left over from before a restore.
        let is_awaited =
            is_ahead && (self.status.has_leader() || self.state.read().auth.is_enabled());

        // A forged token can claim an arbitrary index or revision, so wait only until the current
        // commit index is applied.
        if is_awaited {
            self.consensus.linearizable_barrier().await?;
            tracing::debug!("waited for a token's log entry to be applied");
        }
        Ok(())
    }

    /// Identifies the user of a token or certificate. There is no user while authentication is
    /// disabled.
    pub fn identify(&self, credentials: &Credentials) -> Identity {
        // Signature verification is too slow to do under the state lock.
        let signed = self.authenticator.signer.as_ref().zip(credentials.token.as_ref());
        let signed = signed.map(|(signer, token)| signer.user(token, self.context.clock.wall()));

        let state = self.state.read();
        let auth = &state.auth;
        let revision = auth.revision();
        if !auth.is_enabled() {
            // A client with a token must never get its certificate's permissions.
            return match (&credentials.token, &credentials.certificate) {
                (None, Some(names)) => Identity::Unchecked(User::of_certificate(names)),
                _ => Identity::Anonymous,
            };
        }

        // A token takes precedence over a certificate.
        let user = match (signed, &credentials.token, &credentials.certificate) {
            // A signed token, whose `user` is `None` if verification failed.
            (Some(user), ..) => user.and_then(|user| with_password(user, auth)),
            // A simple token, which is valid only if tokens are enabled and this member knows it.
            (None, Some(_), _) if !self.uses_tokens() => None,
            (None, Some(token), _) => {
                let name = self.authenticator.tokens.user(token, self.context.clock.now());
                name.map(|name| User { password: auth.fingerprint_of(&name), name, revision })
            }
            // As in etcd, a certificate without a common name is a user without permissions. It
            // may do what any user may, such as a health check.
            (None, None, Some(names)) => Some(User::of_certificate(names)),
            (None, None, None) => return Identity::Anonymous,
        };
        user.map_or(Identity::BadToken, Identity::User)
    }

    /// Identifies the caller again for each request on an open stream, because its token may have
    /// expired or been revoked. `stream_identity` is the identity that opened the stream.
    pub fn reidentify(&self, stream_identity: &Identity, credentials: &Credentials) -> Identity {
        // Avoid verifying a forged signature again for each of thousands of requests.
        let is_rejected =
            *stream_identity == Identity::BadToken && self.authenticator.signer.is_some();
        if is_rejected && self.is_enabled() {
            return Identity::BadToken;
        }
        self.identify(credentials)
    }

    /// Exchanges a password for a token.
    ///
    /// # Errors
    /// Fails if the credentials are wrong, authentication is disabled, or this member can't reach a
    /// quorum.
    pub async fn authenticate(
        &self,
        caller: &Caller,
        name: &str,
        password: String,
    ) -> Result<String> {
        self.consensus.linearizable_barrier().await?;

        // Start the delay here, so that bcrypt timing does not reveal whether the user exists.
        let reject_at = self.context.clock.now() + WRONG_PASSWORD_PAUSE;
        loop {
            let (hash, revision) = {
                let state = self.state.read();
                (state.auth.password_of(name), state.auth.revision())
            };

            // An unknown user goes through bcrypt too. Under load that takes longer than the pause,
            // so skipping it would reveal that the user does not exist.
            // No password matches the empty hash.
            let compared = match &hash {
                Ok(_) if !self.uses_tokens() => Vec::new(),
                Ok(hash) => hash.to_vec(),
                Err(Error::AuthFailed | Error::NoPasswordUser) => Vec::new(),
                Err(error) => return Err(error.clone()),
            };
            if !self.verify(&caller.permit, password.clone(), compared).await {
                let user = &name[..name.floor_char_boundary(LOGGED_NAME_BYTES_MAX)];
                if let Some(suppressed) = self.rejections.allows(self.context.clock.now()) {
                    tracing::warn!(user, suppressed, "authentication failed: wrong password");
                }
                self.context.clock.sleep_until(reject_at).await;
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

    /// As in etcd, an empty `--auth-token` leaves certificates as the only way to authenticate.
    fn uses_tokens(&self) -> bool {
        !self.context.settings.flags.auth_token.is_empty()
    }

    /// Waits in the fair queue for logins, then verifies a password against a hash.
    async fn verify(&self, permit: &Permit, password: String, hash: Vec<u8>) -> bool {
        let queue_slot = permit.acquire(WorkKind::Login).await;

        // A running hash can't be canceled, so a separate task holds the turn even if the caller
        // disconnects.
        let authenticator = self.authenticator.clone();
        let comparison = tokio::spawn(async move {
            let _queue_slot = queue_slot;
            authenticator.passwords.verify(password, &hash).await
        });

        // The task is canceled only when the server stops.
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
            other => unreachable!("unexpected token response: {other:?}"),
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

    /// Hashes a new password.
    ///
    /// # Errors
    /// Returns `PasswordTooLong` if bcrypt would truncate the password.
    pub async fn hash_password(&self, password: String) -> Result<String> {
        if password.len() > PASSWORD_BYTES_MAX {
            return Err(Error::PasswordTooLong);
        }
        let mut salt = [0; 16];
        self.secrets.fill(&mut salt);
        Ok(self.authenticator.passwords.hash(password, salt).await)
    }

    /// Changes users, roles or permissions.
    ///
    /// # Errors
    /// Fails if the caller lacks permission, the auth store rejects the change, or the proposal
    /// fails. After `Timeout`, the outcome is unknown.
    pub async fn change_auth(&self, caller: &Caller, op: Op) -> Result<ResponseHeader> {
        match self.proposer.propose(caller, op).await? {
            Response::Done => Ok(self.status.header()),
            other => unreachable!("unexpected auth response: {other:?}"),
        }
    }

    /// Performs a linearizable read of users and roles. `read` also receives the caller's identity
    /// as of that point.
    ///
    /// # Errors
    /// Fails if this member can't catch up with the leader, or if `read` fails.
    pub async fn read_auth<T>(
        &self,
        caller: &Caller,
        read: impl FnOnce(&AuthStore, &Identity) -> Result<T>,
    ) -> Result<T> {
        let caller = self.permissions.catch_up(caller).await?;
        read(&self.state.read().auth, &caller.identity)
    }

    /// Whether authentication is enabled in this member's applied state.
    #[inline]
    pub fn is_enabled(&self) -> bool {
        self.state.read().auth.is_enabled()
    }
}

/// Attaches to `user` the fingerprint of the password for which its signed token was issued.
/// Returns `None` if the token's auth revision is in the future, meaning that the token comes from
/// another cluster or predates a restore.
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
