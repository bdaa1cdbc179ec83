//! Makes the certificates of `--auto-tls` and `--peer-auto-tls`.
//!
//! They are signed by nobody. They keep others from reading along, and do not show who is at the
//! other end.

use crate::tls::certificate::{self, Certificate};
use rcgen::{CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, KeyPair};
use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;
use x509_parser::time::ASN1Time;

const YEAR_SECONDS: i64 = 365 * 24 * 3600;
/// The clocks of two machines may differ by this much.
const CLOCK_SECONDS: i64 = 3600;

/// What a certificate is made from.
pub(crate) struct Wanted {
    pub(crate) dir: PathBuf,
    /// The host names and addresses for which it is valid.
    pub(crate) hosts: Vec<String>,
    pub(crate) years: u64,
    /// The time since 1970.
    pub(crate) now: Duration,
}

impl Wanted {
    /// The files of a certificate and of its key. An earlier certificate is used again until it
    /// ends.
    pub(crate) fn files(&self) -> Result<(String, String), String> {
        let (cert, key) = (self.dir.join("cert.pem"), self.dir.join("key.pem"));
        if !self.is_current(&cert) || !key.exists() {
            self.make(&cert, &key).map_err(|error| {
                format!("cannot make a certificate in {}: {error}", self.dir.display())
            })?;
        }
        let text = |path: &Path| path.to_string_lossy().into_owned();
        Ok((text(&cert), text(&key)))
    }

    fn now_seconds(&self) -> i64 {
        i64::try_from(self.now.as_secs()).unwrap_or(i64::MAX)
    }

    fn is_current(&self, cert: &Path) -> bool {
        let Ok(pem) = fs::read(cert) else { return false };
        let Ok(read) = certificate::read_all(&pem) else { return false };
        Certificate::parse(&read[0]).is_ok_and(|read| read.validity().1 > self.now_seconds())
    }

    fn make(&self, cert: &Path, key: &Path) -> io::Result<()> {
        let at = |seconds: i64| {
            let time = ASN1Time::from_timestamp(seconds).map_err(io::Error::other)?;
            Ok::<_, io::Error>(time.to_datetime())
        };
        let mut params = CertificateParams::new(self.hosts.clone()).map_err(io::Error::other)?;
        let years = i64::try_from(self.years).unwrap_or(i64::MAX);
        let end = self.now_seconds().saturating_add(years.saturating_mul(YEAR_SECONDS));
        params.not_before = at(self.now_seconds() - CLOCK_SECONDS)?;
        params.not_after = at(end)?;
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::OrganizationName, "etcd");
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let pair = KeyPair::generate().map_err(io::Error::other)?;
        let made = params.self_signed(&pair).map_err(io::Error::other)?;
        DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
        write(key, &pair.serialize_pem())?;
        write(cert, &made.pem())?;
        tracing::warn!(file = %cert.display(), "made a certificate that no CA has signed");
        Ok(())
    }
}

fn write(path: &Path, text: &str) -> io::Result<()> {
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(true).mode(0o600);
    options.open(path)?.write_all(text.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_kept_until_it_ends() {
        let dir = std::env::temp_dir().join(format!("detcd-generated-{}", std::process::id()));
        let now = Duration::from_secs(1_800_000_000);
        let wanted = |now| Wanted { dir: dir.join("a"), hosts: vec!["::1".into()], years: 1, now };
        let read = |now| {
            let (cert, key) = wanted(now).files().expect("written");
            (fs::read(cert).expect("a file"), fs::read(key).expect("a file"))
        };
        let first = read(now);
        assert_eq!(read(now + Duration::from_secs(364 * 24 * 3600)), first);
        assert_ne!(read(now + Duration::from_secs(366 * 24 * 3600)), first);
        fs::remove_dir_all(&dir).expect("removed");
    }
}
