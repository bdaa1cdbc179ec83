//! The log entry that jumps the revision after a forced start or a salvage.

use super::operations::REVISION_JUMPS;
use super::request::{Op, encode_with_nonce};
use crate::auth::Identity;
use crate::mvcc::revision_at;
use bytes::Bytes;
use detcd_proto::raftpb;
use std::time::Duration;

/// Encodes the revision jump of a member that continues without writes which clients may have seen.
/// `wall` is the Unix time.
pub fn forced_jump(wall: Duration, nonce: u64) -> Bytes {
    let jump = Op::ClusterVersion(raftpb::ClusterVersion {
        version: String::new(),
        feature_version: REVISION_JUMPS,
        jump_revision: revision_at(wall),
        is_forced: true,
    });
    encode_with_nonce(0, nonce, &Identity::Server, jump)
}
