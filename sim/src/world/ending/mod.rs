//! The end of a run: the faults are over, and the cluster must work again. `heal` demands that,
//! and each other file one thing more.

/// Much work must not hold a member up.
pub mod burden;
/// A change of leaders must keep the remaining time of leases.
pub mod carried_lease;
/// Followers must notice at once that the leader has ended.
pub mod departure;
/// Leadership must go where it is sent.
pub mod handover;
/// Heals the cluster and demands that it works.
pub mod heal;
/// A lease must end although its leader is busy.
pub mod hurried_lease;
/// A write must not wait longer than necessary.
pub mod prompt_writes;
/// A member whose disk goes back to an earlier copy must halt.
pub mod rollback;
/// A leader that is cut off is replaced soon.
pub mod silence;
/// Members are stopped one after the other.
pub mod succession;
