//! Non-blocking output for the server and audit logs, so that a slow output never stalls a member.
//!
//! ```text
//! any task -- push() --> a bounded queue (Lines) -- drain() --> Output
//! ```
//!
//! The real outputs block, so [`Lines::start`] drains on a thread of its own. [`MemOutput`] fails
//! and stalls without blocking, so a test or a simulation runs [`Lines::drain`] as a task.

mod file;
mod journal;
mod lines;
mod mem_output;
mod rotation;
mod stream;

pub use file::FileOutput;
pub use journal::Journal;
pub use lines::{Lines, print_last};
pub use mem_output::{Condition, MemOutput};
pub use rotation::Rotation;
pub use stream::StreamOutput;

use futures::future::BoxFuture;
use std::io;

/// A destination for log lines. Any call may fail or hang.
pub trait Output: Send {
    /// Opens or reopens the destination.
    fn open(&mut self) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async { Ok(()) })
    }

    /// Appends complete, newline-terminated lines. On error, they are counted as lost.
    fn write<'a>(&'a mut self, lines: &'a str) -> BoxFuture<'a, io::Result<()>>;
}
