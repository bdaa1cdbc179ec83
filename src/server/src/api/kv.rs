//! The KV service: reads, writes, transactions and compaction.

use crate::api::audit::subject::Audited;
use crate::api::front::Front;
use crate::metrics::Call;
use crate::service::handle::{Caller, Handle};
use detcd_proto::error::Error;
use detcd_proto::etcdserverpb::kv_server::Kv;
use detcd_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, RangeStreamResponse, ResponseHeader, TxnRequest,
    TxnResponse,
};
use detcd_proto::mvccpb::KeyValue;
use detcd_proto::status::to_status;
use detcd_state::apply::admission::{self, StreamLimit};
use detcd_state::mvcc::range::RangeCursor;
use futures::stream::{self, BoxStream, StreamExt};
use prost::Message;
use tonic::{Code, Request, Response, Status};

/// Keys in the first chunk of a stream. It is small, so that the first keys arrive soon.
const FIRST_CHUNK_KEYS: usize = 10;
/// The most keys in one chunk, so that a chunk does not delay writes for long.
const CHUNK_KEYS_MAX: usize = 10_000;

pub struct KvService {
    pub front: Front,
    range: Call,
    range_stream: Call,
    put: Call,
    delete_range: Call,
    txn: Call,
    compact: Call,
}

impl KvService {
    pub fn new(front: Front) -> KvService {
        let call = |name| front.call("etcdserverpb.KV", name);
        KvService {
            range: call("Range"),
            range_stream: call("RangeStream"),
            put: call("Put"),
            delete_range: call("DeleteRange"),
            txn: call("Txn"),
            compact: call("Compact"),
            front,
        }
    }

    async fn frequent<T: Frequent>(
        &self,
        request: Request<T>,
    ) -> Result<Response<T::Answer>, Status> {
        let handle = &self.front.handle;
        let work = |caller, request: T| async move { request.serve(handle, &caller).await };
        self.front.unary(T::counters(self), request, work).await
    }

    async fn open_stream(
        &self,
        caller: Caller,
        request: RangeRequest,
    ) -> Result<BoxStream<'static, Result<RangeStreamResponse, Status>>, Status> {
        if let Some(limit) = admission::check_range_stream(&request).map_err(to_status)? {
            return Err(Status::new(
                Code::Unimplemented,
                match limit {
                    StreamLimit::Order => "RangeStream does not support custom sort orders",
                    StreamLimit::Filter => "RangeStream does not support revision filters",
                },
            ));
        }
        let handle = self.front.handle.clone();
        if request.count_only {
            // A stream with a single answer, which holds only the number of keys.
            let count = handle.range(&caller, request).await.map_err(to_status)?;
            return Ok(stream::iter([answer(count)]).boxed());
        }
        let (cursor, header) = handle.open_range(&caller, &request).await.map_err(to_status)?;
        Ok(Chunks {
            handle,
            caller,
            request,
            cursor,
            header,
            call: self.range_stream.clone(),
            waiting: None,
            keys: FIRST_CHUNK_KEYS,
            ended: false,
        }
        .into_stream())
    }
}

/// The request of a frequent call, which can be served without the gRPC library (`http/unary.rs`).
pub trait Frequent: Message + Default + Audited {
    type Answer: Message + 'static;

    fn counters(kv: &KvService) -> &Call;
    fn serve(
        self,
        handle: &Handle,
        caller: &Caller,
    ) -> impl Future<Output = Result<Self::Answer, Error>> + Send;
}

impl Frequent for RangeRequest {
    type Answer = RangeResponse;

    fn counters(kv: &KvService) -> &Call {
        &kv.range
    }

    async fn serve(self, handle: &Handle, caller: &Caller) -> Result<RangeResponse, Error> {
        admission::check_range(&self)?;
        handle.range(caller, self).await
    }
}

impl Frequent for PutRequest {
    type Answer = PutResponse;

    fn counters(kv: &KvService) -> &Call {
        &kv.put
    }

    fn serve(
        self,
        handle: &Handle,
        caller: &Caller,
    ) -> impl Future<Output = Result<PutResponse, Error>> {
        handle.put(caller, self)
    }
}

impl Frequent for TxnRequest {
    type Answer = TxnResponse;

    fn counters(kv: &KvService) -> &Call {
        &kv.txn
    }

    fn serve(
        self,
        handle: &Handle,
        caller: &Caller,
    ) -> impl Future<Output = Result<TxnResponse, Error>> {
        handle.txn(caller, self)
    }
}

/// A range that is sent to a client in chunks, at one revision. Together the chunks contain the
/// same as the answer to a Range call.
struct Chunks {
    handle: Handle,
    caller: Caller,
    request: RangeRequest,
    cursor: RangeCursor,
    /// The header of the whole answer.
    header: ResponseHeader,
    call: Call,
    /// The chunk that was read but not sent yet. Only the last chunk has a header, and a chunk is
    /// known to be the last one only when no other follows.
    waiting: Option<Vec<KeyValue>>,
    keys: usize,
    ended: bool,
}

impl Chunks {
    fn into_stream(self) -> BoxStream<'static, Result<RangeStreamResponse, Status>> {
        stream::unfold(self, |mut chunks| async move {
            let chunk = chunks.next().await?;
            Some((chunk, chunks))
        })
        .boxed()
    }

    async fn next(&mut self) -> Option<Result<RangeStreamResponse, Status>> {
        if self.ended {
            return None;
        }
        loop {
            // Other tasks run before the state is locked again.
            detcd_env::yield_now().await;
            let bytes = self.handle.limits().max_request_bytes;
            let (caller, cursor) = (&self.caller, &mut self.cursor);
            let chunk = self.handle.next_chunk(caller, &self.request, cursor, self.keys, bytes);
            match chunk.await {
                Ok(Some(chunk)) => {
                    self.keys = (self.keys * 2).min(CHUNK_KEYS_MAX);
                    if let Some(kvs) = self.waiting.replace(chunk) {
                        let chunk = RangeResponse { kvs, ..Default::default() };
                        self.call.sent(chunk.encoded_len());
                        return Some(answer(chunk));
                    }
                }
                Ok(None) => return Some(self.last()),
                Err(error) => return Some(self.fail(error)),
            }
        }
    }

    fn last(&mut self) -> Result<RangeStreamResponse, Status> {
        self.ended = true;
        let last = RangeResponse {
            header: Some(self.header),
            kvs: self.waiting.take().unwrap_or_default(),
            more: self.cursor.more,
            count: self.cursor.count,
        };
        self.call.sent(last.encoded_len());
        self.call.end(0);
        answer(last)
    }

    fn fail(&mut self, error: Error) -> Result<RangeStreamResponse, Status> {
        self.ended = true;
        let status = to_status(error);
        self.call.end(status.code() as i32);
        Err(status)
    }
}

fn answer(response: RangeResponse) -> Result<RangeStreamResponse, Status> {
    Ok(RangeStreamResponse { range_response: Some(response) })
}

#[tonic::async_trait]
impl Kv for KvService {
    type RangeStreamStream = BoxStream<'static, Result<RangeStreamResponse, Status>>;

    async fn range(
        &self,
        request: Request<RangeRequest>,
    ) -> Result<Response<RangeResponse>, Status> {
        self.frequent(request).await
    }

    async fn range_stream(
        &self,
        request: Request<RangeRequest>,
    ) -> Result<Response<Self::RangeStreamStream>, Status> {
        self.range_stream.begin();
        self.range_stream.received(request.get_ref().encoded_len());
        let open = |caller, request| self.open_stream(caller, request);
        let opened = self.front.open_stream(&self.range_stream, request, open).await;
        if let Err(status) = &opened {
            self.range_stream.end(status.code() as i32);
        }
        opened.map(Response::new)
    }

    async fn put(&self, request: Request<PutRequest>) -> Result<Response<PutResponse>, Status> {
        self.frequent(request).await
    }

    async fn delete_range(
        &self,
        request: Request<DeleteRangeRequest>,
    ) -> Result<Response<DeleteRangeResponse>, Status> {
        let handle = &self.front.handle;
        let work = async move |caller, request| handle.delete_range(&caller, request).await;
        self.front.unary(&self.delete_range, request, work).await
    }

    async fn txn(&self, request: Request<TxnRequest>) -> Result<Response<TxnResponse>, Status> {
        self.frequent(request).await
    }

    async fn compact(
        &self,
        request: Request<CompactionRequest>,
    ) -> Result<Response<CompactionResponse>, Status> {
        let handle = &self.front.handle;
        let work = |caller: Caller, request: CompactionRequest| async move {
            handle.compact(&caller, request).await
        };
        self.front.unary(&self.compact, request, work).await
    }
}
