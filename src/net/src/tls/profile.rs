//! The rules for certificates that Go enforces and AWS-LC leaves to its caller: extended key
//! usages, the root's path length, the strength of keys and signatures, and the syntax of names.

use crate::tls::certificate::{Certificate, Usage, decode_string};
use crate::tls::der::{is_der, is_equal_except_for_nulls};
use crate::tls::error::ChainError;
use crate::tls::provider;
use crate::tls::x509::{GeneralName, read_der_value};
use aws_lc_sys as ffi;
use std::net::IpAddr;
use std::ops::RangeInclusive;

/// The supported RSA key sizes. The upper limit, which Go has too, bounds the cost of a handshake.
const RSA_BITS: RangeInclusive<i32> = 2048..=8192;
/// The extensions that limit what a certificate may do.
const RESTRICTING_EXTENSIONS: [i32; 4] = [
    ffi::NID_basic_constraints,
    ffi::NID_ext_key_usage,
    ffi::NID_key_usage,
    ffi::NID_name_constraints,
];
const EMPTY_SEQUENCE: &[u8] = &[0x30, 0];

/// Checks a chain that AWS-LC has verified. It begins with the leaf and ends with the trusted CA.
pub(super) fn check_chain(chain: &[Certificate], usage: Usage) -> Result<(), ChainError> {
    for (depth, certificate) in chain.iter().enumerate() {
        check_syntax(certificate)?;
        check_key(certificate)?;
        check_usage(certificate, usage)?;
        check_name_constraints(certificate, &chain[0])?;

        // AWS-LC ignores the path length of a self-issued certificate, such as a root.
        let intermediates_below = depth.saturating_sub(1);
        if certificate.0.path_length().is_some_and(|limit| intermediates_below > limit) {
            return Err(ChainError::PathTooLong(certificate.to_string()));
        }
    }

    // The trusted CA's own signature is irrelevant, so it may use SHA-1.
    let (_, signed) = chain.split_last().expect("chain should contain the leaf");
    signed.iter().try_for_each(check_signature_algorithm)
}

/// Checks the extended key usage. AWS-LC's own check rejects certificates that etcd accepts, such
/// as those with `anyExtendedKeyUsage` or without the `digitalSignature` key usage.
fn check_usage(certificate: &Certificate, usage: Usage) -> Result<(), ChainError> {
    let wanted = match usage {
        Usage::Client => ffi::XKU_SSL_CLIENT,
        Usage::Server => ffi::XKU_SSL_SERVER,
    };
    let is_listed = certificate.0.extended_key_usage() & (wanted | ffi::XKU_ANYEKU) as u32 != 0;

    // Go treats an empty list like a missing extension.
    if is_listed || certificate.0.extension(ffi::NID_ext_key_usage) == Some(EMPTY_SEQUENCE) {
        return Ok(());
    }
    Err(match usage {
        Usage::Client => ChainError::NoClientAuth(certificate.to_string()),
        Usage::Server => ChainError::NoServerAuth(certificate.to_string()),
    })
}

/// Rejects a leaf whose identity escapes the constraints of `ca` under RFC 5280, which AWS-LC
/// follows, but not under Go's stricter reading.
fn check_name_constraints(ca: &Certificate, leaf: &Certificate) -> Result<(), ChainError> {
    let constraints = ca.0.name_constraints();

    // A constraint on directory names matches only a prefix of the subject, so it would not confine
    // the common name that identifies a user.
    let mut patterns = constraints.permitted.iter().chain(&constraints.excluded);
    if constraints.is_critical && patterns.any(|pattern| matches!(pattern, GeneralName::Other)) {
        return Err(ChainError::UnsupportedConstraint(ca.to_string()));
    }

    // In Go, an excluded URI host also covers its subdomains.
    for pattern in &constraints.excluded {
        if let GeneralName::Uri(domain) = pattern
            && leaf.name().uris.iter().any(|uri| is_within(uri_host(uri.as_bytes()), domain))
        {
            return Err(ChainError::NameNotPermitted(leaf.to_string()));
        }
    }
    Ok(())
}

/// Whether `host`, which may have a port, is `domain` or a subdomain. An empty domain covers all.
fn is_within(host: &[u8], domain: &[u8]) -> bool {
    let host = host.split(|byte| *byte == b':').next().unwrap_or_default();
    let dotted = |name: &[u8]| [b".", &name.to_ascii_lowercase()[..]].concat();
    domain.is_empty() || dotted(host).ends_with(&dotted(domain))
}

/// Allows only the key types that the TLS provider supports.
fn check_key(certificate: &Certificate) -> Result<(), ChainError> {
    if let Some(key) = certificate.0.public_key()
        && key.rsa_bits.is_none_or(|bits| RSA_BITS.contains(&bits))
        && provider::algorithms().all.iter().any(|one| provider::fits_key(*one, &key))
    {
        return Ok(());
    }
    Err(ChainError::UnsupportedKey(certificate.to_string()))
}

/// Allows only the signature algorithms that the TLS provider supports. AWS-LC also accepts SHA-1.
fn check_signature_algorithm(certificate: &Certificate) -> Result<(), ChainError> {
    // A hash function's NULL parameter is optional (RFC 4055, 2.1), and GnuTLS omits it in RSA-PSS.
    let encoded = certificate.0.signature_algorithm();
    let mut supported = provider::algorithms().all.iter().map(|one| one.signature_alg_id());
    if let Some((_, used, _)) = read_der_value(&encoded)
        && supported.any(|one| is_equal_except_for_nulls(used, &one))
    {
        return Ok(());
    }
    Err(ChainError::UnsupportedSignature(certificate.to_string()))
}

/// Rejects malformed fields that AWS-LC accepts. Another parser, such as the CA's, could read a
/// different identity from them, and a malformed exclusion would exclude nothing.
pub(super) fn check_syntax(certificate: &Certificate) -> Result<(), ChainError> {
    let x509 = &certificate.0;

    let constraints = x509.name_constraints();
    let mut restrictions = RESTRICTING_EXTENSIONS.iter().filter_map(|nid| x509.extension(*nid));
    if x509.has_invalid_extension()
        || !restrictions.all(is_der)
        || !x509.alternative_names().is_some_and(|names| names.iter().all(is_valid_name))
        || !constraints.permitted.iter().chain(&constraints.excluded).all(is_valid_constraint)
    {
        return Err(ChainError::InvalidExtension(certificate.to_string()));
    }

    let mut attributes = x509.subject().attributes().into_iter().chain(x509.issuer().attributes());
    if x509.has_negative_serial() || attributes.any(|one| decode_string(&one).is_none()) {
        return Err(ChainError::Malformed(certificate.to_string()));
    }
    Ok(())
}

fn is_valid_name(name: &GeneralName) -> bool {
    match name {
        GeneralName::Dns(name) | GeneralName::Email(name) => name.is_ascii(),
        GeneralName::Uri(uri) => {
            let is_printable = uri.iter().all(|byte| (b' '..=b'~').contains(byte));
            is_printable && is_domain_or_empty(uri_host(uri))
        }
        GeneralName::Ip(address) => [4, 16].contains(&address.len()),
        GeneralName::Other => true,
    }
}

fn is_valid_constraint(pattern: &GeneralName) -> bool {
    match pattern {
        GeneralName::Dns(domain) => is_domain_pattern(domain),
        GeneralName::Email(address) => !address.starts_with(b"@") && is_domain_pattern(address),
        GeneralName::Uri(domain) => {
            is_domain_pattern(domain) && String::from_utf8_lossy(domain).parse::<IpAddr>().is_err()
        }
        GeneralName::Ip(address_and_mask) => [8, 32].contains(&address_and_mask.len()),
        GeneralName::Other => true,
    }
}

/// Whether `pattern` is empty, or a domain with an optional leading dot.
fn is_domain_pattern(pattern: &[u8]) -> bool {
    pattern != b"." && is_domain_or_empty(pattern.strip_prefix(b".").unwrap_or(pattern))
}

/// Returns the host and port of a URI. Empty if it has none, like `urn:example:a`.
fn uri_host(uri: &[u8]) -> &[u8] {
    let after_scheme = uri.splitn(2, |byte| *byte == b':').nth(1).unwrap_or_default();
    let rest = after_scheme.strip_prefix(b"//").unwrap_or_default();
    let authority = rest.split(|byte| b"/?#".contains(byte)).next().unwrap_or_default();
    authority.rsplit(|byte| *byte == b'@').next().unwrap_or_default()
}

/// Whether `name` is empty, or consists of nonempty labels of visible ASCII characters.
fn is_domain_or_empty(name: &[u8]) -> bool {
    let is_label = |label: &[u8]| !label.is_empty() && label.iter().all(u8::is_ascii_graphic);
    name.is_empty() || name.split(|byte| *byte == b'.').all(is_label)
}
