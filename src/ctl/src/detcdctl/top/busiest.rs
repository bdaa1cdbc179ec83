//! Tracks the most frequently changed keys. A task watches all keys and fails over when its member
//! stops serving.

use crate::detcdctl::failure::cause::Cause;
use crate::detcdctl::failure::{Failure, Result};
use crate::detcdctl::options::Options;
use bytes::Bytes;
use detcd_client::{WireError, prefix_range};
use detcd_env::locks::{Mutex, MutexGuard};
use detcd_proto::Error::PermissionDenied;
use detcd_proto::etcdserverpb::WatchCreateRequest;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// The length of the sliding window over which changes are counted. A shorter one would reorder the
/// list too fast to read it.
pub(super) const WINDOW: Duration = Duration::from_secs(10);
const DENIED: &str = "requires permission to read all keys";
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Keys are grouped by this many leading directories: `/registry/pods/` has two.
const DEPTH: usize = 2;
/// The maximum number of distinct prefixes that are counted in one second.
const PREFIX_COUNT_MAX: usize = 10_000;
/// Longer prefixes are truncated, since they would not fit on the screen anyway.
const PREFIX_BYTES_MAX: usize = 200;

pub(super) struct Busiest {
    counts: Arc<Mutex<Counts>>,
    addresses: watch::Sender<Vec<String>>,
}

/// What the screen shows about the busiest keys.
pub(super) enum Keys {
    /// The prefixes that have changed within the window, the busiest first.
    Counted(Vec<BusyPrefix>),
    Unknown {
        reason: String,
    },
}

pub(super) struct BusyPrefix {
    pub(super) prefix: Vec<u8>,
    pub(super) changes: u64,
}

#[derive(Default)]
struct Counts {
    /// The changes by prefix, for each second of the window.
    seconds: VecDeque<(Instant, BTreeMap<Vec<u8>, u64>)>,
    /// Why the watch is not running.
    failure: Option<Failure>,
}

impl Busiest {
    pub(super) fn start(options: Options) -> Busiest {
        let (addresses, receiver) = watch::channel(Vec::new());
        let counts = Arc::default();
        tokio::spawn(watch_with_failover(options, receiver, Arc::clone(&counts)));
        Busiest { counts, addresses }
    }

    /// Sets the members that can serve the watch.
    pub(super) fn watch_at(&self, addresses: Vec<String>) {
        self.addresses.send_replace(addresses);
    }

    /// Sums the changes of the last `WINDOW` by prefix, or says why they are unknown.
    pub(super) fn view(&self) -> Keys {
        if self.addresses.borrow().is_empty() {
            return Keys::Unknown { reason: "no responding member has a leader".to_string() };
        }
        let counts = lock(&self.counts);
        if let Some(failure) = &counts.failure {
            let reason = match failure.cause {
                Cause::Server(WireError::Api(PermissionDenied)) => DENIED.to_string(),
                _ => failure.text.clone(),
            };
            return Keys::Unknown { reason };
        }

        let mut sums: BTreeMap<&[u8], u64> = BTreeMap::new();
        let recent = counts.seconds.iter().filter(|(at, _)| at.elapsed() < WINDOW);
        for (prefix, count) in recent.flat_map(|(_, second)| second) {
            *sums.entry(prefix).or_default() += count;
        }

        let mut prefixes: Vec<_> = sums
            .into_iter()
            .map(|(prefix, changes)| BusyPrefix { prefix: prefix.to_vec(), changes })
            .collect();
        prefixes.sort_by_key(|busy| std::cmp::Reverse(busy.changes));
        Keys::Counted(prefixes)
    }
}

impl Counts {
    /// Counts one change of `key` in the bucket of the current second, and drops expired buckets.
    fn add(&mut self, key: &[u8]) {
        let is_new_second = self.seconds.back().is_none_or(|(at, _)| at.elapsed().as_secs() > 0);
        if is_new_second {
            self.seconds.retain(|(at, _)| at.elapsed() < WINDOW);
            self.seconds.push_back((Instant::now(), BTreeMap::new()));
        }

        let (_, second) = self.seconds.back_mut().expect("a bucket was just added");
        if second.len() < PREFIX_COUNT_MAX || second.contains_key(prefix(key)) {
            *second.entry(prefix(key).to_vec()).or_default() += 1;
        }
    }
}

fn lock(counts: &Mutex<Counts>) -> MutexGuard<'_, Counts> {
    counts.lock()
}

/// Watches one of the serving members, failing over to the next on an error.
async fn watch_with_failover(
    options: Options,
    mut addresses: watch::Receiver<Vec<String>>,
    counts: Arc<Mutex<Counts>>,
) {
    // The revision at which the next watch starts; 0 for the current one.
    let mut next_revision = 0;
    for attempt in 0.. {
        let Ok(serving) = addresses.wait_for(|all| !all.is_empty()).await.map(|all| all.clone())
        else {
            return;
        };
        let address = &serving[attempt % serving.len()];
        tokio::select! {
            biased;
            _ = addresses.wait_for(|all| !all.contains(address)) => continue,
            ended = count(&options, address, &mut next_revision, &counts) => {
                lock(&counts).failure = ended.err();
            }
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Counts changes on one member until the watch ends.
async fn count(
    options: &Options,
    address: &str,
    next_revision: &mut i64,
    counts: &Mutex<Counts>,
) -> Result<()> {
    let (key, range_end) = prefix_range(&Bytes::new());
    let start_revision = *next_revision;
    let create = WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
    let client = options.connect_to(address).await?;
    let mut responses = client.watch(create).await?;

    while let Some(response) = responses.message().await? {
        let revision = response.header.map_or(0, |header| header.revision);
        if response.canceled && response.compact_revision == 0 {
            return Err(Failure::canceled(&response.cancel_reason));
        }

        // Start again from now if the history is compacted, or the cluster was restored from an
        // older backup.
        if response.canceled || (response.created && revision + 1 < start_revision) {
            *next_revision = 0;
            return Ok(());
        }
        if start_revision == 0 && response.created {
            *next_revision = revision + 1;
        }

        let mut counts = lock(counts);
        counts.failure = None;
        for changed in response.events.into_iter().filter_map(|event| event.kv) {
            counts.add(&changed.key);
            *next_revision = changed.mod_revision + 1;
        }
    }
    Ok(())
}

/// The first `DEPTH` directories of a key, or the whole key if it has no directory.
fn prefix(key: &[u8]) -> &[u8] {
    let key = &key[..key.len().min(PREFIX_BYTES_MAX)];
    let slashes = key.iter().enumerate().filter(|(at, byte)| **byte == b'/' && *at > 0);
    let end = slashes.map(|(at, _)| at + 1).take(DEPTH).last();
    end.map_or(key, |end| &key[..end])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_grouped_by_two_directories() {
        for (key, expected) in
            [("/registry/pods/a/b", "/registry/pods/"), ("jobs/7", "jobs/"), ("/lock", "/lock")]
        {
            assert_eq!(prefix(key.as_bytes()), expected.as_bytes());
        }
    }
}
