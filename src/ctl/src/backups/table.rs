//! Tables and sizes for people.
//!
//! The lines of a table are `+`, `-` and `|`, as in etcdctl up to 3.6. Those of 3.7 are other
//! characters, which scripts that look for `|` do not find.

/// A table with its head in capitals and its cells to the right.
pub(crate) fn table(head: &[&str], rows: &[Vec<String>]) -> String {
    let chars = |cell: &String| cell.chars().count();
    let widths: Vec<usize> = (0..head.len())
        .map(|column| {
            let cells = rows.iter().map(|row| chars(&row[column]));
            cells.chain([head[column].len()]).max().unwrap_or(0)
        })
        .collect();
    let dashes: Vec<_> = widths.iter().map(|width| "-".repeat(width + 2)).collect();
    let rule = format!("+{}+\n", dashes.join("+"));
    let mut text = rule.clone();
    let cells = head.iter().zip(&widths).map(|(cell, width)| {
        let cell = cell.to_uppercase();
        // The longer part of the space is on the right.
        format!(" {cell:^width$} ")
    });
    text.push_str(&format!("|{}|\n{rule}", cells.collect::<Vec<_>>().join("|")));
    for row in rows {
        let cells = row.iter().zip(&widths).map(|(cell, width)| format!(" {cell:>width$} "));
        text.push_str(&format!("|{}|\n", cells.collect::<Vec<_>>().join("|")));
    }
    if !rows.is_empty() {
        text.push_str(&rule);
    }
    text
}

/// A size in powers of a thousand, as etcdctl prints it: `82 MB`, `2.1 GB`.
pub(crate) fn size(bytes: u64) -> String {
    const UNITS: [&str; 7] = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];
    if bytes < 10 {
        return format!("{bytes} B");
    }
    let unit = ((bytes as f64).ln() / 1000_f64.ln()).floor();
    let value = (bytes as f64 / 1000_f64.powf(unit) * 10.0 + 0.5).floor() / 10.0;
    let unit = UNITS[unit as usize];
    if value < 10.0 { format!("{value:.1} {unit}") } else { format!("{value:.0} {unit}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_and_tables_are_those_of_etcdctl() {
        let sizes = [(0, "0 B"), (9, "9 B"), (20_480, "20 kB"), (2_147_483_648, "2.1 GB")];
        for (bytes, text) in sizes.into_iter().chain([(999, "999 B"), (82_854_982, "83 MB")]) {
            assert_eq!(size(bytes), text);
        }
        let expected = "+----+-----+\n| ID | IT  |\n+----+-----+\n|  1 | two |\n+----+-----+\n";
        assert_eq!(table(&["id", "it"], &[vec!["1".into(), "two".into()]]), expected);
    }
}
