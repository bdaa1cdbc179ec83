//! Looks for what faults and unfinished work have left behind on a member.

use crate::directories::{checkpoint_dir, wal_dir};
use crate::members::cluster::Cluster;
use detcd_env::Disk;
use detcd_server::{Caller, MemberState};
use futures::executor::block_on;

/// Describes each thing that a healed and idle member must get rid of by itself.
pub(super) fn find(cluster: &Cluster, member: usize) -> Vec<String> {
    let Some(server) = cluster.server(member) else { return Vec::new() };
    let mut found = Vec::new();

    let state = server.lifecycle.member_state();
    if state != MemberState::Serving {
        found.push(format!("the state {state:?}"));
    }

    // The model checks the alarms, which may last until a client clears them.
    let status = server.maintenance.status(&Caller::server()).unwrap_or_default();
    let errors = status.errors.iter().filter(|error| !error.contains("alarm:"));
    found.extend(errors.map(|error| format!("the status error {error:?}")));

    let disk = cluster.disk(member);
    for dir in [checkpoint_dir(), wal_dir(disk)] {
        let names = block_on(disk.list(&dir)).unwrap_or_default();
        let temporary = names.iter().filter(|name| name.ends_with(".tmp"));
        found.extend(temporary.map(|name| format!("the file {}", dir.join(name).display())));
    }
    found
}
