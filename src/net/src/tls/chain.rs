//! Verifies a certificate chain against the trusted CAs, using AWS-LC's `X509_verify_cert`.
//!
//! AWS-LC follows only the first candidate issuer that it finds, whereas Go (and therefore etcd)
//! tries them all. The difference matters during CA rotation, when several CAs share a name, so
//! this module retries with each root, and with each intermediate in first place. AWS-LC also
//! treats key identifiers as binding, whereas Go treats them as hints, so `verify_links` joins the
//! certificates that AWS-LC leaves apart. `profile` has the remaining rules.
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
/// The maximum number of links below the root that `verify_links` checks itself.
const LINKS_MAX: usize = 4;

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

    /// Whether `certificate` names one of these roots as its issuer.
    pub(crate) fn has_issuer_of(&self, certificate: &Certificate) -> bool {
        self.all().any(|root| certificate.names_as_issuer(root))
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
    /// Returns the root at which the chain ends.
    ///
    /// # Errors
    /// If no chain is valid, returns the first error that is more specific than `UnknownIssuer`.
    pub(crate) fn verify(
        &self,
        leaf: &Certificate,
        intermediates: &[Certificate],
        usage: Usage,
        now: u64,
    ) -> Result<&Certificate, ChainError> {
        // Some deployments use one certificate for everything and add it to the trusted CA file.
        if let Some(root) = self.all().find(|root| *root == leaf) {
            check_dates_and_extensions(leaf, now)?;
            return profile::check_chain(std::slice::from_ref(leaf), usage).map(|()| root);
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
                Ok(()) => return Ok(root),
                Err(error) if matches!(reported, ChainError::UnknownIssuer) => reported = error,
                Err(_) => {}
            }
        }

        // AWS-LC skips a malformed intermediate, so its error would not identify the cause.
        if matches!(reported, ChainError::UnknownIssuer)
            && let Some(malformed) = intermediates.iter().find(|one| one.0.has_invalid_extension())
        {
            return Err(ChainError::InvalidExtension(malformed.to_string()));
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
    let mut ordered: Vec<&Certificate> = intermediates.iter().collect();
    ordered.rotate_left(first);

    match verify_with_aws_lc(leaf, &ordered, root, now) {
        Err(ChainError::UnknownIssuer) => verify_links(leaf, &ordered, root, now),
        // A key identifier may have led AWS-LC to an expired CA whose renewal was sent too.
        Err(error @ ChainError::NotCurrent(_)) => {
            verify_links(leaf, &ordered, root, now).or(Err(error))
        }
        result => result,
    }
}

/// Returns the verified chain from `leaf` to `root`, including both.
fn verify_with_aws_lc(
    leaf: &Certificate,
    intermediates: &[&Certificate],
    root: &Certificate,
    now: u64,
) -> Result<Vec<Certificate>, ChainError> {
    let intermediates: Vec<&X509> = intermediates.iter().map(|one| &one.0).collect();
    match leaf.0.verify(&intermediates, &root.0, now.try_into().unwrap_or(i64::MAX)) {
        Ok(chain) => Ok(chain.into_iter().map(Certificate).collect()),
        Err(error) => Err(explain(error, now)),
    }
}

/// Runs the checks that need no issuer, by verifying a chain of just this certificate.
fn check_dates_and_extensions(certificate: &Certificate, now: u64) -> Result<(), ChainError> {
    verify_with_aws_lc(certificate, &[], certificate, now).map(drop)
}

/// Verifies a chain in which AWS-LC does not recognize an issuer. Returns it with the leaf first.
///
/// Go requires only a matching name and signature, so existing deployments have such chains. An
/// authority key identifier becomes outdated when the CA is renewed with the same key, and a
/// certificate that has its issuer's name and no such identifier looks self-signed to AWS-LC.
///
/// Starting at `root`, this checks one link at a time, until AWS-LC can verify the rest with the
/// lowest verified CA as its trust anchor. A forged certificate therefore ends the search.
///
/// Invariant: no rule that spans several certificates is skipped. The chain is rejected if a CA
/// above the anchor has name constraints or an intermediate has policy rules, and `profile` checks
/// path lengths and extended key usages on the whole chain. Each CA's dates and critical extensions
/// are checked either by AWS-LC, if it is the anchor, or by `check_separated_issuer`.
fn verify_links(
    leaf: &Certificate,
    intermediates: &[&Certificate],
    root: &Certificate,
    now: u64,
) -> Result<Vec<Certificate>, ChainError> {
    // The verified CAs, lowest first.
    let mut cas = vec![root.clone()];
    for _ in 0..LINKS_MAX {
        let issuer = &cas[0];
        if leaf.names_as_issuer(issuer) && leaf.0.is_signed_by(&issuer.0) {
            check_separated_issuer(issuer, now)?;
            check_dates_and_extensions(leaf, now)?;
            return join(vec![leaf.clone()], cas);
        }

        // Try only the first candidate, because the caller retries with the others in first place.
        let identity = |one: &Certificate| (one.0.subject().der(), one.key());
        let is_new = |one: &Certificate| cas.iter().all(|ca| identity(ca) != identity(one));
        let candidate = intermediates.iter().find(|one| one.names_as_issuer(issuer) && is_new(one));
        let Some(&next) = candidate.filter(|one| one.0.is_signed_by(&issuer.0)) else { break };
        check_separated_issuer(issuer, now)?;

        // AWS-LC would take an X.509 v1 certificate with its issuer's name for a root CA.
        if !next.0.is_ca() || next.0.extension(ffi::NID_basic_constraints).is_none() {
            return Err(ChainError::NotCa(next.to_string()));
        }
        match verify_with_aws_lc(leaf, intermediates, next, now) {
            Err(ChainError::UnknownIssuer) => cas.insert(0, next.clone()),
            lower => return join(lower?, cas),
        }
    }
    Err(ChainError::UnknownIssuer)
}

/// Checks a CA that AWS-LC does not see together with the certificates below it.
fn check_separated_issuer(issuer: &Certificate, now: u64) -> Result<(), ChainError> {
    profile::check_syntax(issuer)?;
    if !issuer.0.is_ca() {
        return Err(ChainError::NotCa(issuer.to_string()));
    }
    check_dates_and_extensions(issuer, now)
}

/// Joins the part of a chain that AWS-LC has verified to the CAs above it. Fails if that would skip
/// a constraint.
fn join(lower: Vec<Certificate>, upper: Vec<Certificate>) -> Result<Vec<Certificate>, ChainError> {
    let has = |one: &Certificate, nid| one.0.extension(nid).is_some();
    if let Some(ca) = upper.iter().find(|ca| has(ca, ffi::NID_name_constraints)) {
        return Err(ChainError::UnenforcedConstraint(ca.to_string()));
    }

    // Policy rules apply to the whole chain, except for the root (RFC 5280, 6.1).
    let chain = [lower, upper].concat();
    let (_, below_root) = chain.split_last().expect("chain should contain the root");
    for one in below_root {
        if has(one, ffi::NID_policy_constraints) || has(one, ffi::NID_policy_mappings) {
            return Err(ChainError::UnenforcedConstraint(one.to_string()));
        }
    }
    Ok(chain)
}

/// Converts an error from AWS-LC into one that names the certificate and, if possible, the remedy.
fn explain(error: VerifyError, now: u64) -> ChainError {
    let certificate = Certificate(error.certificate);
    // An unknown issuer needs no name, and any client can cause that error on every attempt.
    let name = || certificate.to_string();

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
        // No trust settings are configured, so this comes only from AWS-LC's list of blocked keys.
        ffi::X509_V_ERR_CERT_REJECTED => ChainError::LeakedKey(name()),
        ffi::X509_V_ERR_INVALID_CA => ChainError::NotCa(name()),
        ffi::X509_V_ERR_INVALID_EXTENSION => ChainError::InvalidExtension(name()),
        ffi::X509_V_ERR_PATH_LENGTH_EXCEEDED => ChainError::PathTooLong(name()),
        ffi::X509_V_ERR_PERMITTED_VIOLATION | ffi::X509_V_ERR_EXCLUDED_VIOLATION => {
            ChainError::NameNotPermitted(name())
        }
        _ => ChainError::Other { certificate: name(), reason: error.message },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::x509::SAN_DECODINGS;
    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};

    fn ca(name: &str) -> CertificateParams {
        let mut params = CertificateParams::new(["a.example".to_string()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params
    }

    /// Returns a certificate that names `issuer`, but is signed with a random key.
    fn forge(name: &str, issuer: &str) -> Certificate {
        let key = KeyPair::generate().unwrap();
        let forger = Issuer::new(ca(issuer), KeyPair::generate().unwrap());
        Certificate::parse(ca(name).signed_by(&key, &forger).unwrap().der()).unwrap()
    }

    /// A handshake has room for thousands of SANs, which take milliseconds to decode.
    #[test]
    fn sans_of_a_forged_chain_are_not_decoded() {
        let roots = Roots(vec![forge("root", "root")]);
        let intermediates: Vec<Certificate> = (0..9).map(|_| forge("middle", "root")).collect();

        for issuer in ["root", "middle"] {
            let leaf = forge("leaf", issuer);
            let error = roots.verify(&leaf, &intermediates, Usage::Client, 1 << 30).unwrap_err();
            assert!(matches!(error, ChainError::UnknownIssuer), "{error}");
            assert!(leaf.to_string().contains("leaf"));
        }
        assert_eq!(SAN_DECODINGS.get(), 0);
    }
}
