//! Enqueues the users' jobs, and answers their status queries.

use crate::{Bug, Error, Instance, call, job_key, read_counter, retry};
use etcd_client::{Client, Compare, CompareOp, GetOptions, Txn, TxnOp};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::time::sleep;

const LENGTH: &str = "length";
const THINKING_TIME: Duration = Duration::from_millis(500);

pub(crate) async fn run(instance: &Instance, mut etcd: Client) {
    while !instance.users.have_left.load(Relaxed) {
        let id = instance.users.last_job_id.fetch_add(1, Relaxed) + 1;
        let key = retry("enqueue", async || enqueue(instance, &mut etcd, id).await).await;
        sleep(THINKING_TIME).await;

        let options = instance.has(Bug::StaleRead).then(|| GetOptions::new().with_serializable());
        if let Ok(status) = call(etcd.get(key, options)).await {
            assert!(status.count() > 0, "job {id} was accepted, but is unknown");
        }
        sleep(THINKING_TIME).await;
    }
}

/// Appends a job, and returns its key. A receipt makes that idempotent.
async fn enqueue(instance: &Instance, etcd: &mut Client, id: u64) -> Result<String, Error> {
    let receipt = format!("receipts/{id}");
    loop {
        let (length, revision) = read_counter(etcd, LENGTH).await?;
        if !instance.has(Bug::BlindRetry)
            && let Some(receipt) = call(etcd.get(&*receipt, None)).await?.kvs().first()
        {
            return Ok(receipt.value_str()?.to_string());
        }

        let key = job_key(length + 1);
        let append = Txn::new()
            .when([Compare::mod_revision(LENGTH, CompareOp::Equal, revision)])
            .and_then([
                TxnOp::put(LENGTH, (length + 1).to_string(), None),
                TxnOp::put(&*key, id.to_string(), None),
                TxnOp::put(&*receipt, &*key, None),
            ]);
        if call(etcd.txn(append)).await?.succeeded() {
            return Ok(key);
        }
    }
}
