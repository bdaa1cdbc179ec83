//! The switch: cuts the clients off from the source, stops it, copies the rest, and begins to
//! serve.

use super::copy::Copier;
use super::session::Session;
use crate::transport::source::{Failure, Link, Outcome};
use detcd_client::Watch;
use detcd_proto::LeaseId;
use detcd_proto::etcdserverpb::{self as api, AlarmType, alarm_request::AlarmAction};
use detcd_proto::raftpb::MigrationPhase::{Closing, Serving};
use detcd_state::apply::operations::SLOW_WAY_BACK;
use std::collections::BTreeSet;
use std::time::Duration;

/// How long a switch may block clients. It also limits each check before that.
const CLOSING_TIMEOUT: Duration = Duration::from_secs(5);

impl Session {
    /// Switches the clients of the source to this cluster.
    pub(super) async fn switch(&mut self) -> Outcome {
        self.await_members().await?;
        let mut copier = self.open().await?;
        self.check_alarms(&mut copier.link).await?;

        let probes = self.probes(&mut copier.link).await?;
        self.prepare(&mut copier).await?;

        // From here on clients are blocked. After a timeout, `stage` says what was in the way.
        let started_at = self.migrator.context.clock.now();
        self.enter(Closing, None).await?;
        let mut stage = String::new();
        let closed = self.migrator.context.clock.within(CLOSING_TIMEOUT, async {
            tokio::select! {
                biased;
                cut_off = self.await_cut_off(probes, &mut stage) => cut_off?,
                failed = self.keep_leases_alive(&mut copier.link) => failed?,
            }
            stage = "the source was not stopped and copied in time".to_string();
            self.stop_source(&mut copier).await
        });
        match closed.await {
            Some(stopped) => stopped?,
            None if stage.is_empty() => return Err(self.unconfirmed_text().into()),
            None => return Err(stage.into()),
        }

        let revision = copier.revision;
        let ms = (self.migrator.context.clock.now() - started_at).as_millis();
        let text = format!("This cluster serves from revision {revision} on, after {ms} ms.");
        self.enter(Serving, Some(&text)).await
    }

    /// Completes once no client reaches the source: all members have stopped forwarding, and the
    /// watches in `probes` have ended. `stage` gets the error text for a timeout at that point.
    async fn await_cut_off(&self, probes: Vec<(String, Watch)>, stage: &mut String) -> Outcome {
        self.await_confirmations().await?;
        for (url, mut probe) in probes {
            *stage = format!("{url} reaches the source without passing --listen-front-urls");
            // The watch ends when the front cuts its connection.
            while let Ok(Some(_)) = probe.message().await {}
        }
        Ok(())
    }

    /// Keeps renewing all leases of the source, because their clients are blocked during the
    /// switch. It ends only with a failure.
    async fn keep_leases_alive(&self, link: &mut Link) -> Outcome {
        loop {
            self.migrator.context.clock.sleep(CLOSING_TIMEOUT / 10).await;
            let ids = link.leases().await?;
            link.renew(&ids).await?;
        }
    }

    /// Does the slow parts of a switch before clients are blocked: copies the users, compares the
    /// hashes, and catches up with the source.
    async fn prepare(&self, copier: &mut Copier) -> Outcome {
        self.copy_users(&mut copier.link).await?;
        self.compare_copy(copier).await?;

        // Returning to the source by way of a backup (the "slow way back") needs this feature
        // version. It is raised now, because that takes all members, and one may be down later.
        if self.migrator.proposer.await_feature_version(SLOW_WAY_BACK).await.is_err() {
            let text = "a member is too old for a switch, or does not respond: upgrade all";
            return Err(text.to_string().into());
        }

        // The first round may be long; the second shows whether the copy keeps up.
        for limit in [12 * CLOSING_TIMEOUT, CLOSING_TIMEOUT / 2] {
            let revision = copier.link.revision().await?;
            self.within(limit, "the copy does not catch up", self.catch_up(copier, revision))
                .await?;
        }
        Ok(())
    }

    /// Waits until every member has confirmed this epoch. After a timeout, names those missing.
    pub(super) async fn await_members(&self) -> Outcome {
        let confirmed =
            self.migrator.context.clock.within(CLOSING_TIMEOUT, self.await_confirmations()).await;
        confirmed.unwrap_or_else(|| Err(self.unconfirmed_text().into()))
    }

    /// Completes once every member has confirmed this epoch.
    async fn await_confirmations(&self) -> Outcome {
        self.migrator.until(|| self.is_over() || self.unconfirmed().is_empty()).await;
        if self.is_over() { Err("another command has come".to_string().into()) } else { Ok(()) }
    }

    /// The members that have not confirmed the current command or phase yet.
    fn unconfirmed(&self) -> Vec<u64> {
        let confirmed = self.migration().confirmed;
        let state = self.migrator.state.read();
        state.members.iter().map(|member| member.id).filter(|id| !confirmed.contains(id)).collect()
    }

    fn unconfirmed_text(&self) -> String {
        let names = self.unconfirmed().into_iter().map(|id| self.migrator.state.named(id));
        let names = names.collect::<Vec<_>>().join(", ");
        format!(
            "not every member of this cluster responds, has --follow, and reaches the source: \
             {names}"
        )
    }

    /// Refuses while either cluster has an alarm.
    pub(super) async fn check_alarms(&self, link: &mut Link) -> Outcome {
        let own = self.migrator.state.read().alarms.list(AlarmType::None);
        let (_, theirs) = self.disarm(link).await?;
        for (whose, alarms) in [("this cluster", own), ("the source", theirs)] {
            if let Some(alarm) = alarms.first() {
                return Err(format!("{whose} has the alarm {}", alarm.alarm().as_str_name()).into());
            }
        }
        Ok(())
    }

    /// Opens a watch at each advertised client URL. If the phase *closing* cuts such a watch, the
    /// URL leads through this cluster. If not, clients can bypass it, and the switch must fail.
    async fn probes(&self, link: &mut Link) -> Outcome<Vec<(String, Watch)>> {
        let members = link.call(api::MemberListRequest { linearizable: true }).await?.members;
        let theirs: BTreeSet<_> =
            members.into_iter().flat_map(|member| member.client_ur_ls).collect();
        let own = self.migrator.advertised_urls();
        if let Some(url) = theirs.difference(&own).next() {
            return Err(Failure::Other(format!(
                "the source advertises {url}, and no member of this cluster does: put one in front \
                 of it, with --listen-front-urls and --advertise-client-urls"
            )));
        }

        let followed = link.client.connector().address();
        if own.contains(followed) {
            return Err(format!(
                "--follow names {followed}, which the switch cuts off: give it the source's \
                 private address, not one of --listen-front-urls"
            )
            .into());
        }

        let mut probes = Vec::new();
        for url in own {
            let opened = self.within(CLOSING_TIMEOUT, "no response", async {
                let front = self.migrator.source.connect_to(&url, link.cluster_id).await?;
                let request = api::WatchCreateRequest { key: "\0".into(), ..Default::default() };
                let mut watch = front.client.watch(request).await?;
                match watch.message().await? {
                    Some(response) if response.created && !response.canceled => Ok(watch),
                    Some(_) | None => Err("it refuses a watch".to_string().into()),
                }
            });
            let watch = opened
                .await
                .map_err(|failure| format!("the advertised {url} must be forwarded: {failure}"))?;
            probes.push((url, watch));
        }
        Ok(probes)
    }

    /// Stops the source with an alarm, and copies the rest of its keys and leases.
    async fn stop_source(&self, copier: &mut Copier) -> Outcome {
        // Renew all leases first: one that expired under the alarm could be neither renewed nor
        // revoked.
        let ids = copier.link.leases().await?;
        let mut ttls = copier.link.renew(&ids).await?;
        let (revision, _) = copier.link.alarm(AlarmAction::Activate, self.alarm_id()).await?;

        // Leases may have been granted or revoked just before the alarm.
        let listed: BTreeSet<i64> = copier.link.leases().await?.into_iter().collect();
        let new: Vec<i64> = listed.iter().copied().filter(|id| !ttls.contains_key(id)).collect();
        ttls.extend(copier.link.renew(&new).await?);
        ttls.retain(|id, _| listed.contains(id));
        for id in &listed {
            if !ttls.contains_key(id) {
                let id = LeaseId(*id);
                let text = format!("lease {id:x} of the source can't be taken over; try again");
                return Err(text.into());
            }
        }

        self.catch_up(copier, revision).await?;
        self.copy_leases(&listed, &ttls).await?;
        if !self.has_same_users(&mut copier.link).await? {
            return Err("the users of the source have just changed; try again".to_string().into());
        }

        // Make sure that nobody has disarmed the alarm, or has written meanwhile.
        let (last, alarms) = copier.link.alarm(AlarmAction::Get, 0).await?;
        let is_stopped = alarms.iter().any(|alarm| alarm.member_id == self.alarm_id());
        if !is_stopped || last != revision || copier.revision != revision {
            let text = "the source took a write, or its alarm was disarmed; try again";
            return Err(text.to_string().into());
        }
        Ok(())
    }
}
