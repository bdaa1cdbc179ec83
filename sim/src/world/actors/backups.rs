//! Clients that take backups, at random moments and speeds. Each backup is restored, and the result
//! is compared with the model.

use crate::api::calls::{Request, Response};
use crate::api::history::Context;
use crate::api::requests;
use crate::random::SimRng;
use crate::timer;
use crate::world::caller::{Caller, with_metadata};
use crate::world::event_log::images;
use crate::world::harness::addresses::client_address;
use crate::world::harness::http;
use detcd_proto::etcdserverpb::SnapshotRequest;
use detcd_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use std::time::Duration;
use tonic::Status;

/// The highest number of writes that are on their way when a backup begins.
const WRITES_MAX: u64 = 8;

pub(crate) async fn run(mut caller: Caller) {
    caller.timeout = Duration::from_secs(3);

    // All clients of a phase have one schedule, like jobs of cron. So they meet at a member.
    let mut schedule =
        SimRng::new(caller.cluster.plan().seed ^ caller.cluster.phase_end(), "backups");
    loop {
        let pause_ms = schedule.between(200, 3_000);
        if !caller.pause(pause_ms..=pause_ms).await {
            return;
        }
        if caller.rng.chance(600) {
            caller.cluster.add_task(tokio::spawn(change_meanwhile(caller.fork())));
        }

        let member = *schedule.pick(&caller.cluster.endpoints());
        let context = caller.context(member);
        let called = context.called;
        let mut file = Vec::new();
        let pulled = pull(context.clone(), SimRng::from_state(caller.rng.next()), &mut file);
        if caller.record(context, Request::Stream("Snapshot"), pulled).await.is_err() {
            continue;
        }

        caller.event_log().reach("backup taken");
        let image = images::of_backup(file).await;
        images::record(caller.event_log(), member, called, image);
    }
}

/// Replaces values that the backup has still to read, and may compact up to the new ones.
async fn change_meanwhile(mut caller: Caller) {
    for _ in 0..caller.rng.between(2, WRITES_MAX) {
        let put = requests::put(caller.generator.valid_key(), caller.generator.value());
        let member = caller.some_member();
        caller.fork().send(member, put);
        caller.pause(0..=3).await;
    }

    if caller.cluster.plan().workload.weights.compact > 0 && caller.pause(1..=100).await {
        let revision = caller.event_log().lock().acknowledged_revision;
        if caller.ask_any(requests::compact(revision)).await.is_ok() {
            caller.event_log().reach("compacted during a backup");
        }
    }
}

async fn pull(context: Context, mut rng: SimRng, file: &mut Vec<u8>) -> Result<Response, Status> {
    let channel =
        http::narrow_channel(client_address(context.member), rng.log_between(2_048, 65_535));
    let request = with_metadata(&context, SnapshotRequest {});
    let mut pieces = MaintenanceClient::new(channel).snapshot(request).await?.into_inner();

    // Some readers are slow, so that the state changes a lot between the first piece and the last.
    let mut pauses = rng.below(5);
    while let Some(piece) = pieces.message().await? {
        file.extend_from_slice(&piece.blob);
        if pauses > 0 {
            pauses -= 1;
            timer::sleep(Duration::from_millis(rng.below(200))).await;
        }
    }
    Ok(Response::Stream(None))
}
