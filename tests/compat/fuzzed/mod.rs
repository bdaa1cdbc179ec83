//! Tests fuzzed clients with real processes. They send extreme values in every field of every call,
//! by gRPC and in JSON, cancel calls and repeat them. Ordinary clients run beside them.
//!
//! `DETCD_SEED=S DETCD_FROM=N DETCD_REQUESTS=1` repeats request N.

mod differential;
mod draw;
mod json;
mod monitor;
mod ordinary;
mod storm;
mod wire;

use crate::settings::{self, tool, value};
use crate::{Outcome, no_faults, runtime};
use std::path::PathBuf;

/// The settings of a test.
pub(crate) struct Options {
    /// The server under test: detcd, or another one to check the test itself.
    pub(crate) binary: PathBuf,
    pub(crate) requests: u64,
    /// The number of the first request.
    pub(crate) from: u64,
    pub(crate) members: usize,
    pub(crate) seed: u64,
    /// The number of fuzzed requests that run at the same time.
    pub(crate) at_once: usize,
    /// How long the ordinary clients run alone first, in seconds.
    pub(crate) alone_s: u64,
    /// The highest allowed time for a response to `/version`.
    pub(crate) version_ms_max: u64,
    /// The highest allowed memory of one member.
    pub(crate) memory_mib_max: u64,
    /// The names of calls that are not made, separated by commas.
    pub(crate) without: String,
    /// Whether each request is printed.
    pub(crate) print: bool,
}

/// Sends many requests at once. No member may end, the leader must not change, and the ordinary
/// clients must see no error and lose nothing.
pub(crate) fn storm() -> Outcome {
    no_faults(storm::run(&Options::read())?)
}

/// Sends the requests one after the other to etcd and detcd. Codes and texts must be equal.
pub(crate) fn errors() -> Outcome {
    no_faults(runtime().block_on(differential::run(&Options::read(), &tool("DETCD_ETCD")?))?)
}

impl Options {
    fn read() -> Options {
        Options {
            binary: settings::server(),
            requests: value("DETCD_REQUESTS", 20_000),
            from: value("DETCD_FROM", 0),
            members: value("DETCD_MEMBERS", 3),
            seed: value("DETCD_SEED", 1),
            at_once: value("DETCD_AT_ONCE", 32),
            alone_s: value("DETCD_ALONE_S", 5),
            version_ms_max: value("DETCD_VERSION_MS_MAX", 100),
            memory_mib_max: value("DETCD_MEMORY_MIB_MAX", 1024),
            without: value("DETCD_WITHOUT", String::new()),
            print: value("DETCD_VERBOSE", false),
        }
    }

    /// Whether requests of this call are sent.
    fn has(&self, call: &str) -> bool {
        !self.without.split(',').any(|name| name == call)
    }
}
