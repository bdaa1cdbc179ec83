//! Generates the manual's table of guarantees from the table of checkers.

use super::TABLE;
use crate::guarantee::Guarantee;
use crate::scope::Scope;

const PAGE: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/internals/simulation-reference.md");
const HEADER: &str = "| Runs | Guarantees |\n|---|---|\n";

/// The table in Markdown, with one line for each scope.
fn markdown() -> String {
    let mut scopes: Vec<(Scope, Vec<Guarantee>)> = Vec::new();
    for row in TABLE {
        match scopes.iter_mut().find(|(scope, _)| *scope == row.scope) {
            Some((_, guarantees)) => guarantees.extend(row.guarantees),
            None => scopes.push((row.scope, row.guarantees.to_vec())),
        }
    }

    let mut text = HEADER.to_string();
    for (scope, mut guarantees) in scopes {
        guarantees.sort();
        guarantees.dedup();
        let runs = format!("{:?}", scope.runs);
        let phase = if scope.phase.is_some() { ", until the history ends" } else { "" };
        let client = if scope.client.is_some() { ", except a script's calls" } else { "" };
        let names = format!("{guarantees:?}");
        text += &format!("| {runs}{phase}{client} | {names} |\n").replace(['[', ']'], "");
    }
    text
}

#[test]
fn manual_shows_the_table_of_checkers() {
    let page = std::fs::read_to_string(PAGE).unwrap();
    let (before, rest) = page.split_once(HEADER).unwrap();
    let (_, after) = rest.split_once("\n\n").unwrap();
    let expected = format!("{before}{}\n{after}", markdown());

    if std::env::var_os("REWRITE").is_some() {
        std::fs::write(PAGE, expected).unwrap();
    } else {
        assert!(page == expected, "run `REWRITE=1 cargo test -p sim-check manual`");
    }
}
