//! A work queue on etcd, which can be built with one of six classic client bugs.
//!
//! Each instance enqueues jobs, mirrors the queue in memory, registers itself under a lease, and
//! campaigns to become the one worker. No error ends an instance, so a restart hides no bug.

mod intake;
mod mirror;
mod session;
mod worker;

use etcd_client::Client;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The prefix of the jobs. Each has its position in its key, and its ID as its value.
pub const JOBS: &str = "jobs/";
/// The prefix of the keys that the running instances register.
pub const INSTANCES: &str = "instances/";
/// The number of finished jobs. Each write adds one.
pub const FINISHED: &str = "finished";

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(200);

pub type Error = Box<dyn std::error::Error + Send + Sync>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// The worker writes without checking that it is still the worker.
    UnfencedWrite,
    /// The watch begins at the current revision, instead of after that of the list.
    ListWatchGap,
    /// A failed enqueue is repeated, although it may have taken effect.
    BlindRetry,
    /// A watch that is canceled by a compaction is not replaced.
    WatchDiesAtCompaction,
    /// A job's status is read from whichever member answers, without a quorum.
    StaleRead,
    /// The renewals of the registration end at their first error.
    RenewalsStop,
}

/// The users of the service.
#[derive(Default)]
pub struct Users {
    pub have_left: AtomicBool,
    last_job_id: AtomicU64,
}

/// One instance. Clones share their state.
#[derive(Clone)]
pub struct Instance {
    pub name: &'static str,
    pub bug: Option<Bug>,
    pub users: Arc<Users>,
    /// The keys of the jobs that the instance knows.
    pub mirror: Arc<Mutex<BTreeSet<Vec<u8>>>>,
}

impl Instance {
    /// Runs forever.
    pub async fn run(&self, etcd: Client) {
        tokio::join!(
            intake::run(self, etcd.clone()),
            mirror::run(self, etcd.clone()),
            session::register(self, etcd.clone()),
            worker::run(self, etcd),
        );
    }

    fn has(&self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }
}

/// Waits for a response, but not forever.
async fn call<T>(request: impl Future<Output = Result<T, etcd_client::Error>>) -> Result<T, Error> {
    Ok(timeout(REQUEST_TIMEOUT, request).await??)
}

/// Repeats `attempt` until it succeeds.
async fn retry<T>(what: &str, mut attempt: impl AsyncFnMut() -> Result<T, Error>) -> T {
    loop {
        match attempt().await {
            Ok(output) => return output,
            Err(error) => tracing::warn!("{what}: {error}"),
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Reads a counter, which is 0 until it is first written. Returns its value and its revision.
async fn read_counter(etcd: &mut Client, key: &str) -> Result<(u64, i64), Error> {
    match call(etcd.get(key, None)).await?.kvs().first() {
        Some(counter) => Ok((counter.value_str()?.parse()?, counter.mod_revision())),
        None => Ok((0, 0)),
    }
}

fn job_key(position: u64) -> String {
    format!("{JOBS}{position:06}")
}
