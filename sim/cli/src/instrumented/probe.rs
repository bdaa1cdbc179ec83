//! Reads the coverage probes. This is a stub for the builds without probes: `sim/instrument`
//! replaces the file in its instrumented copy of the source.

/// One line for each instrumented code location (site), with its place, kind and source text. A
/// site's number is that of its line, from 0. Some lines are empty.
pub(crate) const SITES: &str = "";

/// The coverage bits that this thread has set for each instrumented code location in `SITES`.
pub(crate) fn marks() -> Vec<u8> {
    Vec::new()
}
