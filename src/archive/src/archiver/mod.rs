//! The archiver, which keeps an archive up to date.
//!
//! Two loops run concurrently, so that a long upload does not delay new revisions. `recorder`
//! follows the cluster and writes segments, while `maintenance` takes bases, merges segments and
//! deletes old files.
//!
//! At startup, an archiver claims the next writer number, which it includes in its file names. It
//! stops when it sees a higher number, and checks for one before deleting anything.

mod base;
pub(crate) mod cleanup;
mod compactions;
mod comparison;
mod context;
mod maintenance;
mod recorder;
mod session;
mod settings;
mod tail;
mod watch;

pub use context::Status;
pub use settings::Settings;

use crate::archive::Archive;
use crate::catalog::{Catalog, Generation};
use crate::cluster;
use crate::error::{Error, Result};
use context::{Claim, Context};
use detcd_client::{Client, Config, Connector};
use detcd_env::locks::Mutex;
use detcd_env::{Clock, MonotonicTime};
use detcd_proto::Error as ApiError;
use detcd_proto::etcdserverpb::AuthRoleListRequest;
use futures::future::BoxFuture;
use maintenance::Maintenance;
use recorder::Recorder;
use session::Session;
use std::io::ErrorKind;
use std::sync::Arc;
use tail::Tail;

/// Copies every revision of a cluster into an archive. Clones refer to the same archiver.
#[derive(Clone)]
pub struct Archiver {
    context: Arc<Context>,
}

impl Archiver {
    /// Creates an archiver for the cluster in `config`. The configured user needs the `root` role.
    pub fn new(
        archive: Archive,
        config: Config,
        clock: Arc<dyn Clock>,
        settings: Settings,
    ) -> Archiver {
        let counts = settings.merge_counts;
        assert!(counts.iter().all(|count| count.count_ones() == 1), "merge counts {counts:?}");

        let context = Context { archive, config, clock, settings, shared: Mutex::default() };
        Archiver { context: Arc::new(context) }
    }

    /// Archives until [`Archiver::stop`] is called, retrying through outages. Call this only once.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Superseded`], [`Error::OtherCluster`], [`Error::Diverged`],
    /// `Error::Corrupt` or [`Error::NewerFormat`]. At startup, also fails on invalid settings or
    /// insufficient permissions in the cluster or the store.
    pub fn run(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let context = &*self.context;

            // Fail early on an invalid client configuration or an unusable scratch directory. A
            // full disk is tolerated, because retention may free space.
            Connector::all(&context.config)?;
            if let Err(error) = context.archive.scratch_file().await
                && !error.is_full()
            {
                return Err(error);
            }

            let started_at = context.clock.now();
            let mut attempt = 0;
            let (claim, catalog) = loop {
                match self.claim(context.endpoint(attempt), started_at).await {
                    Ok(claimed) => break claimed,
                    Err(error) if is_misconfiguration(&error, &context.config) => {
                        return Err(error);
                    }
                    Err(error) => context.pause_after(&error.at(context.endpoint(attempt))).await,
                }
                attempt += 1;
            };

            tokio::select! {
                biased;
                result = Recorder::new(context, claim, catalog).run(attempt) => result,
                error = Maintenance::new(context, claim).run() => Err(error),
            }
        })
    }

    /// Returns the archiver's progress.
    pub fn status(&self) -> Status {
        self.context.status()
    }

    /// Makes `run` return once all writes so far are archived, which can take arbitrarily long
    /// during an outage.
    pub fn stop(&self) {
        self.context.shared().is_stopping = true;
    }

    /// Records the result of verifying the latest files. Damage triggers a new base and pauses
    /// retention until a verification succeeds.
    pub fn set_corrupt(&self, is_corrupt: bool) {
        let mut shared = self.context.shared();
        shared.is_retention_paused = is_corrupt;
        if is_corrupt && let Some(base) = shared.status.base.take() {
            shared.unusable_base = Some(base);
        }
    }

    /// Checks the cluster at `endpoint` against the archive, then claims the next writer number.
    /// Returns the claim and a listing taken after it.
    async fn claim(&self, endpoint: &str, started_at: MonotonicTime) -> Result<(Claim, Catalog)> {
        let Context { archive, clock, settings, .. } = &*self.context;

        // Check permissions first, so that a misconfigured archiver fails before it supersedes a
        // working one. Listing roles requires the same permission as taking a snapshot.
        let mut client = self.context.connect(endpoint).await?;
        let header = cluster::current(&mut client).await?;
        client.call_without_failover(AuthRoleListRequest {}).await?;
        let catalog = archive.catalog().await?;
        if let Some(newest) = catalog.generations.last()
            && !settings.allow_new_cluster
        {
            cluster::check_id(newest.id.cluster_id, header.cluster_id)?;
            self.check_history(newest, client).await?;
        }

        let writer = catalog.last_writer + 1;
        if let Err(error) = archive.claim(writer).await {
            // Only a directory store reports being full, and holding its lock proves that the
            // previous archiver has exited. It is therefore safe to free space under that
            // archiver's claim.
            if error.is_full() {
                let previous = Claim::new(catalog.last_writer, started_at, &catalog);
                Maintenance::new(&self.context, previous).free_space().await?;
            }
            return Err(error);
        }

        // List again after the claim, to see every merge that the previous archiver completed.
        let catalog = archive.catalog().await?;
        if catalog.last_writer > writer {
            return Err(Error::Superseded);
        }
        Ok((Claim::new(writer, clock.now(), &catalog), catalog))
    }

    /// Fails with [`Error::Diverged`] if the cluster provably does not continue `generation`. The
    /// cluster ID is not enough, because a staging cluster with the same peer URLs and token has
    /// the same ID.
    async fn check_history(&self, generation: &Generation, mut client: Client) -> Result<()> {
        // Read the cluster's revision after listing the archive, because another archiver may still
        // be extending the generation.
        if cluster::current(&mut client).await?.revision < generation.last_revision() {
            return Err(Error::Diverged(generation.last_revision()));
        }

        let Some(last) = generation.segments.last() else { return Ok(()) };
        let mut tail = match self.context.archive.read_covering(*last).await {
            Ok((name, segment)) => Tail::resume(generation.id, name.to, &segment),
            Err(error) if error.is_corruption() => return Ok(()),
            Err(error) => return Err(error),
        };

        let context = &*self.context;
        let revision = tail.revision();
        let mut checked = Session::open(context, &mut tail, client.clone(), false).await.map(drop);
        if matches!(checked, Err(Error::Compacted(_))) {
            checked =
                comparison::compare_unchanged_keys(context, &mut client, generation.id, revision)
                    .await;
        }

        // If continuity cannot be proven, the recorder begins a new generation.
        match checked {
            Ok(()) | Err(Error::Skipped(_) | Error::TooLarge | Error::Unverifiable(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }
}

/// Whether a startup error needs the operator's attention, so that retrying is pointless.
fn is_misconfiguration(error: &Error, config: &Config) -> bool {
    if let Error::Cluster(error) = error {
        // If a user is configured, this only means that authentication was enabled just after the
        // client's attempt to authenticate.
        if error.is(ApiError::UserEmpty) {
            return config.user.is_empty();
        }
        return error.is(ApiError::AuthFailed) || error.is(ApiError::PermissionDenied);
    }
    if let Error::Store { error, .. } = error {
        return matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied);
    }
    matches!(
        error,
        Error::OtherCluster { .. }
            | Error::Diverged(_)
            | Error::Superseded
            | Error::NewerFormat(_)
            | Error::NoConditionalWrites
    )
}
