//! The limits that a CA puts on the alternative names of the certificates below it (RFC 5280,
//! section 4.2.1.10), read as Go reads them (`crypto/x509/constraints.go`).

use crate::tls::certificate::Certificate;
use hyper::Uri;
use std::mem::discriminant;
use std::net::IpAddr;
use x509_parser::extensions::{GeneralName, GeneralSubtree, NameConstraints};

/// Whether all constraints are of the four kinds that are checked.
pub(crate) fn are_known(constraints: &NameConstraints<'_>) -> bool {
    use GeneralName::{DNSName, IPAddress, RFC822Name, URI};
    let mut all =
        bases(&constraints.permitted_subtrees).chain(bases(&constraints.excluded_subtrees));
    all.all(|base| matches!(base, DNSName(_) | IPAddress(_) | RFC822Name(_) | URI(_)))
}

/// Whether all constraints are well formed. One that is not would match no name, and so exclude
/// none.
pub(crate) fn are_valid(constraints: &NameConstraints<'_>) -> bool {
    let is_base = |base: &str| base.is_empty() || is_domain(base.strip_prefix('.').unwrap_or(base));
    let mut all =
        bases(&constraints.permitted_subtrees).chain(bases(&constraints.excluded_subtrees));
    all.all(|base| match base {
        GeneralName::RFC822Name(base) if base.contains('@') => mailbox(base).is_some(),
        GeneralName::DNSName(base) | GeneralName::RFC822Name(base) => is_base(base),
        GeneralName::URI(base) => is_base(base) && base.parse::<IpAddr>().is_err(),
        GeneralName::IPAddress(base) => {
            let mask = &base[base.len() / 2..];
            let bits = mask.iter().flat_map(|byte| (0..8).map(move |at| byte << at < 0x80));
            [8, 32].contains(&base.len()) && bits.is_sorted()
        }
        other => !matches!(other, GeneralName::Invalid(..)),
    })
}

/// Whether the host of a URI, if it has one, is well formed.
pub(crate) fn has_valid_host(uri: &str) -> bool {
    let rest = uri.split_once(':').and_then(|(_, rest)| rest.strip_prefix("//"));
    let authority = rest.and_then(|rest| rest.split(['/', '?', '#']).next());
    let host = authority.and_then(|authority| authority.rsplit('@').next());
    host.is_none_or(|host| host.is_empty() || is_domain(host))
}

/// Checks the names of a certificate against the constraints of a CA above it.
///
/// # Errors
/// A text that names both.
pub(crate) fn check(certificate: &Certificate<'_>, ca: &Certificate<'_>) -> Result<(), String> {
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
        GeneralName::RFC822Name(address) => mailbox(address).is_some(),
        GeneralName::URI(uri) => domain_of(uri).is_some(),
        GeneralName::IPAddress(_) => true,
        _ => return true,
    };
    let is_of_kind = |base: &&GeneralName<'_>| discriminant(*base) == discriminant(name);
    let mut permitted = bases(&constraints.permitted_subtrees).filter(is_of_kind).peekable();
    let is_permitted = permitted.peek().is_none() || permitted.any(|base| covers(base, name));
    let excludes =
        |base| covers(base, name) || meets_wildcard(base, name) || covers_mapped(base, name);
    is_readable && is_permitted && !bases(&constraints.excluded_subtrees).any(excludes)
}

fn covers(base: &GeneralName<'_>, name: &GeneralName<'_>) -> bool {
    match (base, name) {
        (GeneralName::DNSName(base), GeneralName::DNSName(name)) => is_below(name, base),
        (GeneralName::URI(base), GeneralName::URI(uri)) => {
            domain_of(uri).is_some_and(|domain| is_below(&domain, base))
        }
        (GeneralName::RFC822Name(base), GeneralName::RFC822Name(address)) => {
            let (local, domain) = mailbox(address).unwrap_or_default();
            match mailbox(base) {
                Some(exact) => exact.0 == local && exact.1.eq_ignore_ascii_case(domain),
                None => is_below(domain, base),
            }
        }
        (GeneralName::IPAddress(base), GeneralName::IPAddress(address)) => {
            let (network, mask) = base.split_at(base.len() / 2);
            let mut bytes = address.iter().zip(network).zip(mask);
            address.len() == network.len() && bytes.all(|((a, b), mask)| a & mask == b & mask)
        }
        _ => false,
    }
}

/// Whether an address such as `::ffff:10.0.0.1` has one of IPv4 in it that `base` covers. The other
/// checks take it for that one.
fn covers_mapped(base: &GeneralName<'_>, name: &GeneralName<'_>) -> bool {
    let GeneralName::IPAddress(address) = name else { return false };
    let inner = address.strip_prefix(&[0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0xff, 0xff]);
    inner.is_some_and(|inner| covers(base, &GeneralName::IPAddress(inner)))
}

/// The local part of an email address without quotes and escapes, and its domain (RFC 2821).
fn mailbox(address: &str) -> Option<(String, &str)> {
    let quoted = address.strip_prefix('"');
    let (mut rest, mut local) = (quoted.unwrap_or(address).chars(), String::new());
    loop {
        match (rest.next()?, quoted) {
            ('\\', _) => local.push(rest.next()?),
            ('@', None) => break local.split('.').all(|atom| !atom.is_empty()).then_some(())?,
            ('"', Some(_)) => break (rest.next()? == '@').then_some(())?,
            (other, None) if " \"(),:;<>[]".contains(other) => return None,
            (other, _) if other.is_control() => return None,
            (other, _) => local.push(other),
        }
    }
    let domain = rest.as_str();
    (is_domain(domain) && !domain.contains('@')).then_some((local, domain))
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
