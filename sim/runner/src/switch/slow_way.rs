//! Returns to the source cluster by a restore, as `detcdctl migrate back --snapshot` describes it:
//! retire the copy so that it accepts no more writes, take its backup, and restore the source from
//! that. The clients keep calling meanwhile.

use super::World;
use super::machines::{COPY, own_address};
use detcd_proto::etcdserverpb::SnapshotRequest;
use detcd_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use detcd_proto::raftpb::migration_client::MigrationClient;
use detcd_proto::raftpb::{MigrateRequest, MigrationCommand, MigrationPhase};
use sim_cluster::network::http;
use sim_machine::random::SimRng;
use sim_machine::timer::{sleep, timeout};
use std::time::Duration;
use tonic::Status;

/// By how much the restore raises the revision.
const BUMP: i64 = 1_000_000_000;
const PAUSE: Duration = Duration::from_millis(100);

/// Stops the copy's writes for good, takes its backup, injects one more fault, and replaces both
/// clusters with one that is restored from the backup.
pub(super) async fn go_back(world: &World, rng: &mut SimRng) {
    let (revision, backup) = loop {
        // An earlier `Back` command has succeeded after all.
        if world.newest_state().phase() == MigrationPhase::Following {
            return;
        }
        let member = COPY.start + rng.index(COPY.len());
        match timeout(Duration::from_secs(10), retire(member)).await {
            Ok(Ok(retired)) => break retired,
            Ok(Err(_)) | Err(_) => sleep(PAUSE).await,
        }
    };
    world.event_log.line(format_args!("retired at revision {revision}"));
    world.history().bump = Some((revision, revision + BUMP));

    // The retired copy must not serve again after a restart or an election. A write that it
    // accepted now would be missing from the backup.
    world.machines.disturb(rng).await;
    sleep(Duration::from_secs(2)).await;
    while world.history().watched() < revision {
        sleep(PAUSE).await;
    }

    world.machines.restore_source(backup, BUMP.unsigned_abs());
    world.event_log.reach("went back the slow way");
}

/// Makes the copy refuse all further writes. Returns its last revision and its backup.
async fn retire(member: usize) -> Result<(i64, Vec<u8>), Status> {
    let channel = http::channel(own_address(member), None);
    let request = MigrateRequest { command: MigrationCommand::Retire.into() };
    let status = MigrationClient::new(channel.clone()).migrate(request).await?.into_inner();

    let mut chunks =
        MaintenanceClient::new(channel).snapshot(SnapshotRequest {}).await?.into_inner();
    let mut backup = Vec::new();
    while let Some(chunk) = chunks.message().await? {
        backup.extend_from_slice(&chunk.blob);
    }
    Ok((status.revision, backup))
}
