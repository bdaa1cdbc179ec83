//! Simple tokens for authenticated users. They are kept only in memory, so clients must
//! reauthenticate after the member restarts.

use detcd_env::Mono;
use detcd_env::locks::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

/// The maximum number of tokens. At the limit, the token closest to expiry is evicted.
const TOKENS_MAX: usize = 100_000;

/// The valid tokens, as far as this member knows.
pub(crate) struct Tokens {
    /// How long a token is valid after its last use.
    ttl: Duration,
    held: Mutex<BTreeMap<String, Token>>,
    /// The number of tokens at which expired ones are next removed.
    purge_at: AtomicUsize,
    /// The auth revision at which all tokens were last revoked.
    all_ended_at: AtomicU64,
}

struct Token {
    user: Arc<str>,
    expires_at: Mono,
}

impl Tokens {
    pub(crate) fn new(ttl: Duration) -> Tokens {
        Tokens {
            ttl,
            held: Mutex::default(),
            purge_at: AtomicUsize::new(0),
            all_ended_at: AtomicU64::new(0),
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Token>> {
        self.held.lock()
    }

    /// Adds a token that was issued `age` ago, for the rest of its TTL. The log entry of a login
    /// may be applied long after the login.
    pub(crate) fn add(&self, user: &str, token: String, age: Duration, now: Mono) {
        let Some(left) = self.ttl.checked_sub(age) else { return };
        let mut held = self.lock();

        // Make room: drop the expired tokens, or else the one that expires first.
        if held.len() >= self.purge_at.load(Ordering::Relaxed) {
            held.retain(|_, token| token.expires_at > now);
            self.purge_at.store(TOKENS_MAX.min(2 * held.len()), Ordering::Relaxed);
        }
        if held.len() >= TOKENS_MAX {
            let first = held.iter().min_by_key(|(_, token)| token.expires_at);
            let first = first.map(|(token, _)| token.clone()).expect("token table is full");
            held.remove(&first);
        }

        held.insert(token, Token { user: user.into(), expires_at: now + left });
    }

    /// Returns a token's user, unless the token has expired. Each use renews the TTL.
    pub(crate) fn user(&self, token: &str, now: Mono) -> Option<Arc<str>> {
        let mut held = self.lock();
        let found = held.get_mut(token)?;
        if found.expires_at <= now {
            held.remove(token);
            return None;
        }
        found.expires_at = now + self.ttl;
        Some(found.user.clone())
    }

    /// Revokes the tokens of one user.
    pub(crate) fn end(&self, user: &str) {
        self.lock().retain(|_, token| *token.user != *user);
    }

    /// Revokes all tokens. `auth_revision` is the revision at which they are no longer valid.
    pub(crate) fn end_all(&self, auth_revision: u64) {
        self.lock().clear();
        self.all_ended_at.store(auth_revision, Ordering::Relaxed);
    }

    /// Whether `end_all` has revoked the tokens that were valid at this auth revision. The caller
    /// must have locked the state.
    pub(crate) fn have_ended_since(&self, auth_revision: u64) -> bool {
        auth_revision < self.all_ended_at.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(secs: u64) -> Mono {
        Mono::new(Duration::from_secs(secs))
    }

    #[test]
    fn token_is_valid_until_idle_timeout_or_revocation() {
        let tokens = Tokens::new(Duration::from_secs(10));
        tokens.add("ann", "a.1".into(), Duration::ZERO, at(0));
        tokens.add("ann", "b.2".into(), Duration::ZERO, at(0));
        tokens.add("bob", "c.3".into(), Duration::ZERO, at(0));
        assert_eq!(tokens.user("a.1", at(9)).as_deref(), Some("ann"));
        assert_eq!(tokens.user("a.1", at(18)).as_deref(), Some("ann"));
        assert_eq!(tokens.user("b.2", at(10)), None, "unused token should expire");
        tokens.end("ann");
        assert_eq!(tokens.user("a.1", at(18)), None);
        assert_eq!(tokens.user("c.3", at(9)).as_deref(), Some("bob"));
        tokens.end_all(7);
        assert_eq!(tokens.user("c.3", at(9)), None);
    }

    #[test]
    fn expired_tokens_do_not_accumulate() {
        let tokens = Tokens::new(Duration::from_secs(10));
        for second in 0..1_000 {
            tokens.add("ann", format!("a.{second}"), Duration::ZERO, at(second));
            assert!(tokens.lock().len() <= 20);
        }
    }
}
