//! The interfaces to the outside world, and their real implementations.
//!
//! Apart from the network, a server gets all its input through an [`Env`]. All faults happen behind
//! its traits, so the code that uses them is the same in the daemon, the simulator and unit tests.
//!
//! | trait | in the daemon | in tests |
//! |---|---|---|
//! | [`Clock`] | [`RealClock`] | [`ManualClock`] |
//! | [`Disk`], [`File`] | [`RealDisk`] | [`MemDisk`] |
//! | [`name_resolver::NameResolver`] | [`name_resolver::SystemNameResolver`] | simulated DNS |
//! | [`Secrets`] | [`SystemSecrets`] | [`SeededSecrets`] |
//! | [`Recorder`] | [`flight`] | [`recorder::NoRecorder`] |
//! | [`log::Output`] | files, streams, the journal | [`log::MemOutput`] |
//! | [`ProcessSignals`] | Unix signals | a channel |
//!
//! Linux-specific code is behind [`platform`], which has a fallback for other systems.
//!
//! Offsets and lengths are in bytes, and failures are `io::Error`s. Only fsynced data is guaranteed
//! to survive a crash.

mod appender;
mod clock;
pub mod descriptors;
mod disk;
mod disk_monitor;
mod disk_threads;
pub mod escape;
pub mod flight;
mod held_directory;
mod large_files;
pub mod locks;
pub mod log;
mod mem_disk;
pub mod name_resolver;
mod output_file;
mod pacer;
mod passwords;
pub mod platform;
pub mod preemption;
mod process_signals;
mod ptr;
mod rate_limiter;
mod real_disk;
pub mod recorder;
mod resolver;
mod search_domains;
mod secrets;
mod signal;
mod sync_thread;
pub mod text;
mod threshold;
mod uncached;
mod utc;
pub mod wakeups;

pub use appender::BlockAligner;
pub use clock::{Clock, ManualClock, MonotonicTime, RealClock};
pub use disk::{Disk, DiskFuture, File, SECTOR_BYTES};
pub use disk_monitor::{DiskMonitor, PendingOperation};
pub use disk_threads::{cores, read_in_pool};
pub use held_directory::HeldDirectory;
pub use mem_disk::MemDisk;
pub use output_file::OutputKind;
pub use pacer::{BURST, Pacer};
pub use passwords::{PASSWORD_BYTES_MAX, Passwords};
pub use preemption::{spawn_blocking, yield_now};
pub use process_signals::{ProcessSignal, ProcessSignals, set_signal_defaults};
pub use rate_limiter::RateLimiter;
pub use real_disk::RealDisk;
pub use resolver::{LookupError, Resolver};
pub use secrets::{Secrets, SeededSecrets, SystemSecrets};
pub use signal::Signal;
pub use threshold::Threshold;
pub use utc::utc;

use crate::recorder::Recorder;
use std::sync::Arc;

/// A server's interfaces to the outside world.
#[derive(Clone)]
pub struct Env {
    /// Monotonic time, wall time and timers.
    pub clock: Arc<dyn Clock>,
    /// Files and directories.
    pub disk: Arc<dyn Disk>,
    /// The seed for non-cryptographic randomness: election timeouts, IDs and sampling.
    pub seed: u64,
    /// The source of tokens and salts.
    pub secrets: Arc<dyn Secrets>,
    /// Receives the server's events, which contain no keys or values.
    pub recorder: Arc<dyn Recorder>,
}
