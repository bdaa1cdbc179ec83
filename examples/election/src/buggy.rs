//! A leader that works until etcd says that its lease has expired. If etcd says nothing, because of
//! a partition or a pause, it keeps working alongside its successor.

use crate::{Error, RENEWAL_INTERVAL, TTL, WORK_INTERVAL};
use etcd_client::Client;
use tokio::time::sleep;

/// Campaigns, and works for as long as this instance leads.
///
/// # Errors
/// If a request fails or the lease is lost.
pub async fn lead(mut etcd: Client, name: &str, work: impl Fn(i64)) -> Result<(), Error> {
    let lease = etcd.lease_grant(TTL.as_secs() as i64, None).await?.id();
    let (mut keeper, mut renewals) = etcd.lease_keep_alive(lease).await?;

    let renew = async {
        loop {
            sleep(RENEWAL_INTERVAL).await;
            keeper.keep_alive().await?;
            if renewals.message().await?.is_none_or(|renewal| renewal.ttl() <= 0) {
                return Err("the lease has expired".into());
            }
        }
    };
    let campaign = async {
        let elected = etcd.campaign("boss", name, lease).await?;
        let term = elected.leader().ok_or("no leader key")?.rev();
        tracing::info!("elected in term {term}");
        loop {
            work(term);
            sleep(WORK_INTERVAL).await;
        }
    };

    // Without `biased`, tokio picks a branch at random, and a seed would not repeat its run.
    tokio::select! {
        biased;
        result = renew => result,
        result = campaign => result,
    }
}
