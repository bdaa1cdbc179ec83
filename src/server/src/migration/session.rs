//! The leader's task. It begins a session whenever the term or the epoch changes, or one fails.
//!
//! A session trusts nothing but the replicated state and the source. So a new leader, a restart and
//! a failed call are all the same case.

use super::migrator::Migrator;
use crate::consensus::Event;
use crate::transport::source::{Failure, Link, Outcome};
use detcd_proto::etcdserverpb::{AlarmMember, AlarmType, alarm_request::AlarmAction};
use detcd_proto::raftpb::MigrationCommand::{Finish, NoCommand};
use detcd_proto::raftpb::MigrationPhase::{
    Closing, Finished, Following, Retired, Returning, Serving,
};
use detcd_proto::raftpb::migration_step::Step;
use detcd_proto::raftpb::{MigrationCommand, MigrationPhase, MigrationResult};
use detcd_proto::raftpb::{MigrationState, PhaseChange};
use detcd_state::migration::IS_RETIRED;
use std::sync::Arc;
use std::time::Duration;

/// The pause after a session has failed. It doubles with each failure in a row, because a new watch
/// or snapshot is work for the source.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(30);
/// How long clients wait for the alarm of a failed attempt to be disarmed.
const DISARM_TIMEOUT: Duration = Duration::from_secs(2);
const NOT_IN_FRONT: &str = "the data of this cluster is from after a switch, but its leader has no \
    --listen-front-urls, so it leaves the source alone. If the source serves the clients again, \
    this data is old: stop detcd, and run `detcdutl move-aside`. Otherwise restore that flag";

/// Runs sessions while this member leads; runs until the server stops.
pub(super) async fn lead(migrator: Arc<Migrator>) {
    let mut backoff = Duration::ZERO;
    loop {
        migrator.until(|| leader_term(&migrator).is_some()).await;
        let Some(term) = leader_term(&migrator) else { continue };
        let session = Session { migrator: migrator.clone(), term, epoch: 0, backoff };
        tokio::select! {
            biased;
            () = migrator.until(|| leader_term(&migrator) != Some(term)) => {
                backoff = Duration::ZERO;
            }
            next = session.run() => backoff = next,
        }
    }
}

/// The current term, if this member is the leader and its data is trusted.
fn leader_term(migrator: &Migrator) -> Option<u64> {
    let view = migrator.status.view();
    if view.is_leader && migrator.lifecycle.is_trusted() { Some(view.term) } else { None }
}

/// One attempt of a leader at the work of the migration. It ends with a failure, with the Raft
/// term, or with a new epoch (a command or change of phase) that it has not begun itself.
pub(super) struct Session {
    pub(super) migrator: Arc<Migrator>,
    pub(super) term: u64,
    pub(super) epoch: u64,
    /// The pause that came before this session, if earlier ones have failed at the same work.
    pub(super) backoff: Duration,
}

impl Session {
    /// Runs `work`. If that fails, reports the failure and pauses. Returns the `backoff` of the
    /// next session.
    async fn run(mut self) -> Duration {
        let position = self.position();
        let Err(failure) = self.work().await else { return Duration::ZERO };

        // Backing off spares the source. That is not needed if it is down, or if there was
        // progress.
        let is_down = matches!(failure, Failure::Source(detcd_client::Error::Dial(_)));
        let pause = if is_down || self.position() != position {
            RETRY_PAUSE
        } else {
            (2 * self.backoff).clamp(RETRY_PAUSE, RETRY_PAUSE_MAX)
        };

        let had_command = self.migration().command() != NoCommand;
        let reported = self.report(failure).await;
        if reported.is_ok() && had_command {
            return Duration::ZERO;
        }

        // Clients are blocked in these phases, so the retry must come soon.
        let is_urgent = matches!(self.migration().phase(), Closing | Returning);
        let pause = if is_urgent { RETRY_PAUSE } else { pause };
        let next_epoch = self.migrator.until(|| self.migration().epoch != self.epoch);
        self.migrator.context.clock.within(pause, next_epoch).await;
        self.hand_over().await;
        pause
    }

    /// The revision up to which this cluster has copied, or has written back.
    fn position(&self) -> i64 {
        match self.migration().phase() {
            Following | Closing => self.migrator.state.revision(),
            Serving | Returning | Finished | Retired => self.migration().written,
        }
    }

    /// Transfers leadership to a member that reaches the source, if this one does not.
    async fn hand_over(&self) {
        let MigrationState { reached_by: target, problem, .. } = self.migration();
        // Repeating the outage clears `reached_by`. So another member can offer if this one fails.
        if target != 0 && self.step(Step::Outage(problem)).await.is_ok() {
            let (done, transferred) = tokio::sync::oneshot::channel();
            let _stopping = self.migrator.inbox.send(Event::TransferLeader { target, done }).await;
            let _failed = transferred.await;
        }
    }

    /// Does what the phase and the command demand, until the epoch ends.
    async fn work(&mut self) -> Outcome {
        self.epoch = self.migration().epoch;
        self.migrator.consensus.linearizable_barrier().await?;
        let Some(migration) = self.migrator.migration() else { return self.begin().await };
        self.epoch = migration.epoch;

        // A command that another session has begun is not resumed. It fails, and is rolled back.
        let command = migration.command();
        let is_interrupted = matches!(migration.phase(), Closing | Returning)
            || (command != NoCommand && migration.command_term != self.term);
        if is_interrupted {
            return Err("the leader has changed, or could not write its log".to_string().into());
        }

        match migration.phase() {
            Retired if command != NoCommand => Err(IS_RETIRED.into()),
            Following => self.follow(command).await,
            // The operator may have gone back by hand, and started this old directory to try again.
            _ if !self.migrator.source.is_in_front => Err(NOT_IN_FRONT.to_string().into()),
            Serving if command == Finish => self.enter(Finished, None).await,
            Serving if migration.divergence.is_empty() => self.write_back(command).await,
            Serving | Finished | Retired => self.fence(command, &migration).await,
            Closing | Returning => unreachable!("refused above"),
        }
    }

    /// Creates the replicated state of the migration, with a random nonce for `alarm_id`.
    async fn begin(&self) -> Outcome {
        self.step(Step::Begin(self.migrator.rng.draw() as u32)).await
    }

    /// Ends the command that has failed, and records the reason for `migrate status`.
    async fn report(&mut self, failure: Failure) -> Outcome {
        let migration = self.migration();
        let text = failure.to_string();
        if migration.epoch != self.epoch {
            return Ok(());
        }
        if migration.problem != text {
            tracing::warn!(
                reason = text,
                "the migration is held up; see `detcdctl migrate status`"
            );
        }

        let has_diverged = matches!(failure, Failure::Diverged(_));
        let result = MigrationResult { has_failed: true, text: text.clone() };
        match migration.phase() {
            // A failed switch gives the clients back to the source.
            Closing => {
                let disarmed = async {
                    let mut link = self.connect().await?;
                    link.alarm(AlarmAction::Deactivate, self.alarm_id()).await
                };
                // If this fails, the next session disarms it.
                let _may_fail = self.migrator.context.clock.within(DISARM_TIMEOUT, disarmed).await;
                self.change_phase(Following, Some(result)).await?;
            }
            Returning => self.change_phase(Serving, Some(result)).await?,
            _ if migration.command() != NoCommand => self.step(Step::Result(result)).await?,
            Following | Serving | Finished | Retired => {
                let is_new_problem = !has_diverged && migration.problem != text;
                if is_new_problem && migration.epoch > 0 {
                    let step = if failure.is_outage() {
                        Step::Outage(text.clone())
                    } else {
                        Step::Problem(text.clone())
                    };
                    self.step(step).await?;
                }
            }
        }

        if has_diverged {
            tracing::error!(
                reason = text,
                "this cluster and its source differ (docs/runbooks/switch.md)"
            );
            self.step(Step::Divergence(text)).await?;
        }
        Ok(())
    }

    /// Stops the source for good, once nothing is written back to it. Otherwise a client could read
    /// stale data there. Also responds to the operator's `command`, and then waits for the next.
    async fn fence(&mut self, command: MigrationCommand, migration: &MigrationState) -> Outcome {
        match command {
            NoCommand | Finish | MigrationCommand::Retire => {}
            MigrationCommand::Back | MigrationCommand::Compare => {
                let text = "the source is no longer kept up to date";
                return Err(text.to_string().into());
            }
            MigrationCommand::Switch => {
                self.succeed("This cluster serves already.").await?;
            }
        }

        let fenced = if migration.is_fenced { Ok(()) } else { self.raise_final_alarm().await };
        if command == Finish {
            // The move has finished even if the source can't be reached, so the command succeeds.
            // The error is returned below, and the next session tries again.
            match &fenced {
                Ok(()) => self.succeed("The move is over, and the source is stopped.").await?,
                Err(failure) => {
                    let text = format!(
                        "The move is over, but the source is NOT stopped yet ({failure}). Stop all \
                         its members, or keep --follow until `migrate status` says that it is."
                    );
                    self.succeed(&text).await?;
                }
            }
        }
        fenced?;

        // Nothing is left to do in this epoch. Returning now would only start another session.
        self.migrator.until(|| self.is_over()).await;
        Ok(())
    }

    /// Raises CORRUPT on the source, so that it refuses clients, and records that it is stopped for
    /// good ("fenced").
    async fn raise_final_alarm(&self) -> Outcome {
        self.connect().await?.alarm(AlarmAction::Activate, self.alarm_id()).await?;
        self.step(Step::Fenced(true)).await
    }

    /// The replicated state of the migration; its epoch is 0 if it has not begun.
    pub(super) fn migration(&self) -> MigrationState {
        self.migrator.migration().unwrap_or_default()
    }

    /// Whether a command or a change of phase has ended this session's epoch.
    pub(super) fn is_over(&self) -> bool {
        self.migrator.state.read().migration.get().is_none_or(|state| state.epoch != self.epoch)
    }

    /// Proposes a change of the migration's state, and waits until it is applied. Apply refuses it
    /// if this session's epoch is over.
    pub(super) async fn step(&self, step: Step) -> Outcome {
        Ok(self.migrator.step(self.epoch, step).await?)
    }

    /// Ends the command successfully, with `text` for the operator.
    pub(super) async fn succeed(&self, text: &str) -> Outcome {
        self.step(Step::Result(MigrationResult { has_failed: false, text: text.into() })).await
    }

    /// Enters a phase. If `text` is given, the operator's command succeeds with that message.
    pub(super) async fn enter(&mut self, phase: MigrationPhase, text: Option<&str>) -> Outcome {
        let result = text.map(|text| MigrationResult { has_failed: false, text: text.into() });
        self.change_phase(phase, result).await
    }

    /// Proposes a change of phase. That begins a new epoch, in which this session continues.
    async fn change_phase(
        &mut self,
        to: MigrationPhase,
        result: Option<MigrationResult>,
    ) -> Outcome {
        self.step(Step::Enter(PhaseChange { phase: to.into(), result })).await?;
        self.epoch += 1;
        Ok(())
    }

    /// Clears the problem that `migrate status` shows, if there is one.
    pub(super) async fn clear_problem(&self) -> Outcome {
        if self.migration().problem.is_empty() {
            return Ok(());
        }
        tracing::info!("the migration goes on");
        self.step(Step::Problem(String::new())).await
    }

    pub(super) async fn connect(&self) -> Outcome<Link> {
        self.migrator.source.connect(self.migration().source_cluster_id).await
    }

    /// The made-up member id under which this epoch raises CORRUPT on the source: the marker
    /// `0xde7c`, then 24 bits of the migration's nonce, then 24 bits of the epoch. It tells this
    /// alarm from those of other clusters and epochs.
    pub(super) fn alarm_id(&self) -> u64 {
        let nonce = u64::from(self.migration().nonce) & 0xff_ffff;
        let epoch = self.epoch & 0xff_ffff;
        (0xde7c << 48) | (nonce << 24) | epoch
    }

    /// Whether this alarm was raised by an earlier epoch of this cluster. Those of later epochs do
    /// not count, so that a deposed leader never disarms them.
    pub(super) fn is_stale(&self, alarm: &AlarmMember) -> bool {
        let id = alarm.member_id;
        let own = self.alarm_id();
        let has_same_nonce = id >> 24 == own >> 24;
        alarm.alarm() == AlarmType::Corrupt && has_same_nonce && id < own
    }

    /// Disarms the alarms of earlier epochs. Returns the revision of the source, and its remaining
    /// alarms.
    pub(super) async fn disarm(&self, link: &mut Link) -> Outcome<(i64, Vec<AlarmMember>)> {
        let (revision, alarms) = link.alarm(AlarmAction::Get, 0).await?;
        let (stale, others): (Vec<_>, _) =
            alarms.into_iter().partition(|alarm| self.is_stale(alarm));
        for alarm in stale {
            link.alarm(AlarmAction::Deactivate, alarm.member_id).await?;
        }
        Ok((revision, others))
    }

    /// Fails with `what` if the work takes longer than `limit`.
    pub(super) async fn within<T>(
        &self,
        limit: Duration,
        what: &str,
        work: impl Future<Output = Outcome<T>>,
    ) -> Outcome<T> {
        let outcome = self.migrator.context.clock.within(limit, work).await;
        outcome.unwrap_or_else(|| Err(format!("{what} within {limit:?}").into()))
    }
}
