//! The etcd v3 API: the messages and services that `build.rs` generates from `proto/`, and errors.
//!
//! [`Error`] lists the errors a client can receive, and [`to_status`] maps each to etcd's gRPC code
//! and exact message. The modules mirror the protobuf packages, because generated code refers to
//! them by relative paths.

mod codec;
mod error;
mod field_count;
mod lease_id;
mod prefix;
mod status;
#[cfg_attr(madsim, path = "transport/simulated.rs")]
pub mod transport;
pub mod unary;

pub use codec::decode;
pub use error::{Error, Result, Shortfall};
pub use field_count::{FieldCount, Layout};
pub use lease_id::LeaseId;
pub use prefix::prefix_end;
pub use status::{
    RETRY_HEADER, denies_access, from_message, over_limit, to_codeless_status, to_status,
};
pub use transport::{Channel, HttpService};

/// The etcd release that this server is compatible with. Clients parse it, so it contains only
/// digits and dots.
pub const ETCD_VERSION: &str = "3.7.5";

/// Versioned key-value pairs and watch events.
#[allow(clippy::all, clippy::missing_errors_doc, missing_docs)]
pub mod mvccpb {
    tonic::include_proto!("mvccpb");
}

/// The storage format for leases.
#[allow(clippy::all, clippy::missing_errors_doc, missing_docs)]
pub mod leasepb {
    tonic::include_proto!("leasepb");
}

/// Users, roles and permissions.
#[allow(clippy::all, clippy::missing_errors_doc, missing_docs)]
pub mod authpb {
    tonic::include_proto!("authpb");
}

/// The KV, Watch, Lease, Cluster, Maintenance and Auth services and their messages.
#[allow(clippy::all, clippy::missing_errors_doc, missing_docs)]
pub mod etcdserverpb {
    tonic::include_proto!("etcdserverpb");
}

/// The lock service.
#[allow(clippy::all, clippy::missing_errors_doc, missing_docs)]
pub mod v3lockpb {
    tonic::include_proto!("v3lockpb");
}

/// The election service.
#[allow(clippy::all, clippy::missing_errors_doc, missing_docs)]
pub mod v3electionpb {
    tonic::include_proto!("v3electionpb");
}

/// The gRPC health checking protocol (package `grpc.health.v1`, which references no other package).
#[allow(clippy::all, clippy::missing_errors_doc, missing_docs)]
pub mod health {
    tonic::include_proto!("grpc.health.v1");
}

/// detcd's own protobuf packages, which are not part of etcd's API.
pub mod detcd {
    /// Raft log entries and peer messages (package `detcd.raft`).
    #[allow(clippy::all, clippy::missing_errors_doc, missing_docs)]
    pub mod raft {
        tonic::include_proto!("detcd.raft");
    }
}

pub use detcd::raft as raftpb;

/// All packages as an encoded `FileDescriptorSet`, for access to fields by name.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));
