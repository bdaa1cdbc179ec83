//! Name constraints, with which a CA restricts the SANs of the certificates below it (RFC 5280,
//! section 4.2.1.10), interpreted as in Go (`crypto/x509/constraints.go`).

use crate::tls::certificate::Certificate;
use crate::tls::error::ChainError;
use hyper::Uri;
use std::mem::discriminant;
use std::net::IpAddr;
use x509_parser::extensions::{GeneralName, GeneralSubtree, NameConstraints};

/// Whether a name has one of the four supported types.
pub(crate) fn is_known_kind(name: &GeneralName<'_>) -> bool {
    use GeneralName::{DNSName, IPAddress, RFC822Name, URI};
    matches!(name, DNSName(_) | IPAddress(_) | RFC822Name(_) | URI(_))
}

/// Whether all constraints have supported types.
pub(crate) fn are_known(constraints: &NameConstraints<'_>) -> bool {
    bases(&constraints.permitted_subtrees).all(is_known_kind)
        && bases(&constraints.excluded_subtrees).all(is_known_kind)
}

/// Whether all constraints are well formed. A malformed exclusion would silently exclude nothing.
pub(crate) fn are_valid(constraints: &NameConstraints<'_>) -> bool {
    bases(&constraints.permitted_subtrees).all(is_valid_base)
        && bases(&constraints.excluded_subtrees).all(is_valid_base)
}

/// Whether the pattern of one name constraint (its "base" in RFC 5280) is well formed.
fn is_valid_base(base: &GeneralName<'_>) -> bool {
    match base {
        GeneralName::RFC822Name(base) if base.contains('@') => mailbox(base).is_some(),
        GeneralName::DNSName(base) | GeneralName::RFC822Name(base) => is_domain_base(base),
        GeneralName::URI(base) => is_domain_base(base) && base.parse::<IpAddr>().is_err(),
        GeneralName::IPAddress(base) => {
            // An IPv4 or IPv6 address, then a mask whose ones all come before its zeros.
            let mask = &base[base.len() / 2..];
            let is_zero_by_bit =
                mask.iter().flat_map(|byte| (0..8).map(move |i| byte & (0x80 >> i) == 0));
            [8, 32].contains(&base.len()) && is_zero_by_bit.is_sorted()
        }
        GeneralName::Invalid(..) => false,
        _ => true,
    }
}

/// Whether a constraint's pattern is empty, or a domain with an optional leading dot.
fn is_domain_base(base: &str) -> bool {
    base.is_empty() || is_domain(base.strip_prefix('.').unwrap_or(base))
}

/// Whether the host of a URI, if it has one, is well formed.
pub(crate) fn has_valid_host(uri: &str) -> bool {
    let rest = uri.split_once(':').and_then(|(_, rest)| rest.strip_prefix("//"));
    let authority = rest.and_then(|rest| rest.split(['/', '?', '#']).next());
    let host = authority.and_then(|authority| authority.rsplit('@').next());
    host.is_none_or(|host| host.is_empty() || is_domain(host))
}

/// Checks a certificate's names against the constraints of a CA above it in the chain.
pub(crate) fn check(certificate: &Certificate<'_>, ca: &Certificate<'_>) -> Result<(), ChainError> {
    let constraints = match ca.fields().name_constraints() {
        Ok(Some(extension)) => extension.value,
        Ok(None) => return Ok(()),
        Err(error) => return Err(ChainError::UnreadableConstraints { ca: ca.to_string(), error }),
    };

    match certificate.alternative_names().find(|name| !allows(constraints, name)) {
        None => Ok(()),
        Some(name) => Err(ChainError::NameNotPermitted {
            ca: ca.to_string(),
            name: name.to_string(),
            certificate: certificate.to_string(),
        }),
    }
}

/// Returns the patterns ("bases" in RFC 5280) in a constraint list, such as `example.org`.
fn bases<'a>(
    subtrees: &'a Option<Vec<GeneralSubtree<'a>>>,
) -> impl Iterator<Item = &'a GeneralName<'a>> {
    subtrees.iter().flatten().map(|subtree| &subtree.base)
}

/// Whether `name` is permitted and not excluded. Unsupported name types always pass.
fn allows(constraints: &NameConstraints<'_>, name: &GeneralName<'_>) -> bool {
    // Reject malformed names, which cannot be compared with the constraints.
    let is_readable = match name {
        GeneralName::DNSName(name) => is_domain(name),
        GeneralName::RFC822Name(address) => mailbox(address).is_some(),
        GeneralName::URI(uri) => domain_of(uri).is_some(),
        GeneralName::IPAddress(_) => true,
        _ => return true,
    };

    // If no permitted pattern is of the name's kind (DNS, IP and so on), the name is permitted.
    let mut permitted = bases(&constraints.permitted_subtrees)
        .filter(|base| discriminant(*base) == discriminant(name))
        .peekable();
    let is_permitted = permitted.peek().is_none() || permitted.any(|base| covers(base, name));

    let is_excluded = bases(&constraints.excluded_subtrees)
        .any(|base| covers(base, name) || meets_wildcard(base, name) || covers_mapped(base, name));
    is_readable && is_permitted && !is_excluded
}

/// Whether the constraint `base` matches `name`.
fn covers(base: &GeneralName<'_>, name: &GeneralName<'_>) -> bool {
    match (base, name) {
        (GeneralName::DNSName(base), GeneralName::DNSName(name)) => is_below(name, base),
        (GeneralName::URI(base), GeneralName::URI(uri)) => {
            domain_of(uri).is_some_and(|domain| is_below(&domain, base))
        }
        (GeneralName::RFC822Name(base), GeneralName::RFC822Name(address)) => {
            let (local, domain) = mailbox(address).unwrap_or_default();
            match mailbox(base) {
                Some((base_local, base_domain)) => {
                    base_local == local && base_domain.eq_ignore_ascii_case(domain)
                }
                None => is_below(domain, base),
            }
        }
        (GeneralName::IPAddress(base), GeneralName::IPAddress(address)) => {
            let (network, mask) = base.split_at(base.len() / 2);
            let mut bytes = address.iter().zip(network).zip(mask);
            address.len() == network.len()
                && bytes.all(|((address, network), mask)| address & mask == network & mask)
        }
        _ => false,
    }
}

/// Whether `name` is an IPv4-mapped address, such as `::ffff:10.0.0.1`, whose IPv4 part matches
/// `base`. Host verification treats both forms as equal, so an exclusion must apply to both.
fn covers_mapped(base: &GeneralName<'_>, name: &GeneralName<'_>) -> bool {
    let GeneralName::IPAddress(address) = name else { return false };
    let inner = address.strip_prefix(&[0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0xff, 0xff]);
    inner.is_some_and(|inner| covers(base, &GeneralName::IPAddress(inner)))
}

/// The local part of an email address without quotes and escapes, and its domain (RFC 2821).
fn mailbox(address: &str) -> Option<(String, &str)> {
    let quoted = address.strip_prefix('"');
    let mut rest = quoted.unwrap_or(address).chars();
    let mut local = String::new();
    loop {
        match (rest.next()?, quoted) {
            ('\\', _) => local.push(rest.next()?),
            ('@', None) if local.split('.').any(str::is_empty) => return None,
            ('@', None) => break,
            ('"', Some(_)) => {
                if rest.next()? != '@' {
                    return None;
                }
                break;
            }
            (other, None) if " \"(),:;<>[]".contains(other) => return None,
            (other, _) if other.is_control() => return None,
            (other, _) => local.push(other),
        }
    }
    let domain = rest.as_str();
    if !is_domain(domain) || domain.contains('@') {
        return None;
    }
    Some((local, domain))
}

/// Whether `name` is a wildcard, such as `*.example.org`, that matches the host `base`.
fn meets_wildcard(base: &GeneralName<'_>, name: &GeneralName<'_>) -> bool {
    let (GeneralName::DNSName(base), GeneralName::DNSName(name)) = (base, name) else {
        return false;
    };
    let parents = name.strip_prefix("*.").zip(base.split_once('.'));
    parents.is_some_and(|(parent, (_, of_base))| parent.eq_ignore_ascii_case(of_base))
}

/// Whether `name` is `base` or a subdomain of it. A base with a leading dot matches only
/// subdomains.
fn is_below(name: &str, base: &str) -> bool {
    if base.is_empty() {
        return true;
    }
    let name = name.to_ascii_lowercase();
    let Some(prefix) = name.strip_suffix(&base.to_ascii_lowercase()) else { return false };

    // The match must start at a label boundary: `badexample.org` is not below `example.org`.
    prefix.is_empty() || prefix.ends_with('.') || base.starts_with('.')
}

fn is_domain(name: &str) -> bool {
    name.split('.')
        .all(|label| !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_graphic()))
}

/// The host name in a URI. `None` if it has no host, or if the host is an IP address.
fn domain_of(uri: &str) -> Option<String> {
    let uri: Uri = uri.parse().ok()?;
    let host = uri.host()?;
    let is_address = host.starts_with('[') || host.parse::<IpAddr>().is_ok();
    if uri.scheme().is_none() || is_address || !is_domain(host) {
        return None;
    }
    Some(host.to_string())
}
