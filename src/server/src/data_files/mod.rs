//! Reads values that are on the disk and not in memory. They are in files of records, the "runs",
//! which the newest checkpoint names.

pub mod block_cache;
pub mod block_reader;
pub mod corruption;
pub mod hint_file;
pub mod load;
pub mod restore;
pub mod table;
