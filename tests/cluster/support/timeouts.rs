//! How long a test waits for a condition. The timeouts are generous, because the machine may be
//! busy. A file that needs another one defines its own `TIMEOUT`.

use std::time::Duration;

/// For a start, an election or a change of the members.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// For steps that move much data, such as a snapshot or a defragment.
pub(crate) const LONG_TIMEOUT: Duration = Duration::from_secs(120);
