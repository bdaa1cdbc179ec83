//! The end of a run: the faults are over, and the cluster must work again. `heal` demands that,
//! and each other file one thing more.

/// Heals the cluster and demands that it works.
pub mod heal;
/// Much work must not hold a member up.
pub mod large_keyspace;
/// Followers must notice at once that the leader has ended.
pub mod leader_exit;
/// A leader that is cut off is replaced soon.
pub mod leader_isolation;
/// Leadership must go where it is sent.
pub mod leader_transfer;
/// A change of leaders must keep the remaining time of leases.
pub mod lease_failover;
/// A lease must end although its leader is busy.
pub mod lease_overload;
/// A member whose disk goes back to an earlier copy must halt.
pub mod rollback;
/// Members are stopped one after the other.
pub mod rolling_stop;
/// A write must not wait longer than necessary.
pub mod write_latency;
