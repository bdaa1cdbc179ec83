//! Watches keys with the production client's `ResumingWatch`, like `detcdctl watch`.

use super::{RealClient, check_final_error, is_tainted, require_completion};
use crate::caller::Caller;
use detcd_client::{Error, Result, ResumingWatch, cancel_reason};
use detcd_env::locks::Mutex;
use detcd_proto::etcdserverpb::watch_request::RequestUnion;
use detcd_proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use sim_check::history::{Context, Stream, Window};
use sim_check::observation::Observation;
use sim_machine::time::Nanos;
use sim_machine::timer;
use std::time::Duration;
use tonic::Status;

/// How often a watcher that is about to end asks whether it has caught up.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

type Responses = Vec<(Nanos, WatchResponse)>;

/// Runs one watch after another. Each must catch up before it is closed.
pub(crate) async fn run(caller: Caller) {
    require_completion(caller, "catch up on its watch", async |caller| {
        let Some(mut real) = RealClient::connect(caller).await else { return };
        while real.caller.pause(1..=100).await {
            watch_once(&mut real).await;
        }
    })
    .await;
}

/// A watch on one key or on all keys, which starts now, at the first revision or at a recent one.
fn generate_request(caller: &mut Caller) -> WatchCreateRequest {
    let (key, range_end) = match caller.rng.below(4) {
        0 => (caller.generator.valid_key(), "".into()),
        _ => ("\0".into(), "\0".into()),
    };

    let newest = caller.event_log().view().acknowledged_revision;
    let recent = (newest + 1 - caller.rng.below(20) as i64).max(1);
    WatchCreateRequest {
        key,
        range_end,
        start_revision: *caller.rng.pick(&[0, 0, 0, 1, recent, recent]),
        progress_notify: caller.rng.chance(500),
        prev_kv: caller.rng.chance(300),
        ..Default::default()
    }
}

/// Runs one watch, and adds it to the history as if it had been a single stream.
async fn watch_once(real: &mut RealClient) {
    let RealClient { caller, transport, client } = real;
    let event_log = caller.event_log().clone();
    let called_at = event_log.now();
    let request = generate_request(caller);
    let mut watch = ResumingWatch::new(client.clone(), request.clone());
    let progress_requests = watch.progress_requests();

    let earlier_streams = transport.watch_creations().len();
    let creations = || transport.watch_creations().split_off(earlier_streams);
    let responses = Mutex::new(Responses::new());

    let mut reader = caller.twin();
    let catch_up = async {
        caller.pause(200..=2_500).await;
        let target = event_log.view().acknowledged_revision;
        while delivered_up_to(&request, creations().first(), &responses.lock()) < target {
            progress_requests.notify_one();
            timer::sleep(PROGRESS_INTERVAL).await;
        }
        Ok(())
    };
    let ended = tokio::select! {
        biased;
        ended = read(&mut reader, &mut watch, &responses) => ended,
        ended = catch_up => ended,
    };
    if let Err(error) = ended {
        check_final_error(caller, &error);
    }

    let creations = creations();
    let Some(first) = creations.first() else { return };
    let mut responses = std::mem::take(&mut *responses.lock());
    if is_tainted(caller, called_at) {
        return;
    }
    if creations.len() > 1 && responses.iter().any(|(_, response)| !response.events.is_empty()) {
        event_log.reach("real client resumed a watch");
    }
    responses.insert(0, (called_at, first.clone()));

    // Any member may have served the watch, however far it lagged behind.
    let window = Window { last: event_log.view().log.commit_index, ..Window::default() };
    let context = Context { client: caller.client, called_at, window, ..Context::default() };
    let requests = vec![(called_at, RequestUnion::CreateRequest(request))];
    let stream = Stream { context, requests, responses, ..Stream::default() };
    event_log.observe(Observation::ResumingWatch(stream));
}

/// Collects responses until a compaction cancels the watch.
async fn read(
    caller: &mut Caller,
    watch: &mut ResumingWatch,
    responses: &Mutex<Responses>,
) -> Result<()> {
    loop {
        let response = watch.next().await?;
        if response.canceled && response.compact_revision == 0 {
            return Err(Error::Status(Status::unknown(cancel_reason(&response))));
        }

        let is_canceled = response.canceled;
        responses.lock().push((caller.event_log().now(), response));
        if is_canceled {
            return Ok(());
        }

        // A progress notification moves the revision at which the watch resumes.
        if caller.rng.chance(100) {
            watch.progress_requests().notify_one();
        }
    }
}

/// The revision up to which the application may assume that it has received all events.
fn delivered_up_to(
    request: &WatchCreateRequest,
    creation: Option<&WatchResponse>,
    responses: &Responses,
) -> i64 {
    let covered = |response: &WatchResponse| match response.events.last() {
        Some(event) => event.kv.as_ref().map_or(0, |kv| kv.mod_revision),
        None => response.header.map_or(0, |header| header.revision),
    };

    let before_start = match creation {
        Some(creation) if request.start_revision == 0 => covered(creation),
        _ => request.start_revision - 1,
    };
    responses.iter().map(|(_, response)| covered(response)).fold(before_start, i64::max)
}
