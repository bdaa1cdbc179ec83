//! Number formatting and statistics for tables.

use comfy_table::{Table, presets};
use std::time::Duration;

/// An empty table in Markdown. The titles of the columns are separated by ` | `.
pub(crate) fn markdown_table(titles: &str) -> Table {
    let mut table = Table::new();
    table.load_style(presets::ASCII_MARKDOWN).set_header(titles.split(" | "));
    table
}

/// Rounds to two significant figures, since repeated runs do not agree on a third: `1200`, `0.12`.
pub(crate) fn figure(value: f64) -> String {
    if !value.is_normal() {
        return value.to_string();
    }

    let rounded: f64 = format!("{value:.1e}").parse().expect("a formatted float should parse");
    let decimals = (1.0 - rounded.abs().log10().floor()).max(0.0) as usize;
    format!("{rounded:.decimals$}")
}

/// The median of the finite values, or NaN if there are none.
pub(crate) fn median(mut values: Vec<f64>) -> f64 {
    values.retain(|value| value.is_finite());
    if values.is_empty() {
        return f64::NAN;
    }

    values.sort_by(f64::total_cmp);
    let half = values.len() / 2;
    if values.len().is_multiple_of(2) {
        f64::midpoint(values[half - 1], values[half])
    } else {
        values[half]
    }
}

/// The duration in fractional milliseconds.
pub(crate) fn millis(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1000.0
}

#[cfg(test)]
mod tests {
    use super::figure;

    #[test]
    fn figures_have_two_significant_digits() {
        let figures = [25_764.0, 99.6, 9.96, 2.0, 0.466, 0.005_58, 0.0].map(figure);
        assert_eq!(figures, ["26000", "100", "10", "2.0", "0.47", "0.0056", "0"]);
    }
}
