//! Human-readable tables and sizes.
//!
//! Tables are drawn with `+`, `-` and `|`, as in etcdctl up to 3.6. etcdctl 3.7 uses other
//! characters, which breaks scripts that split the lines at `|`.

/// Formats a table with centered uppercase headers and right-aligned cells.
pub(crate) fn table(head: &[&str], rows: &[Vec<String>]) -> String {
    let mut widths: Vec<usize> = head.iter().map(|title| title.len()).collect();
    for row in rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = cell.chars().count().max(*width);
        }
    }
    let dashes: Vec<_> = widths.iter().map(|width| "-".repeat(width + 2)).collect();
    let rule = format!("+{}+\n", dashes.join("+"));

    let mut text = rule.clone();
    for (title, width) in head.iter().zip(&widths) {
        text += &format!("| {:^width$} ", title.to_uppercase());
    }
    text += "|\n";
    text += &rule;

    for row in rows {
        for (cell, width) in row.iter().zip(&widths) {
            text += &format!("| {cell:>width$} ");
        }
        text += "|\n";
    }
    if !rows.is_empty() {
        text += &rule;
    }
    text
}

/// Formats a size in SI units, as etcdctl does: `82 MB`, `2.1 GB`.
pub(crate) fn size(bytes: u64) -> String {
    const UNITS: [&str; 7] = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];
    if bytes < 10 {
        return format!("{bytes} B");
    }

    let exponent = ((bytes as f64).ln() / 1000_f64.ln()).floor();
    let unit = UNITS[exponent as usize];
    // Round to one decimal place.
    let value = (bytes as f64 / 1000_f64.powf(exponent) * 10.0 + 0.5).floor() / 10.0;
    if value < 10.0 { format!("{value:.1} {unit}") } else { format!("{value:.0} {unit}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_and_tables_match_etcdctl() {
        let sizes = [(0, "0 B"), (9, "9 B"), (20_480, "20 kB"), (2_147_483_648, "2.1 GB")];
        for (bytes, text) in sizes.into_iter().chain([(999, "999 B"), (82_854_982, "83 MB")]) {
            assert_eq!(size(bytes), text);
        }
        let expected = "+----+-----+\n| ID | IT  |\n+----+-----+\n|  1 | two |\n+----+-----+\n";
        assert_eq!(table(&["id", "it"], &[vec!["1".into(), "two".into()]]), expected);
    }
}
