//! The description of one RPC. `table.rs` has one for each RPC of the client port.

use detcd_server::admission::Kind;
use detcd_server::metrics::{CallCounters, CallLabels};

/// The parts of a row of the table that do not depend on the types of its messages.
pub(crate) struct Rpc {
    /// The service with its package, such as `etcdserverpb.KV`.
    pub(crate) service: &'static str,
    /// The name in the `.proto` file, such as `DeleteRange`.
    pub(crate) name: &'static str,
    /// The HTTP path, such as `/etcdserverpb.KV/DeleteRange`.
    pub(crate) path: &'static str,
    pub(crate) shape: Shape,
    pub(crate) admission: Kind,
    pub(crate) checks: &'static [Check],
    /// Its paths in the JSON gateway, after `/v3/`. Any but the first is an older alias.
    pub(crate) json_paths: &'static [&'static str],
    #[cfg(test)]
    pub(crate) request_type: &'static str,
}

/// Which sides of a call send a stream of messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shape {
    Unary,
    ServerStream,
    BidiStream,
}

/// A condition that the interceptor checks before it passes a call to its handler.
#[derive(Clone, Copy)]
pub(crate) enum Check {
    /// This member is not a learner.
    Voter,
    /// The caller has the role `root` in the cluster's current state, or authentication is off.
    Root,
}

/// What the interceptor of one server needs for each call of one RPC.
#[derive(Clone)]
pub(crate) struct Method {
    pub(crate) counters: CallCounters,
    pub(crate) checks: &'static [Check],
}

impl Rpc {
    /// Its labels in the metrics `grpc_server_*`.
    pub(crate) fn labels(&self) -> CallLabels {
        CallLabels { service: self.service, method: self.name, kind: self.shape.label() }
    }
}

impl Shape {
    /// The value of the label `grpc_type`.
    pub(crate) fn label(self) -> &'static str {
        match self {
            Shape::Unary => "unary",
            Shape::ServerStream => "server_stream",
            Shape::BidiStream => "bidi_stream",
        }
    }
}
