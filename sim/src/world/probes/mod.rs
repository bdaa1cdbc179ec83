//! Checks of what no client sees: queues, disks and values.

/// Checks the queues and tasks of the members against their limits.
pub mod bounds;
/// Checks what the disks hold.
pub mod durable_images;
/// Checks that values outside of memory can be read.
pub mod values;
