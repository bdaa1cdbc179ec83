//! A CA for tests, and clients that use its certificates.

use harness::http::{Request, Response};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DnType,
    ExtendedKeyUsagePurpose, IsCa, KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams,
    SanType, SerialNumber, date_time_ymd,
};
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::crypto::aws_lc_rs;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::{ClientConfig, RootCertStore, SupportedProtocolVersion};

/// A step that takes this long is considered hung.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) struct Ca(CertifiedIssuer<'static, KeyPair>);

/// A certificate and its key, in PEM.
pub(crate) struct Pair {
    pub(crate) cert: String,
    pub(crate) key: String,
}

impl Pair {
    /// Writes both into a directory and returns their paths.
    pub(crate) fn write(&self, dir: &Path, name: &str) -> (PathBuf, PathBuf) {
        let cert = dir.join(format!("{name}.crt"));
        let key = dir.join(format!("{name}.key"));
        std::fs::write(&key, &self.key).unwrap();
        std::fs::write(&cert, &self.cert).unwrap();
        (cert, key)
    }

    pub(crate) fn der(&self) -> CertificateDer<'static> {
        CertificateDer::from_pem_slice(self.cert.as_bytes()).unwrap()
    }
}

impl Ca {
    pub(crate) fn new(name: &str) -> Ca {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = KeyPair::generate().unwrap();
        Ca(CertifiedIssuer::self_signed(params, key).unwrap())
    }

    pub(crate) fn pem(&self) -> String {
        self.0.pem()
    }

    /// A certificate for this machine, with a SPIFFE id.
    pub(crate) fn sign(&self, serial: u64, name: &str) -> Pair {
        let host = SanType::DnsName("localhost".try_into().unwrap());
        self.sign_for(serial, name, &[SanType::IpAddress(IpAddr::from([127, 0, 0, 1])), host])
    }

    /// A certificate for these hosts.
    pub(crate) fn sign_for(&self, serial: u64, name: &str, hosts: &[SanType]) -> Pair {
        let mut params = CertificateParams::default();
        params.serial_number = Some(SerialNumber::from(serial));
        if name.is_empty() {
            params.distinguished_name.remove(DnType::CommonName);
            params.distinguished_name.push(DnType::OrganizationName, "monitoring");
        } else {
            params.distinguished_name.push(DnType::CommonName, name);
        }

        let id = format!("spiffe://example.org/{name}").try_into().unwrap();
        params.subject_alt_names = [hosts, &[SanType::URI(id)]].concat();
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];

        let key = KeyPair::generate().unwrap();
        let cert = params.signed_by(&key, &self.0).unwrap().pem();
        Pair { cert, key: key.serialize_pem() }
    }

    /// An intermediate CA for a key whose private half is unknown, in PEM.
    pub(crate) fn sign_intermediate(&self, name: &str, key: &impl rcgen::PublicKeyData) -> String {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.signed_by(key, &self.0).unwrap().pem()
    }

    /// A revocation list with these serial numbers, in DER.
    pub(crate) fn revoke(&self, serials: &[u64]) -> Vec<u8> {
        let day = date_time_ymd(2020, 1, 1);
        let revoked = serials.iter().map(|serial| RevokedCertParams {
            serial_number: SerialNumber::from(*serial),
            revocation_time: day,
            reason_code: None,
            invalidity_date: None,
        });

        let params = CertificateRevocationListParams {
            this_update: day,
            next_update: date_time_ymd(2100, 1, 1),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: revoked.collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        params.signed_by(&self.0).unwrap().der().to_vec()
    }
}

/// A client that trusts one CA, and may have a certificate.
#[derive(Clone)]
pub(crate) struct Client(pub ClientConfig);

impl Client {
    pub(crate) fn new(ca: &Ca, own: Option<&Pair>) -> Client {
        Client::with_versions(ca, own, tokio_rustls::rustls::ALL_VERSIONS)
    }

    pub(crate) fn with_versions(
        ca: &Ca,
        own: Option<&Pair>,
        versions: &[&'static SupportedProtocolVersion],
    ) -> Client {
        let mut roots = RootCertStore::empty();
        roots.add(ca.0.der().clone()).unwrap();

        let provider = Arc::new(aws_lc_rs::default_provider());
        let builder = ClientConfig::builder_with_provider(provider);
        let builder = builder.with_protocol_versions(versions).unwrap();
        let builder = builder.with_root_certificates(roots);

        Client(match own {
            Some(pair) => {
                let key = PrivateKeyDer::from_pem_slice(pair.key.as_bytes()).unwrap();
                builder.with_client_auth_cert(vec![pair.der()], key).unwrap()
            }
            None => builder.with_no_client_auth(),
        })
    }

    /// Presents this chain and key, both in PEM, without checking that they are valid or match.
    pub(crate) fn presenting(mut self, chain: &str, key: &str) -> Client {
        let chain = CertificateDer::pem_slice_iter(chain.as_bytes()).map(Result::unwrap).collect();
        let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap();
        let key = aws_lc_rs::sign::any_supported_type(&key).unwrap();

        let certified = CertifiedKey::new(chain, key);
        self.0.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(certified));
        self
    }

    /// Performs a handshake. With TLS 1.3, a rejected client only finds out on its first read.
    pub(crate) async fn connect(&self, address: &str) -> io::Result<TlsStream<TcpStream>> {
        let stream = TcpStream::connect(address).await?;
        let name = ServerName::from(IpAddr::from([127, 0, 0, 1]));
        TlsConnector::from(Arc::new(self.0.clone())).connect(name, stream).await
    }

    /// The certificate that the server presents to a new connection.
    pub(crate) async fn server_certificate(&self, address: &str) -> CertificateDer<'static> {
        let stream = self.connect(address).await.unwrap();
        let (_, session) = stream.get_ref();
        session.peer_certificates().unwrap()[0].clone()
    }

    /// Sends an HTTP/1.1 request on a new connection.
    pub(crate) async fn send(&self, address: &str, request: Request) -> io::Result<Response> {
        let request = request.host("a");
        let exchange = async { request.send_async_on(self.connect(address).await?).await };
        tokio::time::timeout(TIMEOUT, exchange).await.expect("timed out")
    }

    /// Whether this client is served.
    pub(crate) async fn is_served(&self, address: &str) -> bool {
        let response = self.send(address, Request::get(address, "/version")).await;
        response.is_ok_and(|response| response.status == 200)
    }
}
