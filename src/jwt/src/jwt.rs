//! Key loading, and token signing and verification.

use crate::error::{KeyError, invalid_private_key, invalid_public_key};
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{
    self, EcdsaKeyPair, Ed25519KeyPair, KeyPair, ParsedPublicKey, RsaKeyPair,
};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use detcd_config::auth_token;
use detcd_net::tls::{pem, private_key};
use detcd_state::auth::{Fingerprint, Signer, User};
use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, Header, Validation};
use serde::{Deserialize, Deserializer, Serialize};
use std::fmt;
use std::fs::File;
use std::io::{self, Read};
use std::str::FromStr;
use std::time::Duration;
use tokio_rustls::rustls::pki_types::PrivateKeyDer;

/// The only etcd signing method that the `jsonwebtoken` crate lacks.
const ES512: &str = "ES512";

/// The minimum HMAC key size (RFC 7518, section 3.2).
const SECRET_BYTES_MIN: usize = 32;

/// The size limit of the file with an HMAC key.
const SECRET_BYTES_MAX: u64 = 1 << 20;

/// A token's claims, with the same names as in etcd.
#[derive(Default, Serialize, Deserialize)]
struct Claims {
    username: String,
    revision: u64,
    /// The expiration time, as a Unix timestamp in seconds.
    #[serde(deserialize_with = "whole_seconds")]
    exp: u64,
    /// When the token becomes valid ("not before"). Only other issuers set it.
    #[serde(default, deserialize_with = "not_null", skip_serializing_if = "Option::is_none")]
    nbf: Option<f64>,
    /// The fingerprint of the user's password, in hexadecimal. etcd ignores it.
    #[serde(skip_serializing_if = "Option::is_none")]
    credential: Option<String>,
}

/// A token's payload. Parsing `Claims` directly would also accept an array of its fields.
type Payload = serde_json::Map<String, serde_json::Value>;

/// Parses an optional claim that is present. As in etcd, `null` does not count as absent.
fn not_null<'de, D: Deserializer<'de>>(from: D) -> Result<Option<f64>, D::Error> {
    f64::deserialize(from).map(Some)
}

/// Parses a timestamp in seconds. Other issuers may include a fraction, which is dropped as in
/// etcd.
fn whole_seconds<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
    let time = Duration::try_from_secs_f64(f64::deserialize(from)?);
    time.map(|time| time.as_secs()).map_err(serde::de::Error::custom)
}

/// Signs and verifies tokens with the keys from `--auth-token=jwt,...`.
pub struct Jwt {
    keys: Keys,
    ttl: Duration,
}

/// The keys for a `jsonwebtoken` method, or for ES512, which this file implements. The private key
/// is absent on members that only verify tokens.
enum Keys {
    Library { algorithm: Algorithm, private: Option<EncodingKey>, public: DecodingKey },
    Es512 { private: Option<EcdsaKeyPair>, public: ParsedPublicKey },
}

impl Jwt {
    /// Loads the key files. Also returns a warning if an HMAC secret is short enough to be guessed.
    ///
    /// # Errors
    /// Returns [`KeyError::Read`] if a file cannot be read, or any error from [`Jwt::new`].
    pub fn open(settings: &auth_token::Jwt) -> Result<(Jwt, Option<String>), KeyError> {
        let method = &settings.sign_method;
        let is_hmac = method.starts_with("HS");
        let public =
            settings.public_key.as_deref().map(|path| read_key(path, false)).transpose()?;
        let private = settings.private_key.as_deref().map(|path| read_key(path, is_hmac));
        let private = private.transpose()?;
        let jwt = Jwt::new(method, public.as_deref(), private.as_deref(), settings.ttl)?;

        let bytes = private.map_or(0, |key| key.trim_ascii().len());
        if is_hmac && bytes < SECRET_BYTES_MIN {
            let warning = format!(
                "--auth-token: priv-key has only {bytes} bytes, and anyone who guesses it can act \
                 as root: use at least {SECRET_BYTES_MIN} random bytes"
            );
            return Ok((jwt, Some(warning)));
        }
        Ok((jwt, None))
    }

    /// Creates a signer for the algorithm `method`, such as `RS256`. Keys are PEM-encoded, except
    /// that the `HS...` algorithms take arbitrary bytes as the private key. If the public key is
    /// omitted, it is derived from the private key.
    ///
    /// # Errors
    /// Fails if the method is unknown, a key is missing, malformed or of the wrong type, or the
    /// keys do not form a pair.
    pub fn new(
        method: &str,
        public: Option<&[u8]>,
        private: Option<&[u8]>,
        ttl: Duration,
    ) -> Result<Jwt, KeyError> {
        if public.is_none() && private.is_none() {
            return Err(KeyError::NoKey);
        }

        let keys = match Algorithm::from_str(method) {
            Ok(algorithm @ (Algorithm::HS256 | Algorithm::HS384 | Algorithm::HS512)) => {
                hmac_keys(algorithm, private)?
            }
            Ok(algorithm) => asymmetric_keys(algorithm, public, private)?,
            Err(_) if method == ES512 => es512_keys(public, private)?,
            Err(_) => return Err(KeyError::UnknownMethod(method.to_string())),
        };

        // With mismatched keys, the member would start and then reject every token that it issues.
        let probe = Jwt { keys, ttl: Duration::from_secs(1) };
        if private.is_some() && !probe.accepts_own_token() {
            return Err(KeyError::Mismatch);
        }
        Ok(Jwt { ttl, ..probe })
    }

    fn accepts_own_token(&self) -> bool {
        let user = User { name: "probe".into(), revision: 1, password: None };
        let token = self.sign(&user, Duration::ZERO);
        token.is_some_and(|token| self.user(&token, Duration::ZERO).is_some())
    }
}

fn read_key(path: &str, is_secret: bool) -> Result<Vec<u8>, KeyError> {
    let contents = if is_secret { read_secret(path) } else { pem::read_file(path) };
    contents.map_err(|error| KeyError::Read { path: path.to_string(), error })
}

/// Reads an HMAC secret. It is not text: random bytes may start like a byte order mark, and every
/// byte must be kept for other holders of the file to produce the same signatures.
fn read_secret(path: &str) -> io::Result<Vec<u8>> {
    let mut secret = Vec::new();
    File::open(path)?.take(SECRET_BYTES_MAX + 1).read_to_end(&mut secret)?;

    if secret.len() as u64 > SECRET_BYTES_MAX {
        let message = format!("the secret exceeds the limit of {SECRET_BYTES_MAX} bytes");
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, message));
    }
    Ok(secret)
}

/// Extracts the only public key or certificate, because `jsonwebtoken` reads just the first block.
fn public_block(file: &[u8]) -> Result<Vec<u8>, KeyError> {
    let block = pem::only_key(file, &["PUBLIC KEY", "CERTIFICATE"]).map_err(invalid_public_key)?;
    let block = block.ok_or_else(|| invalid_public_key("no public key found in PEM format"))?;
    Ok(block.to_pem(block.label))
}

/// Parses the PEM keys for ES512. At least one must be given.
fn es512_keys(public: Option<&[u8]>, private: Option<&[u8]>) -> Result<Keys, KeyError> {
    let private = match private {
        Some(pem) => {
            let der = private_key(pem).map_err(invalid_private_key)?;
            Some(ecdsa_key(&der, &signature::ECDSA_P521_SHA512_FIXED_SIGNING)?)
        }
        None => None,
    };

    let encoded = match (public, &private) {
        (Some(pem), _) => {
            // This parser accepts any curve, and also certificates.
            let key = DecodingKey::from_ec_pem(&public_block(pem)?).map_err(invalid_public_key)?;
            key.try_get_as_bytes().map_err(invalid_public_key)?.to_vec()
        }
        (None, Some(private)) => private.public_key().as_ref().to_vec(),
        (None, None) => unreachable!("at least one key is set"),
    };
    let public = ParsedPublicKey::new(&signature::ECDSA_P521_SHA512_FIXED, encoded);
    Ok(Keys::Es512 { private, public: public.map_err(invalid_public_key)? })
}

/// The keys for an HMAC, where one shared secret both signs and verifies.
fn hmac_keys(algorithm: Algorithm, secret: Option<&[u8]>) -> Result<Keys, KeyError> {
    let secret = secret.ok_or(KeyError::NoSecret)?;

    // HMAC pads keys with zeros, so an all-zero key equals the empty key. Whitespace also counts as
    // empty, because editors add a newline to an empty file.
    if secret.iter().all(|byte| *byte == 0 || byte.is_ascii_whitespace()) {
        return Err(KeyError::EmptySecret);
    }

    Ok(Keys::Library {
        algorithm,
        private: Some(EncodingKey::from_secret(secret).map_err(invalid_private_key)?),
        public: DecodingKey::from_secret(secret).map_err(invalid_private_key)?,
    })
}

/// Parses the PEM keys for RSA, ES256, ES384 or EdDSA. At least one must be given.
fn asymmetric_keys(
    algorithm: Algorithm,
    public: Option<&[u8]>,
    private: Option<&[u8]>,
) -> Result<Keys, KeyError> {
    let pair = private.map(|pem| key_pair(algorithm, pem)).transpose()?;
    let (private, derived_public) = pair.unzip();

    let public = match public {
        Some(pem) => public_key(algorithm, pem)?,
        None => derived_public.expect("at least one key should be present"),
    };
    Ok(Keys::Library { algorithm, private, public })
}

fn public_key(algorithm: Algorithm, file: &[u8]) -> Result<DecodingKey, KeyError> {
    let pem = &public_block(file)?;
    let key = match algorithm {
        Algorithm::ES256 | Algorithm::ES384 => DecodingKey::from_ec_pem(pem),
        Algorithm::EdDSA => DecodingKey::from_ed_pem(pem),
        _ => DecodingKey::from_rsa_pem(pem),
    };
    key.map_err(invalid_public_key)
}

/// Parses a private key in any form that OpenSSL writes, and derives its public key.
fn key_pair(algorithm: Algorithm, pem: &[u8]) -> Result<(EncodingKey, DecodingKey), KeyError> {
    let der = private_key(pem).map_err(invalid_private_key)?;
    match algorithm {
        Algorithm::ES256 => ecdsa_pair(&der, &signature::ECDSA_P256_SHA256_FIXED_SIGNING),
        Algorithm::ES384 => ecdsa_pair(&der, &signature::ECDSA_P384_SHA384_FIXED_SIGNING),
        Algorithm::EdDSA => ed25519_pair(der.secret_der()),
        _ => rsa_pair(&der),
    }
}

fn ed25519_pair(pkcs8: &[u8]) -> Result<(EncodingKey, DecodingKey), KeyError> {
    let pair = Ed25519KeyPair::from_pkcs8_maybe_unchecked(pkcs8).map_err(invalid_private_key)?;
    Ok((EncodingKey::from_ed_der(pkcs8), DecodingKey::from_ed_der(pair.public_key().as_ref())))
}

/// Derives the signing and verifying keys from an RSA private key in PKCS #1 or PKCS #8 format.
fn rsa_pair(der: &PrivateKeyDer) -> Result<(EncodingKey, DecodingKey), KeyError> {
    let bytes = der.secret_der();
    let (pair, label) = match der {
        PrivateKeyDer::Pkcs1(_) => (RsaKeyPair::from_der(bytes), "RSA PRIVATE KEY"),
        _ => (RsaKeyPair::from_pkcs8(bytes), "PRIVATE KEY"),
    };
    let pair = pair.map_err(invalid_private_key)?;

    // `jsonwebtoken` trusts the label of the first PEM section, so the file may not work as is.
    let text = base64::engine::general_purpose::STANDARD.encode(bytes);
    let pem = format!("-----BEGIN {label}-----\n{text}\n-----END {label}-----\n");
    let private = EncodingKey::from_rsa_pem(pem.as_bytes()).map_err(invalid_private_key)?;
    Ok((private, DecodingKey::from_rsa_der(pair.public_key().as_ref())))
}

/// Derives the signing and verifying keys from an ECDSA private key.
fn ecdsa_pair(
    der: &PrivateKeyDer,
    algorithm: &'static signature::EcdsaSigningAlgorithm,
) -> Result<(EncodingKey, DecodingKey), KeyError> {
    let pair = ecdsa_key(der, algorithm)?;
    let pkcs8 = pair.to_pkcs8v1().map_err(invalid_private_key)?;

    let private = EncodingKey::from_ec_der(pkcs8.as_ref());
    Ok((private, DecodingKey::from_ec_der(pair.public_key().as_ref())))
}

/// Parses an ECDSA private key in SEC 1 or PKCS #8 format.
fn ecdsa_key(
    der: &PrivateKeyDer,
    algorithm: &'static signature::EcdsaSigningAlgorithm,
) -> Result<EcdsaKeyPair, KeyError> {
    EcdsaKeyPair::from_private_key_der(algorithm, der.secret_der()).map_err(invalid_private_key)
}

/// Returns the payload of a token (`header.claims.signature`) if its ES512 signature is valid.
fn verify_es512(token: &str, public: &ParsedPublicKey) -> Option<Payload> {
    let (signed, signature) = token.rsplit_once('.')?;
    public.verify_sig(signed.as_bytes(), &BASE64.decode(signature).ok()?).ok()?;

    let (header, claims) = signed.split_once('.')?;
    let header: serde_json::Value = serde_json::from_slice(&BASE64.decode(header).ok()?).ok()?;
    if header["alg"] != ES512 {
        return None;
    }
    serde_json::from_slice(&BASE64.decode(claims).ok()?).ok()
}

impl Signer for Jwt {
    fn sign(&self, user: &User, now: Duration) -> Option<String> {
        let claims = Claims {
            username: user.name.to_string(),
            revision: user.revision,
            exp: (now + self.ttl).as_secs(),
            nbf: None,
            credential: user.password.map(|password| format!("{:x}", password.0)),
        };
        match &self.keys {
            Keys::Library { algorithm, private, .. } => {
                let header = Header::new(*algorithm);
                jsonwebtoken::encode(&header, &claims, private.as_ref()?).ok()
            }
            Keys::Es512 { private, .. } => {
                let header = BASE64.encode(format!(r#"{{"typ":"JWT","alg":"{ES512}"}}"#));
                let claims = BASE64.encode(serde_json::to_vec(&claims).ok()?);
                let signed = format!("{header}.{claims}");
                let signature = private.as_ref()?.sign(&SystemRandom::new(), signed.as_bytes());
                Some(format!("{signed}.{}", BASE64.encode(signature.ok()?)))
            }
        }
    }

    fn user(&self, token: &str, now: Duration) -> Option<User> {
        let payload = match &self.keys {
            Keys::Library { algorithm, public, .. } => {
                // Expiry is checked below against `now`. The library would use the system clock.
                let mut validation = Validation::new(*algorithm);
                validation.validate_exp = false;
                // As in etcd, no audience is configured, and any is accepted.
                validation.validate_aud = false;
                validation.required_spec_claims.clear();
                jsonwebtoken::decode::<Payload>(token, public, &validation).ok()?.claims
            }
            Keys::Es512 { public, .. } => verify_es512(token, public)?,
        };
        let claims = Claims::deserialize(payload).ok()?;

        let password = match &claims.credential {
            Some(hex) => Some(Fingerprint(u64::from_str_radix(hex, 16).ok()?)),
            None => None,
        };

        let has_begun = claims.nbf.is_none_or(|begin| begin <= now.as_secs_f64());
        let has_expired = claims.exp <= now.as_secs();
        if !has_begun || has_expired {
            return None;
        }
        Some(User { name: claims.username.into(), revision: claims.revision, password })
    }

    fn claimed_revision(&self, token: &str) -> Option<u64> {
        // Any client can send this payload, so do not allocate for its unknown claims.
        let claims = BASE64.decode(token.split('.').nth(1)?).ok()?;
        Some(serde_json::from_slice::<Claims>(&claims).ok()?.revision)
    }
}

impl fmt::Debug for Jwt {
    /// Prints only the method, so that keys never reach a log.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.keys {
            Keys::Library { algorithm, .. } => write!(f, "Jwt({algorithm:?})"),
            Keys::Es512 { .. } => write!(f, "Jwt({ES512})"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn secs(secs: u64) -> Duration {
        Duration::from_secs(secs)
    }

    fn ann() -> User {
        User { name: "ann".into(), revision: 7, password: Some(Fingerprint::of(b"hash")) }
    }

    #[test]
    fn token_is_valid_only_before_expiry_and_with_matching_key() {
        let signer = |key: &[u8]| Jwt::new("HS256", None, Some(key), secs(10)).unwrap();
        let token = signer(b"one").sign(&ann(), secs(100)).unwrap();
        assert_eq!(signer(b"one").user(&token, secs(109)), Some(ann()));
        assert_eq!(signer(b"one").user(&token, secs(110)), None);
        assert_eq!(signer(b"two").user(&token, secs(100)), None);
        assert_eq!(signer(b"one").user("ann.7", secs(100)), None);
    }

    /// Signs a header and a payload as they are.
    fn sign_json(jwt: &Jwt, header: &str, payload: &str) -> String {
        let signed = format!("{}.{}", BASE64.encode(header), BASE64.encode(payload));
        let signature = match &jwt.keys {
            Keys::Library { algorithm, private, .. } => {
                let key = private.as_ref().unwrap();
                jsonwebtoken::crypto::sign(signed.as_bytes(), key, *algorithm).unwrap()
            }
            Keys::Es512 { private, .. } => {
                let key = private.as_ref().unwrap();
                BASE64.encode(key.sign(&SystemRandom::new(), signed.as_bytes()).unwrap())
            }
        };
        format!("{signed}.{signature}")
    }

    #[test]
    fn payload_must_be_an_object_with_numeric_times() {
        for method in ["ES256", "ES512"] {
            let (private, _) = test_keys(method);
            let jwt = Jwt::new(method, None, Some(private.as_bytes()), secs(10)).unwrap();
            let header = format!(r#"{{"alg":"{method}"}}"#);

            for (payload, is_valid) in [
                (r#"{"username":"ann","revision":7,"exp":200}"#, true),
                (r#"{"username":"ann","revision":7,"exp":200,"nbf":50}"#, true),
                (r#"{"username":"ann","revision":7,"exp":200,"nbf":null}"#, false),
                (r#"{"username":"ann","revision":7,"exp":null}"#, false),
                (r#"{"username":"ann","revision":7}"#, false),
                (r#"["ann",7,200,50,null]"#, false),
            ] {
                let user = jwt.user(&sign_json(&jwt, &header, payload), secs(100));
                assert_eq!(user.is_some(), is_valid, "{method}: {payload}");
            }
        }
    }

    #[test]
    fn invalid_method_or_key_is_rejected() {
        for (method, key) in [("none", Some(&b"x"[..])), ("HS256", None), ("RS256", Some(b"x"))] {
            Jwt::new(method, None, key, secs(10)).expect_err("invalid method or key should fail");
        }
    }

    /// The test keys were generated by `openssl`, in each format it writes.
    #[test]
    fn every_method_signs_with_private_key_and_verifies_with_either_key() {
        let mut tokens = Vec::new();
        for section in include_str!("../testdata/jwt_keys.txt").split("== ").skip(1) {
            let (methods, pems) = section.split_once('\n').unwrap();
            let (private, public) = pems.split_at(pems.find("-----BEGIN PUBLIC").unwrap());
            for method in methods.split(' ') {
                tokens.push(sign_and_verify(method, private, public, &tokens));
            }
        }
        assert_eq!(tokens.len(), 13);
    }

    /// Signs a token and returns it. Checks that either key accepts that token, but neither a
    /// forged one nor `other_tokens`, which have a different key or method.
    fn sign_and_verify(
        method: &str,
        private: &str,
        public: &str,
        other_tokens: &[String],
    ) -> String {
        let with_private =
            Jwt::new(method, None, Some(private.as_bytes()), secs(10)).expect(method);
        let with_public = Jwt::new(method, Some(public.as_bytes()), None, secs(10)).expect(method);

        let token = with_private.sign(&ann(), secs(100)).expect(method);
        assert_eq!(with_public.sign(&ann(), secs(100)), None, "{method}");

        for verifier in [with_private, with_public] {
            let user = |token: &str| verifier.user(token, secs(105));
            assert_eq!(user(&token), Some(ann()), "{method}");
            assert_eq!(user(&forge_root_token(&token)), None, "{method}");
            assert!(other_tokens.iter().all(|other| user(other).is_none()), "{method}");
        }
        token
    }

    /// Replaces the claims of a token, and keeps its header and signature.
    fn forge_root_token(token: &str) -> String {
        let (header, _) = token.split_once('.').unwrap();
        let (_, signature) = token.rsplit_once('.').unwrap();
        let claims = Claims { username: "root".into(), revision: 7, exp: 200, ..Claims::default() };
        let claims = BASE64.encode(serde_json::to_vec(&claims).unwrap());
        format!("{header}.{claims}.{signature}")
    }

    /// Returns the private and the public test key for a method, in PEM.
    fn test_keys(method: &str) -> (String, String) {
        let sections = include_str!("../testdata/jwt_keys.txt").split("== ");
        let mut sections = sections.filter_map(|section| section.split_once('\n'));
        let (_, pems) = sections.find(|(methods, _)| methods.contains(method)).unwrap();
        let (private, public) = pems.split_at(pems.find("-----BEGIN PUBLIC").unwrap());
        (private.to_string(), public.to_string())
    }

    #[test]
    fn keys_that_do_not_form_a_pair_are_rejected() {
        let (private, _) = test_keys("ES256");
        let (_, public) = test_keys("ES384");
        let jwt = Jwt::new("ES256", Some(public.as_bytes()), Some(private.as_bytes()), secs(10));
        assert!(matches!(jwt, Err(KeyError::Mismatch)), "{jwt:?}");
    }

    #[test]
    fn es512_accepts_a_certificate_as_the_public_key() {
        let (private, _) = test_keys("ES512");
        let certificate = include_bytes!("../testdata/es512_certificate.txt");

        let jwt = Jwt::new("ES512", Some(certificate), Some(private.as_bytes()), secs(10)).unwrap();

        assert!(jwt.accepts_own_token());
    }

    #[test]
    fn rsa_key_need_not_be_first_in_its_file() {
        let (private, public) = test_keys("RS256");
        let jwt = Jwt::new("RS256", None, Some((public + &private).as_bytes()), secs(10)).unwrap();
        assert!(jwt.sign(&ann(), secs(100)).is_some());
    }

    /// A method that signed and verified with the same wrong hash would pass the test above.
    #[test]
    fn every_method_accepts_third_party_tokens() {
        let keys = include_str!("../testdata/jwt_keys.txt");
        let tokens: Vec<&str> = include_str!("../testdata/jwt_tokens.txt").lines().collect();
        assert_eq!(tokens[1..].len(), 13);

        for line in &tokens[1..] {
            let (method, token) = line.split_once(' ').unwrap();
            let mut sections = keys.split("== ").filter_map(|section| section.split_once('\n'));
            let section = sections.find(|(methods, _)| methods.contains(method));
            let key = section.map_or("secret", |(_, pems)| pems);

            let jwt = Jwt::new(method, None, Some(key.as_bytes()), secs(10)).expect(method);
            assert_eq!(
                jwt.user(token, secs(100)),
                Some(User { password: None, ..ann() }),
                "{method}"
            );
        }
    }
}
