//! Measures two servers in turn, and sets the medians of their figures side by side.

use crate::DETCD;
use crate::report::{figure, median};
use anyhow::Result;
use clap::Args;
use comfy_table::Table;
use std::path::{Path, PathBuf};

pub(super) const MEMBERS: usize = 3;

#[derive(Args)]
pub(super) struct RoundOptions {
    /// The baseline: etcd, or another detcd.
    #[arg(long)]
    etcd: PathBuf,
    /// How often each server is measured, each time on a new cluster.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
}

impl RoundOptions {
    /// Calls `measure` with each binary in each round.
    pub(super) async fn run<T>(
        &self,
        measure: impl AsyncFn(&Path) -> Result<T>,
    ) -> Result<Rounds<T>> {
        let mut etcd = Vec::new();
        let mut detcd = Vec::new();
        for round in 1..=self.rounds {
            for (binary, results) in
                [(self.etcd.as_path(), &mut etcd), (Path::new(DETCD), &mut detcd)]
            {
                println!("round {round} of {}: {}", self.rounds, binary.display());
                results.push(measure(binary).await?);
            }
        }
        Ok(Rounds { etcd, detcd })
    }

    /// Prints a table of [`Rounds::cell`]s, and how to read it.
    pub(super) fn print_table(&self, table: &Table) {
        println!("\nMembers: {MEMBERS}. Rounds: {}.", self.rounds);
        println!("A cell shows the medians of etcd / detcd (detcd over etcd).\n\n{table}");
    }
}

/// What each round has measured.
pub(super) struct Rounds<T> {
    etcd: Vec<T>,
    detcd: Vec<T>,
}

impl<T> Rounds<T> {
    /// The medians of one figure and their ratio, such as `200 / 100 (0.50)`.
    pub(super) fn cell(&self, figure_of: impl Fn(&T) -> f64) -> String {
        let etcd = median(self.etcd.iter().map(&figure_of).collect());
        let detcd = median(self.detcd.iter().map(&figure_of).collect());
        if etcd.is_nan() && detcd.is_nan() {
            return "-".to_string();
        }

        let both = format!("{} / {}", figure(etcd), figure(detcd));
        if etcd > 0.0 { format!("{both} ({:.2})", detcd / etcd) } else { both }
    }
}
