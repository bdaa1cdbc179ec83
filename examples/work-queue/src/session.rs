//! Leases, and the registration of an instance.

use crate::{Bug, Error, INSTANCES, Instance, call, retry};
use etcd_client::{Client, PutOptions};
use std::time::Duration;
use tokio::time::sleep;

const TTL_SECONDS: i64 = 5;
const RENEWAL_INTERVAL: Duration = Duration::from_millis(1_500);

/// Keeps a key for as long as the instance runs.
pub(crate) async fn register(instance: &Instance, mut etcd: Client) {
    let key = format!("{INSTANCES}{}", instance.name);
    retry("registration", async || {
        let lease = grant(&mut etcd).await?;
        call(etcd.put(&*key, "", Some(PutOptions::new().with_lease(lease)))).await?;

        let result = renew(etcd.clone(), lease).await;
        if instance.has(Bug::RenewalsStop) { Ok(()) } else { result }
    })
    .await;
}

pub(crate) async fn grant(etcd: &mut Client) -> Result<i64, Error> {
    Ok(call(etcd.lease_grant(TTL_SECONDS, None)).await?.id())
}

/// Renews a lease until that fails.
pub(crate) async fn renew(mut etcd: Client, lease: i64) -> Result<(), Error> {
    let (mut keeper, mut renewals) = call(etcd.lease_keep_alive(lease)).await?;
    loop {
        sleep(RENEWAL_INTERVAL).await;
        keeper.keep_alive().await?;
        if call(renewals.message()).await?.is_none_or(|renewal| renewal.ttl() <= 0) {
            return Err("the lease has expired".into());
        }
    }
}
