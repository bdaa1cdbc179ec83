//! Builds and verifies a certificate chain to a trusted CA, following the same rules as Go
//! (`crypto/x509/verify.go`) and therefore etcd.
//!
//! rustls's verifier behaves differently. It trusts a root's key even if the root certificate is
//! expired, restricted to servers, or not a CA. It also rejects certificates that etcd's clients
//! use, such as X.509 v1 certificates and client certificates marked as a CA. Parsing and
//! cryptography are still delegated to libraries. `tests/tls/chains.rs` compares the results with
//! etcd's.

use crate::tls::certificate::{Certificate, Usage, der_contents, oid_text};
use crate::tls::error::{ChainError, ContentError};
use crate::tls::{name_constraints, signature};
use std::collections::BTreeSet;
use tokio_rustls::rustls::pki_types::CertificateDer;
use x509_parser::extensions::{GeneralName, ParsedExtension, X509Extension};
use x509_parser::x509::X509Version;

/// The maximum number of issuers to try per handshake, as in Go. This bounds the work that an
/// untrusted peer can cause with a crafted chain. Unlike in Go, a duplicate of a certificate in the
/// chain also counts, because detecting it requires comparing their contents.
const ATTEMPTS_MAX: usize = 100;
/// The maximum number of chains to verify per handshake, beyond one for each referenced trusted CA.
/// A signature check can take milliseconds, and anyone can fabricate intermediates.
const CHAINS_MAX: usize = 8;

/// The identifier of `anyPolicy`, 2.5.29.32.0.
const ANY_POLICY: &[u8] = &[85, 29, 32, 0];

/// Why a certificate has no valid chain to a trusted CA.
#[derive(Debug)]
pub(crate) enum Refusal {
    /// The certificate is not signed by a trusted CA.
    UnknownIssuer,
    /// A certificate in the chain is invalid.
    Invalid(ChainError),
}

/// The trusted CA certificates.
#[derive(Debug)]
pub(crate) struct Roots(Vec<Root>);

#[derive(Debug)]
struct Root {
    /// The subject name in DER. It is kept so that a handshake need not parse every root.
    subject: Vec<u8>,
    der: CertificateDer<'static>,
}

impl Roots {
    /// # Errors
    /// Fails if any certificate cannot be parsed.
    pub(crate) fn new(certificates: Vec<CertificateDer<'static>>) -> Result<Roots, ContentError> {
        let mut roots = Vec::new();
        for der in certificates {
            let subject = Certificate::parse(&der)?.fields().subject().as_raw().to_vec();
            roots.push(Root { subject, der });
        }
        Ok(Roots(roots))
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = Certificate<'_>> {
        self.0.iter().filter_map(|root| Certificate::parse(&root.der).ok())
    }

    /// Whether these roots would accept a client certificate issued by one of `others`, which is
    /// the case if that CA is one of these roots or chains to one.
    ///
    /// Returns `None` if the issuer of one of `others` is in neither set, because a client could
    /// complete the chain by sending that certificate in its handshake.
    pub(crate) fn cover(&self, others: &Roots, now: u64) -> Option<bool> {
        let others: Vec<Certificate<'_>> = others.all().collect();
        for other in &others {
            let is_root = self.all().any(|root| root.key() == other.key());
            if is_root || self.verify(other, &others, Usage::Client, now).is_ok() {
                return Some(true);
            }
        }

        let knows_all_issuers = others.iter().all(|other| {
            others.iter().any(|issuer| other.names_as_issuer(issuer))
                || self.all().any(|issuer| other.names_as_issuer(&issuer))
        });
        if knows_all_issuers { Some(false) } else { None }
    }

    /// Verifies `leaf` using the intermediates sent with it. `now` is a Unix timestamp in seconds.
    pub(crate) fn verify(
        &self,
        leaf: &Certificate<'_>,
        intermediates: &[Certificate<'_>],
        usage: Usage,
        now: u64,
    ) -> Result<(), Refusal> {
        check(leaf, usage, now).map_err(Refusal::Invalid)?;
        signature::check_key(leaf).map_err(Refusal::Invalid)?;

        // Some deployments use one certificate for everything and add it to the trusted CA file.
        if self.0.iter().any(|root| root.der.as_ref() == leaf.fields().as_raw()) {
            return Ok(());
        }

        // Parse only the roots that a presented certificate names as its issuer.
        let sent = [leaf].into_iter().chain(intermediates);
        let issuers: BTreeSet<&[u8]> = sent.map(|sent| sent.fields().issuer().as_raw()).collect();
        let named = self.0.iter().filter(|root| issuers.contains(&root.subject[..]));
        let roots: Vec<_> = named.filter_map(|root| Certificate::parse(&root.der).ok()).collect();

        let mut search = Search {
            roots: &roots,
            intermediates,
            usage,
            now,
            attempts: 0,
            rejected_chains: 0,
            first_error: None,
        };
        if search.reaches_root(&[leaf]) {
            return Ok(());
        }
        Err(search.first_error.map_or(Refusal::UnknownIssuer, Refusal::Invalid))
    }
}

/// A depth-first chain search. Certificates may share a subject, and any valid chain suffices.
struct Search<'a> {
    roots: &'a [Certificate<'a>],
    intermediates: &'a [Certificate<'a>],
    usage: Usage,
    now: u64,
    attempts: usize,
    rejected_chains: usize,
    /// Why the first rejected chain was invalid. It is reported if no chain is valid.
    first_error: Option<ChainError>,
}

impl<'a> Search<'a> {
    /// Whether `chain` can be extended to a valid chain that ends at a root. It begins with the
    /// leaf, and each certificate in it names the next as its issuer.
    fn reaches_root(&mut self, chain: &[&'a Certificate<'a>]) -> bool {
        let child = chain.last().expect("chain should contain the leaf");
        let roots = self.roots.iter().map(|issuer| (issuer, true));
        let intermediates = self.intermediates.iter().map(|issuer| (issuer, false));

        for (issuer, is_root) in roots.chain(intermediates) {
            if !child.names_as_issuer(issuer) {
                continue;
            }

            // A CA may keep its name across key rotations, so the search can revisit certificates
            // already in a valid chain. These must not count as attempts.
            if chain.iter().any(|used| std::ptr::eq(*used, issuer)) {
                continue;
            }

            self.attempts += 1;
            if self.attempts > ATTEMPTS_MAX || self.rejected_chains >= CHAINS_MAX + self.roots.len()
            {
                return false;
            }
            if is_in_chain(issuer, chain) {
                continue;
            }

            let longer = [chain, &[issuer]].concat();
            if is_root {
                match self.verify(&longer) {
                    Ok(()) => return true,
                    Err(Refusal::UnknownIssuer) => {}
                    Err(Refusal::Invalid(error)) => {
                        self.first_error.get_or_insert(error);
                    }
                }
                self.rejected_chains += 1;
            } else if self.reaches_root(&longer) {
                return true;
            }
        }
        false
    }

    /// Verifies a chain from the root down, so that no work is spent on the keys or constraints of
    /// certificates fabricated by an untrusted peer.
    fn verify(&self, chain: &[&Certificate<'_>]) -> Result<(), Refusal> {
        for i in (1..chain.len()).rev() {
            if !signature::is_signed_by(chain[i - 1], chain[i]).map_err(Refusal::Invalid)? {
                return Err(Refusal::UnknownIssuer);
            }

            // Check that the issuer is a valid CA before verifying the next signature, because any
            // client can use its own key to sign a long chain.
            let is_root = i == chain.len() - 1;
            self.check_issuer(chain[i], is_root, &chain[..i]).map_err(Refusal::Invalid)?;
        }

        // Every name is compared with every constraint, so defer this until all certificates are
        // known to come from trusted CAs.
        for i in (1..chain.len()).rev() {
            for certificate in &chain[..i] {
                name_constraints::check(certificate, chain[i]).map_err(Refusal::Invalid)?;
            }
        }
        Ok(())
    }

    /// Checks that `issuer` may act as the CA of the chain `below`, which begins with the leaf.
    fn check_issuer(
        &self,
        issuer: &Certificate<'_>,
        is_root: bool,
        below: &[&Certificate<'_>],
    ) -> Result<(), ChainError> {
        check(issuer, self.usage, self.now)?;

        // Certificates before v3 have no CA flag, so presence in the trusted CA file stands in for
        // it.
        let fields = issuer.fields();
        let constraints = fields.basic_constraints().ok().flatten().map(|found| found.value);
        let is_old_root = is_root && fields.version() != X509Version::V3;
        if !is_old_root && !constraints.is_some_and(|constraints| constraints.ca) {
            return Err(ChainError::NotCa(issuer.to_string()));
        }

        let usage = fields.key_usage().ok().flatten().map(|found| found.value);
        if usage.is_some_and(|usage| usage.flags != 0 && !usage.key_cert_sign()) {
            return Err(ChainError::NoKeyCertSign(issuer.to_string()));
        }

        if let Some(constraints) = constraints
            && let Some(intermediates_max) = constraints.path_len_constraint
            && below.len() - 1 > intermediates_max as usize
        {
            return Err(ChainError::PathTooLong { ca: issuer.to_string(), intermediates_max });
        }

        if !is_root && maps_any_policy(issuer) {
            return Err(ChainError::MapsAnyPolicy(issuer.to_string()));
        }

        // Unlike Go, we do not evaluate certificate policies. They matter only with
        // `requireExplicitPolicy`, so reject certificates that set it.
        let child = below.last().expect("chain should contain the leaf");
        let policies = child.fields().policy_constraints().ok().flatten();
        if policies.is_some_and(|found| found.value.require_explicit_policy.is_some()) {
            return Err(ChainError::RequiresPolicy(child.to_string()));
        }
        Ok(())
    }
}

/// Whether appending `issuer` would make a cycle (Go, `alreadyInChain`).
fn is_in_chain(issuer: &Certificate<'_>, chain: &[&Certificate<'_>]) -> bool {
    chain.iter().any(|certificate| {
        certificate.fields().subject().as_raw() == issuer.fields().subject().as_raw()
            && certificate.key() == issuer.key()
            && certificate.alternative_names().eq(issuer.alternative_names())
    })
}

/// Whether a CA maps a policy from or to `anyPolicy`, which RFC 5280 forbids.
fn maps_any_policy(ca: &Certificate<'_>) -> bool {
    let Ok(Some(extension)) = ca.fields().policy_mappings() else { return false };
    extension.value.mappings.iter().any(|mapping| {
        mapping.issuer_domain_policy.as_bytes() == ANY_POLICY
            || mapping.subject_domain_policy.as_bytes() == ANY_POLICY
    })
}

/// Checks the rules that apply to every certificate of a chain, including the root.
fn check(certificate: &Certificate<'_>, usage: Usage, now: u64) -> Result<(), ChainError> {
    let fields = certificate.fields();
    // The serial number must not be negative.
    let has_valid_serial = fields.raw_serial().first().is_some_and(|sign_byte| *sign_byte < 0x80);
    let is_well_formed = fields.signature_algorithm == fields.tbs_certificate.signature
        && has_valid_serial
        && certificate.has_readable_names()
        && fields.extensions_map().is_ok()
        && fields.version().0 <= X509Version::V3.0
        && (fields.version() == X509Version::V3 || fields.extensions().is_empty());
    if !is_well_formed {
        return Err(ChainError::Malformed(certificate.to_string()));
    }

    if let Some(unknown) = fields.extensions().iter().find(|extension| !is_understood(extension)) {
        let oid = oid_text(&unknown.oid);
        return Err(ChainError::Extension { certificate: certificate.to_string(), oid });
    }

    if let Some(error) = certificate.validity().error_at(now) {
        return Err(ChainError::NotCurrent(error));
    }

    if !certificate.allows(usage) {
        return Err(match usage {
            Usage::Client => ChainError::NoClientAuth(certificate.to_string()),
            Usage::Server => ChainError::NoServerAuth(certificate.to_string()),
        });
    }
    Ok(())
}

fn is_valid_alternative_name(name: &GeneralName<'_>) -> bool {
    match name {
        GeneralName::DNSName(text) | GeneralName::RFC822Name(text) => text.is_ascii(),
        GeneralName::URI(text) => text.is_ascii() && name_constraints::has_valid_host(text),
        GeneralName::IPAddress(bytes) => [4, 16].contains(&bytes.len()),
        GeneralName::Invalid(..) => false,
        _ => true,
    }
}

/// Whether an extension is either enforced here or safe to ignore. Returns false for a malformed
/// extension that would restrict the certificate, even if it is not marked as critical.
fn is_understood(extension: &X509Extension<'_>) -> bool {
    match extension.parsed_extension() {
        ParsedExtension::SubjectAlternativeName(names) => {
            let names = &names.general_names;
            names.iter().all(is_valid_alternative_name)
                && (!extension.critical || names.iter().any(name_constraints::is_known_kind))
        }
        ParsedExtension::NameConstraints(found) => {
            // The parser silently skips a malformed list, so check that the DER has no extra list.
            let lists = [&found.permitted_subtrees, &found.excluded_subtrees];
            let parsed_count = lists.iter().filter(|list| list.is_some()).count();
            let is_complete =
                parsed_count > 0 && der_contents(extension.value, parsed_count).is_none();
            is_complete
                && name_constraints::are_valid(found)
                && (!extension.critical || name_constraints::are_known(found))
        }
        // DER allows only one encoding of TRUE, but the parser accepts others.
        ParsedExtension::BasicConstraints(found) => {
            !found.ca || der_contents(extension.value, 0) == Some(&[0xff])
        }
        ParsedExtension::CertificatePolicies(policies) => {
            let mut seen = BTreeSet::new();
            policies.iter().all(|policy| seen.insert(policy.policy_id.as_bytes()))
        }
        ParsedExtension::KeyUsage(_)
        | ParsedExtension::ExtendedKeyUsage(_)
        | ParsedExtension::PolicyMappings(_)
        | ParsedExtension::PolicyConstraints(_)
        | ParsedExtension::InhibitAnyPolicy(_)
        | ParsedExtension::CRLDistributionPoints(_) => true,
        _ => {
            // The OIDs (2.5.29.x) of key usage, alternative names, basic constraints, name
            // constraints, policy constraints and extended key usage.
            let is_restriction =
                matches!(extension.oid.as_bytes(), [85, 29, 15 | 17 | 19 | 30 | 36 | 37]);
            !extension.critical && !is_restriction
        }
    }
}
