//! Unary RPCs without the generated clients, which instantiate tonic's code once per RPC.

use crate::Channel;
use crate::codec::UNCHANGED;
use crate::transport::grpc_client;
use prost::Message;
use prost::bytes::Bytes;
use tonic::codegen::BoxFuture;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::{Request, Status};

/// The request type of a unary client RPC. `build.rs` generates the implementations from `proto/`.
pub trait Unary: Message + Default + 'static {
    /// The message that the server returns.
    type Response: Message + Default + 'static;

    /// The HTTP path, such as `/etcdserverpb.KV/Put`.
    const PATH: &'static str;
}

include!(concat!(env!("OUT_DIR"), "/unary.rs"));

/// Message size limits for an RPC.
#[derive(Clone, Copy)]
pub struct SizeLimits {
    /// The maximum request size. Larger requests are not sent.
    pub request_bytes: usize,
    /// The maximum response size. Larger responses are not read.
    pub response_bytes: usize,
}

impl SizeLimits {
    /// gRPC's own limits.
    pub const MAX: SizeLimits =
        SizeLimits { request_bytes: i32::MAX as usize, response_bytes: i32::MAX as usize };
}

/// Sends an encoded request to [`Unary::PATH`] once, and returns the encoded response.
///
/// # Errors
/// Returns the server's status, or a local one if the connection fails or a message is too large.
pub fn call(
    channel: Channel,
    path: &'static str,
    request: Request<Bytes>,
    limits: SizeLimits,
) -> BoxFuture<Bytes, Status> {
    let mut client = grpc_client(channel).max_decoding_message_size(limits.response_bytes);

    Box::pin(async move {
        // Check the size here, because tonic would report a broken stream, as if the request might
        // have been delivered. The message matches grpc-go's.
        let bytes = request.get_ref().len();
        if bytes > limits.request_bytes {
            let sizes = format!("{bytes} vs. {}", limits.request_bytes);
            let text = format!("trying to send message larger than max ({sizes})");
            return Err(Status::resource_exhausted(text));
        }

        if let Err(error) = client.ready().await {
            return Err(Status::unknown(format!("Service was not ready: {error}")));
        }
        let response = client.unary(request, PathAndQuery::from_static(path), UNCHANGED).await?;
        Ok(response.into_inner())
    })
}
