//! A watch on all keys that yields whole revisions.

use crate::cluster;
use crate::error::{Error, Result};
use crate::format::Changes;
use detcd_client::Client;
use detcd_proto::etcdserverpb::watch_client::WatchClient;
use detcd_proto::etcdserverpb::watch_request::RequestUnion;
use detcd_proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use detcd_proto::mvccpb::Event;
use futures::{StreamExt, stream};
use std::collections::{BTreeSet, VecDeque};
use tonic::Streaming;

/// etcd sends a lagging watch up to 1,000 revisions in one response, whatever their size. Above
/// this size the watch fails, and is opened again with fragments. They are not the default, because
/// their cost in etcd is quadratic in the number of events.
const RESPONSE_BYTES_MAX: usize = 24 << 20;

/// All events of one revision.
#[derive(Default)]
pub(super) struct Received {
    pub(super) revision: i64,
    /// An encoded `Changes`.
    pub(super) encoded: Vec<u8>,
    pub(super) leases: BTreeSet<i64>,
}

impl Received {
    pub(super) fn digest(&self) -> u32 {
        crc32c::crc32c(&self.encoded)
    }
}

pub(super) struct Feed {
    /// Keeps the connection open.
    _client: Client,
    responses: Streaming<WatchResponse>,
    cluster_id: u64,
    /// The rest of the last response.
    events: VecDeque<Event>,
    /// Whether the next response may continue the last revision of this one.
    is_fragment: bool,
    partial: Option<Received>,
    /// Grows with each event, so it shows progress even within a large revision.
    pub(super) event_count: u64,
}

impl Feed {
    /// Watches from `start_revision`. `client` should have a connection of its own: while the watch
    /// is not read, it fills the flow control window and blocks other calls.
    pub(super) async fn open(
        client: Client,
        cluster_id: u64,
        start_revision: i64,
        fragment: bool,
    ) -> Result<Feed> {
        let create = WatchCreateRequest {
            key: "\0".into(),
            range_end: "\0".into(),
            start_revision,
            fragment,
            ..WatchCreateRequest::default()
        };
        let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let request = client.request(stream::iter([create]).chain(stream::pending()));

        let limit = if fragment { usize::MAX } else { RESPONSE_BYTES_MAX };
        let mut stub = WatchClient::new(client.channel()).max_decoding_message_size(limit);
        Ok(Feed {
            responses: stub.watch(request).await?.into_inner(),
            _client: client,
            cluster_id,
            events: VecDeque::new(),
            is_fragment: false,
            partial: None,
            event_count: 0,
        })
    }

    /// Waits for the next revision. Cancelling it loses nothing.
    pub(super) async fn next(&mut self) -> Result<Received> {
        loop {
            if let Some(received) = self.assemble() {
                return Ok(received);
            }

            let Some(response) = self.responses.message().await? else {
                return Err(Error::WatchEnded("the stream is closed".to_string()));
            };
            if response.compact_revision > 0 {
                return Err(Error::Compacted(response.compact_revision - 1));
            }
            if response.canceled {
                return Err(Error::WatchEnded(response.cancel_reason));
            }

            if !response.events.is_empty() {
                cluster::check_id(self.cluster_id, response.header.unwrap_or_default().cluster_id)?;
                self.is_fragment = response.fragment;
                self.events = response.events.into();
            }
        }
    }

    /// Moves events into the partial revision, and returns it once it is complete.
    fn assemble(&mut self) -> Option<Received> {
        while let Some(event) = self.events.front() {
            let revision = event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
            let partial = self.partial.get_or_insert(Received { revision, ..Received::default() });
            if partial.revision != revision {
                return self.partial.take();
            }

            Changes::append_encoded(event, &mut partial.encoded);
            if let Some(kv) = &event.kv
                && kv.lease != 0
            {
                partial.leases.insert(kv.lease);
            }
            self.events.pop_front();
            self.event_count += 1;
        }
        if self.is_fragment { None } else { self.partial.take() }
    }
}
