//! Timestamped values for measuring watch event latency.

use super::data::value;
use anyhow::{Context, Result};
use bytes::Bytes;
use std::time::{Duration, Instant};

/// Writes and reads the first eight bytes of a value: microseconds since `epoch`.
#[derive(Clone, Copy)]
pub(crate) struct Stamps {
    epoch: Instant,
}

impl Stamps {
    pub(crate) fn start() -> Stamps {
        Stamps { epoch: Instant::now() }
    }

    /// A random value that begins with `time`.
    pub(crate) fn value(self, time: Instant, size_bytes: usize) -> Bytes {
        let stamp = ((time - self.epoch).as_micros() as u64).to_be_bytes();
        [&stamp[..], &value(size_bytes - stamp.len())].concat().into()
    }

    /// The time elapsed since the value's timestamp.
    pub(crate) fn age(self, value: &[u8]) -> Result<Duration> {
        let stamp = value.first_chunk().context("an event lacks its value")?;
        let time = self.epoch + Duration::from_micros(u64::from_be_bytes(*stamp));
        Ok(time.elapsed())
    }
}
