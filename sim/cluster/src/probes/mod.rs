//! Checks of internal state: queues, disks and values.

pub(crate) mod backlog;
pub mod bounds;
pub mod durable_images;
pub mod logs;
pub mod values;
