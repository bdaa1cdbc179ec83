//! How long a test waits for a condition. The timeouts are generous, because the machine may be
//! busy. A file that needs another one defines its own `TIMEOUT`.

use std::time::Duration;

/// Timeout for startup, an election or a membership change.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// Timeout for data-heavy steps, such as a snapshot or defragmentation.
pub(crate) const LONG_TIMEOUT: Duration = Duration::from_secs(120);
