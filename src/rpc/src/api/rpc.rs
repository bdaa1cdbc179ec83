//! RPC descriptors. `table.rs` defines one for each RPC on the client port.

use detcd_server::admission::Kind;
use detcd_server::metrics::{CallCounters, CallLabels};

/// The parts of an RPC table row that do not depend on its message types.
pub(crate) struct Rpc {
    /// The fully qualified service name, such as `etcdserverpb.KV`.
    pub(crate) service: &'static str,
    /// The name in the `.proto` file, such as `DeleteRange`.
    pub(crate) name: &'static str,
    /// The HTTP path, such as `/etcdserverpb.KV/DeleteRange`.
    pub(crate) path: &'static str,
    pub(crate) shape: Shape,
    pub(crate) admission: Kind,
    pub(crate) checks: &'static [Check],
    /// The JSON gateway paths, relative to `/v3/`. All but the first are legacy aliases.
    pub(crate) json_paths: &'static [&'static str],
    #[cfg(test)]
    pub(crate) request_type: &'static str,
}

/// Which sides of an RPC stream their messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shape {
    Unary,
    ServerStream,
    BidiStream,
}

/// A condition that the interceptor checks before calling the handler.
#[derive(Clone, Copy)]
pub(crate) enum Check {
    /// This member is not a learner.
    Voter,
    /// The caller has the `root` role in the cluster's current state, or authentication is
    /// disabled.
    Root,
}

/// The interceptor's per-method state.
#[derive(Clone)]
pub(crate) struct Method {
    pub(crate) counters: CallCounters,
    pub(crate) checks: &'static [Check],
}

impl Rpc {
    /// The RPC's labels for the `grpc_server_*` metrics.
    pub(crate) fn labels(&self) -> CallLabels {
        CallLabels { service: self.service, method: self.name, kind: self.shape.label() }
    }
}

impl Shape {
    /// The value of the `grpc_type` label.
    pub(crate) fn label(self) -> &'static str {
        match self {
            Shape::Unary => "unary",
            Shape::ServerStream => "server_stream",
            Shape::BidiStream => "bidi_stream",
        }
    }
}
