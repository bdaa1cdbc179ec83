//! A lease that is renewed in the background, like clientv3's `concurrency.Session`.

use crate::client::Client;
use crate::error::{Error, Result};
use crate::lease::Renewal;
use crate::retry::Retry;
use detcd_proto::Error::LeaseNotFound;
use detcd_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveResponse, LeaseRevokeRequest, RangeRequest,
};
use prost::bytes::Bytes;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// The delay after a member rejects a renewal, like clientv3's `retryConnWait`.
const REJECTION_PAUSE: Duration = Duration::from_millis(500);
/// The longest wait for one member before a renewal or a revocation is also sent to another.
const PATIENCE_MAX: Duration = Duration::from_secs(1);

/// A lease that is renewed three times per TTL until the session is dropped.
///
/// **Invariant:** unless a client revokes it, the lease exists until the session's deadline, which
/// is 99% of the TTL after the last successful renewal was *sent*. The leader restarts the TTL
/// later than that, and the remaining 1% allows for clock drift. clientv3 counts from the response
/// instead, and may therefore report a loss after another client has acquired the lock.
///
/// Renewals run in a task of their own, so the owner cannot delay them. They continue after the
/// deadline, because a lease survives an outage of the whole cluster.
pub struct Session {
    lease: i64,
    state: watch::Receiver<State>,
    renewals: JoinHandle<()>,
}

/// What the renewal task has learned about the lease.
#[derive(Clone)]
struct State {
    /// The TTL, or a stand-in until a member has reported it.
    ttl: Duration,
    /// The time from which the TTL is counted.
    renewed_at: Instant,
    last_response: Option<LeaseKeepAliveResponse>,
}

impl State {
    fn deadline(&self) -> Instant {
        self.renewed_at + self.ttl - self.ttl / 100
    }

    /// How long a member may take before another one is tried.
    fn patience(&self) -> Duration {
        (self.ttl / 10).min(PATIENCE_MAX)
    }

    /// Whether a member has reported that the lease expired or was revoked.
    fn is_gone(&self) -> bool {
        self.last_response.is_some_and(|response| response.ttl <= 0)
    }

    fn is_valid(&self) -> bool {
        !self.is_gone() && Instant::now() < self.deadline()
    }
}

impl Session {
    /// Grants a lease of `ttl_secs`, waiting for as long as the cluster is unavailable.
    ///
    /// # Errors
    /// Returns `Error::Status` or `Error::Login` if a member rejects the request.
    pub async fn grant(client: &mut Client, ttl_secs: i64) -> Result<Session> {
        // If a failed attempt was applied anyway, its lease has no keys and simply expires.
        let renewed_at = Instant::now();
        let granted = client.call_persistently(LeaseGrantRequest { ttl: ttl_secs, id: 0 }).await?;

        let ttl = Duration::from_secs(granted.ttl.unsigned_abs());
        let state = State { ttl, renewed_at, last_response: None };
        Ok(Session::start(client.clone(), granted.id, state, renewed_at + ttl / 3))
    }

    /// Starts renewing an existing lease. Its remaining TTL is unknown, so the invariant holds only
    /// after the first renewal, and the session is lost if that takes longer than `first_timeout`.
    pub fn resume(client: Client, lease: i64, first_timeout: Duration) -> Session {
        let now = Instant::now();
        let state = State { ttl: first_timeout, renewed_at: now, last_response: None };
        Session::start(client, lease, state, now)
    }

    fn start(client: Client, lease: i64, state: State, first_renewal_at: Instant) -> Session {
        let (sender, state) = watch::channel(state);
        let renewals = tokio::spawn(keep_alive(client, lease, sender, first_renewal_at));
        Session { lease, state, renewals }
    }

    /// The ID of the lease.
    pub fn lease(&self) -> i64 {
        self.lease
    }

    /// Waits for a renewal and returns its response, skipping to the latest if there were several.
    /// Returns `None` once the session is [lost](Session::lost). This method is cancel safe.
    pub async fn next_renewal(&mut self) -> Option<LeaseKeepAliveResponse> {
        let deadline = self.state.borrow().deadline();
        let has_changed = matches!(self.state.has_changed(), Ok(true));
        if !has_changed {
            tokio::select! {
                biased;
                changed = self.state.changed() => changed.ok()?,
                () = sleep_until(deadline) => return None,
            }
        }

        let state = self.state.borrow_and_update();
        if state.is_valid() { state.last_response } else { None }
    }

    /// Completes when the lease is gone or the deadline has passed, after which another client may
    /// hold the lock. This method is cancel safe.
    pub async fn lost(&mut self) {
        while self.next_renewal().await.is_some() {}
    }

    /// Whether a member has reported that the lease expired or was revoked. A session that is lost
    /// without such a report has timed out, and its lease may still exist.
    pub fn is_gone(&self) -> bool {
        self.state.borrow().is_gone()
    }

    /// How long the owner of a lost session may take to stop before the lease can expire: half of
    /// the margin after the deadline. `None` if the lease is already gone.
    pub fn time_to_stop(&self) -> Option<Duration> {
        let state = self.state.borrow();
        (!state.is_gone()).then(|| state.ttl / 200)
    }

    /// Waits until the deadline is in the future. Returns `false` if the lease is gone.
    pub(crate) async fn confirm(&mut self) -> bool {
        let settled = self.state.wait_for(|state| state.is_valid() || state.is_gone()).await;
        settled.is_ok_and(|state| !state.is_gone())
    }

    /// Completes when a member reports that the lease is gone, however long that takes.
    pub(crate) async fn gone(&mut self) {
        drop(self.state.wait_for(State::is_gone).await);
    }

    /// Revokes the lease, which deletes its keys. Returns whether `key` existed just before that.
    /// Gives up after one TTL, like clientv3's `Session.Close`.
    pub(crate) async fn close(self, client: &mut Client, key: Bytes) -> Result<bool> {
        let state = self.state.borrow().clone();
        if state.is_gone() {
            return Ok(false);
        }

        // The revocation cannot tell us this: a repeated one also finds that the lease is gone.
        let closing = async {
            let read = RangeRequest { key, ..RangeRequest::default() };
            let read = client.call_with(&mut Retry::persistent(PATIENCE_MAX), read).await;

            self.renewals.abort();
            let revoke = LeaseRevokeRequest { id: self.lease };
            match client.call_with(&mut Retry::persistent(PATIENCE_MAX), revoke).await {
                Err(error) if !error.is(LeaseNotFound) => Err(error),
                _ => Ok(!read?.kvs.is_empty()),
            }
        };
        timeout(state.ttl, closing).await.unwrap_or(Err(Error::Timeout))
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.renewals.abort();
    }
}

/// Renews the lease until it is gone, and publishes each response.
async fn keep_alive(
    mut client: Client,
    lease: i64,
    sender: watch::Sender<State>,
    mut next_renewal_at: Instant,
) {
    let mut has_warned = false;
    loop {
        sleep_until(next_renewal_at).await;

        let state = sender.borrow().clone();
        let Renewal { response, sent_at } = match renew(&mut client, lease, &state).await {
            Ok(renewal) => renewal,
            // A rejection, such as a missing permission, may be corrected before the deadline.
            Err(error) => {
                if !has_warned {
                    client.warn(error);
                    has_warned = true;
                }
                sleep(REJECTION_PAUSE).await;
                client.reconnect().await;
                continue;
            }
        };

        let ttl = Duration::from_secs(response.ttl.max(0).unsigned_abs());
        sender.send_replace(State { ttl, renewed_at: sent_at, last_response: Some(response) });
        if ttl.is_zero() {
            return;
        }
        next_renewal_at = sent_at + ttl / 3;
        has_warned = false;
    }
}

/// Renews the lease once, and leaves `client` connected to the member that responded.
///
/// A silent member may be partitioned or merely slow, and there is no time to find out. The request
/// is therefore hedged: it stays open for up to a TTL, while the other members are tried as well.
async fn renew(client: &mut Client, lease: i64, state: &State) -> Result<Renewal> {
    let mut other = client.clone();
    let hedge = async move {
        sleep(state.patience()).await;
        let mut retry = Retry::persistent(state.patience());
        other.fail_over(&mut retry).await;
        let renewal = other.renew_with(&mut retry, lease).await;
        renewal.map(|renewal| (renewal, other))
    };

    let mut retry = Retry::persistent(state.ttl);
    let (renewal, other) = tokio::select! {
        biased;
        renewal = client.renew_with(&mut retry, lease) => return renewal,
        // If another member rejects the renewal, the first one may still accept it.
        Ok(hedged) = hedge => hedged,
    };
    *client = other;
    Ok(renewal)
}
