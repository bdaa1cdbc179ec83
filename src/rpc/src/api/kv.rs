//! Handlers for the KV service: reads, writes, transactions and compaction.

use crate::api::handler::{Responses, StreamCall, UnaryCall};
use detcd_env::Threshold;
use detcd_proto::etcdserverpb::range_request::SortTarget;
use detcd_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, RangeStreamResponse, ResponseHeader, TxnRequest,
    TxnResponse,
};
use detcd_proto::mvccpb::KeyValue;
use detcd_proto::{Error, to_status};
use detcd_server::admission::Charge;
use detcd_server::{Caller, KvService};
use detcd_state::apply::validation;
use detcd_state::apply::validation::StreamLimit;
use detcd_state::mvcc::{RangeCursor, ResponseSize};
use futures::stream::{self, StreamExt};
use std::sync::Arc;
use tonic::{Request, Status};

/// The number of keys in a stream's first chunk, kept small so that it arrives quickly.
const FIRST_CHUNK_KEYS: Threshold = Threshold::new("kv/first-chunk-keys", 10, 1);
/// The maximum number of keys per chunk, which bounds how long a chunk can delay writes.
const CHUNK_KEYS_MAX: Threshold = Threshold::new("kv/chunk-keys-max", 10_000, 10);

pub(super) async fn range(
    call: UnaryCall<'_>,
    request: RangeRequest,
) -> Result<RangeResponse, Error> {
    validation::check_range(&request)?;
    call.api.kv.range(call.caller, request).await
}

/// Handles Put. It is not an `async fn`, whose future would hold a second copy of the request on
/// this hot path.
pub(super) fn put(
    call: UnaryCall<'_>,
    request: PutRequest,
) -> impl Future<Output = Result<PutResponse, Error>> {
    call.api.kv.put(call.caller, request)
}

pub(super) fn txn(
    call: UnaryCall<'_>,
    request: TxnRequest,
) -> impl Future<Output = Result<TxnResponse, Error>> {
    call.api.kv.txn(call.caller, request)
}

pub(super) async fn delete_range(
    call: UnaryCall<'_>,
    request: DeleteRangeRequest,
) -> Result<DeleteRangeResponse, Error> {
    call.api.kv.delete_range(call.caller, request).await
}

pub(super) async fn compact(
    call: UnaryCall<'_>,
    request: CompactionRequest,
) -> Result<CompactionResponse, Error> {
    call.api.kv.compact(call.caller, request).await
}

/// Streams a key range in chunks, all read at the same revision.
pub(super) async fn range_stream(
    call: StreamCall<'_, RangeRequest>,
    request: Request<RangeRequest>,
) -> Result<Responses<RangeStreamResponse>, Status> {
    let service = &call.api.kv;
    let (chunks, accepted) =
        call.open(request, |caller, request| open_chunks(service, caller, request)).await?;
    Ok(accepted.respond(chunks))
}

/// Validates a RangeStream request and pins the revision to read.
async fn open_chunks(
    service: &Arc<KvService>,
    caller: Caller,
    request: RangeRequest,
) -> Result<Responses<RangeStreamResponse>, Status> {
    if let Some(limit) = validation::check_range_stream(&request).map_err(to_status)? {
        return Err(Status::unimplemented(match limit {
            StreamLimit::Order => "RangeStream does not support custom sort orders",
            StreamLimit::Filter => "RangeStream does not support revision filters",
        }));
    }

    // A count has no keys to stream. A sort needs all keys before it can send the first, so it
    // must reserve memory for all of them, as Range does.
    if request.count_only || request.sort_target() != SortTarget::Key {
        let whole = service.range(&caller, request).await.map_err(to_status)?;
        return Ok(stream::iter([to_response(whole)]).boxed());
    }

    let (cursor, header) = service.open_range(&caller, &request).await.map_err(to_status)?;
    let chunks = Chunks {
        service: service.clone(),
        caller,
        request,
        cursor,
        header,
        waiting: None,
        keys_max: FIRST_CHUNK_KEYS.get(),
        ended: false,
    };
    Ok(chunks.into_stream())
}

/// A range being streamed in chunks at a fixed revision. Together, the chunks are equivalent to a
/// Range response.
///
/// As in etcd, a chunk is empty only if it is the whole stream. Kubernetes fails a list at an empty
/// chunk, and takes `count` and `more` from the chunk with the last key.
struct Chunks {
    service: Arc<KvService>,
    caller: Caller,
    request: RangeRequest,
    cursor: RangeCursor,
    /// The header of the whole response.
    header: ResponseHeader,
    /// The chunk that has been read but not yet sent. It is held back because only the last chunk
    /// carries a header, and we must try to read another chunk to know whether this one is the
    /// last.
    waiting: Option<Vec<KeyValue>>,
    /// The key limit for the next chunk, which doubles with each chunk.
    keys_max: usize,
    ended: bool,
}

impl Chunks {
    fn into_stream(self) -> Responses<RangeStreamResponse> {
        stream::unfold(self, |mut chunks| async move {
            let chunk = chunks.next().await?;
            Some((chunk, chunks))
        })
        .boxed()
    }

    /// The next response. Reading stays one chunk ahead of sending; see `waiting`.
    async fn next(&mut self) -> Option<Result<RangeStreamResponse, Status>> {
        if self.ended {
            return None;
        }

        loop {
            let bytes_max = self.service.chunk_bytes_max();
            let chunk = self.service.next_chunk(
                &self.caller,
                &self.request,
                &mut self.cursor,
                self.keys_max,
                bytes_max,
            );
            match chunk.await {
                Ok(Some(chunk)) => {
                    self.keys_max = (self.keys_max * 2).min(CHUNK_KEYS_MAX.get());
                    // A step that only counts keys or skips deleted ones finds nothing to send.
                    if chunk.is_empty() {
                        continue;
                    }
                    self.caller.permit.set(Charge::Buffered, ResponseSize::of(&chunk).bytes);
                    if let Some(kvs) = self.waiting.replace(chunk) {
                        let chunk = RangeResponse { kvs, ..Default::default() };
                        return Some(to_response(chunk));
                    }
                }
                Ok(None) => return Some(self.last()),
                Err(error) => return Some(self.fail(error)),
            }
        }
    }

    /// The final response, which has the header and the count of the whole range.
    fn last(&mut self) -> Result<RangeStreamResponse, Status> {
        self.ended = true;
        self.caller.permit.set(Charge::Buffered, 0);
        let last = RangeResponse {
            header: Some(self.header),
            kvs: self.waiting.take().unwrap_or_default(),
            more: self.cursor.more,
            count: self.cursor.count,
        };
        to_response(last)
    }

    fn fail(&mut self, error: Error) -> Result<RangeStreamResponse, Status> {
        self.ended = true;
        Err(to_status(error))
    }
}

fn to_response(response: RangeResponse) -> Result<RangeStreamResponse, Status> {
    Ok(RangeStreamResponse { range_response: Some(response) })
}
