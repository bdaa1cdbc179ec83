//! Monitors the expiry of all configured certificates, with a metric and an early warning.

use crate::tls::certificate::Validity;
use crate::tls::checks::Trusted;
use crate::tls::identity::Identity;
use crate::tls::reloaded::Reloaded;
use detcd_env::Clock;
use std::sync::Arc;
use std::time::Duration;

/// How often the files are checked. Each handshake checks them too.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// The time between two warnings about one certificate.
const WARNING_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// Warnings begin this long before a certificate expires, but not before the last third of its
/// lifetime.
const WARNED_SECONDS: i64 = 30 * 24 * 3600;

/// The file of a certificate.
pub enum CertificateFile {
    /// A certificate that this member shows.
    Own(Arc<Identity>),
    /// The trusted CAs.
    Trusted(Arc<Reloaded<Trusted>>),
}

impl CertificateFile {
    /// The flag that names the file.
    fn flag(&self) -> &'static str {
        match self {
            CertificateFile::Own(identity) => identity.flag(),
            CertificateFile::Trusted(trusted) => trusted.flag(),
        }
    }

    /// The validity of its certificate. Of several CAs, it is that of the first to expire.
    fn validity(&self) -> Option<Validity> {
        match self {
            CertificateFile::Own(identity) => identity.validity(),
            CertificateFile::Trusted(trusted) => trusted.current().validity(),
        }
    }
}

/// Whether a certificate should have been replaced by now.
fn is_late(validity: Validity, now: i64) -> bool {
    let remaining = validity.not_after.saturating_sub(now);
    let lifetime = validity.not_after.saturating_sub(validity.not_before);
    remaining < WARNED_SECONDS.min(lifetime / 3)
}

/// Periodically calls `report` with each file's flag and expiry time (seconds since 1970), and
/// warns of certificates that expire soon. It never completes.
pub async fn watch(files: Vec<CertificateFile>, report: impl Fn(&str, i64), clock: &dyn Clock) {
    let mut warned_at = vec![None; files.len()];
    loop {
        let seconds = i64::try_from(clock.wall().as_secs()).unwrap_or(i64::MAX);
        for (file, warned_at) in files.iter().zip(&mut warned_at) {
            let Some(validity) = file.validity() else { continue };
            let flag = file.flag().trim_start_matches('-');
            report(flag, validity.not_after);

            let is_due = warned_at.is_none_or(|at| clock.now() - at >= WARNING_INTERVAL);
            if is_late(validity, seconds) && is_due {
                let days = (validity.not_after - seconds).div_euclid(24 * 3600);
                tracing::warn!(flag, days, "a certificate ends soon; replace its file");
                *warned_at = Some(clock.now());
            }
        }
        clock.sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_late_in_its_last_month_or_last_third() {
        let day = 24 * 3600;
        let year = Validity { not_before: 0, not_after: 365 * day };
        assert!(!is_late(year, 334 * day) && is_late(year, 336 * day) && is_late(year, 400 * day));
        let hours = Validity { not_before: 0, not_after: day };
        assert!(!is_late(hours, day / 2) && is_late(hours, day - 3600));
    }
}
