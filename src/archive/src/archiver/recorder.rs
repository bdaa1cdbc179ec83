//! The loop that follows the cluster: it moves between members, and begins new timelines.

use super::context::{Claim, Context};
use super::session::Session;
use super::tail::Tail;
use crate::archive::Event;
use crate::catalog::{Catalog, Timeline};
use crate::cluster;
use crate::error::{Error, Result};
use crate::format::Mark;
use crate::name::TimelineId;
use crate::timestamp::Timestamp;
use detcd_proto::etcdserverpb::ResponseHeader;
use std::collections::BTreeSet;

pub(super) struct Recorder<'a> {
    context: &'a Context,
    claim: Claim,
    /// The newest timeline at the start, until its last segment is read.
    inherited: Option<Timeline>,
    /// `None` between two timelines.
    tail: Option<Tail>,
    /// The cluster of the newest timeline.
    cluster_id: Option<u64>,
    /// The indexes of the endpoints that have led to another cluster since ours last responded.
    foreign_endpoints: BTreeSet<usize>,
    last_number: i64,
    /// The last timeline has ended at a response that was too large.
    was_too_large: bool,
}

impl<'a> Recorder<'a> {
    pub(super) fn new(context: &'a Context, claim: Claim, mut catalog: Catalog) -> Recorder<'a> {
        let numbers = catalog.timelines.iter().map(|timeline| timeline.id.number);
        Recorder {
            context,
            claim,
            last_number: numbers.max().unwrap_or(0),
            cluster_id: catalog.timelines.last().map(|timeline| timeline.id.cluster_id),
            inherited: catalog.timelines.pop(),
            tail: None,
            foreign_endpoints: BTreeSet::new(),
            was_too_large: false,
        }
    }

    /// Runs one session after the other, beginning with the endpoint of `attempt`.
    pub(super) async fn run(mut self, mut attempt: usize) -> Result<()> {
        let context = self.context;
        loop {
            let error = match self.follow(context.endpoint(attempt)).await {
                Ok(()) => return Ok(()),
                Err(error @ (Error::Superseded | Error::NewerFormat(_) | Error::Damaged(_))) => {
                    return Err(error);
                }
                Err(error) => error,
            };

            // The cluster may be gone for good, so save what it has sent.
            context.shared().client = None;
            if let Some(tail) = &mut self.tail
                && tail.has_news()
            {
                tail.flush(context, self.claim).await?;
            }

            // A cluster that has lost its data keeps its id. If it were archived unasked, its
            // empty bases would in time displace the only good copy.
            let is_replaced = match error {
                Error::OtherCluster { .. } => self.record_foreign(attempt),
                Error::Diverged(_) => true,
                _ => false,
            };
            if is_replaced && !context.settings.allow_new_cluster {
                return Err(error);
            }
            if is_replaced || matches!(error, Error::Compacted(_) | Error::TooLarge) {
                self.end_timeline(&error);
                context.clock.sleep(context.settings.retry_pause).await;
            } else {
                context.pause_after(&error.at(context.endpoint(attempt))).await;
                attempt += 1;
            }
        }
    }

    /// Notes that an endpoint leads to another cluster. Returns whether ours counts as replaced.
    ///
    /// One wrong endpoint must not end the backup, so all must agree. If the operator expects a new
    /// cluster, it is enough that the others were tried: it may have fewer members.
    fn record_foreign(&mut self, attempt: usize) -> bool {
        let endpoint_count = self.context.config.endpoints.len();
        let endpoint = attempt % endpoint_count;

        // Endpoints take turns, so one comes up again only after all the others.
        let has_tried_others = self.foreign_endpoints.contains(&endpoint);
        self.foreign_endpoints.insert(endpoint);

        self.foreign_endpoints.len() == endpoint_count
            || (has_tried_others && self.context.settings.allow_new_cluster)
    }

    async fn follow(&mut self, endpoint: &str) -> Result<()> {
        self.resume().await?;

        let mut client = self.context.connect(endpoint).await?;
        let header = cluster::current(&mut client).await?;
        if self.tail.is_none() {
            self.tail = Some(self.begin_timeline(&header)?);
        }
        let tail = self.tail.as_mut().expect("it was just set");
        cluster::check_id(tail.timeline.cluster_id, header.cluster_id)?;
        self.foreign_endpoints.clear();

        // The read was linearizable, so a lower revision is not just a lagging member.
        let revision = tail.revision();
        if header.revision < revision {
            return Err(Error::Diverged(revision));
        }

        // The new timeline may begin at the very revision that was too large. Its base has that.
        let skips_overlap = self.was_too_large && tail.stored.sequence == 0;
        let timeline = tail.timeline.number;
        let session = Session::open(self.context, tail, client, skips_overlap).await?;
        self.context.archive.report(Event::Following { endpoint, timeline, revision });
        session.run(self.claim).await
    }

    /// Continues the timeline of the previous archiver, unless its last segment is lost.
    async fn resume(&mut self) -> Result<()> {
        let Some(timeline) = &self.inherited else { return Ok(()) };
        let revision = timeline.last_revision();

        let last_segment = match timeline.segments.last() {
            Some(last) if last.to == timeline.end && last.to.revision == revision => {
                self.context.archive.read_segment(*last).await
            }
            last => Err(Error::MissingSegments {
                timeline: timeline.id.number,
                after: last.map_or(0, |last| last.to.revision),
                until: revision,
            }),
        };

        match last_segment {
            Ok(segment) => self.tail = Some(Tail::resume(timeline.id, timeline.end, &segment)),
            Err(error) if error.is_damage() => {
                self.context.archive.report(Event::TimelineEnded(&error));
            }
            Err(error) => return Err(error),
        }
        self.inherited = None;
        Ok(())
    }

    fn begin_timeline(&mut self, header: &ResponseHeader) -> Result<Tail> {
        let ResponseHeader { cluster_id, revision, .. } = *header;
        if let Some(archived) = self.cluster_id
            && !self.context.settings.allow_new_cluster
        {
            cluster::check_id(archived, cluster_id)?;
        }

        self.cluster_id = Some(cluster_id);
        self.last_number += 1;
        let id = TimelineId { number: self.last_number, writer: self.claim.writer, cluster_id };
        Ok(Tail::begin(id, Mark { time_ms: Timestamp::now(&*self.context.clock).0, revision }))
    }

    fn end_timeline(&mut self, reason: &Error) {
        if self.tail.take().is_none() {
            return;
        }
        self.context.archive.report(Event::TimelineEnded(reason));
        self.was_too_large = matches!(reason, Error::TooLarge);

        let status = &mut self.context.shared().status;
        status.timeline = None;
        status.base = None;
    }
}
