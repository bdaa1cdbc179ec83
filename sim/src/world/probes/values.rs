//! Checks the values that a member does not hold in memory: whenever data files were replaced by
//! others, all of these values must still be readable.

use crate::checker::values::OnDisk;
use crate::checker::{Guarantee, Violation, values};
use crate::world::harness::cluster::Cluster;
use detcd_state::mvcc::{Location, Revision, Value};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// The time between two checks for new data files.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The same for a caller that must see a new data file before other tasks do.
const FAST_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Checks the members until the run is over.
pub(crate) async fn watch(cluster: Cluster) {
    let mut seen = vec![0; cluster.members()];
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        for (member, seen) in seen.iter_mut().enumerate() {
            let rewrites = cluster.event_log().lock().members[member].rewrites;
            if std::mem::replace(seen, rewrites) == rewrites {
                continue;
            }
            cluster.event_log().judge(Guarantee::ValuesReachable);
            if let Err(violation) = check(&cluster, member) {
                cluster.event_log().violated(violation);
                return;
            }
        }
    }
}

fn check(cluster: &Cluster, member: usize) -> Result<(), Violation> {
    let Some(server) = cluster.server(member) else { return Ok(()) };
    let state = server.state.read();
    let left = state.store.records(Revision::default()).filter_map(|record| match &record.value {
        Value::Cold(location) => {
            Some(OnDisk { revision: record.revision.main, file: location.file })
        }
        Value::Resident(_) => None,
    });
    values::check(cluster.event_log().now(), member, left, |file| {
        server.internals.files.get(file).is_some()
    })
}

/// A key of the workload whose newest value is only in a data file.
pub(crate) struct Cold {
    pub(crate) key: String,
    pub(crate) location: Location,
}

/// Waits until a member has such keys in a new data file, which hardly any task can have read yet.
/// Returns the keys, or none if that does not happen in time.
pub(crate) async fn cold_within(cluster: &Cluster, member: usize, within: Duration) -> Vec<Cold> {
    let until = Instant::now() + within;
    let mut known = data_files(cluster, member);
    while Instant::now() < until {
        tokio::time::sleep(FAST_POLL_INTERVAL).await;
        let now = data_files(cluster, member);
        let mut new = now.iter().filter(|file| !known.contains(file)).peekable();
        if new.peek().is_some() {
            let new: Vec<u64> = new.copied().collect();
            let mut cold = cold(cluster, member);
            cold.retain(|value| new.contains(&value.location.file));
            if !cold.is_empty() {
                return cold;
            }
        }
        known = now;
    }
    Vec::new()
}

fn data_files(cluster: &Cluster, member: usize) -> Vec<u64> {
    let server = cluster.server(member);
    let metas = server.map(|server| server.internals.files.metas()).unwrap_or_default();
    metas.iter().map(|file| file.id).collect()
}

fn cold(cluster: &Cluster, member: usize) -> Vec<Cold> {
    let Some(server) = cluster.server(member) else { return Vec::new() };
    let state = server.state.read();
    let mut newest = BTreeMap::new();
    for record in
        state.store.records(Revision::default()).filter(|record| record.key.get(1) == Some(&b'/'))
    {
        let location = match record.value {
            Value::Cold(location) if !record.tombstone => Some(location),
            Value::Cold(_) | Value::Resident(_) => None,
        };
        newest.insert(String::from_utf8_lossy(&record.key).into_owned(), location);
    }
    let cold = |(key, location)| Some(Cold { key, location: location? });
    newest.into_iter().filter_map(cold).collect()
}
