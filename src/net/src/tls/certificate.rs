//! Parses what rustls does not expose: certificate names, serial numbers and validity periods, and
//! certificate revocation lists (CRLs).

use crate::listen::SubjectNames;
use crate::tls::error::ContentError;
use crate::tls::validity::Validity;
use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use x509_parser::asn1_rs::{Any, Oid, Tag};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{GeneralName, X509Extension};
use x509_parser::prelude::FromDer;
use x509_parser::revocation_list::CertificateRevocationList;
use x509_parser::utils::format_serial;

/// The maximum OID length to print in a message. Real OIDs are much shorter.
const SHOWN_OID_BYTES_MAX: usize = 64;

/// The DER tag at the start of a CRL.
const SEQUENCE: u8 = 0x30;

/// What a certificate may be used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    /// Extended key usage `clientAuth`.
    Client,
    /// Extended key usage `serverAuth`.
    Server,
}

/// A certificate's IP address and DNS subject alternative names (SANs).
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Hosts {
    pub(crate) addresses: Vec<IpAddr>,
    pub(crate) names: Vec<String>,
}

/// A parsed X.509 certificate.
pub struct Certificate<'a>(X509Certificate<'a>);

impl<'a> Certificate<'a> {
    /// Parses exactly one DER-encoded X.509 certificate.
    ///
    /// # Errors
    /// Fails if the certificate is malformed or followed by trailing bytes.
    pub fn parse(der: &'a CertificateDer<'_>) -> Result<Certificate<'a>, ContentError> {
        let (rest, parsed) =
            X509Certificate::from_der(der.as_ref()).map_err(ContentError::Certificate)?;
        if !rest.is_empty() {
            return Err(ContentError::TrailingBytes);
        }
        Ok(Certificate(parsed))
    }

    /// All parsed fields.
    pub fn fields(&self) -> &X509Certificate<'a> {
        &self.0
    }

    /// The public key and its algorithm, as a DER-encoded `SubjectPublicKeyInfo`.
    pub fn key(&self) -> &[u8] {
        self.0.public_key().raw
    }

    /// The serial number, big-endian.
    pub fn serial(&self) -> Vec<u8> {
        self.0.serial.to_bytes_be()
    }

    /// The certificate's validity period.
    pub(crate) fn validity(&self) -> Validity {
        let validity = self.0.validity();
        Validity {
            not_before: validity.not_before.timestamp(),
            not_after: validity.not_after.timestamp(),
        }
    }

    /// Whether the certificate permits `usage`. Without an extended key usage, it permits any.
    pub fn allows(&self, usage: Usage) -> bool {
        match (self.0.extended_key_usage(), usage) {
            (Ok(None), _) => true,
            // Go treats an empty list like a missing extension.
            _ if self.0.extensions().iter().any(is_empty_usage_list) => true,
            (Ok(Some(usages)), Usage::Client) => usages.value.client_auth || usages.value.any,
            (Ok(Some(usages)), Usage::Server) => usages.value.server_auth || usages.value.any,
            (Err(_), _) => false,
        }
    }

    /// Whether the certificate's SANs match `host` (Go, `VerifyHostname`). A wildcard matches only
    /// the first label, and the common name is ignored.
    pub(crate) fn is_valid_for(&self, host: &str) -> bool {
        let Hosts { addresses, names } = self.hosts();
        if let Ok(address) = host.parse::<IpAddr>() {
            return addresses.iter().any(|own| own.to_canonical() == address.to_canonical());
        }

        let host = host.strip_suffix('.').unwrap_or(host);
        names.iter().any(|pattern| matches_host(pattern, host))
    }

    /// Returns the subject's common name and URI SANs. If there are several common names, the last
    /// one wins, as in Go.
    pub fn name(&self) -> SubjectNames {
        let common = self.0.subject().iter_common_name().last();
        let uris = self.alternative_names().filter_map(|name| match name {
            GeneralName::URI(uri) => Some((*uri).to_string()),
            _ => None,
        });
        SubjectNames {
            common_name: common
                .and_then(|name| decode_string(name.attr_value()))
                .unwrap_or_default(),
            uris: uris.collect(),
        }
    }

    /// Whether all subject and issuer attributes are strings that Go can decode.
    pub(crate) fn has_readable_names(&self) -> bool {
        let subject = self.0.subject().iter_attributes();
        let issuer = self.0.issuer().iter_attributes();
        subject.chain(issuer).all(|attribute| decode_string(attribute.attr_value()).is_some())
    }

    /// Whether the issuer equals the subject, as in a root certificate.
    pub fn is_self_issued(&self) -> bool {
        self.names_as_issuer(self)
    }

    /// Whether this certificate's issuer is `other`'s subject. Does not verify the signature.
    pub fn names_as_issuer(&self, other: &Certificate<'_>) -> bool {
        self.0.issuer().as_raw() == other.0.subject().as_raw()
    }

    /// The addresses and host names for which the certificate is valid.
    pub(crate) fn hosts(&self) -> Hosts {
        let mut hosts = Hosts::default();
        for name in self.alternative_names() {
            match name {
                GeneralName::DNSName(name) => hosts.names.push((*name).to_string()),
                GeneralName::IPAddress(bytes) => {
                    if let Ok(v4) = <[u8; 4]>::try_from(*bytes) {
                        hosts.addresses.push(v4.into());
                    } else if let Ok(v6) = <[u8; 16]>::try_from(*bytes) {
                        hosts.addresses.push(v6.into());
                    }
                }
                _ => {}
            }
        }
        hosts
    }

    pub(crate) fn alternative_names(&self) -> impl Iterator<Item = &GeneralName<'a>> {
        let names = self.0.subject_alternative_name().ok().flatten();
        names.into_iter().flat_map(|names| names.value.general_names.iter())
    }
}

impl fmt::Display for Certificate<'_> {
    /// Identifies the certificate in logs. Fields are truncated because they may be untrusted.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name: String = self.name().common_name.chars().take(64).collect();
        let serial = self.0.raw_serial();
        let serial = format_serial(&serial[..serial.len().min(21)]);
        write!(f, "the certificate {name:?} (serial {serial})")
    }
}

/// Formats an OID, such as `2.5.29.17`, for logging. An untrusted peer may control its length.
pub(crate) fn oid_text(oid: &Oid<'_>) -> String {
    let length = oid.as_bytes().len();
    if length > SHOWN_OID_BYTES_MAX {
        return format!("<an identifier of {length} bytes>");
    }
    oid.to_string()
}

/// Whether this is an extended key usage (OID 2.5.29.37) that holds an empty DER sequence.
fn is_empty_usage_list(extension: &X509Extension<'_>) -> bool {
    extension.oid.as_bytes() == [85, 29, 37] && extension.value == [0x30, 0]
}

/// Whether a DNS SAN, such as `*.example.org`, matches `host`.
fn matches_host(pattern: &str, host: &str) -> bool {
    if let Some(parent) = pattern.strip_prefix("*.")
        && let Some((_, host_parent)) = host.split_once('.')
    {
        parent.eq_ignore_ascii_case(host_parent)
    } else {
        pattern.eq_ignore_ascii_case(host)
    }
}

/// Whether Go accepts this byte in an ASN.1 `PrintableString`.
fn is_printable(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || b" '()+,-./:=?*&".contains(byte)
}

fn is_numeric(byte: &u8) -> bool {
    byte.is_ascii_digit() || *byte == b' '
}

/// Decodes an ASN.1 string of any type that Go accepts in a subject or issuer.
fn decode_string(value: &Any<'_>) -> Option<String> {
    match value.tag() {
        Tag::PrintableString if !value.data.iter().all(is_printable) => None,
        Tag::Ia5String if !value.data.is_ascii() => None,
        Tag::NumericString if !value.data.iter().all(is_numeric) => None,
        Tag::Utf8String | Tag::PrintableString | Tag::Ia5String | Tag::NumericString => {
            String::from_utf8(value.data.to_vec()).ok()
        }
        Tag::T61String => Some(value.data.iter().copied().map(char::from).collect()),
        Tag::BmpString => {
            let (pairs, []) = value.data.as_chunks() else { return None };
            pairs.iter().map(|pair| char::from_u32(u16::from_be_bytes(*pair).into())).collect()
        }
        _ => None,
    }
}

/// Returns the contents of the element at zero-based `position` in a DER sequence.
pub(crate) fn der_contents(sequence: &[u8], position: usize) -> Option<&[u8]> {
    let (_, sequence) = Any::from_der(sequence).ok()?;
    let mut rest = sequence.data;
    for _ in 0..position {
        (rest, _) = Any::from_der(rest).ok()?;
    }
    let (_, element) = Any::from_der(rest).ok()?;
    Some(element.data)
}

/// Returns the certificates in a PEM file.
///
/// # Errors
/// Fails if the PEM is malformed or contains no certificates.
pub fn read_all(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, ContentError> {
    let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    let certificates = certificates.map_err(ContentError::Pem)?;
    if certificates.is_empty() {
        return Err(ContentError::NoCertificate);
    }
    Ok(certificates)
}

/// Returns the revoked serial numbers in a CRL file. Unlike etcd, which accepts only DER, this also
/// accepts PEM. A file in either format may hold several CRLs.
///
/// # Errors
/// Fails if the file is malformed or contains no CRL.
pub fn revoked(file: &[u8]) -> Result<BTreeSet<Vec<u8>>, ContentError> {
    let lists = if file.trim_ascii_start().starts_with(b"-----BEGIN") {
        let lists: Result<Vec<_>, _> = CertificateRevocationListDer::pem_slice_iter(file).collect();
        lists.map_err(ContentError::Pem)?
    } else {
        vec![CertificateRevocationListDer::from(file.to_vec())]
    };
    if lists.is_empty() {
        return Err(ContentError::NoRevocationList);
    }

    let mut serials = BTreeSet::new();
    for der in &lists {
        let mut unread = der.as_ref();
        loop {
            let (rest, list) = CertificateRevocationList::from_der(unread)
                .map_err(ContentError::RevocationList)?;
            let entries = list.iter_revoked_certificates();
            serials.extend(entries.map(|entry| entry.serial().to_bytes_be()));

            // Trailing bytes that do not begin another list, such as a newline, are ignored.
            unread = rest.trim_ascii_start();
            if unread.first() != Some(&SEQUENCE) {
                break;
            }
        }
    }
    Ok(serials)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use rcgen::{CertificateParams, DnType, KeyPair, SanType};

    #[test]
    fn parses_names_and_validity() {
        let mut params =
            CertificateParams::new(["a.example".to_string(), "10.0.0.1".to_string()]).unwrap();
        let id = "spiffe://example.org/ns/a".to_string();
        params.subject_alt_names.push(SanType::URI(id.clone().try_into().unwrap()));
        params.distinguished_name.push(DnType::CommonName, "alice");
        params.not_after = rcgen::date_time_ymd(2050, 1, 1);
        let key = KeyPair::generate().unwrap();
        let made = params.self_signed(&key).unwrap();
        let read = Certificate::parse(made.der()).unwrap();
        let name = SubjectNames { common_name: "alice".to_string(), uris: vec![id] };
        assert_eq!(read.name(), name);
        let hosts = Hosts {
            addresses: vec![IpAddr::from([10, 0, 0, 1])],
            names: vec!["a.example".to_string()],
        };
        assert_eq!(read.hosts(), hosts);
        assert_eq!(read.validity().not_after, 2_524_608_000);
        assert!(read.validity().error_at(2_524_608_000).is_none());
        assert!(read.validity().error_at(2_524_608_001).is_some());
    }

    #[test]
    fn wildcard_matches_exactly_one_label() {
        let params = CertificateParams::new(["*.a.example", "B.example", "::1"].map(String::from));
        let made = params.unwrap().self_signed(&KeyPair::generate().unwrap());
        let made = made.unwrap();
        let read = Certificate::parse(made.der()).unwrap();
        let is_valid = |host: &str| read.is_valid_for(host);
        assert!(["x.a.example", "X.A.example.", "b.example", "::1"].into_iter().all(is_valid));
        assert!(!["a.example", "x.y.a.example", "x.b.example", "::2"].into_iter().any(is_valid));
    }

    proptest! {
        #[test]
        fn random_bytes_are_rejected(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            prop_assert!(Certificate::parse(&CertificateDer::from(bytes.clone())).is_err());
            prop_assert!(revoked(&bytes).is_err());
            prop_assert!(read_all(&bytes).is_err());
        }
    }
}
