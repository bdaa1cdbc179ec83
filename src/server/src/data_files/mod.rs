//! Reads values that are on the disk and not in memory. They are in data files, which the newest
//! checkpoint names.

pub(crate) mod block_cache;
pub(crate) mod block_reader;
pub(crate) mod corruption;
mod garbage;
pub(crate) mod hint_file;
pub(crate) mod load;
pub(crate) mod restore;
pub(crate) mod table;
