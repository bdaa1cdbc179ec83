//! The command line of `load publish`.

use clap::{Args, ValueEnum};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::time::Duration;

#[derive(Clone, Debug, Args)]
pub(crate) struct PublishOptions {
    /// Path to the etcd binary to compare with.
    #[arg(long, required_unless_present_any = ["parts", "render"])]
    pub(super) etcd: Option<PathBuf>,
    /// Number of measurement rounds.
    #[arg(long, default_value_t = 3)]
    pub(super) rounds: usize,
    /// Measure only these parts, without updating the pages.
    #[arg(long, value_delimiter = ',')]
    pub(super) parts: Vec<Part>,
    /// Multiply the duration of each measurement by this number.
    #[arg(long, default_value_t = 1.0)]
    pub(super) time_scale: f64,
    /// Save the figures of all rounds here, as JSON. The default is in the temporary directory.
    #[arg(long, value_name = "FILE")]
    pub(super) results: Option<PathBuf>,
    /// Regenerate the pages from saved results, without running the benchmark.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["etcd", "results", "parts"])]
    pub(super) render: Option<PathBuf>,
}

/// A part of the benchmark. Each starts its own cluster, and `Memory` one per workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
pub(super) enum Part {
    Plain,
    Tls,
    SlowFsync,
    SlowDisk,
    Aged,
    Memory,
    Curve,
    Kubernetes,
    Backup,
    Failover,
}

/// A closed-loop workload. Reads run first, while both servers have the same data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Workload {
    Linearizable,
    Serializable,
    Mixed,
    SinglePut,
    Put,
    Txn,
    LeaseGrant,
}

impl PublishOptions {
    /// The duration after `--time-scale`.
    pub(super) fn scaled(&self, duration: Duration) -> Duration {
        duration.mul_f64(self.time_scale)
    }
}

impl Workload {
    /// The name of its row in the results.
    pub(super) fn title(self) -> &'static str {
        match self {
            Workload::Linearizable => "Linearizable reads, 1,000 clients",
            Workload::Serializable => "Serializable reads, 1,000 clients",
            Workload::Mixed => "90% reads, 10% puts, 1,000 clients",
            Workload::SinglePut => "Puts, 1 client",
            Workload::Put => "Puts, 1,000 clients",
            Workload::Txn => "Transactions, 1,000 clients",
            Workload::LeaseGrant => "Lease grants, 1,000 clients",
        }
    }
}
