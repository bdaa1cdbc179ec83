//! Checks the values that a member does not hold in memory: whenever runs were replaced by others,
//! all of these values must still be readable.

use crate::checker::Violation;
use crate::checker::values::{self, Left};
use crate::world::harness::cluster::Cluster;
use detcd_state::mvcc::record::{Location, Value};
use detcd_state::mvcc::revision::Revision;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// The time between two checks for new runs.
const LOOK: Duration = Duration::from_millis(100);
/// The same for a caller that must see a new run before other tasks do.
const LOOK_OFTEN: Duration = Duration::from_millis(5);

/// Checks the members until the run is over.
pub async fn watch(cluster: Cluster) {
    let mut seen = vec![0; cluster.members()];
    loop {
        tokio::time::sleep(LOOK).await;
        for (member, seen) in seen.iter_mut().enumerate() {
            let rewrites = cluster.book().lock().members[member].rewrites;
            if std::mem::replace(seen, rewrites) == rewrites {
                continue;
            }
            if let Err(violation) = check(&cluster, member) {
                cluster.book().violated(violation);
                return;
            }
        }
    }
}

fn check(cluster: &Cluster, member: usize) -> Result<(), Violation> {
    let Some(server) = cluster.server(member) else { return Ok(()) };
    let shared = server.shared();
    let state = shared.state();
    let left = state.store.records(Revision::default()).filter_map(|record| match &record.value {
        Value::Cold(location) => Some(Left { revision: record.revision.main, run: location.file }),
        Value::Resident(_) => None,
    });
    values::check(cluster.book().now(), member, left, |run| shared.files.get(run).is_some())
}

/// A key of the workload whose newest value is only in a run.
pub struct Cold {
    pub key: String,
    pub location: Location,
}

/// Waits until a member has such keys in a new run, which hardly any task can have read yet.
/// Returns the keys, or none if that does not happen in time.
pub async fn cold_within(cluster: &Cluster, member: usize, within: Duration) -> Vec<Cold> {
    let until = Instant::now() + within;
    let mut known = runs(cluster, member);
    while Instant::now() < until {
        tokio::time::sleep(LOOK_OFTEN).await;
        let now = runs(cluster, member);
        let mut new = now.iter().filter(|run| !known.contains(run)).peekable();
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

fn runs(cluster: &Cluster, member: usize) -> Vec<u64> {
    let server = cluster.server(member);
    let metas = server.map(|server| server.shared().files.metas()).unwrap_or_default();
    metas.iter().map(|run| run.id).collect()
}

fn cold(cluster: &Cluster, member: usize) -> Vec<Cold> {
    let Some(server) = cluster.server(member) else { return Vec::new() };
    let state = server.shared().state();
    let mut newest = BTreeMap::new();
    for record in
        state.store.records(Revision::default()).filter(|record| record.key.starts_with(b"k"))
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
