//! The table of members: its columns, which of them fit, and the order of its rows.

use super::members::{Cluster, Row, Sample};
use super::units::{bytes, count, percent, time};
use ratatui::style::{Color, Stylize};
use ratatui::text::{Line, Span};

const ROLE_WIDTH: usize = 9;
/// Longer names are shortened, unless all columns fit.
const NAME_WIDTH: usize = 14;

/// A column of numbers. It is as wide as its title, or `width`.
struct Column {
    title: &'static str,
    width: usize,
    /// In a narrow terminal, the columns with the highest rank are left out.
    rank: usize,
    value: fn(&Sample<'_>) -> Option<f64>,
    unit: fn(f64) -> String,
}

const fn column(
    (title, width, rank): (&'static str, usize, usize),
    unit: fn(f64) -> String,
    value: fn(&Sample<'_>) -> Option<f64>,
) -> Column {
    Column { title, width, rank, value, unit }
}

const COLUMNS: [Column; 13] = [
    column(("LAG", 5, 0), count, |one| Some(one.lag as f64)),
    column(("WRITE/s", 7, 1), count, |one| Some(one.rates?.writes)),
    column(("READ/s", 6, 2), count, |one| Some(one.rates?.reads)),
    column(("CALL/s", 6, 10), count, |one| Some(one.rates?.calls)),
    column(("WATCHES", 7, 9), count, |one| metric(one, "etcd_debugging_mvcc_watcher_total")),
    column(("REQ p99", 7, 3), time, |one| one.rates?.request),
    column(("SYNC p99", 8, 4), time, |one| one.rates?.sync),
    column(("PEER p99", 8, 11), time, |one| one.rates?.trip),
    column(("SIZE", 6, 8), bytes, |one| Some(one.status.db_size as f64)),
    column(("QUOTA", 5, 5), percent, quota_share),
    column(("CPU", 4, 6), percent, |one| Some(one.rates?.cores)),
    column(("MEMORY", 6, 7), bytes, |one| metric(one, "process_resident_memory_bytes")),
    column(("TERM", 5, 12), count, |one| Some(one.status.raft_term as f64)),
];

fn metric(sample: &Sample<'_>, name: &str) -> Option<f64> {
    sample.seen.metrics.as_ref()?.value(name)
}

fn quota_share(sample: &Sample<'_>) -> Option<f64> {
    let status = Some(sample.status).filter(|status| status.db_size_quota > 0)?;
    Some(status.db_size as f64 / status.db_size_quota as f64)
}

/// The table, with the column that it is sorted by.
#[derive(Default)]
pub(super) struct Table {
    /// An index of `COLUMNS`; `None` for the names.
    sorted_by: Option<usize>,
    /// The columns that fitted last time.
    shown: Vec<usize>,
}

impl Table {
    pub(super) fn sort_by_next_column(&mut self) {
        self.sorted_by = self.shown.iter().copied().find(|at| Some(*at) > self.sorted_by);
    }

    /// The head, and a line for each row.
    pub(super) fn lines(&mut self, cluster: &Cluster<'_>, width: usize) -> Vec<Line<'static>> {
        let longest = cluster.rows.iter().map(|row| row.name.chars().count()).max();
        let longest = longest.unwrap_or(0).max("MEMBER".len());
        let (gap, used) = self.fit(width.saturating_sub(longest.min(NAME_WIDTH) + 1 + ROLE_WIDTH));
        let name_width = longest.min(width.saturating_sub(used + 1 + ROLE_WIDTH));
        let title = |text: String, at| match self.sorted_by == at {
            true => text.bold().underlined(),
            false => text.into(),
        };
        let mut head = vec![title(format!("{:name_width$}", "MEMBER"), None)];
        head.push(format!(" {:ROLE_WIDTH$}", "ROLE").into());
        for at in &self.shown {
            let Column { title: text, width, .. } = COLUMNS[*at];
            head.extend([" ".repeat(gap).into(), title(format!("{text:>width$}"), Some(*at))]);
        }
        head.push(" ".repeat(width.saturating_sub(name_width + 1 + ROLE_WIDTH + used)).into());
        let rows = self.sorted(cluster).into_iter().map(|row| {
            let name = format!("{:name_width$} ", shortened(row.name, name_width));
            match &row.sample {
                Ok(sample) => {
                    let cells = self.cells(sample, gap);
                    Line::from(vec![name.into(), role(row.id, sample, cluster), cells.into()])
                }
                // Addresses may differ in a single digit.
                Err(reason) if row.id == 0 => {
                    Line::from(format!("{:name_width$} {reason}", row.name)).red()
                }
                Err(reason) => Line::from(name + reason).red(),
            }
        });
        [Line::from(head).reversed()].into_iter().chain(rows).collect()
    }

    /// Chooses the columns. Returns the gap before each, and the width that they take.
    fn fit(&mut self, width: usize) -> (usize, usize) {
        let taken = |shown: &[usize], gap| shown.iter().map(|at| COLUMNS[*at].width + gap).sum();
        self.shown = (0..COLUMNS.len()).collect();
        for rank in (0..COLUMNS.len()).rev() {
            if taken(&self.shown, 2) > width {
                self.shown.retain(|at| COLUMNS[*at].rank != rank);
            }
        }
        let gap = (2..=4).rev().find(|gap| taken(&self.shown, *gap) <= width).unwrap_or(2);
        (gap, taken(&self.shown, gap))
    }

    fn cells(&self, sample: &Sample<'_>, gap: usize) -> String {
        let cell = |at: &usize| {
            let Column { width, value, unit, .. } = COLUMNS[*at];
            format!("{:>1$}", value(sample).map_or("-".into(), unit), width + gap)
        };
        self.shown.iter().map(cell).collect()
    }

    /// By name, with `m2` before `m10`; or by a column, with the highest value first.
    fn sorted<'a>(&self, cluster: &'a Cluster<'a>) -> Vec<&'a Row<'a>> {
        let mut rows: Vec<&Row<'_>> = cluster.rows.iter().collect();
        rows.sort_by_key(|row| {
            let stem = row.name.trim_end_matches(|letter: char| letter.is_ascii_digit());
            (row.id == 0, stem, row.name.len(), row.name, row.id)
        });
        if let Some(at) = self.sorted_by {
            let value = |row: &Row<'_>| (COLUMNS[at].value)(row.sample.as_ref().ok()?);
            rows.sort_by(|a, b| value(b).unwrap_or(-1.0).total_cmp(&value(a).unwrap_or(-1.0)));
        }
        rows
    }
}

fn role(id: u64, sample: &Sample<'_>, cluster: &Cluster<'_>) -> Span<'static> {
    let (text, colour) = match sample.status {
        status if status.leader == 0 => ("no leader", Color::Red),
        _ if cluster.leader_id == Some(id) => ("leader", Color::Green),
        status if status.is_learner => ("learner", Color::Yellow),
        _ => ("follower", Color::Reset),
    };
    format!("{text:ROLE_WIDTH$}").fg(colour)
}

/// Names of machines differ at their beginning or at their end, so the middle goes.
fn shortened(name: &str, width: usize) -> String {
    let letters: Vec<char> = name.chars().collect();
    if letters.len() <= width {
        return name.to_string();
    }
    let end = width.saturating_sub(1) / 2;
    let (first, last) =
        (&letters[..width.saturating_sub(end + 1)], &letters[letters.len() - end..]);
    first.iter().chain(&['~']).chain(last).collect()
}
