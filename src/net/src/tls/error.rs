//! Errors for TLS files and certificate chains. Each message includes its cause.

use crate::tls::pem::PemError;
use crate::tls::validity::DateError;
use std::io;
use std::path::PathBuf;
use tokio_rustls::rustls;

/// An error setting up TLS with the given settings.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A certificate, key or revocation list can't be read.
    #[error("{flag}: cannot read {path}: {error}")]
    Read {
        /// The flag that specifies the file.
        flag: &'static str,
        /// The file's path.
        path: PathBuf,
        /// The underlying I/O error.
        error: io::Error,
    },
    /// The files were read, but their contents are unusable.
    #[error("{flag}: {}: {error}", join_paths(.paths))]
    Content {
        /// The flag that specifies the file.
        flag: &'static str,
        /// The files that are loaded together, such as a certificate and its key.
        paths: Vec<PathBuf>,
        /// The problem with their contents.
        error: ContentError,
    },
    /// A trusted CA file cannot be read.
    #[error("cannot read {path}: {error}")]
    ReadCa {
        /// The file's path.
        path: PathBuf,
        /// The underlying I/O error.
        error: io::Error,
    },
    /// A trusted CA file was read, but its contents are unusable.
    #[error("cannot read {path}: {error}")]
    CaContent {
        /// The file's path.
        path: PathBuf,
        /// The problem with its contents.
        error: ContentError,
    },
    /// The self-signed certificate of `--auto-tls` or `--peer-auto-tls` can't be created.
    #[error("cannot generate a certificate in {dir}: {error}")]
    Generate {
        /// The destination directory.
        dir: PathBuf,
        /// Why creating or storing it failed.
        error: io::Error,
    },
    /// This host name is neither a DNS name nor an IP address, so it cannot be verified.
    #[error("{0:?} is not a valid host name")]
    HostName(String),
    /// The cipher suites are incompatible with the protocol versions.
    #[error("{0}")]
    Versions(rustls::Error),
}

fn join_paths(paths: &[PathBuf]) -> String {
    let names: Vec<String> = paths.iter().map(|path| path.display().to_string()).collect();
    names.join(", ")
}

/// An error in the contents of a certificate, private key or revocation list.
#[derive(Debug, thiserror::Error)]
pub enum ContentError {
    /// A PEM section is malformed.
    #[error(transparent)]
    Pem(#[from] PemError),
    /// A certificate is not valid X.509.
    #[error("not a valid DER-encoded X.509 certificate")]
    Certificate,
    /// A PEM section has trailing bytes after the certificate.
    #[error("trailing data after the certificate")]
    TrailingBytes,
    /// The file has no PEM section with a certificate.
    #[error("no certificate found")]
    NoCertificate,
    /// The file contains no certificate revocation list (CRL).
    #[error("not a valid DER or PEM revocation list: the file contains none")]
    NoRevocationList,
    /// A revocation list can't be parsed.
    #[error("not a valid DER or PEM revocation list")]
    RevocationList,
    /// The file has no PEM section with an unencrypted private key.
    #[error("no private key found in PEM format, or the key is password-protected")]
    NoPrivateKey,
    /// The private key can't be loaded, usually because of its algorithm or size.
    #[error(
        "the key must match the certificate and be RSA (2048 to 8192 bits), ECDSA (P-256, P-384 \
         or P-521) or Ed25519"
    )]
    UnsupportedKey,
    /// The private key does not match the public key of the certificate.
    #[error("the key does not belong to {certificate}")]
    KeyMismatch {
        /// Identifies the certificate for the operator.
        certificate: String,
    },
}

/// Why a certificate has no valid chain to a trusted CA. Certificates are stored in `Display` form.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ChainError {
    #[error("the certificate is not signed by a trusted CA")]
    UnknownIssuer,
    #[error("{0} has a malformed subject, issuer or serial number: reissue it")]
    Malformed(String),
    #[error("{0} has a malformed, repeated or contradictory extension: reissue it")]
    InvalidExtension(String),
    #[error("a certificate {0}")]
    NotCurrent(DateError),
    #[error("{0} lacks the clientAuth extended key usage")]
    NoClientAuth(String),
    #[error("{0} lacks the serverAuth extended key usage")]
    NoServerAuth(String),
    #[error("{0} is not a CA: it lacks basicConstraints=CA:TRUE or the keyCertSign key usage")]
    NotCa(String),
    #[error("{0} has more intermediate CAs below it than its pathlen allows")]
    PathTooLong(String),
    #[error("{0} has a name that the name constraints of its CAs do not allow")]
    NameNotPermitted(String),
    #[error(
        "{0} has a critical name constraint of an unsupported type: constrain only DNS names, IP \
         addresses, URIs and email addresses"
    )]
    UnsupportedConstraint(String),
    #[error(
        "{0} has name or policy constraints, so each authority key identifier in the chain must \
         match its issuer: reissue the certificates that predate their CA's renewal"
    )]
    UnenforcedConstraint(String),
    #[error(
        "{0} has a key that is too weak or unsupported: use RSA with 2048 to 8192 bits, ECDSA \
         P-256, P-384 or P-521, or Ed25519"
    )]
    UnsupportedKey(String),
    #[error(
        "{0} is signed with an algorithm that is too weak or unsupported: sign it again with \
         SHA-256, and with a 32-byte salt if it uses RSA-PSS"
    )]
    UnsupportedSignature(String),
    #[error("{0} has a key that is known to have leaked (RUSTSEC-2026-0382): use another CA")]
    LeakedKey(String),
    /// Any other error from AWS-LC, in its own words.
    #[error("{certificate} is invalid ({reason}): reissue it")]
    Other { certificate: String, reason: String },
}
