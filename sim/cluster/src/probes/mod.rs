//! Samples of internal state for the oracle: queues, disks, logs and values.

pub(crate) mod backlog;
pub mod bounds;
pub mod durable_images;
mod leftovers;
pub mod logs;
pub mod values;
