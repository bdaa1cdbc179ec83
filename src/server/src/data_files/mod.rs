//! Reads cold values from the data files of the newest checkpoint.

pub(crate) mod block_cache;
pub(crate) mod block_reader;
pub(crate) mod corruption;
mod garbage;
pub(crate) mod hint_file;
pub(crate) mod load;
pub(crate) mod restore;
pub(crate) mod table;
