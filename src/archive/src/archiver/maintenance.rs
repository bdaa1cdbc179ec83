//! The loop that takes bases and cleans up. It does one thing at a time.

use super::base;
use super::cleanup::Cleanup;
use super::context::{Claim, Context};
use crate::archive::Event;
use crate::catalog::{Catalog, Timeline};
use crate::cluster;
use crate::error::{Error, Result};
use crate::name::{BaseName, Name, TimelineId};
use crate::timestamp::millis;
use detcd_env::Mono;
use std::time::Duration;

/// A snapshot burdens the cluster, so the pause after a failed base doubles, up to this many
/// maintenance intervals.
const BACKOFF_INTERVALS_MAX: u32 = 20;

pub(super) struct Maintenance<'a> {
    context: &'a Context,
    claim: Claim,
    cleanup: Cleanup<'a>,
    base_backoff: Duration,
    next_base_attempt: Mono,
}

impl<'a> Maintenance<'a> {
    pub(super) fn new(context: &'a Context, claim: Claim) -> Maintenance<'a> {
        Maintenance {
            context,
            claim,
            cleanup: Cleanup::new(&context.archive, claim.writer),
            base_backoff: context.settings.retry_pause,
            next_base_attempt: Mono::ZERO,
        }
    }

    /// Runs until another archiver takes over.
    pub(super) async fn run(mut self) -> Error {
        let Context { clock, settings, .. } = self.context;
        let mut next_round = Mono::ZERO;
        loop {
            clock.sleep(settings.flush_interval / 4).await;

            // Until this archiver has written a segment, a late one of its predecessor may look
            // like the end of the timeline, and must not be merged.
            let status = self.context.status();
            let Some(timeline) = status.timeline else { continue };
            let is_connected = self.context.shared().client.is_some();
            let is_urgent =
                status.base.is_none() && is_connected && clock.now() >= self.next_base_attempt;
            if !is_urgent && clock.now() < next_round {
                continue;
            }

            match self.round(timeline).await {
                Ok(()) => {}
                Err(Error::Superseded) => return Error::Superseded,
                Err(error) => self.context.pause_after(&error).await,
            }
            next_round = clock.now() + settings.maintenance_interval;
        }
    }

    async fn round(&mut self, id: TimelineId) -> Result<()> {
        let Context { archive, clock, settings, .. } = self.context;
        let catalog = archive.catalog().await?;
        if catalog.last_writer > self.claim.writer {
            return Err(Error::Superseded);
        }
        let Some(timeline) = catalog.timeline(id) else {
            // Somebody has emptied the store. The next segment lets a base follow.
            self.publish(id, None);
            self.context.shared().wants_flush = true;
            return Err(Error::NoTimeline(id.number));
        };

        // A failed base must not prevent the cleanup, which may make room for it.
        let base = self.usable_base(timeline);
        self.publish(id, base);
        if clock.now() >= self.next_base_attempt
            && let Err(error) = self.renew_base(timeline, base).await
        {
            self.context.report_failure(&error);
            self.next_base_attempt = clock.now() + self.base_backoff;
            let backoff_max = settings.maintenance_interval * BACKOFF_INTERVALS_MAX;
            self.base_backoff = backoff_max.min(self.base_backoff * 2);
        }
        self.clean_up(&catalog).await
    }

    /// The newest base, if the end of the timeline can be restored from it as far as is known.
    fn usable_base(&self, timeline: &Timeline) -> Option<BaseName> {
        let base = *timeline.bases.last()?;
        let segments = timeline.segments_between(base.revision, timeline.last_revision()).ok()?;

        let mut needed = segments.iter().copied().map(Name::Segment).chain([Name::Base(base)]);
        let is_damaged = needed.any(|name| self.cleanup.damaged.contains(&name))
            || timeline.missing_part(&base).is_some()
            || self.context.shared().unusable_base == Some(base);
        if is_damaged { None } else { Some(base) }
    }

    /// Takes a base if there is none, if it is old, or if users have changed.
    async fn renew_base(&mut self, timeline: &Timeline, current: Option<BaseName>) -> Result<()> {
        let Context { archive, clock, settings, .. } = self.context;
        let Some(mut client) = self.context.shared().client.clone() else { return Ok(()) };

        if let Some(base) = current {
            let age_ms = self.claim.uptime_ms(clock.now()) - base.id.uptime_ms;
            let is_due = age_ms >= millis(settings.base_interval)
                || (age_ms >= millis(settings.base_interval_min)
                    && cluster::auth_version(&mut client).await? != base.auth_version);
            if !is_due {
                return Ok(());
            }
        } else {
            for defect in timeline.defects() {
                self.context.report_failure(&defect);
            }
        }

        let endpoint = client.connector().address();
        let base = base::take(self.context, self.claim, timeline, endpoint).await?;
        self.base_backoff = settings.retry_pause;
        self.publish(timeline.id, Some(base));
        archive.report(Event::BaseWritten(&base));
        Ok(())
    }

    async fn clean_up(&mut self, catalog: &Catalog) -> Result<()> {
        let Context { clock, settings, .. } = self.context;

        // Merging fails on a full store, which is when retention is needed most.
        let merged = self.merge(catalog).await;
        if !self.context.shared().is_retention_paused {
            let cutoff_ms = self.claim.uptime_ms(clock.now()) - millis(settings.retention);
            self.cleanup.expire(catalog, cutoff_ms).await?;
        }
        merged
    }

    async fn merge(&mut self, catalog: &Catalog) -> Result<()> {
        for timeline in &catalog.timelines {
            self.cleanup.sweep(timeline).await?;
            self.cleanup.merge(timeline, &self.context.settings).await?;
        }
        Ok(())
    }

    /// Shows the base in the status, unless the recorder has begun another timeline meanwhile.
    fn publish(&self, timeline: TimelineId, base: Option<BaseName>) {
        let status = &mut self.context.shared().status;
        if status.timeline == Some(timeline) {
            status.base = base;
        }
    }
}
