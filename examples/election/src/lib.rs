//! Leader election on etcd, in a buggy and a fixed version.
//!
//! Each instance of a service calls `lead`, which waits until it is elected, and then calls `work`
//! ten times a second. `work` gets the leader's term, which is higher for each new leader.

pub mod buggy;
pub mod fixed;

use std::time::Duration;

/// Why an instance has stopped campaigning or leading.
pub type Error = Box<dyn std::error::Error + Send + Sync>;

const TTL: Duration = Duration::from_secs(5);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
const WORK_INTERVAL: Duration = Duration::from_millis(100);
