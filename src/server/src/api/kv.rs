//! The KV service: reads, writes, transactions and compaction.

use crate::admission::Charge;
use crate::api::audit::subject::Audited;
use crate::api::encoder::encoded;
use crate::api::interceptor::{Interceptor, permit};
use crate::handle::Handle;
use crate::metrics::Call;
use crate::service::{Caller, KvService};
use detcd_env::Threshold;
use detcd_proto::etcdserverpb::kv_server::Kv;
use detcd_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, RangeStreamResponse, ResponseHeader, TxnRequest,
    TxnResponse,
};
use detcd_proto::mvccpb::KeyValue;
use detcd_proto::{Error, to_status};
use detcd_state::apply::validation;
use detcd_state::apply::validation::StreamLimit;
use detcd_state::mvcc::{RangeCursor, ResponseSize};
use futures::stream::{self, BoxStream, StreamExt};
use prost::Message;
use std::sync::Arc;
use tonic::{Code, Request, Response, Status};

/// Keys in the first chunk of a stream. It is small, so that the first keys arrive soon.
const FIRST_CHUNK_KEYS: Threshold = Threshold::new("kv/first-chunk-keys", 10, 1);
/// The most keys in one chunk, so that a chunk does not delay writes for long.
const CHUNK_KEYS_MAX: Threshold = Threshold::new("kv/chunk-keys-max", 10_000, 10);

/// The gRPC adapter of [`KvService`].
pub struct KvApi {
    pub(crate) interceptor: Arc<Interceptor>,
    pub(crate) service: Arc<KvService>,
    range: Call,
    range_stream: Call,
    put: Call,
    delete_range: Call,
    txn: Call,
    compact: Call,
}

impl KvApi {
    /// Takes its service from `handle`.
    pub fn new(interceptor: Arc<Interceptor>, handle: &Handle) -> KvApi {
        let call = |name| interceptor.call("etcdserverpb.KV", name);
        KvApi {
            range: call("Range"),
            range_stream: call("RangeStream"),
            put: call("Put"),
            delete_range: call("DeleteRange"),
            txn: call("Txn"),
            compact: call("Compact"),
            service: handle.kv.clone(),
            interceptor,
        }
    }

    async fn frequent<T: Frequent>(
        &self,
        request: Request<T>,
    ) -> Result<Response<T::Response>, Status> {
        let work = |caller, request: T| async move { request.serve(&self.service, &caller).await };
        self.interceptor.unary(T::counters(self), request, work).await
    }

    async fn open_stream(
        &self,
        caller: Caller,
        request: RangeRequest,
    ) -> Result<BoxStream<'static, Result<RangeStreamResponse, Status>>, Status> {
        if let Some(limit) = validation::check_range_stream(&request).map_err(to_status)? {
            return Err(Status::new(
                Code::Unimplemented,
                match limit {
                    StreamLimit::Order => "RangeStream does not support custom sort orders",
                    StreamLimit::Filter => "RangeStream does not support revision filters",
                },
            ));
        }
        if request.count_only {
            // A stream with a single response, which holds only the number of keys.
            let count = self.service.range(&caller, request).await.map_err(to_status)?;
            return Ok(stream::iter([to_response(count)]).boxed());
        }
        let (cursor, header) =
            self.service.open_range(&caller, &request).await.map_err(to_status)?;
        Ok(Chunks {
            service: self.service.clone(),
            caller,
            request,
            cursor,
            header,
            waiting: None,
            keys: FIRST_CHUNK_KEYS.get(),
            ended: false,
        }
        .into_stream())
    }
}

/// The request of a frequent call, which can be served without the gRPC library (`http/unary.rs`).
pub(crate) trait Frequent: Message + Default + Audited {
    type Response: Message + 'static;
    const IS_TXN: bool = false;

    fn counters(kv: &KvApi) -> &Call;
    fn serve(
        self,
        service: &KvService,
        caller: &Caller,
    ) -> impl Future<Output = Result<Self::Response, Error>> + Send;
}

impl Frequent for RangeRequest {
    type Response = RangeResponse;

    fn counters(kv: &KvApi) -> &Call {
        &kv.range
    }

    async fn serve(self, service: &KvService, caller: &Caller) -> Result<RangeResponse, Error> {
        validation::check_range(&self)?;
        service.range(caller, self).await
    }
}

impl Frequent for PutRequest {
    type Response = PutResponse;

    fn counters(kv: &KvApi) -> &Call {
        &kv.put
    }

    fn serve(
        self,
        service: &KvService,
        caller: &Caller,
    ) -> impl Future<Output = Result<PutResponse, Error>> {
        service.put(caller, self)
    }
}

impl Frequent for TxnRequest {
    type Response = TxnResponse;
    const IS_TXN: bool = true;

    fn counters(kv: &KvApi) -> &Call {
        &kv.txn
    }

    fn serve(
        self,
        service: &KvService,
        caller: &Caller,
    ) -> impl Future<Output = Result<TxnResponse, Error>> {
        service.txn(caller, self)
    }
}

/// A range that is sent to a client in chunks, at one revision. Together the chunks contain the
/// same as the response to a Range call.
struct Chunks {
    service: Arc<KvService>,
    caller: Caller,
    request: RangeRequest,
    cursor: RangeCursor,
    /// The header of the whole response.
    header: ResponseHeader,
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
            let bytes = self.service.settings.limits.max_request_bytes;
            let (caller, cursor) = (&self.caller, &mut self.cursor);
            let chunk = self.service.next_chunk(caller, &self.request, cursor, self.keys, bytes);
            match chunk.await {
                Ok(Some(chunk)) => {
                    self.keys = (self.keys * 2).min(CHUNK_KEYS_MAX.get());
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

#[tonic::async_trait]
impl Kv for KvApi {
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
        self.range_stream.received(request.get_ref().encoded_len());
        let permit = permit(request.extensions());
        let open = |caller, request| self.open_stream(caller, request);
        let (chunks, accepted) =
            self.interceptor.open_stream(&self.range_stream, request, open).await?;
        Ok(encoded(accepted.respond(chunks), permit))
    }

    async fn put(&self, request: Request<PutRequest>) -> Result<Response<PutResponse>, Status> {
        self.frequent(request).await
    }

    async fn delete_range(
        &self,
        request: Request<DeleteRangeRequest>,
    ) -> Result<Response<DeleteRangeResponse>, Status> {
        let work = async move |caller, request| self.service.delete_range(&caller, request).await;
        self.interceptor.unary(&self.delete_range, request, work).await
    }

    async fn txn(&self, request: Request<TxnRequest>) -> Result<Response<TxnResponse>, Status> {
        self.frequent(request).await
    }

    async fn compact(
        &self,
        request: Request<CompactionRequest>,
    ) -> Result<Response<CompactionResponse>, Status> {
        let work = |caller: Caller, request: CompactionRequest| async move {
            self.service.compact(&caller, request).await
        };
        self.interceptor.unary(&self.compact, request, work).await
    }
}
