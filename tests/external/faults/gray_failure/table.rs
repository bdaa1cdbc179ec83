//! Renders the measurements as a Markdown table.

use super::observer::Calls;
use super::{Measurement, Measurements, Row, Server};
use std::{fs, io};

const PAGE: &str = "docs/reference/single-member-failures.md";
const HEADER: &str = "| faulty member | failed puts, % | failed reads, % | lost leases, of 6 \
                      | longest watch stall, s | elections |\n|---|---|---|---|---|---|\n";

/// Each cell is `etcd / detcd`.
pub(super) fn render(rows: &[Row], measurements: &Measurements) -> String {
    let mut table = HEADER.to_string();
    for row in rows {
        let etcd = figures(measurements.get(&(*row, Server::Etcd)));
        let detcd = figures(measurements.get(&(*row, Server::Detcd)));

        table += &format!("| {row} |");
        for (etcd, detcd) in etcd.iter().zip(detcd) {
            table += &format!(" {etcd} / {detcd} |");
        }
        table.push('\n');
    }
    table
}

/// Replaces the table in the documentation.
pub(super) fn rewrite_page(table: &str) -> io::Result<()> {
    let page = fs::read_to_string(PAGE)?;
    let (before, rest) = page.split_once(HEADER).expect("the page has the table");
    let after: String = rest.split_inclusive('\n').skip_while(|row| row.starts_with('|')).collect();
    fs::write(PAGE, format!("{before}{table}{after}"))
}

fn figures(measurement: Option<&Measurement>) -> [String; 5] {
    let Some(measurement) = measurement else { return ["-"; 5].map(String::from) };
    let seen = &measurement.during_fault;
    [
        failed_percent(&seen.puts).to_string(),
        failed_percent(&seen.reads).to_string(),
        seen.lost_leases.to_string(),
        format!("{:.1}", seen.silence_ms as f64 / 1000.0),
        seen.elections.to_string(),
    ]
}

/// Rounds up, so that 0 means no failures.
fn failed_percent(calls: &Calls) -> u64 {
    (100 * calls.failed).div_ceil(calls.made)
}
