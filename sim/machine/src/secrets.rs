//! Seeded secrets, and a cheap replacement for bcrypt.
//!
//! Even at its lowest cost, bcrypt would take a tenth of a sweep's CPU time. The replacement offers
//! no security, but its hashes have the same length and alphabet, and depend on the same inputs.

use crate::random::{FNV_OFFSET, SimRng, fnv1a};
use detcd_env::{PASSWORD_BYTES_MAX, Secrets, SeededSecrets};

const ALPHABET: &[u8] = b"./ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789";
const SALT_CHARS: usize = 22;
const DIGEST_CHARS: usize = 31;
/// The length of a hash's version, cost and salt, which precede its digest.
const PREFIX_CHARS: usize = "$2a$04$".len() + SALT_CHARS;

/// The secrets of a simulated member.
pub struct SimSecrets(SeededSecrets);

impl SimSecrets {
    pub fn new(seed: u64) -> SimSecrets {
        SimSecrets(SeededSecrets::new(seed))
    }
}

impl Secrets for SimSecrets {
    fn fill(&self, bytes: &mut [u8]) {
        self.0.fill(bytes);
    }

    fn hash_password(&self, password: &str, cost: u32, salt: [u8; 16]) -> String {
        let salt = encode(fnv1a(FNV_OFFSET, &salt), SALT_CHARS);
        append_digest(&format!("$2a${cost:02}${salt}"), password)
    }

    fn verify_password(&self, password: &str, hash: &str) -> Option<bool> {
        let is_well_formed = hash.len() == PREFIX_CHARS + DIGEST_CHARS;
        is_well_formed.then(|| is_hash_of(hash, password))
    }
}

/// Whether a simulated member could have hashed `password` to `hash`, or a real one has, as for the
/// users in a backup.
pub fn is_hash_of(hash: &str, password: &str) -> bool {
    let Some(prefix) = hash.get(..PREFIX_CHARS) else { return false };

    // A real salt ends in one of four letters, so few simulated hashes incur the cost of bcrypt.
    // The dummy hash for unknown users consists of dots.
    let may_be_real = prefix.ends_with(['.', 'O', 'e', 'u']) && !prefix.ends_with("......");
    append_digest(prefix, password) == hash
        || (may_be_real && SeededSecrets::new(0).verify_password(password, hash) == Some(true))
}

fn append_digest(prefix: &str, password: &str) -> String {
    let significant = &password.as_bytes()[..password.len().min(PASSWORD_BYTES_MAX)];
    let digest = fnv1a(fnv1a(FNV_OFFSET, prefix.as_bytes()), significant);
    format!("{prefix}{}", encode(digest, DIGEST_CHARS))
}

/// Expands `number` to `length` characters of bcrypt's alphabet.
fn encode(number: u64, length: usize) -> String {
    let mut rng = SimRng::from_state(number);
    (0..length).map(|_| char::from(*rng.pick(ALPHABET))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn real_hash_from_a_backup_is_verified() {
        let hash = SeededSecrets::new(1).hash_password("secret", 4, [7; 16]);

        assert_eq!(SimSecrets::new(1).verify_password("secret", &hash), Some(true));
        assert_eq!(SimSecrets::new(1).verify_password("Secret", &hash), Some(false));
    }

    #[test]
    fn replacement_agrees_with_bcrypt() {
        let longest = "x".repeat(PASSWORD_BYTES_MAX);
        let too_long = format!("{longest}y");
        let passwords = ["", "secret", "Secret", &longest[1..], &longest, &too_long];
        let real = SeededSecrets::new(1);
        let simulated = SimSecrets::new(1);

        for password in passwords {
            let real_hash = real.hash_password(password, 4, [7; 16]);
            let hash = simulated.hash_password(password, 4, [7; 16]);
            assert_eq!(hash.len(), real_hash.len());
            assert_ne!(hash, simulated.hash_password(password, 4, [8; 16]));

            for guess in passwords {
                let expected = real.verify_password(guess, &real_hash);
                assert_eq!(simulated.verify_password(guess, &hash), expected, "{password} {guess}");
            }
            assert_eq!(simulated.verify_password(password, ""), real.verify_password(password, ""));
        }
    }
}
