//! The arguments that `serve` and `exec` share.

use crate::served::ClusterSettings;
use anyhow::Result;
use clap::Args;

const DEFAULT_MEMBERS: u8 = 3;

#[derive(Args)]
pub(super) struct ClusterArgs {
    /// Cluster size, from 1 to 9 (default: 3)
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u8).range(1..=9))]
    members: Option<u8>,
    /// Sets of endpoints, so that faults can hit one instance of a service (i0, i1, ...)
    #[arg(long, value_name = "COUNT", default_value_t = 1)]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=16))]
    pub(super) instances: u8,
    /// Stop recording when the tape reaches this size
    #[arg(long, value_name = "MIB", default_value_t = 256)]
    tape_limit: u32,
}

impl ClusterArgs {
    pub(super) fn members(&self) -> u8 {
        self.members.unwrap_or(DEFAULT_MEMBERS)
    }

    pub(super) fn settings(&self) -> Result<ClusterSettings> {
        let tape_bytes_max = u64::from(self.tape_limit) << 20;
        Ok(ClusterSettings { instances: self.instances, backup: None, tape_bytes_max })
    }
}
