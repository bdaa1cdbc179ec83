//! Watches the dates of all configured certificates: as a metric, and with a warning before one
//! ends.

use crate::tls::checks::Trusted;
use crate::tls::identity::Identity;
use crate::tls::reloaded::Reloaded;
use detcd_env::Clock;
use std::sync::Arc;
use std::time::Duration;

/// How often the files are looked at if no connection is opened.
const LOOK: Duration = Duration::from_secs(10);
/// The time between two warnings about one certificate.
const REPEAT: Duration = Duration::from_secs(24 * 3600);
/// A certificate is expected to be replaced this long before its end, or in the last third of its
/// life if that is shorter.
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
            CertificateFile::Trusted(trusted) => trusted.what(),
        }
    }

    /// The begin and the end of its certificate, in seconds since 1970. Of several CAs, the first
    /// to end counts.
    fn validity(&self) -> Option<(i64, i64)> {
        match self {
            CertificateFile::Own(identity) => identity.validity(),
            CertificateFile::Trusted(trusted) => trusted.current().validity(),
        }
    }
}

/// Whether a certificate should have been replaced by now.
fn is_late((begin, end): (i64, i64), now: i64) -> bool {
    end.saturating_sub(now) < WARNED_SECONDS.min(end.saturating_sub(begin) / 3)
}

/// Reports the flag of each file and the end of its certificate (seconds since 1970), again and
/// again. This never completes.
pub async fn watch(files: Vec<CertificateFile>, report: impl Fn(&str, i64), clock: &dyn Clock) {
    let mut warned = vec![None; files.len()];
    loop {
        let seconds = i64::try_from(clock.wall().as_secs()).unwrap_or(i64::MAX);
        for (file, warned) in files.iter().zip(&mut warned) {
            let Some(validity) = file.validity() else { continue };
            let flag = file.flag().trim_start_matches('-');
            report(flag, validity.1);
            let is_due = warned.is_none_or(|at| clock.now() - at >= REPEAT);
            if is_late(validity, seconds) && is_due {
                let days = (validity.1 - seconds).div_euclid(24 * 3600);
                tracing::warn!(flag, days, "a certificate ends soon; replace its file");
                *warned = Some(clock.now());
            }
        }
        clock.sleep(LOOK).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_late_in_its_last_month_or_last_third() {
        let day = 24 * 3600;
        let year = (0, 365 * day);
        assert!(!is_late(year, 334 * day) && is_late(year, 336 * day) && is_late(year, 400 * day));
        let hours = (0, day);
        assert!(!is_late(hours, day / 2) && is_late(hours, day - 3600));
    }
}
