//! Hashes passwords with bcrypt. That takes long on purpose, so it happens on the blocking pool,
//! and only a few passwords are hashed at once.

use crate::spawn_blocking;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// The longest password, in bytes. bcrypt would ignore anything beyond it.
pub const PASSWORD_BYTES_MAX: usize = 72;

/// Hashes passwords, and compares them with their hashes.
pub struct Passwords {
    cost: u32,
    permits: Arc<Semaphore>,
}

impl Passwords {
    /// `cost` is the binary logarithm of the rounds (`--bcrypt-cost`). Up to `at_once` passwords
    /// are hashed concurrently, and others wait.
    pub fn new(cost: u32, at_once: usize) -> Passwords {
        Passwords { cost, permits: Arc::new(Semaphore::new(at_once)) }
    }

    /// The hash of a password, in the usual text form that etcd reads too.
    pub async fn hash(&self, password: String, salt: [u8; 16]) -> String {
        let cost = self.cost;
        self.work(move || {
            let parts = bcrypt::hash_with_salt(password, cost, salt);
            parts.expect("the cost was checked").format_for_version(bcrypt::Version::TwoA)
        })
        .await
    }

    /// Whether `password` matches `hash`. An empty or malformed hash matches no password.
    pub async fn is_right(&self, password: String, hash: &[u8]) -> bool {
        let hash = String::from_utf8_lossy(hash).into_owned();
        // A well-formed bcrypt hash of our cost: 22 characters of salt and 31 of digest.
        let dummy = format!("$2a${:02}${}", self.cost, ".".repeat(53));
        self.work(move || {
            bcrypt::verify(&password, &hash).unwrap_or_else(|_| {
                // Take as long as for a valid hash, so that the timing reveals nothing.
                std::hint::black_box(bcrypt::verify(&password, &dummy).is_ok());
                false
            })
        })
        .await
    }

    async fn work<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        let permit =
            self.permits.clone().acquire_owned().await.expect("the semaphore is never closed");
        // The work continues if the caller is cancelled, so the closure must own the permit.
        spawn_blocking(move || {
            let result = work();
            drop(permit);
            result
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_password_fits_its_own_hash_alone() {
        let passwords = Passwords::new(4, 1);
        let hash = passwords.hash("secret".into(), [7; 16]).await;
        assert!(hash.starts_with("$2a$04$"), "{hash}");
        assert!(passwords.is_right("secret".into(), hash.as_bytes()).await);
        assert!(!passwords.is_right("Secret".into(), hash.as_bytes()).await);
        assert!(!passwords.is_right("secret".into(), b"").await);
        // Made by Go's bcrypt, which etcd uses.
        let of_etcd = b"$2a$10$XajjQvNhvvRt5GSeFk1xFeyqRrsxkhBkUiQeg0dt.wU1qD4aFDcga";
        assert!(passwords.is_right("allmine".into(), of_etcd).await);
    }

    #[tokio::test]
    async fn a_missing_hash_takes_the_time_of_bcrypt() {
        let clock = crate::clock::RealClock::new();
        let now = || crate::clock::Clock::now(&clock);
        let begin = now();
        assert!(!Passwords::new(10, 1).is_right(String::new(), b"").await);
        assert!(now() - begin > std::time::Duration::from_millis(10));
    }
}
