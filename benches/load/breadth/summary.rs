//! Formats the results in Markdown, for the terminal and for the manual.

use super::results::{BASELINE, Column, DETCD, ETCD, Measured, Results};
use crate::report::{figure, markdown_table, median};
use std::collections::BTreeMap;

/// A store below this size is mostly served from detcd's memory.
const CACHE_BYTES: u64 = 20 << 20;
/// How many times the CPU time may grow with ten times the data.
const GROWTH_MAX: f64 = 15.0;

/// Every cell, with the worst ratio first, followed by the counts and the outliers.
pub(super) fn full(results: &Results) -> String {
    let mut table = markdown_table(
        "Cell | Ratio | CPU us/op | Peak RSS MiB | Elapsed us/op | Anonymous MiB | Disk MiB",
    );
    for cell in worst_first(results) {
        table.add_row([
            cell.name(),
            ratios(cell),
            figures(cell, |column| column.cost.cpu_us),
            figures(cell, |column| column.cost.peak_rss_mib),
            figures(cell, |column| column.cost.elapsed_us),
            figures(cell, |column| column.anonymous_mib),
            figures(cell, |column| column.disk_mib),
        ]);
    }

    let mut text = format!("Figures are for {}.\n\n{table}\n\n", results.servers.join(" / "));
    text += COUNT_HEADER;
    for (server, name) in results.servers.iter().enumerate().skip(DETCD) {
        text += &count_row(name, results.cells.iter().map(|cell| cell.ratio(server)).collect());
    }
    text += &format!("\n{}", growth(results));

    if results.servers.len() > BASELINE {
        text += "\nCells whose peak RSS is above both etcd's and the baseline's:\n\n";
        let cells = results.cells.iter().filter(|cell| {
            cell.uses_more_memory_than(ETCD) && cell.uses_more_memory_than(BASELINE)
        });
        text += &list(cells.map(|cell| {
            format!("`{}`: {} MiB", cell.name(), figures(cell, |column| column.cost.peak_rss_mib))
        }));
    }
    text + &format!("\nOther processes used {:.2} cores on average.\n", results.other_cores)
}

/// Every cell of a cold run, with the worst ratio first.
pub(super) fn cold(results: &Results) -> String {
    let mut cells = Vec::from_iter(&results.cells);
    cells.sort_by(|a, b| b.cold_ratio().total_cmp(&a.cold_ratio()));

    let mut table = markdown_table("Cell | Ratio | Restart to end ms | Startup ms | Elapsed ms/op");
    for cell in &cells {
        table.add_row([
            cell.name(),
            figure(cell.cold_ratio()),
            figures(cell, |column| column.restart_to_end_us() / 1e3),
            figures(cell, |column| column.startup_us / 1e3),
            figures(cell, |column| column.cost.elapsed_us / 1e3),
        ]);
    }

    let counts = count_row("All", cells.iter().map(|cell| cell.cold_ratio()).collect());
    format!(
        "Figures are for {}.\n\n{table}\n\n{COUNT_HEADER}{counts}\n\
         Other processes used {:.2} cores on average.\n",
        results.servers.join(" / "),
        results.other_cores
    )
}

/// The section of the manual: counts by interface, and every cell in which etcd is better.
pub(super) fn page(results: &Results) -> String {
    let mut text = format!(
        "One run of {} and {} on a machine with {} cores, of which other processes used {:.1}.\n\
         The table counts cells by the ratio of detcd's CPU time to etcd's.\n\n{COUNT_HEADER}",
        results.servers[ETCD], results.servers[DETCD], results.cores, results.other_cores,
    );

    let mut interfaces: BTreeMap<&str, Vec<f64>> = BTreeMap::new();
    for cell in &results.cells {
        let interface = cell.label.split(['/', '-']).next().unwrap_or_default();
        interfaces.entry(interface).or_default().push(cell.ratio(DETCD));
    }
    text += &count_row("All", interfaces.values().flatten().copied().collect());
    for (interface, ratios) in interfaces {
        text += &count_row(&format!("`{interface}`"), ratios);
    }

    text += "\nIn these cells, detcd uses more CPU time or memory than etcd (etcd / detcd):\n\n\
        | Cell | CPU ratio | CPU us/op | Peak RSS MiB |\n|---|--:|--:|--:|\n";
    for cell in worst_first(results) {
        let is_slower = cell.ratio(DETCD) > 1.0;
        let is_larger = cell.uses_more_memory_than(ETCD);
        if is_slower || is_larger {
            let [etcd, detcd] = [ETCD, DETCD].map(|server| cell.columns[server].cost);
            text += &format!(
                "| `{}` | {} | {} / {} | {} / {} |\n",
                cell.name(),
                bold_if(is_slower, cell.ratio(DETCD)),
                figure(etcd.cpu_us),
                figure(detcd.cpu_us),
                figure(etcd.peak_rss_mib),
                bold_if(is_larger, detcd.peak_rss_mib),
            );
        }
    }
    format!("{text}\n{}", growth(results))
}

/// The CPU ratios of detcd and, if it was measured, of the baseline.
pub(super) fn ratios(cell: &Measured) -> String {
    let ratios = (DETCD..cell.columns.len()).map(|server| figure(cell.ratio(server)));
    ratios.collect::<Vec<_>>().join(" / ")
}

const COUNT_HEADER: &str = "| | Cells | At most 0.5 | Above 0.5, at most 1 | Above 1 | Median |\n\
    |---|--:|--:|--:|--:|--:|\n";

fn count_row(title: &str, ratios: Vec<f64>) -> String {
    let all = ratios.len();
    let [half, whole] = [0.5, 1.0].map(|limit| ratios.iter().filter(|r| **r <= limit).count());
    let median = figure(median(ratios));
    format!("| {title} | {all} | {half} | {} | {} | {median} |\n", whole - half, all - whole)
}

/// Lists the operations that scale badly. A store that fits in the caches is left out, because the
/// step to reading from disk says nothing about an algorithm.
fn growth(results: &Results) -> String {
    let mut lines = Vec::new();
    for small in results.cells.iter().filter(|cell| cell.shape.data_bytes() > CACHE_BYTES) {
        let large = results.cells.iter().find(|cell| {
            cell.label == small.label
                && cell.shape.kind == small.shape.kind
                && cell.shape.keys > small.shape.keys
        });
        let Some(large) = large else { continue };

        let [etcd, detcd] = [ETCD, DETCD]
            .map(|server| large.columns[server].cost.cpu_us / small.columns[server].cost.cpu_us);
        if detcd > GROWTH_MAX {
            lines.push(format!(
                "`{}`: {} times (etcd: {})",
                large.name(),
                figure(detcd),
                figure(etcd)
            ));
        }
    }

    format!(
        "Operations whose CPU time grows more than {GROWTH_MAX} times with ten times the data, \
         where both sizes exceed the caches:\n\n{}",
        list(lines.into_iter())
    )
}

fn worst_first(results: &Results) -> Vec<&Measured> {
    let mut cells: Vec<&Measured> = results.cells.iter().collect();
    cells.sort_by(|a, b| b.ratio(DETCD).total_cmp(&a.ratio(DETCD)));
    cells
}

/// One figure for each server.
fn figures(cell: &Measured, get: fn(&Column) -> f64) -> String {
    cell.columns.iter().map(|column| figure(get(column))).collect::<Vec<_>>().join(" / ")
}

fn bold_if(is_bold: bool, value: f64) -> String {
    if is_bold { format!("**{}**", figure(value)) } else { figure(value) }
}

fn list(items: impl Iterator<Item = String>) -> String {
    let list: String = items.map(|item| format!("- {item}\n")).collect();
    if list.is_empty() { "- None.\n".to_string() } else { list }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::breadth::meter::Cost;
    use crate::breadth::store::Kind;

    /// The figures are the CPU time and peak RSS of etcd, detcd and the baseline.
    fn cell(label: &str, kind: Kind, size: usize, figures: [(f64, f64); 3]) -> Measured {
        let columns = figures.map(|(cpu_us, peak_rss_mib)| Column {
            cost: Cost { cpu_us, peak_rss_mib, ..Cost::default() },
            ..Column::default()
        });
        Measured { label: label.into(), shape: kind.shapes(1.0)[size], columns: columns.into() }
    }

    fn results() -> Results {
        let cells = vec![
            cell("grpc/scan", Kind::Fresh, 0, [(10.0, 50.0), (5.0, 40.0), (20.0, 30.0)]),
            cell("grpc/scan", Kind::Fresh, 1, [(100.0, 50.0), (100.0, 60.0), (200.0, 70.0)]),
            cell("grpc/scan", Kind::Aged, 0, [(10.0, 50.0), (5.0, 60.0), (20.0, 55.0)]),
            cell("grpc/scan", Kind::Aged, 1, [(100.0, 50.0), (120.0, 40.0), (50.0, 40.0)]),
        ];
        let servers = ["etcd", "new", "old"].map(String::from).into();
        Results { servers, cores: 2, is_cold: false, other_cores: 0.0, cells }
    }

    #[test]
    fn each_build_is_counted_against_etcd() {
        let text = full(&results());
        assert!(text.contains("| new | 4 | 2 | 1 | 1 |"), "{text}");
        assert!(text.contains("| old | 4 | 1 | 0 | 3 |"), "{text}");
        assert!(
            text.contains("baseline's:\n\n- `grpc/scan/aged-10k`: 50 / 60 / 55 MiB\n\n"),
            "{text}"
        );
    }

    #[test]
    fn growth_from_a_store_that_fits_in_the_caches_is_not_reported() {
        let text = growth(&results());
        assert!(text.ends_with(":\n\n- `grpc/scan/aged-100k`: 24 times (etcd: 10)\n"), "{text}");
    }

    #[test]
    fn the_page_lists_every_loss_with_the_worst_first() {
        let text = page(&results());
        let losses: Vec<&str> = text.lines().filter(|line| line.starts_with("| `grpc/")).collect();
        let expected = [
            "| `grpc/scan/aged-100k` | **1.2** | 100 / 120 | 50 / 40 |",
            "| `grpc/scan/fresh-100k` | 1.0 | 100 / 100 | 50 / **60** |",
            "| `grpc/scan/aged-10k` | 0.50 | 10 / 5.0 | 50 / **60** |",
        ];
        assert_eq!(losses, expected);
    }
}
