//! Finishes the jobs in order. Only the instance that holds the worker's lock does that.

use crate::{Bug, Error, FINISHED, Instance, call, job_key, read_counter, retry, session};
use etcd_client::{Client, Compare, CompareOp, LockOptions, Txn, TxnOp};
use std::time::Duration;
use tokio::time::sleep;

const JOB_TIME: Duration = Duration::from_millis(250);

pub(crate) async fn run(instance: &Instance, mut etcd: Client) {
    retry("worker", async || {
        let lease = session::grant(&mut etcd).await?;
        tokio::select! {
            biased;
            result = session::renew(etcd.clone(), lease) => result,
            result = work(instance, &mut etcd, lease) => result,
        }
    })
    .await;
}

async fn work(instance: &Instance, etcd: &mut Client, lease: i64) -> Result<(), Error> {
    let lock = etcd.lock("worker", Some(LockOptions::new().with_lease(lease))).await?;
    let (mut finished, _) = read_counter(etcd, FINISHED).await?;
    tracing::info!("is the worker, from job {}", finished + 1);

    loop {
        sleep(JOB_TIME).await;
        if call(etcd.get(job_key(finished + 1), None)).await?.count() == 0 {
            continue;
        }

        finished += 1;
        let mut finish = Txn::new();
        if !instance.has(Bug::UnfencedWrite) {
            finish = finish.when([Compare::version(lock.key(), CompareOp::Greater, 0)]);
        }
        let finish = finish.and_then([TxnOp::put(FINISHED, finished.to_string(), None)]);
        if !call(etcd.txn(finish)).await?.succeeded() {
            return Err("the lock is lost".into());
        }
    }
}
