//! Reads values that are on the disk and not in memory. They are in files of records, the "runs",
//! which the newest checkpoint names.

/// The blocks of runs that were read last.
pub mod block_cache;
/// Reads blocks while nobody holds the state.
pub mod block_reader;
/// The damage that was found, and the tasks that wait for its repair.
pub mod corruption;
/// The records of a run without their values.
pub mod hint_file;
/// Reads whole runs.
pub mod load;
/// Fills a store from runs.
pub mod restore;
/// The runs of the newest checkpoint.
pub mod table;
