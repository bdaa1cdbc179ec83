//! State shared by the archiver's two loops.

use super::settings::Settings;
use crate::archive::{Archive, Event};
use crate::catalog::Catalog;
use crate::error::Error;
use crate::name::{BaseName, GenerationId};
use crate::timestamp::millis;
use detcd_client::{Client, Config};
use detcd_env::locks::{Mutex, MutexGuard};
use detcd_env::{Clock, MonotonicTime};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// An archiver's progress.
#[derive(Clone, Debug, Default)]
pub struct Status {
    /// The generation that this archiver last wrote to.
    pub generation: Option<GenerationId>,
    /// The last revision of that generation in the store.
    pub archived_revision: i64,
    /// The revision of the cluster when it last responded.
    pub cluster_revision: i64,
    /// All writes acknowledged before this time have been archived.
    pub complete_at: Option<MonotonicTime>,
    /// The base from which the end of the generation can be restored. `None` while there is none.
    pub base: Option<BaseName>,
    /// The last known version of the cluster's users; see [`BaseName::auth_version`].
    pub auth_version: Option<i64>,
    /// A new base is due, and the last attempt to take it has failed.
    pub has_base_failed: bool,
    /// The last attempt to merge and delete files has failed.
    pub has_cleanup_failed: bool,
    /// The number of known losses or corruptions that have not yet aged out of retention.
    pub defect_count: usize,
    /// The number of failed steps since startup.
    pub failure_count: u64,
    /// The message of the last failure.
    pub last_failure: Option<String>,
}

impl Status {
    /// Whether the cluster's users or roles are known to differ from those of the base.
    pub fn has_unarchived_users(&self) -> bool {
        let Some(base) = self.base else { return false };
        self.auth_version.is_some_and(|version| version != base.auth_version)
    }
}

/// The mutable state through which the recorder and the maintenance loop communicate.
#[derive(Default)]
pub(super) struct Shared {
    pub(super) status: Status,
    /// A connection to the member that is being followed.
    pub(super) client: Option<Client>,
    pub(super) is_stopping: bool,
    /// Requests a segment flush even if the cluster is idle, so that the generation covers the time
    /// at which a new base snapshot was taken.
    pub(super) wants_flush: bool,
    /// The voters at the last time that the cluster was known to continue the generation. Empty
    /// until the first session opens.
    pub(super) voters: BTreeSet<u64>,
    /// The number of watch stalls since the watch last caught up.
    pub(super) stall_count: u32,
    /// Whether any write has failed for lack of space since startup.
    pub(super) was_full: bool,
    /// Whether retention is paused because the last verification found damage, in which case older
    /// files may be the only intact ones.
    pub(super) is_retention_paused: bool,
    /// A base snapshot that cannot be used because it or a later segment is damaged.
    pub(super) unusable_base: Option<BaseName>,
}

/// The dependencies and shared state of both loops.
pub(super) struct Context {
    pub(super) archive: Archive,
    pub(super) config: Config,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) settings: Settings,
    pub(super) shared: Mutex<Shared>,
}

impl Context {
    pub(super) fn shared(&self) -> MutexGuard<'_, Shared> {
        self.shared.lock()
    }

    pub(super) fn status(&self) -> Status {
        self.shared().status.clone()
    }

    /// The endpoint for a connection attempt. Endpoints are used round-robin, to move past an
    /// unhealthy member.
    pub(super) fn endpoint(&self, attempt: usize) -> &str {
        &self.config.endpoints[attempt % self.config.endpoints.len()]
    }

    pub(super) async fn connect(&self, endpoint: &str) -> Result<Client, Error> {
        Ok(Client::connect_once(self.config.with_endpoint(endpoint)).await?)
    }

    /// How long a lagging watch may be silent. A large response on a slow link looks like a stall,
    /// so each stall doubles the timeout.
    pub(super) fn watch_timeout(&self) -> Duration {
        let factor = 2_u32.saturating_pow(self.shared().stall_count);
        self.settings.stall_timeout.saturating_mul(factor).min(self.settings.first_bytes_timeout)
    }

    /// Records a watch stall and returns the corresponding error.
    pub(super) fn watch_stalled(&self) -> Error {
        self.shared().stall_count += 1;
        Error::Stalled("watch")
    }

    pub(super) fn report_failure(&self, error: &Error) {
        self.archive.report(Event::Failed(error));
        if error.is_full() {
            self.shared().was_full = true;
        }

        let status = &mut self.shared().status;
        status.failure_count += 1;
        status.last_failure = Some(error.to_string());
    }

    /// Reports a failure, then waits before the caller retries.
    pub(super) async fn pause_after(&self, error: &Error) {
        self.report_failure(error);
        self.clock.sleep(self.settings.retry_pause).await;
    }
}

/// One archiver's right to write to the archive.
#[derive(Clone, Copy)]
pub(super) struct Claim {
    pub(super) writer: i64,
    pub(super) started_at: MonotonicTime,
    /// The total uptime of all previous archivers.
    pub(super) earlier_uptime_ms: i64,
}

impl Claim {
    pub(super) fn new(writer: i64, started_at: MonotonicTime, catalog: &Catalog) -> Claim {
        let ends = catalog.generations.iter().map(|generation| generation.end.uptime_ms);
        let bases = catalog.generations.iter().flat_map(|generation| &generation.bases);
        let earlier_uptime_ms = ends.chain(bases.map(|base| base.id.uptime_ms)).max().unwrap_or(0);
        Claim { writer, started_at, earlier_uptime_ms }
    }

    /// The total running time of all archivers on this archive, which is the clock for retention.
    pub(super) fn uptime_ms(&self, now: MonotonicTime) -> i64 {
        self.earlier_uptime_ms + millis(now - self.started_at)
    }
}
