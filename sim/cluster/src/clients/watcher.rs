//! Watch clients.

use crate::caller::{Caller, WatchStream};
use bytes::Bytes;
use detcd_proto::etcdserverpb::watch_create_request::FilterType;
use detcd_proto::etcdserverpb::watch_request::RequestUnion;
use detcd_proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use sim_check::history::requests;
use sim_machine::random::SimRng;
use std::time::Duration;

/// A stream that is silent for this long is abandoned, as with a client keep-alive timeout.
const SILENCE: Duration = Duration::from_secs(3);
/// The ID of the watcher that a client resumes on each new stream. Its other watchers come from the
/// request generator, and have lower IDs.
const MAIN_WATCH_ID: i64 = 100;

/// Watches one key or a range as Kubernetes does. It resumes where its last stream broke, and reads
/// again if that revision has been compacted.
pub async fn run(mut caller: Caller) {
    let is_slow = caller.rng.chance(300);
    let (key, range_end) = match caller.rng.below(3) {
        0 => (caller.generator.valid_key(), Bytes::new()),
        1 => (caller.generator.valid_key(), "\0".into()),
        _ => ("\0".into(), "\0".into()),
    };

    // The watch starts at the current revision (0), at the first one (1), or at a future one.
    let ahead = caller.generator.revision + caller.rng.between(2, 40) as i64;
    let mut request = WatchCreateRequest {
        key,
        range_end,
        start_revision: *caller.rng.pick(&[0, 0, 1, 1, ahead]),
        progress_notify: true,
        filters: pick_filters(&mut caller.rng),
        prev_kv: caller.rng.chance(500),
        watch_id: MAIN_WATCH_ID,
        fragment: caller.rng.chance(200),
    };

    while caller.pause(1..=200).await {
        let member = caller.random_member();
        let mut stream = WatchStream::open(&mut caller, member, is_slow);
        stream.send(RequestUnion::CreateRequest(request.clone()));
        let canceled = listen(&mut caller, &mut stream, &mut request, is_slow).await;
        stream.close();

        // Read after a cancellation. If an invalid token caused it, the read also authenticates
        // again.
        let Some(canceled) = canceled else { continue };
        let read = caller.call(member, requests::get(request.key.clone())).await;
        if canceled.compact_revision > 0 {
            caller.event_log().reach("watcher compacted");
            // Resume after the read, as Kubernetes does, or at the oldest revision that is left.
            request.start_revision = match read {
                Ok(response) if caller.rng.chance(500) => response.revision() + 1,
                Ok(_) | Err(_) => canceled.compact_revision,
            };
        }
    }
}

/// Picks the event types that a watcher filters out; usually none.
fn pick_filters(rng: &mut SimRng) -> Vec<i32> {
    let mut filters = Vec::new();
    for filter in [FilterType::Noput, FilterType::Nodelete] {
        if rng.chance(100) {
            filters.push(filter.into());
        }
    }
    filters
}

/// Reads a stream, and keeps the revision at which to resume in `request`. Other watchers come and
/// go on the same stream.
///
/// Returns the response that canceled the main watcher, or canceled any watcher with an RPC error
/// such as an invalid token. Returns `None` if the stream ends or is silent.
async fn listen(
    caller: &mut Caller,
    stream: &mut WatchStream,
    request: &mut WatchCreateRequest,
    is_slow: bool,
) -> Option<WatchResponse> {
    loop {
        let response = stream.next(SILENCE.min(caller.time_left())).await?;
        caller.generator.learn_events(&response);
        if response.watch_id == MAIN_WATCH_ID && !response.canceled {
            let last_event = response.events.last().and_then(|event| event.kv.as_ref());
            let revision = response.header.map_or(0, |header| header.revision);
            // The revision in a create response is not a safe resume point if historical events are
            // still to come.
            if !response.created || request.start_revision == 0 {
                request.start_revision = last_event.map_or(revision, |kv| kv.mod_revision) + 1;
            }
        } else if response.watch_id == MAIN_WATCH_ID || response.cancel_reason.contains("rpc error")
        {
            return Some(response);
        } else if response.canceled && !response.created {
            caller.event_log().reach("watcher canceled on a shared stream");
        }

        // Sometimes create or cancel another watcher, or ask for progress.
        if response.watch_id == MAIN_WATCH_ID && caller.rng.chance(80) {
            caller.generator.revision = request.start_revision;
            stream.send(caller.generator.watch_request(/* is_first */ false));
        }
        // The old watcher may still have queued responses, or be reading history.
        if response.watch_id == MAIN_WATCH_ID && caller.generator.reuses() {
            caller.generator.revision = request.start_revision;
            for request in caller.generator.watcher_replacement() {
                stream.send(request);
            }
        }
        if is_slow {
            let pause_ms = caller.rng.log_between(1, 1_000);
            caller.pause(pause_ms..=pause_ms).await;
        }
    }
}

/// Opens a watch stream, sends some requests on it, and reads it for up to three seconds.
pub async fn run_random_stream(mut caller: Caller, member: usize) {
    let lifetime_ms = caller.rng.log_between(300, 3_000);
    caller.end_after(lifetime_ms);
    let mut stream = WatchStream::open(&mut caller, member, /* is_slow */ false);

    if caller.rng.chance(200) {
        // Kubernetes asks for progress to learn that its cache of a quiet resource is current.
        let quiet = WatchCreateRequest { key: "a/quiet".into(), ..Default::default() };
        stream.send(RequestUnion::CreateRequest(quiet));
        stream.send(RequestUnion::ProgressRequest(Default::default()));
    } else {
        for number in 0..8 {
            stream.send(caller.generator.watch_request(number == 0));
            let pause = Duration::from_millis(caller.rng.log_between(1, 100));
            while let Some(response) = stream.next(pause.min(caller.time_left())).await {
                caller.generator.learn_events(&response);
            }
        }
    }
    while stream.next(caller.time_left()).await.is_some() {}
    stream.close();
}
