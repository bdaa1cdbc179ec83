//! Watchers that ask each member for all changes since the store was empty.

use super::clients::Observations;
use crate::runtime;
use detcd_proto::etcdserverpb as pb;
use futures::StreamExt;
use history::{Span, Stream, wire};
use pb::watch_client::WatchClient;
use pb::watch_request::RequestUnion;
use std::time::Duration;
use tonic::Status;
use tonic::transport::Endpoint;

/// Limit for the pause between two messages.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// The changes that each member reports, up to its present revision.
pub(crate) fn all_changes(
    urls: &[String],
    observations: &Observations,
) -> Result<Vec<Stream>, String> {
    let streams = urls.iter().enumerate().map(|(member, url)| {
        let changes = runtime().block_on(changes(member, url, observations));
        changes.map_err(|status| format!("the changes of member {member}: {status}"))
    });
    streams.collect()
}

async fn changes(member: usize, url: &str, observations: &Observations) -> Result<Stream, Status> {
    let now = || observations.now().as_nanos() as u64;
    let endpoint = Endpoint::from_shared(url.to_string()).expect("an address of a member");
    let span = Span::all();
    let create = pb::WatchCreateRequest {
        key: wire::bytes(&span.key),
        range_end: wire::bytes(&span.end),
        start_revision: 1,
        prev_kv: true,
        ..Default::default()
    };
    let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    // The stream stays open as long as its requests do.
    let requests = futures::stream::iter([request]).chain(futures::stream::pending());
    let mut stream = Stream {
        client: member as u64,
        member,
        span,
        prev_kv: true,
        start: 1,
        opened: now(),
        closed: 0,
        deliveries: Vec::new(),
        owed: None,
        cut_off: None,
    };
    let mut responses =
        WatchClient::new(endpoint.connect_lazy()).watch(requests).await?.into_inner();
    while stream.owed.is_none_or(|owed| stream.seen() < owed) {
        let message = tokio::time::timeout(SILENCE_MAX, responses.message()).await;
        // The checker of watches says what is missing.
        let Some(response) = message.unwrap_or(Ok(None))? else { break };
        if response.canceled {
            stream.cut_off = Some(now());
            break;
        }
        if response.created {
            stream.owed = response.header.as_ref().map(|header| header.revision);
        } else {
            stream.deliveries.push(wire::delivery(now(), response));
        }
    }
    if stream.owed.is_none() && stream.cut_off.is_none() {
        return Err(Status::deadline_exceeded("the member has not created the watch"));
    }
    stream.closed = now();
    Ok(stream)
}
