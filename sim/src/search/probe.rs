//! Reads the coverage probes. This is a stub for the builds without probes: `sim/instrument`
//! replaces the file in its instrumented copy of the source.

/// One line for each site, with its place, kind and text. The number of a site is that of its line,
/// from 0. Some lines are empty.
pub(crate) const SITES: &str = "";

/// The coverage marks that this thread has set, indexed by site number.
pub(crate) fn marks() -> Vec<u8> {
    Vec::new()
}
