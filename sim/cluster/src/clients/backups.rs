//! Clients that take backups, at random moments and speeds. Each backup is restored, and the result
//! is compared with the model.

use crate::caller::{Caller, with_metadata};
use crate::event_log::images;
use crate::network::addresses::client_address;
use crate::network::http;
use detcd_proto::etcdserverpb::SnapshotRequest;
use detcd_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use sim_check::history::Context;
use sim_check::history::calls::{Request, Response};
use sim_check::history::requests;
use sim_check::observation::Observation;
use sim_machine::random::SimRng;
use sim_machine::timer;
use std::time::Duration;
use tonic::Status;

/// The maximum number of writes that are in flight when a backup begins.
const WRITES_MAX: u64 = 8;

/// Takes backups until the phase ends, and records their contents for the model.
pub(crate) async fn run(mut caller: Caller) {
    caller.timeout = Duration::from_secs(3);

    // All backup clients in a phase share a schedule, like cron jobs, so a member must serve
    // concurrent backups.
    // The seed has no client number, and `phase_end` gives each phase a different schedule.
    let mut schedule =
        SimRng::new(caller.cluster.plan().seed ^ caller.cluster.phase_end(), "backups");
    loop {
        let pause_ms = schedule.between(200, 3_000);
        if !caller.pause(pause_ms..=pause_ms).await {
            return;
        }
        if caller.rng.chance(600) {
            caller.cluster.add_task(tokio::spawn(overwrite_concurrently(caller.fork())));
        }

        let member = *schedule.pick(&caller.cluster.endpoints());
        let called_at = caller.event_log().now();
        let boots = caller.cluster.boots(member);
        let Ok(file) = save(&mut caller, member).await else { continue };

        caller.event_log().reach("backup taken");
        let image = images::of_backup(file.clone()).await;
        images::record(caller.event_log(), member, called_at, image);

        // After a restart, it is unknown which process, and so which history, the backup is from.
        if caller.cluster.boots(member) == boots {
            caller.cluster.run_state().backup = Some(file);
            caller.event_log().observe(Observation::BackupKept);
        }
    }
}

/// Downloads one backup at a random speed.
///
/// # Errors
/// Returns an error if the download fails, times out or may have read corrupted state.
pub async fn save(caller: &mut Caller, member: usize) -> Result<Vec<u8>, Status> {
    let context = caller.context(member);
    let mut file = Vec::new();
    let reader_rng = SimRng::from_state(caller.rng.next());
    let downloading = download(context.clone(), reader_rng, &mut file);
    caller.record(context, Request::Stream("Snapshot"), downloading).await?;
    Ok(file)
}

/// Overwrites values that a running backup has not read yet, and may compact the old ones away.
async fn overwrite_concurrently(mut caller: Caller) {
    for _ in 0..caller.rng.between(2, WRITES_MAX) {
        let put = requests::put(caller.generator.valid_key(), caller.generator.value());
        let member = caller.random_member();
        caller.fork().send(member, put);
        caller.pause(0..=3).await;
    }

    if caller.cluster.plan().workload.weights.compact > 0 && caller.pause(1..=100).await {
        let revision = caller.event_log().view().acknowledged_revision;
        if caller.call_any(requests::compact(revision)).await.is_ok() {
            caller.event_log().reach("compacted during a backup");
        }
    }
}

/// Calls the Snapshot RPC, and appends the received bytes to `file`.
async fn download(
    context: Context,
    mut rng: SimRng,
    file: &mut Vec<u8>,
) -> Result<Response, Status> {
    let channel =
        http::narrow_channel(client_address(context.member), rng.log_between(2_048, 65_535));
    let request = with_metadata(&context, SnapshotRequest {});
    let mut chunks = MaintenanceClient::new(channel).snapshot(request).await?.into_inner();

    // Some readers are slow, so that the state changes a lot between the first chunk and the last.
    let mut pauses_left = rng.below(5);
    while let Some(chunk) = chunks.message().await? {
        file.extend_from_slice(&chunk.blob);
        if pauses_left > 0 {
            pauses_left -= 1;
            timer::sleep(Duration::from_millis(rng.below(200))).await;
        }
    }
    Ok(Response::Stream(None))
}
