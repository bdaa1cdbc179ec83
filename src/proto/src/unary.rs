//! Unary calls without the generated clients, which compile tonic's code again for each RPC.

use crate::Channel;
use crate::codec::UNCHANGED;
use crate::transport::grpc_client;
use prost::Message;
use prost::bytes::Bytes;
use tonic::codegen::BoxFuture;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::{Request, Status};

/// The request of a unary RPC of the client port. `build.rs` implements this from `proto/`.
pub trait Unary: Message + Default + 'static {
    /// The message that the server returns.
    type Response: Message + Default + 'static;

    /// The HTTP path, such as `/etcdserverpb.KV/Put`.
    const PATH: &'static str;
}

include!(concat!(env!("OUT_DIR"), "/unary.rs"));

/// The longest messages of a call.
#[derive(Clone, Copy)]
pub struct SizeLimits {
    /// A longer request is not sent.
    pub request_bytes: usize,
    /// A longer response is not read.
    pub response_bytes: usize,
}

impl SizeLimits {
    /// The limits of gRPC itself.
    pub const MAX: SizeLimits =
        SizeLimits { request_bytes: i32::MAX as usize, response_bytes: i32::MAX as usize };
}

/// Sends an encoded request to [`Unary::PATH`] once, and returns the encoded response.
///
/// # Errors
/// The server's status, or a local one if the connection fails or a message is too long.
pub fn call(
    channel: Channel,
    path: &'static str,
    request: Request<Bytes>,
    limits: SizeLimits,
) -> BoxFuture<Bytes, Status> {
    let mut client = grpc_client(channel).max_decoding_message_size(limits.response_bytes);

    Box::pin(async move {
        // tonic would report a broken stream, as if the request might have arrived. The text is
        // that of grpc-go.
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
