//! Support for P-521 certificates and keys, which `ring` lacks.

use p521::ecdsa::signature::Signer as _;
use p521::ecdsa::signature::hazmat::PrehashVerifier;
use p521::ecdsa::{DerSignature, SigningKey, VerifyingKey};
use p521::pkcs8::EncodePublicKey;
use p521::{PublicKey, SecretKey};
use sha2::{Digest, Sha256, Sha384, Sha512};
use std::fmt::{self, Display};
use std::sync::{Arc, OnceLock};
use tokio_rustls::rustls::crypto::{KeyProvider, WebPkiSupportedAlgorithms, ring};
use tokio_rustls::rustls::pki_types::{
    AlgorithmIdentifier, InvalidSignature, PrivateKeyDer, SignatureVerificationAlgorithm,
    SubjectPublicKeyInfoDer, alg_id,
};
use tokio_rustls::rustls::sign::{Signer, SigningKey as SignsTls};
use tokio_rustls::rustls::{Error, SignatureAlgorithm, SignatureScheme};

type Algorithm = &'static dyn SignatureVerificationAlgorithm;

/// P-521 signature verification with one of three hash functions.
#[derive(Debug)]
struct Signatures {
    id: AlgorithmIdentifier,
    hash: fn(&[u8]) -> Vec<u8>,
}

const SHA256: Algorithm =
    &Signatures { id: alg_id::ECDSA_SHA256, hash: |bytes| Sha256::digest(bytes).to_vec() };
const SHA384: Algorithm =
    &Signatures { id: alg_id::ECDSA_SHA384, hash: |bytes| Sha384::digest(bytes).to_vec() };
const SHA512: Algorithm =
    &Signatures { id: alg_id::ECDSA_SHA512, hash: |bytes| Sha512::digest(bytes).to_vec() };

impl SignatureVerificationAlgorithm for Signatures {
    fn verify_signature(
        &self,
        public_key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let key = VerifyingKey::from_sec1_bytes(public_key).map_err(|_| InvalidSignature)?;
        let signature = DerSignature::try_from(signature).map_err(|_| InvalidSignature)?;
        key.verify_prehash(&(self.hash)(message), &signature).map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        alg_id::ECDSA_P521
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.id
    }
}

/// Extends `ring`'s signature algorithms with P-521.
pub(crate) fn and_p521(ring: WebPkiSupportedAlgorithms) -> WebPkiSupportedAlgorithms {
    /// rustls needs `'static` tables, so they are built once and leaked.
    static TABLES: OnceLock<WebPkiSupportedAlgorithms> = OnceLock::new();
    *TABLES.get_or_init(|| {
        let mut mapping: Vec<(SignatureScheme, &[Algorithm])> = Vec::new();
        for (scheme, algorithms) in ring.mapping {
            // Before TLS 1.3 a scheme names only the hash, not the curve.
            let more = match *scheme {
                SignatureScheme::ECDSA_NISTP256_SHA256 => &[SHA256][..],
                SignatureScheme::ECDSA_NISTP384_SHA384 => &[SHA384],
                _ => &[],
            };
            mapping.push((*scheme, [algorithms, more].concat().leak()));
        }
        mapping.push((SignatureScheme::ECDSA_NISTP521_SHA512, &[SHA512]));
        let all = [ring.all, &[SHA256, SHA384, SHA512]].concat().leak();
        WebPkiSupportedAlgorithms { all, mapping: mapping.leak() }
    })
}

/// Parses a P-521 private key in any format that OpenSSL writes.
///
/// # Errors
/// Fails if `der` is not a valid P-521 private key.
pub fn read_key(der: &PrivateKeyDer) -> Result<SigningKey, impl Display + use<>> {
    SecretKey::from_der(der.secret_der()).map(SigningKey::from)
}

/// Loads P-521 private keys in addition to those that `ring` supports.
#[derive(Debug)]
pub(crate) struct Keys;

impl KeyProvider for Keys {
    /// Tries `ring` first, then P-521. If both fail, returns `ring`'s error.
    fn load_private_key(&self, der: PrivateKeyDer<'static>) -> Result<Arc<dyn SignsTls>, Error> {
        match ring::sign::any_supported_type(&der) {
            Ok(key) => Ok(key),
            Err(error) => {
                let key = read_key(&der).map_err(|_| error)?;
                let public = PublicKey::from(key.verifying_key()).to_public_key_der();
                let public = public.map_err(|error| Error::General(error.to_string()))?;
                Ok(Arc::new(Key { key, public: public.into_vec() }))
            }
        }
    }
}

#[derive(Clone)]
struct Key {
    key: SigningKey,
    public: Vec<u8>,
}

impl fmt::Debug for Key {
    /// Omits the private key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key(P-521)")
    }
}

impl SignsTls for Key {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        if offered.contains(&self.scheme()) { Some(Box::new(self.clone())) } else { None }
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        Some(SubjectPublicKeyInfoDer::from(&self.public[..]))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl Signer for Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signature: DerSignature = self.key.sign(message);
        Ok(signature.as_bytes().to_vec())
    }

    fn scheme(&self) -> SignatureScheme {
        SignatureScheme::ECDSA_NISTP521_SHA512
    }
}
