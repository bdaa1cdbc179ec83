//! Lease management on the leader: revokes expired leases, replicates remaining TTLs, and renews
//! leases after confirming leadership.
//!
//! Every decision that affects other members goes through the log, tagged with the term in which it
//! was made, and is ignored if applied in any other term. A leader that was deposed without knowing
//! it therefore can't revoke a lease, no matter where it was paused.

use super::permissions::Caller;
use super::proposer::Proposer;
use super::trusted_state::TrustedState;
use crate::consensus::{Consensus, RaftStatus};
use crate::context::Context;
use crate::lifecycle::Lifecycle;
use crate::state::{LeaseDeadlines, Writer};
use detcd_env::{Threshold, yield_now};
use detcd_proto::raftpb::{LeaseCheckpoint, LeaseExpire, LeaseRemaining};
use detcd_proto::{Error, Result};
use detcd_raft::Term;
use detcd_state::apply::request::Op;
use detcd_state::lease::{Grant, RenewError, TimeToLive};
use std::sync::Arc;
use std::time::Duration;

/// The maximum interval between deadline checks. The minimum TTL is longer, so a lease granted
/// between checks is still revoked on time.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The maximum number of leases per expiry proposal. Each is a separate revision, and the applier
/// revokes them all in one step that blocks reads. Expiring 50,000 leases takes 200 proposals, with
/// other writes interleaved.
const EXPIRE_BATCH: Threshold = Threshold::new("lease-driver/expire-batch", 256, 1);

/// The maximum number of leases per LeaseCheckpoint, the log entry that saves remaining TTLs. It is
/// very cheap to apply.
const CHECKPOINT_BATCH: Threshold = Threshold::new("lease-driver/checkpoint-batch", 1000, 1);

/// The response for a lease whose grant, revocation or TTL reset may not be applied yet. The caller
/// should retry, or establish that the lease is gone.
pub(crate) const RETRY_LATER: i64 = -1;

/// The leader's side of leases.
pub(crate) struct LeaseDriver {
    pub(crate) context: Arc<Context>,
    pub(crate) trusted: TrustedState,
    pub(crate) deadlines: Writer<LeaseDeadlines>,
    pub(crate) status: Arc<RaftStatus>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) consensus: Arc<Consensus>,
    pub(crate) proposer: Arc<Proposer>,
    /// Held from reading the remaining TTLs until their proposal completes.
    ///
    /// Suppose that a lease has 20 of its 40 seconds left and is renewed just after that value is
    /// read. If the renewal reached the log first, the next leader would see 20 seconds and expire
    /// the lease early. A renewal therefore waits for this lock, however long the proposal takes.
    pub(crate) saving_ttls: tokio::sync::Mutex<()>,
}

impl LeaseDriver {
    /// Revokes expired leases while this member leads; runs until the server stops.
    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            let pause = match self.leader_term() {
                Some(term) => {
                    // Cancel the work when the term ends. A proposal lost in the leader change
                    // would otherwise block this task until it timed out, even if this member were
                    // reelected in the meantime.
                    tokio::select! {
                        biased;
                        () = self.propose_due(term) => {}
                        () = self.leadership_lost(term) => {}
                    }

                    let now = self.context.clock.now().since_start();
                    let next = self.next_deadline();
                    next.map_or(CHECK_INTERVAL, |next| next.saturating_sub(now)).min(CHECK_INTERVAL)
                }
                None => CHECK_INTERVAL,
            };

            // The leases in a rejected proposal are still due, so always pause before retrying.
            self.context.clock.sleep(pause.max(Duration::from_millis(10))).await;
            if self.lifecycle.stop_reason().is_some() {
                return;
            }
        }
    }

    /// The term in which this member leads, as far as it knows.
    fn leader_term(&self) -> Option<Term> {
        let view = self.status.view();
        if view.is_leader { Some(view.term) } else { None }
    }

    /// When the next lease expires or needs a checkpoint. `None` also while the state is not
    /// trusted.
    fn next_deadline(&self) -> Option<Duration> {
        self.trusted.read().ok()?.lessor.next_deadline()
    }

    /// Whether a lease has expired or needs a checkpoint. False while the state is not trusted.
    fn has_due_work(&self, now: Duration) -> bool {
        self.next_deadline().is_some_and(|next| next <= now)
    }

    /// Completes within `CHECK_INTERVAL` after this member stops leading in `term`.
    async fn leadership_lost(&self, term: Term) {
        while self.leader_term() == Some(term) {
            self.context.clock.sleep(CHECK_INTERVAL).await;
        }
    }

    /// Proposes the expiries and lease checkpoints that are due. It is safe to cancel once the term
    /// is over: its proposals count only in that term, and a new leader resets all deadlines.
    async fn propose_due(&self, term: Term) {
        // A new leader first schedules the existing leases, in steps that release the state lock.
        while self.trusted.read().is_ok_and(|state| state.lessor.is_promoting()) {
            self.deadlines.write().resume_promotion();
            yield_now().await;
        }

        self.expire(term).await;
        self.save_remaining_ttls(term).await;
    }

    /// Revokes all expired leases, in batches. It stops at the first proposal that fails.
    async fn expire(&self, term: Term) {
        loop {
            let now = self.context.clock.now().since_start();
            // A leader with an untrusted state does not renew leases, so it must not expire them
            // either.
            if !self.has_due_work(now) {
                return;
            }

            let due = self.deadlines.write().expired(now, EXPIRE_BATCH.get());
            if due.is_empty() {
                return;
            }

            let ids = due.iter().map(|grant| grant.id).collect();
            let granted_at = due.iter().map(|grant| grant.index).collect();
            let proposal = Op::LeaseExpire(LeaseExpire { term, ids, granted_at });
            let outcome = self.proposer.propose(&Caller::server(), proposal).await;

            // Leases that were not revoked become due again, because the proposal was lost,
            // rejected or applied in another term. If it is applied later, the leases are either
            // already gone or correctly revoked, because a due lease can't be renewed.
            self.deadlines.write().retry_expirations(&due);
            match outcome {
                Ok(_) => self.context.metrics.lease_expired_total.inc_by(due.len() as u64),
                Err(error) => {
                    let leases = due.len();
                    let text = "failed to revoke expired leases; retrying";
                    tracing::warn!(%error, leases, "{text}");
                    return;
                }
            }
        }
    }

    /// Replicates the remaining TTLs of leases that are due for a lease checkpoint, so that the
    /// next leader does not restore their full TTL.
    async fn save_remaining_ttls(&self, term: Term) {
        let now = self.context.clock.now().since_start();
        if !self.has_due_work(now) {
            return;
        }

        // Confirm leadership first. Clients cannot renew while the leader is partitioned, so that
        // time must not be deducted from their leases.
        if self.consensus.linearizable_barrier().await.is_err() || self.leader_term() != Some(term)
        {
            return;
        }
        while self.has_due_work(now) {
            // Checkpointing many leases takes many proposals, so process expiries between them.
            // Otherwise, expiries and renewals of already expired leases would have to wait for all
            // of those proposals.
            self.expire(term).await;

            let _saving = self.saving_ttls.lock().await;
            let due = self.deadlines.write().due_checkpoints(now, CHECKPOINT_BATCH.get());
            if due.is_empty() {
                return;
            }

            let leases = due.iter().map(|&(grant, left)| remaining(grant, left)).collect();
            let proposal = Op::LeaseCheckpoint(LeaseCheckpoint { term, leases });
            if let Err(error) = self.proposer.propose_own(proposal).await {
                // The next checkpoint of these leases is due after another interval.
                tracing::debug!(%error, "failed to replicate remaining lease TTLs");
                // After a timeout the proposal may still be applied.
                if error != Error::Timeout {
                    let grants = due.into_iter().map(|(grant, _)| grant);
                    self.deadlines.write().retry_checkpoints(grants);
                }
                return;
            }
        }
    }

    /// Confirms that this member is the leader, has a trusted state and tracks lease deadlines.
    /// Returns the term, which the caller must recheck after locking the state.
    ///
    /// The state may still lack grants and revocations that were acknowledged. A leader with a slow
    /// disk applies seconds after the others, and leases would expire if renewals waited for that.
    async fn confirm_leadership(&self) -> Result<Term> {
        let term = self.leader_term().ok_or(Error::NotLeader)?;

        // Both calls confirm leadership after the requests arrived. If this member is the leader in
        // the same term before and after, it is the leader that was confirmed.
        let is_primary = self.trusted.read()?.lessor.is_primary();
        if is_primary {
            self.consensus.confirm_leader().await?;
        } else {
            // A new leader starts tracking deadlines once it has applied entries from earlier
            // terms.
            self.consensus.linearizable_barrier().await?;
        }

        if self.trusted.read()?.lessor.is_primary() { Ok(term) } else { Err(Error::LeaderChanged) }
    }

    /// Renews leases on this member, which must be the leader. It confirms its leadership once for
    /// all of them.
    ///
    /// Returns the TTL or `RETRY_LATER` for each lease, in the order of `ids`.
    ///
    /// # Errors
    /// Fails if this member is not the leader or can't confirm its leadership.
    pub(crate) async fn renew_as_leader(&self, ids: &[i64]) -> Result<Vec<i64>> {
        let term = self.confirm_leadership().await?;

        let mut ttls = Vec::with_capacity(ids.len());
        let mut resets = Vec::new();
        let mut reset_positions = Vec::new();
        {
            let mut deadlines = self.deadlines.write();
            if self.leader_term() != Some(term) {
                return Err(Error::LeaderChanged);
            }
            let now = self.context.clock.now().since_start();
            for &id in ids {
                // A follower may already have applied this revocation and told its client.
                if self.status.revocations.contains(id) {
                    ttls.push(RETRY_LATER);
                    continue;
                }
                ttls.push(match deadlines.renew(id, now) {
                    Ok(renewed) => {
                        if renewed.must_reset_ttl {
                            // A remaining TTL of 0 clears the value saved by a lease checkpoint.
                            resets.push(remaining(renewed.grant, 0));
                            reset_positions.push(ttls.len());
                        }
                        renewed.ttl
                    }
                    Err(RenewError::NotFound | RenewError::Expiring) => RETRY_LATER,
                    Err(RenewError::NotPrimary) => return Err(Error::LeaderChanged),
                });
            }
        }
        assert_eq!(ttls.len(), ids.len(), "callers match TTLs to leases by position");

        let renewed_count = ttls.iter().filter(|ttl| **ttl != RETRY_LATER).count();
        self.context.metrics.lease_renewed_total.inc_by(renewed_count as u64);

        if resets.is_empty() {
            return Ok(ttls);
        }

        // If a lease checkpoint has recorded a reduced TTL, a renewal takes effect only once that
        // TTL is reset in the log. A slow disk or network can delay the reset, so limit the wait to
        // keep the other leases from expiring.
        let limit = self.context.settings.election_timeout / 4;
        match self.context.clock.within(limit, self.reset_remaining_ttls(term, resets)).await {
            Some(outcome) => outcome?,
            None => {
                for position in reset_positions {
                    ttls[position] = RETRY_LATER;
                }
            }
        }
        Ok(ttls)
    }

    /// Clears the remaining TTLs recorded in the log for these leases.
    async fn reset_remaining_ttls(&self, term: Term, leases: Vec<LeaseRemaining>) -> Result<()> {
        // Let the remaining TTLs that were read before the renewal reach the log first.
        drop(self.saving_ttls.lock().await);
        self.proposer.propose_own(Op::LeaseCheckpoint(LeaseCheckpoint { term, leases })).await?;

        // If the term has changed, the reset may have had no effect, leaving the next leader with
        // the old remaining TTL.
        if self.leader_term() != Some(term) {
            return Err(Error::LeaderChanged);
        }
        Ok(())
    }

    /// The remaining and the granted TTL of a lease. This member must be the leader.
    ///
    /// # Errors
    /// Fails if this member is not the leader or can't confirm its leadership.
    pub(crate) async fn time_to_live_as_leader(&self, id: i64) -> Result<Option<TimeToLive>> {
        let term = self.confirm_leadership().await?;

        let is_revoked = self.status.revocations.contains(id);
        let now = self.context.clock.now().since_start();
        let found = self.trusted.read()?.lessor.time_to_live(id, now);
        let has_time_left = found.is_some_and(|found| found.remaining > Some(0));
        if is_revoked || !has_time_left {
            // The lease's grant or revocation may be committed but not yet applied.
            self.consensus.linearizable_barrier().await?;
        }

        let state = self.trusted.read()?;
        if self.leader_term() != Some(term) || !state.lessor.is_primary() {
            return Err(Error::LeaderChanged);
        }
        Ok(state.lessor.time_to_live(id, self.context.clock.now().since_start()))
    }
}

fn remaining(grant: Grant, remaining_ttl: i64) -> LeaseRemaining {
    LeaseRemaining { id: grant.id, remaining_ttl, granted_at: grant.index }
}
