//! The loop that follows the cluster, failing over between members and starting new generations.

use super::context::{Claim, Context};
use super::session::Session;
use super::tail::Tail;
use crate::archive::Event;
use crate::catalog::{Catalog, Generation};
use crate::cluster;
use crate::error::{Error, Result};
use crate::format::TimeMark;
use crate::name::GenerationId;
use crate::timestamp::Timestamp;
use detcd_proto::Error as ApiError;
use detcd_proto::etcdserverpb::ResponseHeader;
use std::collections::BTreeSet;

/// Runs one `Session` after another, and keeps the end of the generation between them.
pub(super) struct Recorder<'a> {
    context: &'a Context,
    claim: Claim,
    /// The newest generation at startup, kept until its last segment has been read.
    inherited: Option<Generation>,
    /// The end of the current generation, or `None` if the next generation has not started yet.
    tail: Option<Tail>,
    /// The cluster of the newest generation.
    cluster_id: Option<u64>,
    /// The indexes of endpoints that reached a different cluster since the archived cluster last
    /// responded.
    foreign_endpoints: BTreeSet<usize>,
    /// The highest generation number in use.
    last_number: i64,
    /// Whether the last generation ended because a response was too large.
    was_too_large: bool,
}

impl<'a> Recorder<'a> {
    pub(super) fn new(context: &'a Context, claim: Claim, mut catalog: Catalog) -> Recorder<'a> {
        let numbers = catalog.generations.iter().map(|generation| generation.id.number);
        Recorder {
            context,
            claim,
            last_number: numbers.max().unwrap_or(0),
            cluster_id: catalog.generations.last().map(|generation| generation.id.cluster_id),
            inherited: catalog.generations.pop(),
            tail: None,
            foreign_endpoints: BTreeSet::new(),
            was_too_large: false,
        }
    }

    /// Runs sessions in sequence, starting with the endpoint for `attempt`.
    pub(super) async fn run(mut self, mut attempt: usize) -> Result<()> {
        let context = self.context;
        loop {
            let error = match self.follow(context.endpoint(attempt)).await {
                Ok(()) => return Ok(()),
                Err(error @ (Error::Superseded | Error::NewerFormat(_) | Error::Corrupt(_))) => {
                    return Err(error);
                }
                Err(error) => error,
            };

            // The cluster may be permanently lost, so flush everything received so far.
            context.shared().client = None;
            if let Some(tail) = &mut self.tail {
                let has_new_auth_mark = demands_login(&error) && tail.mark_auth_enabled(context);
                if has_new_auth_mark || tail.has_useful_data() {
                    tail.flush(context, self.claim).await?;
                }
            }

            // A cluster that has lost its data keeps its ID. Archiving it without the operator's
            // consent would eventually replace the only good copy with empty bases.
            let is_replaced = match error {
                Error::OtherCluster { .. } => self.record_foreign(attempt),
                Error::Diverged(_) => true,
                _ => false,
            };
            if is_replaced && !context.settings.allow_new_cluster {
                return Err(error);
            }

            // These errors end the generation, and the next one begins on the same endpoint. After
            // any other error, try the next endpoint.
            if is_replaced
                || matches!(
                    error,
                    Error::Compacted(_)
                        | Error::Skipped(_)
                        | Error::TooLarge
                        | Error::Unverifiable(_)
                )
            {
                self.end_generation(&error);
                context.clock.sleep(context.settings.retry_pause).await;
            } else {
                context.pause_after(&error.at(context.endpoint(attempt))).await;
                attempt += 1;
            }
        }
    }

    /// Records that an endpoint reached a different cluster. Returns whether the archived cluster
    /// should be considered replaced.
    ///
    /// A single misconfigured endpoint must not stop the backup, so every endpoint must report a
    /// different cluster. If the operator expects a new cluster, which may have fewer members, the
    /// other endpoints only need to have been tried.
    fn record_foreign(&mut self, attempt: usize) -> bool {
        let endpoint_count = self.context.config.endpoints.len();
        let endpoint = attempt % endpoint_count;

        // Endpoints are tried round-robin, so a repeat means that all others have been tried.
        let has_tried_others = self.foreign_endpoints.contains(&endpoint);
        self.foreign_endpoints.insert(endpoint);

        self.foreign_endpoints.len() == endpoint_count
            || (has_tried_others && self.context.settings.allow_new_cluster)
    }

    /// Archives from the member at `endpoint`, beginning a generation if none is in progress.
    /// Returns `Ok` only after the archiver was asked to stop.
    async fn follow(&mut self, endpoint: &str) -> Result<()> {
        self.resume().await?;

        let mut client = self.context.connect(endpoint).await?;
        let header = cluster::current(&mut client).await?;
        if self.tail.is_none() {
            self.tail = Some(self.begin_generation(&header)?);
        }
        let tail = self.tail.as_mut().expect("the tail was just set");
        cluster::check_id(tail.generation.cluster_id, header.cluster_id)?;
        self.foreign_endpoints.clear();

        // The read was linearizable, so a lower revision is not just a lagging member.
        let revision = tail.revision();
        if header.revision < revision {
            return Err(Error::Diverged(revision));
        }

        // The new generation may start at the revision whose watch response was too large. Skip
        // that revision, since the new base snapshot includes it.
        let skips_overlap = self.was_too_large && tail.stored.sequence == 0;
        let generation = tail.generation.number;
        let session = Session::open(self.context, tail, client, skips_overlap).await?;
        self.context.archive.report(Event::Following { endpoint, generation, revision });
        session.run(self.claim).await
    }

    /// Continues the generation of the previous archiver, unless its last segment is lost.
    async fn resume(&mut self) -> Result<()> {
        let Some(generation) = &self.inherited else { return Ok(()) };
        let revision = generation.last_revision();

        let last_segment = match generation.segments.last() {
            Some(last) if last.to == generation.end && last.to.revision == revision => {
                self.context.archive.read_segment(*last).await
            }
            last => Err(Error::MissingSegments {
                generation: generation.id.number,
                after: last.map_or(0, |last| last.to.revision),
                until: revision,
            }),
        };

        match last_segment {
            Ok(segment) => self.tail = Some(Tail::resume(generation.id, generation.end, &segment)),
            Err(error) if error.is_corruption() => {
                self.context.archive.report(Event::GenerationEnded(&error));
            }
            Err(error) => return Err(error),
        }
        self.inherited = None;
        Ok(())
    }

    /// Begins the next generation at the revision in `header`. Fails for a different cluster unless
    /// `allow_new_cluster` is set.
    fn begin_generation(&mut self, header: &ResponseHeader) -> Result<Tail> {
        let ResponseHeader { cluster_id, revision, .. } = *header;
        if let Some(archived) = self.cluster_id
            && !self.context.settings.allow_new_cluster
        {
            cluster::check_id(archived, cluster_id)?;
        }

        self.cluster_id = Some(cluster_id);
        self.last_number += 1;
        let id = GenerationId { number: self.last_number, writer: self.claim.writer, cluster_id };
        Ok(Tail::begin(id, TimeMark { time_ms: Timestamp::now(&*self.context.clock).0, revision }))
    }

    fn end_generation(&mut self, reason: &Error) {
        if self.tail.take().is_none() {
            return;
        }
        self.context.archive.report(Event::GenerationEnded(reason));
        self.was_too_large = matches!(reason, Error::TooLarge);

        let status = &mut self.context.shared().status;
        status.generation = None;
        status.base = None;
    }
}

/// Whether the request failed for a reason that exists only while authentication is enabled.
fn demands_login(error: &Error) -> bool {
    let Error::Cluster(error) = error else { return false };
    [ApiError::UserEmpty, ApiError::AuthFailed, ApiError::PermissionDenied]
        .into_iter()
        .any(|rejection| error.is(rejection))
}
