//! Keeps a copy of the queue's keys in memory: it lists them, and then watches for new ones.

use crate::{Bug, Error, Instance, JOBS, call, retry};
use etcd_client::{Client, GetOptions, WatchOptions};

pub(crate) async fn run(instance: &Instance, mut etcd: Client) {
    loop {
        let listed_at = retry("list", async || list(instance, &mut etcd).await).await;
        let mut next_revision = if instance.has(Bug::ListWatchGap) { 0 } else { listed_at + 1 };

        retry("watch", async || follow(instance, &mut etcd, &mut next_revision).await).await;
        tracing::warn!("the watch was canceled by a compaction");
        if instance.has(Bug::WatchDiesAtCompaction) {
            return;
        }
    }
}

/// Replaces the mirror, and returns its revision.
async fn list(instance: &Instance, etcd: &mut Client) -> Result<i64, Error> {
    let jobs = call(etcd.get(JOBS, Some(GetOptions::new().with_prefix().with_keys_only()))).await?;
    *instance.mirror.lock().unwrap() = jobs.kvs().iter().map(|job| job.key().to_vec()).collect();
    Ok(jobs.header().ok_or("no header")?.revision())
}

/// Adds the new jobs from `next_revision` on. Returns `Ok` if that revision has been compacted.
async fn follow(
    instance: &Instance,
    etcd: &mut Client,
    next_revision: &mut i64,
) -> Result<(), Error> {
    let options = WatchOptions::new().with_prefix().with_start_revision(*next_revision);
    let mut watch = call(etcd.watch(JOBS, Some(options))).await?;
    loop {
        let response = watch.message().await?.ok_or("the stream has ended")?;
        if response.compact_revision() > 0 {
            return Ok(());
        }
        if response.canceled() {
            return Err(response.cancel_reason().into());
        }

        for job in response.events().iter().filter_map(|event| event.kv()) {
            instance.mirror.lock().unwrap().insert(job.key().to_vec());
            *next_revision = job.mod_revision() + 1;
        }
    }
}
