//! A `jsonwebtoken` crypto provider backed by `ring`.
//!
//! The crate's built-in providers would each duplicate the RSA and elliptic curve code that TLS
//! already uses. Keys are in `ring`'s formats: PKCS #1 for RSA, and otherwise PKCS #8 for private
//! keys and the raw point for public keys.

use jsonwebtoken::crypto::{CryptoProvider, JwtSigner, JwtVerifier, KeyUtils};
use jsonwebtoken::signature::{Error, Signer, Verifier};
use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey};
use ring::hmac;
use ring::rand::SystemRandom;
use ring::signature::{
    self, EcdsaKeyPair, EcdsaSigningAlgorithm, Ed25519KeyPair, RsaEncoding, RsaKeyPair,
    UnparsedPublicKey, VerificationAlgorithm,
};

static PROVIDER: CryptoProvider = CryptoProvider {
    signer_factory: |algorithm, key| {
        Ok(Box::new(PrivateKey { algorithm: *algorithm, key: key.clone() }))
    },
    verifier_factory: |algorithm, key| {
        Ok(Box::new(PublicKey { algorithm: *algorithm, key: key.clone() }))
    },
    // Only needed for JSON Web Keys (JWK), which etcd does not use.
    key_utils: KeyUtils::new_unimplemented(),
};

/// Makes `jsonwebtoken` use `ring` in this process. Without a provider, it panics.
pub(crate) fn install() {
    // This fails only if the provider is already installed.
    let _ = PROVIDER.install_default();
}

struct PrivateKey {
    algorithm: Algorithm,
    key: EncodingKey,
}

impl JwtSigner for PrivateKey {
    fn algorithm(&self) -> Algorithm {
        self.algorithm
    }
}

impl Signer<Vec<u8>> for PrivateKey {
    fn try_sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let key = self.key.as_bytes();
        let signed = match self.algorithm {
            Algorithm::HS256 => Some(sign_hmac(hmac::HMAC_SHA256, key, message)),
            Algorithm::HS384 => Some(sign_hmac(hmac::HMAC_SHA384, key, message)),
            Algorithm::HS512 => Some(sign_hmac(hmac::HMAC_SHA512, key, message)),
            Algorithm::RS256 => sign_rsa(&signature::RSA_PKCS1_SHA256, key, message),
            Algorithm::RS384 => sign_rsa(&signature::RSA_PKCS1_SHA384, key, message),
            Algorithm::RS512 => sign_rsa(&signature::RSA_PKCS1_SHA512, key, message),
            Algorithm::PS256 => sign_rsa(&signature::RSA_PSS_SHA256, key, message),
            Algorithm::PS384 => sign_rsa(&signature::RSA_PSS_SHA384, key, message),
            Algorithm::PS512 => sign_rsa(&signature::RSA_PSS_SHA512, key, message),
            Algorithm::ES256 => {
                sign_ecdsa(&signature::ECDSA_P256_SHA256_FIXED_SIGNING, key, message)
            }
            Algorithm::ES384 => {
                sign_ecdsa(&signature::ECDSA_P384_SHA384_FIXED_SIGNING, key, message)
            }
            Algorithm::EdDSA => sign_ed25519(key, message),
            _ => None,
        };
        signed.ok_or_else(Error::new)
    }
}

fn sign_hmac(method: hmac::Algorithm, secret: &[u8], message: &[u8]) -> Vec<u8> {
    hmac::sign(&hmac::Key::new(method, secret), message).as_ref().to_vec()
}

fn sign_rsa(method: &'static dyn RsaEncoding, pkcs1: &[u8], message: &[u8]) -> Option<Vec<u8>> {
    let pair = RsaKeyPair::from_der(pkcs1).ok()?;
    let mut signature = vec![0; pair.public().modulus_len()];
    pair.sign(method, &SystemRandom::new(), message, &mut signature).ok()?;
    Some(signature)
}

fn sign_ecdsa(
    method: &'static EcdsaSigningAlgorithm,
    pkcs8: &[u8],
    message: &[u8],
) -> Option<Vec<u8>> {
    let random = SystemRandom::new();
    let pair = EcdsaKeyPair::from_pkcs8(method, pkcs8, &random).ok()?;
    Some(pair.sign(&random, message).ok()?.as_ref().to_vec())
}

fn sign_ed25519(pkcs8: &[u8], message: &[u8]) -> Option<Vec<u8>> {
    let pair = Ed25519KeyPair::from_pkcs8_maybe_unchecked(pkcs8).ok()?;
    Some(pair.sign(message).as_ref().to_vec())
}

struct PublicKey {
    algorithm: Algorithm,
    key: DecodingKey,
}

impl JwtVerifier for PublicKey {
    fn algorithm(&self) -> Algorithm {
        self.algorithm
    }
}

impl Verifier<Vec<u8>> for PublicKey {
    fn verify(&self, message: &[u8], claimed: &Vec<u8>) -> Result<(), Error> {
        // Prevent algorithm confusion, in which a public key is used as an HMAC secret.
        if self.key.family() != self.algorithm.family() {
            return Err(Error::new());
        }

        let key = self.key.try_get_as_bytes().map_err(|_| Error::new())?;
        let by_secret = |method| hmac::verify(&hmac::Key::new(method, key), message, claimed);
        let by_public_key = |method: &'static dyn VerificationAlgorithm| {
            UnparsedPublicKey::new(method, key).verify(message, claimed)
        };

        let verified = match self.algorithm {
            Algorithm::HS256 => by_secret(hmac::HMAC_SHA256),
            Algorithm::HS384 => by_secret(hmac::HMAC_SHA384),
            Algorithm::HS512 => by_secret(hmac::HMAC_SHA512),
            Algorithm::RS256 => by_public_key(&signature::RSA_PKCS1_2048_8192_SHA256),
            Algorithm::RS384 => by_public_key(&signature::RSA_PKCS1_2048_8192_SHA384),
            Algorithm::RS512 => by_public_key(&signature::RSA_PKCS1_2048_8192_SHA512),
            Algorithm::PS256 => by_public_key(&signature::RSA_PSS_2048_8192_SHA256),
            Algorithm::PS384 => by_public_key(&signature::RSA_PSS_2048_8192_SHA384),
            Algorithm::PS512 => by_public_key(&signature::RSA_PSS_2048_8192_SHA512),
            Algorithm::ES256 => by_public_key(&signature::ECDSA_P256_SHA256_FIXED),
            Algorithm::ES384 => by_public_key(&signature::ECDSA_P384_SHA384_FIXED),
            Algorithm::EdDSA => by_public_key(&signature::ED25519),
            _ => return Err(Error::new()),
        };
        verified.map_err(|_| Error::new())
    }
}
