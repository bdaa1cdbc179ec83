//! Reserves memory for each message of a gRPC request before tonic reads and decodes it.

use crate::api::framing::{PREFIX_BYTES, Unfinished};
use crate::api::table;
use bytes::{Buf, Bytes};
use detcd_proto::etcdserverpb::{RequestOp, TxnRequest};
use detcd_proto::unary::Unary;
use detcd_proto::{Error, to_status};
use detcd_server::admission::Permit;
use futures::stream;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use tonic::Status;
use tonic::body::Body;

/// The number of in-memory copies of a request: as received, as a Raft entry, in the WAL buffer,
/// and in the store.
const COPIES: usize = 4;
/// Replaces `COPIES` for requests with a list of URLs, where two encoded bytes can be decoded into
/// a whole `String`.
const URL_COPIES: usize = 32;
/// The maximum transaction nesting depth at which operations are counted. The protobuf decoder
/// rejects anything deeper: it allows 100 message levels, and each transaction uses two.
const TXN_DEPTH_MAX: usize = 51;

/// Request size limits.
#[derive(Clone, Copy)]
pub(crate) struct Bounds {
    /// The maximum message size, which tonic enforces.
    pub(crate) bytes_max: usize,
    /// Transactions with more operations than this are rejected before decoding.
    pub(crate) operations_max: usize,
}

/// Wraps the body of a request to `path`, so that `permit` reserves memory for each message before
/// it is passed on. While it waits for memory, nothing more is read.
pub(crate) fn admitted(body: Body, path: &str, permit: Permit, bounds: Bounds) -> Body {
    let copies = if path.starts_with("/etcdserverpb.Cluster/") { URL_COPIES } else { COPIES };
    let txn = if path == TxnRequest::PATH { Some(Vec::new()) } else { None };
    let request = Request {
        body,
        permit,
        bounds,
        copies,
        txn,
        message: Unfinished::default(),
        reserved_bytes: 0,
        is_unary: table::is_unary(path),
    };
    Body::new(StreamBody::new(stream::try_unfold(request, Request::next)))
}

struct Request {
    body: Body,
    permit: Permit,
    bounds: Bounds,
    /// A message takes this many times its length in memory.
    copies: usize,
    message: Unfinished,
    /// The partially received message, if the request is a transaction.
    txn: Option<Vec<u8>>,
    reserved_bytes: usize,
    is_unary: bool,
}

impl Request {
    /// The next frame, once there is memory for each message that begins in it.
    async fn next(mut self) -> Result<Option<(Frame<Bytes>, Request)>, Status> {
        let Some(mut frame) = self.body.frame().await.transpose()? else { return Ok(None) };
        let mut rest = frame.data_ref().map_or(&[][..], |data| data);
        self.permit.await_client();

        while !rest.is_empty() {
            // An oversized message needs no reservation, because tonic rejects it.
            let before = rest;
            let length =
                self.message.take(&mut rest).filter(|length| *length <= self.bounds.bytes_max);
            let mut bytes = length.unwrap_or(0) * self.copies;

            // A transaction also needs memory for each operation. Count them once it is complete.
            if let Some(txn) = &mut self.txn {
                txn.extend_from_slice(&before[..before.len() - rest.len()]);
                if self.message.bytes() == 0 {
                    let count = operations(&std::mem::take(txn)[PREFIX_BYTES..]);
                    if count > self.bounds.operations_max {
                        return Err(to_status(Error::TooManyOps));
                    }
                    bytes += count * size_of::<RequestOp>();
                }
            }

            if bytes > self.reserved_bytes {
                self.reserved_bytes = bytes;
                hold(&self.permit, bytes).await?;
            }

            // tonic would wait for the end of the body, which some clients never send. etcd
            // serves a unary call as soon as it has one message, and ignores the rest.
            if self.is_unary && self.message.bytes() == 0 {
                let ignored_bytes = rest.len();
                frame = frame.map_data(|data| data.slice(..data.len() - ignored_bytes));
                self.body = Body::empty();
                break;
            }
        }
        Ok(Some((frame, self)))
    }
}

/// Reserves memory for a request until its RPC finishes, because tonic keeps the buffer that long.
/// A long-lived RPC, such as Watch, fails instead of waiting for memory.
pub(crate) async fn hold(permit: &Permit, bytes: usize) -> Result<(), Status> {
    let held = if permit.kind().is_long {
        permit.keep_request(bytes)
    } else {
        permit.reserve(bytes).await
    };
    held.map_err(|error| match error {
        Error::ResponseTooLarge(shortfall) => {
            Status::resource_exhausted(format!("etcdserver: request is too large: {shortfall}"))
        }
        error => to_status(error),
    })
}

/// An upper bound on the number of compares and operations in an encoded transaction. Each may be
/// two bytes on the wire, and hundreds in memory.
pub(crate) fn operations(mut txn: &[u8]) -> usize {
    let mut count = 0;
    // Ignore malformed input: the protobuf decoder fails at the same point, so the count so far is
    // still an upper bound.
    let _malformed = walk(&mut txn, 0, 0, &mut count);
    count
}

/// Adds the compares and operations of an encoded message to `count`. The message is a `TxnRequest`
/// at an even `level`, and a `RequestOp` at an odd one. It ends when `left` bytes of `data` remain.
/// Like the decoder, this lets a field run past that end. Returns `None` if the data is malformed.
fn walk(data: &mut &[u8], left: usize, level: usize, count: &mut usize) -> Option<()> {
    while data.remaining() > left {
        let (field, wire) = decode_key(data).ok()?;

        // `TxnRequest` has the fields compare (1), success (2) and failure (3). In a `RequestOp`,
        // field 4 is a nested transaction.
        let is_txn = level.is_multiple_of(2);
        if is_txn && field <= 3 {
            *count += 1;
        }

        let is_nested = if is_txn { field == 2 || field == 3 } else { field == 4 };
        if is_nested && wire == WireType::LengthDelimited && level < 2 * TXN_DEPTH_MAX {
            let length = usize::try_from(decode_varint(data).ok()?).ok()?;
            walk(data, data.remaining().checked_sub(length)?, level + 1, count)?;
        } else {
            skip_field(wire, field, data, DecodeContext::default()).ok()?;
        }
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use detcd_proto::etcdserverpb::request_op::Request;
    use detcd_proto::etcdserverpb::{Compare, PutRequest, TxnRequest};
    use prost::Message;

    #[test]
    fn counts_nested_operations_and_skips_values() {
        let op = |request| RequestOp { request: Some(request) };
        let put = PutRequest { value: b"\x12\0".repeat(50).into(), ..Default::default() };
        let inner = TxnRequest {
            compare: vec![Compare::default(); 3],
            success: vec![RequestOp::default(); 1000],
            failure: vec![op(Request::RequestPut(put))],
        };
        let outer =
            TxnRequest { failure: vec![op(Request::RequestTxn(inner))], ..Default::default() };
        let mut encoded = outer.encode_to_vec();
        assert_eq!(operations(&encoded), 1005);
        // The outer operation claims to be three bytes long. The decoder notices that too late.
        encoded.splice(1..3, [3]);
        assert_eq!(operations(&encoded), 1005);
    }
}
