//! The measurements of one run, as they are saved in JSON.

use super::meter::Cost;
use super::store::Shape;
use super::table::cell_name;
use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use std::fs;
use std::path::Path;

/// The positions of the servers in [`Results::servers`] and [`Measured::columns`].
pub(super) const ETCD: usize = 0;
pub(super) const DETCD: usize = 1;
pub(super) const BASELINE: usize = 2;

#[derive(Serialize, Deserialize)]
pub(super) struct Results {
    /// The name and version of each server.
    pub(super) servers: Vec<String>,
    pub(super) cores: usize,
    /// Whether each cell began with a cold restart.
    pub(super) is_cold: bool,
    /// The average number of cores that other processes used, which indicates interference.
    pub(super) other_cores: f64,
    pub(super) cells: Vec<Measured>,
}

/// One cell on all servers.
#[derive(Serialize, Deserialize)]
pub(super) struct Measured {
    pub(super) label: String,
    pub(super) shape: Shape,
    pub(super) columns: Vec<Column>,
}

/// One cell on one server.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Column {
    pub(super) cost: Cost,
    /// In the cold mode, the time from the restart to the first response.
    pub(super) startup_us: f64,
    /// The anonymous memory of all members after the cell.
    pub(super) anonymous_mib: f64,
    /// The disk usage of all members after the cell.
    pub(super) disk_mib: f64,
}

impl Results {
    pub(super) fn load(file: &Path) -> Result<Results> {
        let json = fs::read(file).with_context(|| format!("cannot read {}", file.display()))?;
        serde_json::from_slice(&json).with_context(|| format!("cannot parse {}", file.display()))
    }

    pub(super) fn save(&self, file: &Path) -> Result<()> {
        let json = serde_json::to_vec_pretty(self)?;
        fs::write(file, json).with_context(|| format!("cannot write {}", file.display()))
    }
}

impl Column {
    pub(super) fn restart_to_end_us(&self) -> f64 {
        self.startup_us + self.cost.total_us
    }
}

impl Measured {
    pub(super) fn name(&self) -> String {
        cell_name(&self.label, self.shape)
    }

    /// A server's CPU time over etcd's.
    pub(super) fn ratio(&self, server: usize) -> f64 {
        self.columns[server].cost.cpu_us / self.columns[ETCD].cost.cpu_us
    }

    /// detcd's time from a cold restart to the end of the cell, over etcd's.
    pub(super) fn cold_ratio(&self) -> f64 {
        self.columns[DETCD].restart_to_end_us() / self.columns[ETCD].restart_to_end_us()
    }

    /// Whether detcd's peak RSS is higher than this server's.
    pub(super) fn uses_more_memory_than(&self, server: usize) -> bool {
        self.columns[DETCD].cost.peak_rss_mib > self.columns[server].cost.peak_rss_mib
    }
}
