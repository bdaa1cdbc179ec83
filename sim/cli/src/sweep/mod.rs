//! The plans of a sweep, which `sim_report::sweep` runs, and the output for a single seed.

mod plans;
mod single;

pub(crate) use plans::{Modes, Plans, store_seeds};
pub(crate) use single::{describe, verdict};

/// The version and the commit of this build, as in `0.5.0+1a2b3c4d`. A seed gives the same run only
/// with the same code.
pub(crate) const VERSION: &str = env!("DETCD_VERSION");
