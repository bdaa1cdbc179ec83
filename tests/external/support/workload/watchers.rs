//! Watchers that replay each member's entire change history.

use super::clients::Observations;
use crate::support::grpc::{block_on, connect_lazy};
use anyhow::{Context, Result, ensure};
use detcd_proto::etcdserverpb as pb;
use futures::StreamExt;
use history::{Delivery, Span, Stream};
use pb::watch_client::WatchClient;
use pb::watch_request::RequestUnion;
use std::time::Duration;

/// The maximum wait between messages.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the changes that each member reports, up to its current revision.
pub(crate) fn all_changes(urls: &[String], observations: &Observations) -> Result<Vec<Stream>> {
    let mut streams = Vec::new();
    for (member, url) in urls.iter().enumerate() {
        let stream = block_on(changes(member, url, observations));
        streams.push(stream.with_context(|| format!("the changes of member {member}"))?);
    }
    Ok(streams)
}

async fn changes(member: usize, url: &str, observations: &Observations) -> Result<Stream> {
    let span = Span::all();
    let create = pb::WatchCreateRequest {
        key: span.key.clone(),
        range_end: span.end.clone(),
        start_revision: 1,
        prev_kv: true,
        ..Default::default()
    };
    let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    // Keep the request stream open so that the watch stays open.
    let requests = futures::stream::iter([request]).chain(futures::stream::pending());

    let mut stream = Stream {
        client: member as u64,
        member,
        span,
        prev_kv: true,
        start: 1,
        opened: observations.now_ns(),
        closed: 0,
        deliveries: Vec::new(),
        final_revision: None,
        canceled_at: None,
    };
    let mut responses = WatchClient::new(connect_lazy(url)).watch(requests).await?.into_inner();

    while stream.final_revision.is_none_or(|revision| stream.seen() < revision) {
        let message = tokio::time::timeout(MESSAGE_TIMEOUT, responses.message()).await;
        // The watch checker reports any missing events.
        let Some(response) = message.unwrap_or(Ok(None))? else { break };

        if response.canceled {
            stream.canceled_at = Some(observations.now_ns());
            break;
        }
        if response.created {
            stream.final_revision = response.header.as_ref().map(|header| header.revision);
        } else {
            stream.deliveries.push(Delivery::new(observations.now_ns(), response));
        }
    }

    let has_responded = stream.final_revision.is_some() || stream.canceled_at.is_some();
    ensure!(has_responded, "the member has not created the watch");
    stream.closed = observations.now_ns();
    Ok(stream)
}
