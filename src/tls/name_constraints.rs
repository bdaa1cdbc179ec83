//! The limits that a CA puts on the alternative names of the certificates below it (RFC 5280,
//! section 4.2.1.10), read as Go reads them (`crypto/x509/constraints.go`).

use crate::tls::certificate::Certificate;
use hyper::Uri;
use std::mem::discriminant;
use std::net::IpAddr;
use x509_parser::extensions::{GeneralName, GeneralSubtree, NameConstraints};

/// Whether all constraints are of the four kinds that are checked.
pub fn are_known(constraints: &NameConstraints<'_>) -> bool {
    use GeneralName::{DNSName, IPAddress, RFC822Name, URI};
    let mut all =
        bases(&constraints.permitted_subtrees).chain(bases(&constraints.excluded_subtrees));
    all.all(|base| matches!(base, DNSName(_) | IPAddress(_) | RFC822Name(_) | URI(_)))
}

/// Checks the names of a certificate against the constraints of a CA above it.
///
/// # Errors
/// A text that names both.
pub fn check(certificate: &Certificate<'_>, ca: &Certificate<'_>) -> Result<(), String> {
    let constraints = ca.fields().name_constraints().map_err(|error| format!("{ca}: {error}"))?;
    let Some(constraints) = constraints.map(|found| found.value) else { return Ok(()) };
    match certificate.alternative_names().find(|name| !allows(constraints, name)) {
        None => Ok(()),
        Some(name) => Err(format!("{ca} may not sign for the name {name} of {certificate}")),
    }
}

fn bases<'a>(
    subtrees: &'a Option<Vec<GeneralSubtree<'a>>>,
) -> impl Iterator<Item = &'a GeneralName<'a>> {
    subtrees.iter().flatten().map(|subtree| &subtree.base)
}

fn allows(constraints: &NameConstraints<'_>, name: &GeneralName<'_>) -> bool {
    // A name that can't be read could be anything.
    let is_readable = match name {
        GeneralName::DNSName(name) => is_domain(name),
        GeneralName::RFC822Name(address) => {
            address.rsplit_once('@').is_some_and(|at| is_domain(at.1))
        }
        GeneralName::URI(uri) => domain_of(uri).is_some(),
        GeneralName::IPAddress(_) => true,
        _ => return true,
    };
    let is_of_kind = |base: &&GeneralName<'_>| discriminant(*base) == discriminant(name);
    let mut permitted = bases(&constraints.permitted_subtrees).filter(is_of_kind).peekable();
    let is_permitted = permitted.peek().is_none() || permitted.any(|base| covers(base, name));
    let excludes = |base| covers(base, name) || meets_wildcard(base, name);
    is_readable && is_permitted && !bases(&constraints.excluded_subtrees).any(excludes)
}

fn covers(base: &GeneralName<'_>, name: &GeneralName<'_>) -> bool {
    match (base, name) {
        (GeneralName::DNSName(base), GeneralName::DNSName(name)) => is_below(name, base),
        (GeneralName::URI(base), GeneralName::URI(uri)) => {
            domain_of(uri).is_some_and(|domain| is_below(&domain, base))
        }
        (GeneralName::RFC822Name(base), GeneralName::RFC822Name(address)) => {
            let (local, domain) = address.rsplit_once('@').unwrap_or_default();
            match base.rsplit_once('@') {
                Some(exact) => exact.0 == local && exact.1.eq_ignore_ascii_case(domain),
                None => is_below(domain, base),
            }
        }
        (GeneralName::IPAddress(base), GeneralName::IPAddress(address)) => {
            // The other checks take such an address for the one of IPv4 in it.
            let mapped = [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0xff, 0xff];
            let address = address.strip_prefix(&mapped).unwrap_or(address);
            let (network, mask) = base.split_at(base.len() / 2);
            let mut bytes = address.iter().zip(network).zip(mask);
            address.len() == network.len() && bytes.all(|((a, b), mask)| a & mask == b & mask)
        }
        _ => false,
    }
}

/// Whether a name such as `*.example.org` stands for the name `base` too.
fn meets_wildcard(base: &GeneralName<'_>, name: &GeneralName<'_>) -> bool {
    let (GeneralName::DNSName(base), GeneralName::DNSName(name)) = (base, name) else {
        return false;
    };
    let parents = name.strip_prefix("*.").zip(base.split_once('.'));
    parents.is_some_and(|(parent, (_, of_base))| parent.eq_ignore_ascii_case(of_base))
}

/// Whether a name is `base` or below it. A base that begins with a dot does not cover itself.
fn is_below(name: &str, base: &str) -> bool {
    let (name, base) = (name.to_ascii_lowercase(), base.to_ascii_lowercase());
    let is_whole = |rest: &str| rest.is_empty() || rest.ends_with('.') || base.starts_with('.');
    base.is_empty() || name.strip_suffix(&base).is_some_and(is_whole)
}

fn is_domain(name: &str) -> bool {
    let is_label = |label: &str| !label.is_empty() && label.bytes().all(|b| b.is_ascii_graphic());
    name.split('.').all(is_label)
}

/// The host of a URI, unless it has none or an address.
fn domain_of(uri: &str) -> Option<String> {
    let uri: Uri = uri.parse().ok().filter(|uri: &Uri| uri.scheme().is_some())?;
    let is_name = |host: &&str| !host.starts_with('[') && host.parse::<IpAddr>().is_err();
    uri.host().filter(is_name).filter(|host| is_domain(host)).map(str::to_string)
}
