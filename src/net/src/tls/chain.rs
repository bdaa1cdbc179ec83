//! Finds a chain from a certificate to a trusted CA, by the rules of Go (`crypto/x509/verify.go`),
//! which are etcd's.
//!
//! The verifier of rustls has other rules. It trusts the key of a root whatever its certificate
//! says: expired, for servers only, or no CA at all. And it refuses what etcd's clients have, such
//! as version 1, or a client's certificate that is a CA. Parsing and cryptography are still left
//! to libraries. `tests/tls/chains.rs` compares the verdicts with etcd's.

use crate::tls::certificate::{Certificate, Usage, der_contents};
use crate::tls::{name_constraints, signature};
use std::collections::BTreeSet;
use tokio_rustls::rustls::pki_types::CertificateDer;
use x509_parser::extensions::{GeneralName, ParsedExtension, X509Extension};
use x509_parser::x509::X509Version;

/// The most issuers that are tried for one handshake, as in Go. An untrusted peer chooses the
/// chain.
const ATTEMPTS_MAX: usize = 100;

/// The identifier of `anyPolicy`, 2.5.29.32.0.
const ANY_POLICY: &[u8] = &[85, 29, 32, 0];

/// Why there is no chain.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// No trusted CA has signed it.
    UnknownIssuer,
    /// A text that names the certificate that is at fault.
    Invalid(String),
}

/// The certificates of the trusted CAs, each with its subject.
#[derive(Debug)]
pub(crate) struct Roots(Vec<(Vec<u8>, CertificateDer<'static>)>);

impl Roots {
    /// # Errors
    /// When one of them is no certificate.
    pub(crate) fn new(certificates: Vec<CertificateDer<'static>>) -> Result<Roots, String> {
        let with_subject = |der: CertificateDer<'static>| {
            let subject = Certificate::parse(&der)?.fields().subject().as_raw().to_vec();
            Ok((subject, der))
        };
        certificates.into_iter().map(with_subject).collect::<Result<_, _>>().map(Roots)
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = Certificate<'_>> {
        self.0.iter().filter_map(|(_, der)| Certificate::parse(der).ok())
    }

    /// Whether these roots accept the clients of one of the `others`: it is among them, or below
    /// one of them. `None` if that depends on an issuer that neither has, and a client may send.
    pub(crate) fn cover(&self, others: &Roots, now: u64) -> Option<bool> {
        let others: Vec<Certificate<'_>> = others.all().collect();
        let has_issuer = |one: &Certificate<'_>| {
            others.iter().any(|issuer| one.names_as_issuer(issuer))
                || self.all().any(|issuer| one.names_as_issuer(&issuer))
        };
        let covers = others.iter().any(|other| {
            self.all().any(|own| own.key() == other.key())
                || self.verify(other, &others, Usage::Client, now).is_ok()
        });
        (covers || others.iter().all(has_issuer)).then_some(covers)
    }

    /// Verifies a certificate, with the others that its owner has sent. `now` is in seconds since
    /// 1970.
    pub(crate) fn verify(
        &self,
        leaf: &Certificate<'_>,
        intermediates: &[Certificate<'_>],
        usage: Usage,
        now: u64,
    ) -> Result<(), Refusal> {
        check(leaf, usage, now)
            .and_then(|()| signature::check_key(leaf))
            .map_err(Refusal::Invalid)?;
        // Some use one certificate for everything: it is in the trusted file itself.
        if self.0.iter().any(|(_, der)| der.as_ref() == leaf.fields().as_raw()) {
            return Ok(());
        }
        let issuers = [leaf].into_iter().chain(intermediates);
        let issuers: BTreeSet<&[u8]> = issuers.map(|one| one.fields().issuer().as_raw()).collect();
        let named = self.0.iter().filter(|(subject, _)| issuers.contains(&subject[..]));
        let roots: Vec<_> = named.filter_map(|(_, der)| Certificate::parse(der).ok()).collect();
        let mut search =
            Search { roots: &roots, intermediates, usage, now, attempts: 0, first_fault: None };
        match search.reaches_root(&[leaf]) {
            true => Ok(()),
            false => Err(search.first_fault.map_or(Refusal::UnknownIssuer, Refusal::Invalid)),
        }
    }
}

/// A depth-first search. Several certificates may have one subject, and one valid chain is enough.
struct Search<'a> {
    roots: &'a [Certificate<'a>],
    intermediates: &'a [Certificate<'a>],
    usage: Usage,
    now: u64,
    attempts: usize,
    first_fault: Option<String>,
}

impl<'a> Search<'a> {
    /// `chain` begins with the leaf, and each certificate in it names the next as its issuer.
    fn reaches_root(&mut self, chain: &[&'a Certificate<'a>]) -> bool {
        let child = chain.last().expect("there is a leaf");
        let roots = self.roots.iter().map(|one| (one, true));
        for (issuer, is_root) in roots.chain(self.intermediates.iter().map(|one| (one, false))) {
            let subject = issuer.fields().subject().as_raw();
            let is_same = |one: &&Certificate<'_>| {
                (one.fields().subject().as_raw(), one.key()) == (subject, issuer.key())
                    && one.alternative_names().eq(issuer.alternative_names())
            };
            if subject != child.fields().issuer().as_raw() || chain.iter().any(is_same) {
                continue;
            }
            self.attempts += 1;
            if self.attempts > ATTEMPTS_MAX {
                return false;
            }
            let longer = [chain, &[issuer]].concat();
            if !is_root {
                if self.reaches_root(&longer) {
                    return true;
                }
                continue;
            }
            match self.verify(&longer) {
                Ok(()) => return true,
                Err(Refusal::UnknownIssuer) => {}
                Err(Refusal::Invalid(fault)) => drop(self.first_fault.get_or_insert(fault)),
            }
        }
        false
    }

    /// Verifies a chain from its root down. So no work is spent on the keys or the constraints of a
    /// certificate that an untrusted peer has made.
    fn verify(&self, chain: &[&Certificate<'_>]) -> Result<(), Refusal> {
        for pair in chain.windows(2).rev() {
            if !signature::is_signed_by(pair[0], pair[1]).map_err(Refusal::Invalid)? {
                return Err(Refusal::UnknownIssuer);
            }
        }
        let check = |at: usize| self.check_issuer(chain[at], at == chain.len() - 1, &chain[..at]);
        (1..chain.len()).rev().try_for_each(check).map_err(Refusal::Invalid)
    }

    /// Checks that a certificate may stand above these.
    fn check_issuer(
        &self,
        issuer: &Certificate<'_>,
        is_root: bool,
        below: &[&Certificate<'_>],
    ) -> Result<(), String> {
        check(issuer, self.usage, self.now)?;
        let fields = issuer.fields();
        let constraints = fields.basic_constraints().ok().flatten().map(|found| found.value);
        // Before version 3 a certificate can't say that it is a CA; the trusted file says it.
        let is_old_root = is_root && fields.version() != X509Version::V3;
        if !is_old_root && !constraints.is_some_and(|constraints| constraints.ca) {
            return Err(format!("{issuer} is no CA: it lacks basicConstraints=CA:TRUE"));
        }
        let usage = fields.key_usage().ok().flatten().map(|found| found.value);
        if usage.is_some_and(|usage| usage.flags != 0 && !usage.key_cert_sign()) {
            return Err(format!("{issuer} may not sign certificates: it lacks keyCertSign"));
        }
        let depth_max = constraints.and_then(|constraints| constraints.path_len_constraint);
        if let Some(most) = depth_max.filter(|most| below.len() - 1 > *most as usize) {
            return Err(format!("{issuer} allows only {most} intermediate CAs below it (pathlen)"));
        }
        let mappings = fields.policy_mappings().ok().flatten().filter(|_| !is_root);
        let mut mapped = mappings.iter().flat_map(|found| &found.value.mappings);
        if mapped.any(|one| {
            [&one.issuer_domain_policy, &one.subject_domain_policy]
                .iter()
                .any(|policy| policy.as_bytes() == ANY_POLICY)
        }) {
            return Err(format!("{issuer} maps anyPolicy: issue it again without that"));
        }
        // Go evaluates the tree of policies. Without this constraint it accepts any.
        let child = below.last().expect("there is a leaf");
        let policies = child.fields().policy_constraints().ok().flatten();
        if policies.is_some_and(|found| found.value.require_explicit_policy.is_some()) {
            return Err(format!(
                "{child} requires certificate policies, which are not checked here: issue it \
                 again without requireExplicitPolicy, or put it into the trusted file"
            ));
        }
        below.iter().try_for_each(|one| name_constraints::check(one, issuer))
    }
}

/// What every certificate of a chain must meet, the root too.
fn check(certificate: &Certificate<'_>, usage: Usage, now: u64) -> Result<(), String> {
    let fields = certificate.fields();
    let is_valid = fields.signature_algorithm == fields.tbs_certificate.signature
        && fields.raw_serial().first().is_some_and(|first| *first < 0x80)
        && certificate.has_readable_names()
        && fields.extensions_map().is_ok()
        && fields.version().0 <= X509Version::V3.0
        && (fields.version() == X509Version::V3 || fields.extensions().is_empty());
    if !is_valid {
        return Err(format!("{certificate} is malformed: issue it again"));
    }
    if let Some(unknown) = fields.extensions().iter().find(|one| !is_understood(one)) {
        return Err(format!(
            "{certificate} has the extension {}, which is malformed, or critical and not known: \
             issue it again without it",
            unknown.oid
        ));
    }
    if !certificate.is_current(now) {
        let validity = fields.validity();
        return Err(format!(
            "{certificate} has expired or is not yet valid: it is valid from {} until {}",
            validity.not_before, validity.not_after
        ));
    }
    match (certificate.allows(usage), usage) {
        (true, _) => Ok(()),
        (false, Usage::Client) => Err(format!("{certificate} lacks the usage clientAuth")),
        (false, Usage::Server) => Err(format!("{certificate} lacks the usage serverAuth")),
    }
}

/// Whether an extension is obeyed, or may be ignored. One that limits a certificate is never
/// ignored because it can't be read.
fn is_understood(extension: &X509Extension<'_>) -> bool {
    use GeneralName::{DNSName, IPAddress, Invalid, RFC822Name, URI};
    match extension.parsed_extension() {
        ParsedExtension::SubjectAlternativeName(names) => {
            let is_valid = |name: &GeneralName<'_>| match name {
                DNSName(text) | RFC822Name(text) => text.is_ascii(),
                URI(text) => text.is_ascii() && name_constraints::has_valid_host(text),
                IPAddress(bytes) => [4, 16].contains(&bytes.len()),
                other => !matches!(other, Invalid(..)),
            };
            let is_known =
                |name| matches!(name, &DNSName(_) | &IPAddress(_) | &RFC822Name(_) | &URI(_));
            let names = &names.general_names;
            names.iter().all(is_valid) && (!extension.critical || names.iter().any(is_known))
        }
        ParsedExtension::NameConstraints(found) => {
            // The parser skips a list that it can't read.
            let lists = [&found.permitted_subtrees, &found.excluded_subtrees];
            let read = lists.iter().filter(|list| list.is_some()).count();
            let is_whole = read > 0 && der_contents(extension.value, read).is_none();
            is_whole
                && name_constraints::are_valid(found)
                && (!extension.critical || name_constraints::are_known(found))
        }
        // DER has one way to write TRUE; the parser accepts others.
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
            // Key usage, alternative names, and basic, name, policy and usage constraints.
            let limits = matches!(extension.oid.as_bytes(), [85, 29, 15 | 17 | 19 | 30 | 36 | 37]);
            !extension.critical && !limits
        }
    }
}
