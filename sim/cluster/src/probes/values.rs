//! Lists the non-resident values whenever a member replaces data files.

use crate::members::cluster::Cluster;
use detcd_state::mvcc::{Location, Revision, Value};
use sim_check::observation::Observation;
use sim_check::observation::samples::ColdValue;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// The time between two checks for new data files.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The poll interval of `cold_within`, which must find a new data file before the member reads it.
const FAST_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Samples the members until the run is over.
pub async fn watch(cluster: Cluster) {
    let mut seen_rewrites = vec![0; cluster.slot_count()];
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        for (member, seen) in seen_rewrites.iter_mut().enumerate() {
            let rewrites = cluster.event_log().view().members[member].rewrites;
            if *seen == rewrites {
                continue;
            }
            *seen = rewrites;

            let values = &values_on_disk(&cluster, member);
            cluster.event_log().observe(Observation::ColdValues { member, values });
        }
    }
}

/// The values that a member does not have in memory; none if it is down.
fn values_on_disk(cluster: &Cluster, member: usize) -> Vec<ColdValue> {
    let Some(server) = cluster.server(member) else { return Vec::new() };
    let mut values = Vec::new();
    for record in server.state.read().store.records(Revision::default()) {
        if let Value::Cold(Location { file, .. }) = record.value {
            let is_file_open = server.internals.files.get(file).is_some();
            values.push(ColdValue { revision: record.revision.main, file, is_file_open });
        }
    }
    values
}

/// A key of the workload whose newest value is only in a data file.
pub struct Cold {
    pub key: String,
    pub location: Location,
}

/// Waits until a member writes a data file with [`Cold`] values, and returns them before it is
/// likely to have read them. Returns an empty list if that takes longer than `within`.
pub async fn cold_within(cluster: &Cluster, member: usize, within: Duration) -> Vec<Cold> {
    let until = Instant::now() + within;
    let mut known = data_files(cluster, member);
    while Instant::now() < until {
        tokio::time::sleep(FAST_POLL_INTERVAL).await;
        let files = data_files(cluster, member);
        let new_files: Vec<u64> =
            files.iter().copied().filter(|file| !known.contains(file)).collect();
        if !new_files.is_empty() {
            let mut cold = cold_values(cluster, member);
            cold.retain(|value| new_files.contains(&value.location.file));
            if !cold.is_empty() {
                return cold;
            }
        }
        known = files;
    }
    Vec::new()
}

/// The IDs of the member's data files; none if it is down.
fn data_files(cluster: &Cluster, member: usize) -> Vec<u64> {
    let server = cluster.server(member);
    let metas = server.map(|server| server.internals.files.metas()).unwrap_or_default();
    metas.iter().map(|file| file.id).collect()
}

/// All keys of the workload whose newest value the member has only on disk.
fn cold_values(cluster: &Cluster, member: usize) -> Vec<Cold> {
    let Some(server) = cluster.server(member) else { return Vec::new() };
    let state = server.state.read();

    // Records come in the order of their revisions, so the newest one of each key stays.
    let mut newest = BTreeMap::new();
    for record in state.store.records(Revision::default()) {
        // The keys of the workload look like `a/0`.
        if record.key.get(1) != Some(&b'/') {
            continue;
        }
        let location = match record.value {
            Value::Cold(location) if !record.tombstone => Some(location),
            Value::Cold(_) | Value::Resident(_) => None,
        };
        newest.insert(String::from_utf8_lossy(&record.key).into_owned(), location);
    }

    newest
        .into_iter()
        .filter_map(|(key, location)| Some(Cold { key, location: location? }))
        .collect()
}
