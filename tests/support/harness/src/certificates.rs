//! TLS certificates for test members and clients.

use crate::{Cluster, scratch_dir};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, KeyUsagePurpose,
};
use std::error::Error;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{fs, io};

/// A CA, and one certificate that members and clients share. Its common name is `root`.
///
/// The files are removed on drop.
pub struct Certificates {
    dir: PathBuf,
}

impl Drop for Certificates {
    fn drop(&mut self) {
        drop(fs::remove_dir_all(&self.dir));
    }
}

impl Certificates {
    /// Generates certificates in a new scratch directory.
    ///
    /// # Errors
    /// Fails if the certificates cannot be generated or written.
    pub fn new() -> Result<Certificates, Box<dyn Error>> {
        Certificates::valid_for(None)
    }

    /// Like `new`, but the certificate expires after `time`.
    ///
    /// # Errors
    /// Same as `new`.
    pub fn valid_for(time: Option<Duration>) -> Result<Certificates, Box<dyn Error>> {
        Certificates::generate(&["localhost", "127.0.0.1"], time)
    }

    /// Like `new`, with a certificate for these host names and addresses.
    ///
    /// # Errors
    /// Same as `new`.
    pub fn for_hosts(hosts: &[&str]) -> Result<Certificates, Box<dyn Error>> {
        Certificates::generate(hosts, None)
    }

    /// Like `for_hosts`, with a certificate that expires now.
    ///
    /// # Errors
    /// Same as `new`.
    pub fn expired_for_hosts(hosts: &[&str]) -> Result<Certificates, Box<dyn Error>> {
        Certificates::generate(hosts, Some(Duration::ZERO))
    }

    fn generate(hosts: &[&str], time: Option<Duration>) -> Result<Certificates, Box<dyn Error>> {
        let certificates = Certificates { dir: scratch_dir("certificates")? };

        let mut ca = CertificateParams::default();
        ca.distinguished_name.push(DnType::CommonName, "authority");
        ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        // Python verifies strictly, and requires this and the authority key identifier.
        ca.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let ca = CertifiedIssuer::self_signed(ca, KeyPair::generate()?)?;

        let hosts: Vec<String> = hosts.iter().map(|host| host.to_string()).collect();
        let mut params = CertificateParams::new(hosts)?;
        params.distinguished_name.push(DnType::CommonName, "root");
        params.use_authority_key_identifier_extension = true;
        if let Some(time) = time {
            let now = SystemTime::now().duration_since(UNIX_EPOCH)?;
            params.not_after = rcgen::date_time_ymd(1970, 1, 1) + now + time;
        }

        let key = KeyPair::generate()?;
        fs::write(certificates.ca(), ca.pem())?;
        fs::write(certificates.certificate(), params.signed_by(&key, &ca)?.pem())?;
        fs::write(certificates.key(), key.serialize_pem())?;
        Ok(certificates)
    }

    /// The path to the CA certificate.
    pub fn ca(&self) -> String {
        self.file("ca.crt")
    }

    /// The path to the certificate.
    pub fn certificate(&self) -> String {
        self.file("root.crt")
    }

    /// The path to the private key.
    pub fn key(&self) -> String {
        self.file("root.key")
    }

    /// The flags that configure peer TLS with these certificates.
    pub fn peer_flags(&self) -> [String; 3] {
        [
            format!("--peer-cert-file={}", self.certificate()),
            format!("--peer-key-file={}", self.key()),
            format!("--peer-trusted-ca-file={}", self.ca()),
        ]
    }

    fn file(&self, name: &str) -> String {
        self.dir.join(name).display().to_string()
    }

    /// Starts members with TLS on all ports. Peers must always present a certificate, and clients
    /// must if `client_auth` is set.
    ///
    /// # Errors
    /// Same as `Cluster::start`.
    pub fn start(&self, binary: &Path, count: usize, client_auth: bool) -> io::Result<Cluster> {
        self.prepare(binary, count, client_auth)?.start_all()
    }

    /// Like `start`, but does not start the members.
    ///
    /// # Errors
    /// Same as `Cluster::prepare`.
    pub fn prepare(&self, binary: &Path, count: usize, client_auth: bool) -> io::Result<Cluster> {
        let mut flags = vec!["--peer-client-cert-auth=true".to_string()];
        for port in ["", "peer-"] {
            flags.push(format!("--{port}cert-file={}", self.certificate()));
            flags.push(format!("--{port}key-file={}", self.key()));
            // Setting a trusted CA makes the port request client certificates.
            if client_auth || port == "peer-" {
                flags.push(format!("--{port}trusted-ca-file={}", self.ca()));
            }
        }
        flags.push(format!("--client-cert-auth={client_auth}"));

        let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
        let mut cluster = Cluster::prepare(binary, count, &flags)?;
        for member in &mut cluster.members {
            member.use_tls();
        }
        Ok(cluster)
    }
}
