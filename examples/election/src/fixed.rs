//! A leader that works only while it can tell from its own clock that its lease is still valid.

use crate::{Error, RENEWAL_INTERVAL, TTL, WORK_INTERVAL};
use etcd_client::Client;
use std::cell::Cell;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long after sending a renewal the lease is trusted. That is less than the TTL, because etcd's
/// clock may run fast.
const TRUSTED: Duration = Duration::from_secs(3);

/// Campaigns, and works for as long as this instance leads.
///
/// # Errors
/// If a request fails or the lease is lost.
pub async fn lead(mut etcd: Client, name: &str, work: impl Fn(i64)) -> Result<(), Error> {
    let valid_until = Cell::new(Instant::now() + TRUSTED);
    let lease = etcd.lease_grant(TTL.as_secs() as i64, None).await?.id();
    let (mut keeper, mut renewals) = etcd.lease_keep_alive(lease).await?;

    let renew = async {
        loop {
            sleep(RENEWAL_INTERVAL).await;
            let sent_at = Instant::now();
            keeper.keep_alive().await?;
            if renewals.message().await?.is_none_or(|renewal| renewal.ttl() <= 0) {
                return Err("the lease has expired".into());
            }
            valid_until.set(sent_at + TRUSTED);
        }
    };
    let campaign = async {
        let elected = etcd.campaign("boss", name, lease).await?;
        let term = elected.leader().ok_or("no leader key")?.rev();
        tracing::info!("elected in term {term}");
        while Instant::now() < valid_until.get() {
            work(term);
            sleep(WORK_INTERVAL).await;
        }
        Err("the lease was not renewed in time".into())
    };

    // Without `biased`, tokio picks a branch at random, and a seed would not repeat its run.
    tokio::select! {
        biased;
        result = renew => result,
        result = campaign => result,
    }
}
