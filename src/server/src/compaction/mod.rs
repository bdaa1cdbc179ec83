//! The compaction of history. `auto_compactor` requests compactions, as a client would. Once one is
//! applied, `compactor` removes the old records from memory. `checkpoints/reclaim` frees the disk.

pub(crate) mod auto_compactor;
pub(crate) mod compactor;
pub(crate) mod sample_file;
