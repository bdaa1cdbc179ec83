//! Monitors the configured TLS files for certificate expiry, reload failures and broken chains.

use crate::tls::checks::{Serials, TrustedCas};
use crate::tls::own_chain::OwnChain;
use crate::tls::reloaded::Reloadable;
use crate::tls::removed_cas::RemovedCas;
use crate::tls::validity::Validity;
use detcd_env::{Clock, read_in_pool};
use futures::future::{join, join_all};
use std::sync::Arc;
use std::time::Duration;

/// How often the files are checked. Each handshake checks them too.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between warnings about the same certificate.
const WARNING_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// Warnings begin this long before a certificate expires, but not before the last third of its
/// lifetime.
const WARNED_SECONDS: i64 = 30 * 24 * 3600;

/// The result of checking a file.
pub struct FileStatus {
    /// The file's flag, without leading dashes. A key is reported under its certificate's flag.
    pub flag: &'static str,
    /// The active certificate's expiry, as a Unix timestamp in seconds. `None` for a CRL.
    pub expires_at: Option<i64>,
    /// Whether the file is unusable, so that its previous contents are still in use.
    pub reload_failed: bool,
}

/// A file that is reloaded when it changes.
#[derive(Clone)]
pub(crate) enum TlsFile {
    /// A certificate that this member presents, and its key.
    Own(OwnChain),
    /// The trusted CAs.
    Trusted(Arc<Reloadable<TrustedCas>>),
    /// A revocation list.
    Revoked(Arc<Reloadable<Serials>>),
}

impl TlsFile {
    /// The flag that specifies the file.
    fn flag(&self) -> &'static str {
        match self {
            TlsFile::Own(own) => own.identity.flag(),
            TlsFile::Trusted(trusted) => trusted.flag(),
            TlsFile::Revoked(revoked) => revoked.flag(),
        }
    }

    fn reload(&self) {
        match self {
            TlsFile::Own(own) => own.identity.reload(),
            TlsFile::Trusted(trusted) => trusted.reload(),
            TlsFile::Revoked(revoked) => revoked.reload(),
        }
    }

    fn has_failed(&self) -> bool {
        match self {
            TlsFile::Own(own) => own.identity.has_failed(),
            TlsFile::Trusted(trusted) => trusted.has_failed(),
            TlsFile::Revoked(revoked) => revoked.has_failed(),
        }
    }

    /// Returns a warning if the file has a certificate that is expired or not yet valid at `now`.
    pub(crate) fn date_warning(&self, now: Duration) -> Option<String> {
        let error = self.validity()?.error_at(now.as_secs())?;
        Some(format!("a certificate in {} {error}; renew it, or check the clock", self.flag()))
    }

    /// The period in which all certificates in the file are valid.
    fn validity(&self) -> Option<Validity> {
        match self {
            TlsFile::Own(own) => own.identity.validity(),
            TlsFile::Trusted(trusted) => trusted.current().validity(),
            TlsFile::Revoked(_) => None,
        }
    }
}

/// Whether a certificate is due for renewal.
fn is_due_for_renewal(validity: Validity, now: i64) -> bool {
    let remaining = validity.not_after.saturating_sub(now);
    let lifetime = validity.not_after.saturating_sub(validity.not_before);
    remaining < WARNED_SECONDS.min(lifetime / 3)
}

/// What must be monitored while the server runs.
#[derive(Default)]
pub struct Monitor {
    pub(super) files: Vec<TlsFile>,
    pub(super) removed_cas: Vec<RemovedCas>,
}

impl Monitor {
    /// Reloads the files, calls `report` with their status, and ends connections whose CA was
    /// removed. It never completes, unless there are no files.
    pub async fn run(self, report: impl Fn(FileStatus), clock: &dyn Clock) {
        if self.files.is_empty() {
            return;
        }
        let removals = join_all(self.removed_cas.iter().map(|port| port.run(clock)));
        join(watch(self.files, report, clock), removals).await;
    }
}

/// Periodically calls `report` with the status of each file, and warns of certificates that expire
/// soon or are outside their validity period. At startup and after each reload, it also warns if
/// the member's own chain fails to verify. It never completes.
async fn watch(files: Vec<TlsFile>, report: impl Fn(FileStatus), clock: &dyn Clock) {
    let mut warned_at = vec![None; files.len()];
    let mut last_warnings = vec![None; files.len()];
    let mut verified_reloads = vec![None; files.len()];
    loop {
        let seconds = i64::try_from(clock.wall().as_secs()).unwrap_or(i64::MAX);
        for (index, file) in files.iter().enumerate() {
            let validity = file.validity();
            let flag = file.flag().trim_start_matches('-');
            let expires_at = validity.map(|validity| validity.not_after);
            report(FileStatus { flag, expires_at, reload_failed: file.has_failed() });

            if let TlsFile::Own(own) = file {
                let reloads = own.reloads();
                if verified_reloads[index].replace(reloads) != Some(reloads)
                    && let Some(text) = own.warning(clock.wall())
                {
                    tracing::warn!(flag, "{text}");
                }
            }

            let Some(validity) = validity else { continue };
            let is_due = warned_at[index].is_none_or(|at| clock.now() - at >= WARNING_INTERVAL);
            let warning = file.date_warning(clock.wall());
            if let Some(text) = &warning {
                // Report an expiry immediately, even if today's advance warning was already logged.
                if is_due || warning != last_warnings[index] {
                    tracing::warn!(flag, "{text}");
                    warned_at[index] = Some(clock.now());
                }
            } else if is_due_for_renewal(validity, seconds) && is_due {
                let days = (validity.not_after - seconds).div_euclid(24 * 3600);
                tracing::warn!(flag, days, "a certificate expires soon; replace its file");
                warned_at[index] = Some(clock.now());
            }
            last_warnings[index] = warning;
        }
        clock.sleep(POLL_INTERVAL).await;

        for file in files.clone() {
            read_in_pool(move || file.reload()).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renewal_is_due_in_last_month_or_last_third_of_lifetime() {
        let day = 24 * 3600;
        let year = Validity { not_before: 0, not_after: 365 * day };
        assert!(
            !is_due_for_renewal(year, 334 * day)
                && is_due_for_renewal(year, 336 * day)
                && is_due_for_renewal(year, 400 * day)
        );
        let hours = Validity { not_before: 0, not_after: day };
        assert!(!is_due_for_renewal(hours, day / 2) && is_due_for_renewal(hours, day - 3600));
    }
}
