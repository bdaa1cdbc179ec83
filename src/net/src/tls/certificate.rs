//! Certificates and certificate revocation lists (CRLs), as parsed by AWS-LC.
//!
//! No other parser reads them, so the names, dates and keys reported here are those that `chain`
//! verifies.

use crate::listen::SubjectNames;
use crate::tls::der::is_der;
use crate::tls::error::ContentError;
use crate::tls::pem;
use crate::tls::validity::Validity;
use crate::tls::x509::{self, Attribute, GeneralName, X509};
use aws_lc_sys::{
    V_ASN1_BMPSTRING, V_ASN1_IA5STRING, V_ASN1_NUMERICSTRING, V_ASN1_PRINTABLESTRING,
    V_ASN1_T61STRING, V_ASN1_UTF8STRING,
};
use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;
use tokio_rustls::rustls::pki_types::CertificateDer;

/// The DER tag at the start of a CRL.
const SEQUENCE: u8 = 0x30;

/// How the labels end of the other PEM blocks that tools write to a certificate file.
const ACCOMPANYING_LABELS: [&str; 3] = [" KEY", " PARAMETERS", " REQUEST"];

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
pub struct Hosts {
    /// The IP addresses. An IPv4-mapped IPv6 address is not converted.
    pub addresses: Vec<IpAddr>,
    /// The host names, which may begin with a wildcard label.
    pub names: Vec<String>,
}

/// A parsed X.509 certificate, which is not necessarily valid or trusted. Cloning is cheap.
#[derive(Clone, PartialEq)]
pub struct Certificate(pub(super) X509);

impl Certificate {
    /// Parses exactly one DER-encoded X.509 certificate.
    ///
    /// # Errors
    /// Fails if the certificate is malformed or followed by trailing bytes.
    pub fn parse(der: &CertificateDer<'_>) -> Result<Certificate, ContentError> {
        let (parsed, rest) = X509::parse(der).ok_or(ContentError::Certificate)?;
        if !rest.is_empty() {
            return Err(ContentError::TrailingBytes);
        }
        if !is_der(der) || parsed.validity().is_none() {
            return Err(ContentError::Certificate);
        }
        Ok(Certificate(parsed))
    }

    /// The public key and its algorithm, as a DER-encoded `SubjectPublicKeyInfo`.
    pub(crate) fn key(&self) -> Vec<u8> {
        self.0.public_key_info()
    }

    /// The serial number, big-endian.
    pub(crate) fn serial(&self) -> &[u8] {
        self.0.serial()
    }

    /// The certificate's validity period.
    pub(crate) fn validity(&self) -> Validity {
        let (not_before, not_after) = self.0.validity().expect("parse should check the dates");
        Validity { not_before, not_after }
    }

    /// Whether the certificate's SANs match `host` (Go, `VerifyHostname`). A wildcard matches only
    /// the first label, and the common name is ignored.
    ///
    /// AWS-LC's `X509_check_host` is not used because it rejects a wildcard above a single label,
    /// such as `*.etcd` for a Kubernetes service.
    pub(crate) fn is_valid_for(&self, host: &str) -> bool {
        let Hosts { addresses, names } = self.hosts();
        if let Ok(address) = host.parse::<IpAddr>() {
            // The SAN `::ffff:10.0.0.1` must not match 10.0.0.1, because name constraints on IPv4
            // addresses do not exclude it.
            return addresses.contains(&address.to_canonical());
        }

        let host = host.strip_suffix('.').unwrap_or(host);
        names.iter().any(|pattern| matches_host(pattern, host))
    }

    /// Returns the subject's common name and URI SANs. If there are several common names, the last
    /// one wins, as in Go.
    pub fn name(&self) -> SubjectNames {
        let uris = self.alternative_names().filter_map(|name| match name {
            GeneralName::Uri(uri) => String::from_utf8(uri).ok(),
            _ => None,
        });
        SubjectNames { common_name: self.common_name(), uris: uris.collect() }
    }

    fn common_name(&self) -> String {
        let attributes = self.0.subject().attributes();
        let common_name = attributes.iter().rfind(|attribute| attribute.is_common_name);
        common_name.and_then(decode_string).unwrap_or_default()
    }

    /// Whether the issuer equals the subject, as in a root certificate.
    pub fn is_self_issued(&self) -> bool {
        self.names_as_issuer(self)
    }

    /// Whether this certificate's issuer is `other`'s subject. Does not verify the signature.
    pub fn names_as_issuer(&self, other: &Certificate) -> bool {
        self.0.issuer().der() == other.0.subject().der()
    }

    /// The addresses and host names for which the certificate is valid.
    pub fn hosts(&self) -> Hosts {
        let mut hosts = Hosts::default();
        for name in self.alternative_names() {
            match name {
                GeneralName::Dns(name) => hosts.names.extend(String::from_utf8(name)),
                GeneralName::Ip(bytes) => {
                    if let Ok(v4) = <[u8; 4]>::try_from(&bytes[..]) {
                        hosts.addresses.push(v4.into());
                    } else if let Ok(v6) = <[u8; 16]>::try_from(&bytes[..]) {
                        hosts.addresses.push(v6.into());
                    }
                }
                GeneralName::Email(_) | GeneralName::Uri(_) | GeneralName::Other => {}
            }
        }
        hosts
    }

    /// The SANs. Empty if the extension is malformed, in which case verification fails.
    fn alternative_names(&self) -> impl Iterator<Item = GeneralName> {
        self.0.alternative_names().into_iter().flatten()
    }
}

impl fmt::Display for Certificate {
    /// Identifies the certificate in logs. Fields are truncated because they may be untrusted.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name: String = self.common_name().chars().take(64).collect();
        let serial = self.serial().iter().take(20).map(|byte| format!("{byte:02x}"));
        let serial = serial.collect::<Vec<_>>().join(":");
        write!(f, "the certificate {name:?} (serial {serial})")
    }
}

impl fmt::Debug for Certificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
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

/// Decodes an attribute of a subject or issuer as Go does (`parseASN1String`). Returns `None` if Go
/// rejects its type or contents.
pub(super) fn decode_string(attribute: &Attribute<'_>) -> Option<String> {
    let bytes = attribute.value;
    match attribute.string_type {
        V_ASN1_PRINTABLESTRING if !bytes.iter().all(is_printable) => None,
        V_ASN1_IA5STRING if !bytes.is_ascii() => None,
        V_ASN1_NUMERICSTRING if !bytes.iter().all(is_numeric) => None,
        V_ASN1_UTF8STRING | V_ASN1_PRINTABLESTRING | V_ASN1_IA5STRING | V_ASN1_NUMERICSTRING => {
            String::from_utf8(bytes.to_vec()).ok()
        }
        V_ASN1_T61STRING => Some(bytes.iter().copied().map(char::from).collect()),
        V_ASN1_BMPSTRING => {
            // A NUL terminator is not part of the name.
            let bytes = bytes.strip_suffix(&[0, 0]).unwrap_or(bytes);
            let (pairs, []) = bytes.as_chunks() else { return None };
            pairs.iter().map(|pair| char::from_u32(u16::from_be_bytes(*pair).into())).collect()
        }
        _ => None,
    }
}

/// Returns the certificates in a PEM file.
///
/// # Errors
/// Fails if the PEM is malformed, has no certificates, or has a block that would be lost, such as a
/// CRL or a certificate in another format.
pub fn read_all(file: &[u8]) -> Result<Vec<CertificateDer<'static>>, ContentError> {
    let mut certificates = Vec::new();
    for block in pem::blocks(file)? {
        if ["CERTIFICATE", "X509 CERTIFICATE"].contains(&block.label) {
            certificates.push(block.der()?.into());
        } else if !ACCOMPANYING_LABELS.iter().any(|ending| block.label.ends_with(ending)) {
            return Err(block.misplaced().into());
        }
    }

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
    let mut lists = Vec::new();
    let mut unread = file;
    while unread.first() == Some(&SEQUENCE) {
        let (serials, rest) = x509::parse_crl(unread).ok_or(ContentError::RevocationList)?;
        lists.push(serials);
        unread = rest.trim_ascii_start();
    }

    for block in pem::blocks(unread)? {
        if block.label != "X509 CRL" {
            return Err(block.misplaced().into());
        }
        let der = block.der()?;
        let Some((serials, [])) = x509::parse_crl(&der) else {
            return Err(ContentError::RevocationList);
        };
        lists.push(serials);
    }

    if lists.is_empty() {
        return Err(ContentError::NoRevocationList);
    }
    Ok(lists.into_iter().flatten().collect())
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
        let certificate = params.self_signed(&key).unwrap();
        let read = Certificate::parse(certificate.der()).unwrap();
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
        let certificate = params.unwrap().self_signed(&KeyPair::generate().unwrap());
        let certificate = certificate.unwrap();
        let read = Certificate::parse(certificate.der()).unwrap();
        let is_valid = |host: &str| read.is_valid_for(host);
        assert!(["x.a.example", "X.A.example.", "b.example", "::1"].into_iter().all(is_valid));
        assert!(!["a.example", "x.y.a.example", "x.b.example", "::2"].into_iter().any(is_valid));
    }

    /// Returns a CRL that revokes one serial number, in DER and in PEM.
    fn revocation_list(serial: u64) -> (Vec<u8>, String) {
        let day = rcgen::date_time_ymd(2020, 1, 1);
        let entry = rcgen::RevokedCertParams {
            serial_number: serial.into(),
            revocation_time: day,
            reason_code: None,
            invalidity_date: None,
        };
        let params = rcgen::CertificateRevocationListParams {
            this_update: day,
            next_update: rcgen::date_time_ymd(2100, 1, 1),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: vec![entry],
            key_identifier_method: rcgen::KeyIdMethod::Sha256,
        };

        let issuer = rcgen::Issuer::new(CertificateParams::default(), KeyPair::generate().unwrap());
        let list = params.signed_by(&issuer).unwrap();
        (list.der().to_vec(), list.pem().unwrap())
    }

    #[test]
    fn no_list_in_a_mixed_crl_file_is_ignored() {
        let (der, _) = revocation_list(1);
        let (_, pem) = revocation_list(2);

        let both = BTreeSet::from([vec![1], vec![2]]);
        assert_eq!(revoked(&[&der, pem.as_bytes()].concat()).unwrap(), both);
        assert!(revoked(&[pem.as_bytes(), &der].concat()).is_err());

        let with_text = format!("Certificate Revocation List (CRL):\n{pem}");
        assert_eq!(revoked(with_text.as_bytes()).unwrap(), BTreeSet::from([vec![2]]));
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
