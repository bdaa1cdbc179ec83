//! Verifies a certificate chain against the trusted CAs, using AWS-LC's `X509_verify_cert`.
//!
//! AWS-LC follows only the first candidate issuer that it finds, whereas Go (and therefore etcd)
//! tries them all. The difference matters during CA rotation, when several CAs share a name, so
//! this module retries with each root, and with each intermediate in first place. `profile` has the
//! remaining rules.
//!
//! `tests/server/tls/chains.rs` compares the results with etcd's, and
//! `tests/server/tls/differential.rs` with Go's.

use crate::tls::certificate::{Certificate, Usage};
use crate::tls::error::{ChainError, ContentError};
use crate::tls::profile;
use crate::tls::x509::{VerifyError, X509};
use aws_lc_sys as ffi;
use std::collections::BTreeSet;
use tokio_rustls::rustls::pki_types::CertificateDer;

/// The maximum number of certificates that are considered in addition to the leaf.
pub(crate) const INTERMEDIATES_MAX: usize = 32;
/// The maximum number of chains to verify per handshake, beyond one for each referenced trusted CA.
/// A signature check can take milliseconds, and anyone can fabricate intermediates.
const RETRIES_MAX: usize = 8;

/// The trusted CA certificates.
#[derive(Debug)]
pub(crate) struct Roots(Vec<Certificate>);

impl Roots {
    /// # Errors
    /// Fails if any certificate cannot be parsed.
    pub(crate) fn new(certificates: Vec<CertificateDer<'static>>) -> Result<Roots, ContentError> {
        certificates.iter().map(Certificate::parse).collect::<Result<_, _>>().map(Roots)
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &Certificate> {
        self.0.iter()
    }

    /// Whether these roots would accept a client certificate issued by one of `others`, which is
    /// the case if that CA is one of these roots or chains to one.
    ///
    /// Returns `None` if the issuer of one of `others` is in neither set, because a client could
    /// complete the chain by sending that certificate in its handshake.
    pub(crate) fn would_accept(&self, others: &Roots, now: u64) -> Option<bool> {
        for other in others.all() {
            let is_root = self.all().any(|root| root.key() == other.key());
            if is_root || self.verify(other, &others.0, Usage::Client, now).is_ok() {
                return Some(true);
            }
        }

        let knows_all_issuers = others.all().all(|other| {
            others.all().chain(self.all()).any(|issuer| other.names_as_issuer(issuer))
        });
        if knows_all_issuers { Some(false) } else { None }
    }

    /// Verifies `leaf` using the intermediates sent with it. `now` is a Unix timestamp in seconds.
    ///
    /// # Errors
    /// If no chain is valid, returns the first error that is more specific than `UnknownIssuer`.
    pub(crate) fn verify(
        &self,
        leaf: &Certificate,
        intermediates: &[Certificate],
        usage: Usage,
        now: u64,
    ) -> Result<(), ChainError> {
        // Some deployments use one certificate for everything and add it to the trusted CA file.
        if self.0.contains(leaf) {
            check_dates_and_extensions(leaf, now)?;
            return profile::check_chain(std::slice::from_ref(leaf), usage);
        }

        let sent = [leaf].into_iter().chain(intermediates);
        let issuers: BTreeSet<Vec<u8>> = sent.map(|sent| sent.0.issuer().der()).collect();
        let is_referenced = |root: &&Certificate| issuers.contains(&root.0.subject().der());
        let roots: Vec<&Certificate> = self.all().filter(is_referenced).collect();

        // AWS-LC prefers the first matching intermediate, so give each one a chance to be first.
        let orders = 0..intermediates.len().max(1);
        let attempts = orders.flat_map(|first| roots.iter().map(move |root| (first, root)));

        let mut reported = ChainError::UnknownIssuer;
        for (first, root) in attempts.take(roots.len() + RETRIES_MAX) {
            let chain = find_chain(leaf, intermediates, first, root, now);
            match chain.and_then(|chain| profile::check_chain(&chain, usage)) {
                Ok(()) => return Ok(()),
                Err(error) if matches!(reported, ChainError::UnknownIssuer) => reported = error,
                Err(_) => {}
            }
        }

        // AWS-LC skips a malformed intermediate, so its error would not identify the cause.
        if matches!(reported, ChainError::UnknownIssuer) {
            intermediates.iter().try_for_each(profile::check_syntax)?;
        }
        Err(reported)
    }
}

/// Makes one attempt to reach `root`, preferring the intermediates from the index `first` onward.
fn find_chain(
    leaf: &Certificate,
    intermediates: &[Certificate],
    first: usize,
    root: &Certificate,
    now: u64,
) -> Result<Vec<Certificate>, ChainError> {
    let mut ordered: Vec<&X509> = intermediates.iter().map(|one| &one.0).collect();
    ordered.rotate_left(first);

    match verify_with_aws_lc(leaf, &ordered, root, now) {
        // The fallback uses no intermediates, so their order cannot change its result.
        Err(ChainError::UnknownIssuer) if first == 0 => verify_direct(leaf, root, now),
        result => result,
    }
}

/// Returns the verified chain from `leaf` to `root`, including both.
fn verify_with_aws_lc(
    leaf: &Certificate,
    intermediates: &[&X509],
    root: &Certificate,
    now: u64,
) -> Result<Vec<Certificate>, ChainError> {
    match leaf.0.verify(intermediates, &root.0, now.try_into().unwrap_or(i64::MAX)) {
        Ok(chain) => Ok(chain.into_iter().map(Certificate).collect()),
        Err(error) => Err(explain(error, now)),
    }
}

/// Runs the checks that need no issuer, by verifying a chain of just this certificate.
fn check_dates_and_extensions(certificate: &Certificate, now: u64) -> Result<(), ChainError> {
    verify_with_aws_lc(certificate, &[], certificate, now).map(drop)
}

/// Verifies a leaf that `root` signed, although AWS-LC does not consider `root` its issuer.
///
/// Go requires only a matching name and signature, so existing deployments have such leaves. A leaf
/// with the same subject as its CA looks self-signed to AWS-LC, and a leaf's authority key
/// identifier becomes outdated when the CA is renewed with the same key.
fn verify_direct(
    leaf: &Certificate,
    root: &Certificate,
    now: u64,
) -> Result<Vec<Certificate>, ChainError> {
    // Verifying each certificate separately would skip the root's name constraints.
    let is_constrained = root.0.extension(ffi::NID_name_constraints).is_some();
    if is_constrained || !leaf.names_as_issuer(root) || !leaf.0.is_signed_by(&root.0) {
        return Err(ChainError::UnknownIssuer);
    }

    profile::check_syntax(root)?;
    if !root.0.is_ca() {
        return Err(ChainError::NotCa(root.to_string()));
    }

    check_dates_and_extensions(root, now)?;
    check_dates_and_extensions(leaf, now)?;
    Ok(vec![leaf.clone(), root.clone()])
}

/// Converts an error from AWS-LC into one that names the certificate and, if possible, the remedy.
fn explain(error: VerifyError, now: u64) -> ChainError {
    let certificate = Certificate(error.certificate);
    let name = certificate.to_string();

    match error.code {
        ffi::X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT
        | ffi::X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT_LOCALLY
        | ffi::X509_V_ERR_DEPTH_ZERO_SELF_SIGNED_CERT
        | ffi::X509_V_ERR_SELF_SIGNED_CERT_IN_CHAIN
        | ffi::X509_V_ERR_CERT_SIGNATURE_FAILURE => ChainError::UnknownIssuer,
        ffi::X509_V_ERR_CERT_HAS_EXPIRED | ffi::X509_V_ERR_CERT_NOT_YET_VALID
            if let Some(date) = certificate.validity().error_at(now) =>
        {
            ChainError::NotCurrent(date)
        }
        ffi::X509_V_ERR_INVALID_CA => ChainError::NotCa(name),
        ffi::X509_V_ERR_INVALID_EXTENSION => ChainError::InvalidExtension(name),
        ffi::X509_V_ERR_PATH_LENGTH_EXCEEDED => ChainError::PathTooLong(name),
        ffi::X509_V_ERR_PERMITTED_VIOLATION | ffi::X509_V_ERR_EXCLUDED_VIOLATION => {
            ChainError::NameNotPermitted(name)
        }
        _ => ChainError::Other { certificate: name, reason: error.message },
    }
}
