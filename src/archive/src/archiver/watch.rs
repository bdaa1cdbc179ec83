//! A watch on all keys that yields whole revisions.
//!
//! The watch does not set `fragment`, because etcd's fragmentation cost is quadratic in the number
//! of events and the work continues after the client disconnects.

use super::context::Context;
use crate::cluster;
use crate::error::{Error, Result};
use crate::format::Changes;
use detcd_client::{Client, WireError};
use detcd_proto::etcdserverpb::watch_client::WatchClient;
use detcd_proto::etcdserverpb::watch_request::RequestUnion;
use detcd_proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use detcd_proto::mvccpb::Event;
use futures::{StreamExt, stream};
use std::collections::{BTreeSet, VecDeque};
use tonic::Streaming;

/// All events of one revision.
#[derive(Default)]
pub(super) struct RevisionEvents {
    pub(super) revision: i64,
    /// An encoded `Changes`.
    pub(super) encoded: Vec<u8>,
    pub(super) leases: BTreeSet<i64>,
}

impl RevisionEvents {
    pub(super) fn digest(&self) -> u32 {
        crc32c::crc32c(&self.encoded)
    }
}

pub(super) struct RevisionWatch {
    /// Keeps the connection open.
    _client: Client,
    responses: Streaming<WatchResponse>,
    cluster_id: u64,
    /// The rest of the last response.
    events: VecDeque<Event>,
}

impl RevisionWatch {
    /// Watches the member of `client` from `start_revision`, over a separate connection: while the
    /// watch is not read, it fills the flow control window and would block other requests.
    pub(super) async fn connect(
        context: &Context,
        client: &Client,
        cluster_id: u64,
        start_revision: i64,
    ) -> Result<RevisionWatch> {
        let connection = context.connect(client.connector().address()).await?;
        let limit = context.settings.response_bytes_max;
        let opening = RevisionWatch::open(connection, cluster_id, start_revision, limit);
        let opened = context.clock.within(context.config.command_timeout, opening).await;
        opened.ok_or(Error::Stalled("watch"))?
    }

    async fn open(
        client: Client,
        cluster_id: u64,
        start_revision: i64,
        response_bytes_max: usize,
    ) -> Result<RevisionWatch> {
        let create = WatchCreateRequest {
            key: "\0".into(),
            range_end: "\0".into(),
            start_revision,
            ..WatchCreateRequest::default()
        };
        let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };

        // Keep the request stream open after the create request.
        let request = client.request(stream::iter([create]).chain(stream::pending()));

        let mut stub =
            WatchClient::new(client.channel()).max_decoding_message_size(response_bytes_max);
        Ok(RevisionWatch {
            responses: stub.watch(request).await?.into_inner(),
            _client: client,
            cluster_id,
            events: VecDeque::new(),
        })
    }

    /// Waits for the next revision. This method is cancel safe.
    pub(super) async fn next(&mut self) -> Result<RevisionEvents> {
        loop {
            if let Some(received) = self.take_revision() {
                return Ok(received);
            }

            let Some(response) = self.responses.message().await.map_err(to_error)? else {
                return Err(Error::WatchEnded("stream closed".to_string()));
            };
            if response.compact_revision > 0 {
                // The compact revision itself is still readable, so report the one before it.
                return Err(Error::Compacted(response.compact_revision - 1));
            }
            if response.canceled {
                return Err(Error::WatchEnded(response.cancel_reason));
            }

            if !response.events.is_empty() {
                cluster::check_id(self.cluster_id, response.header.unwrap_or_default().cluster_id)?;
                self.events = response.events.into();
            }
        }
    }

    /// Removes the first revision from `events`. A response has only whole revisions.
    fn take_revision(&mut self) -> Option<RevisionEvents> {
        let revision = revision_of(self.events.front()?);
        let mut received = RevisionEvents { revision, ..RevisionEvents::default() };

        while let Some(event) = self.events.pop_front_if(|event| revision_of(event) == revision) {
            Changes::append_encoded(&event, &mut received.encoded);
            if let Some(kv) = &event.kv
                && kv.lease != 0
            {
                received.leases.insert(kv.lease);
            }
        }
        Some(received)
    }
}

fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

fn to_error(status: tonic::Status) -> Error {
    let error = detcd_client::Error::from(status);
    if error.wire_error() == Some(WireError::OverReceiveLimit) {
        return Error::TooLarge;
    }
    error.into()
}
