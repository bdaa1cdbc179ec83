//! The gRPC services on the client port.
//!
//! `table` declares the RPCs. A request passes through the `interceptor` to its handler, in the
//! file named after its service, which delegates to the corresponding server component. The daemon
//! serves these RPCs through `http/`.

mod auth;
pub(crate) mod bounds;
mod cluster;
mod declare;
pub(crate) mod decoder;
mod election;
pub(crate) mod encoder;
pub(crate) mod framing;
pub(crate) mod handler;
mod health;
pub(crate) mod interceptor;
mod kv;
mod lease;
mod lock;
mod maintenance;
pub(crate) mod metadata;
mod open_stream;
pub(crate) mod rpc;
mod subject;
pub(crate) mod table;
mod watch;

use detcd_server::Handle;

/// The message overhead allowed on top of the request size limit (etcd, `v3rpc/grpc.go`).
const MESSAGE_OVERHEAD_BYTES: usize = 512 * 1024;

/// The maximum message size on the client port.
pub(crate) fn max_message_bytes(handle: &Handle) -> usize {
    handle.settings.limits.max_request_bytes + MESSAGE_OVERHEAD_BYTES
}
