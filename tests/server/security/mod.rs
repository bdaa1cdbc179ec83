//! Attacks real members to test the guarantees in `SECURITY.md` and `docs/reference/users.md`.
//!
//! `DETCD_PROGRAM` tests another server for comparison.

mod audit;
mod client;
mod client_names;
mod faulty_peer;
mod members;
mod passwords;
mod process_log;
mod routes;
mod tokens;
mod unauthorized;

use std::path::Path;

/// The text of all Rust files below a path.
fn sources(path: &Path) -> String {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| sources(&entry.path())).collect(),
        Err(_) if path.extension().is_some_and(|kind| kind == "rs") => {
            std::fs::read_to_string(path).unwrap()
        }
        Err(_) => String::new(),
    }
}

/// The rows of the table after `heading`, without its header.
fn rows<'a>(page: &'a str, heading: &str) -> Vec<&'a str> {
    let section = page.lines().skip_while(|line| *line != heading);
    section.filter(|line| line.starts_with("| ")).skip(1).collect()
}

/// Each row of these tables names, in its last column, the tests that back it. This fails if one of
/// them is renamed or deleted.
#[test]
fn documented_guarantees_reference_existing_tests() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let code = sources(&root.join("src")) + &sources(&root.join("tests"));

    for (path, heading) in [
        ("SECURITY.md", "## What detcd protects against"),
        ("docs/reference/users.md", "## How this is tested"),
    ] {
        let page = std::fs::read_to_string(root.join(path)).unwrap();
        let guarantees = rows(&page, heading);
        assert!(!guarantees.is_empty(), "{path} has no table after {heading:?}");

        for guarantee in guarantees {
            let tests = guarantee.rsplit('|').nth(1).unwrap();
            for test in tests.split("<br>").map(|test| test.trim().trim_matches('`')) {
                assert!(code.contains(&format!("fn {test}(")), "no test {test:?} for {guarantee}");
            }
        }
    }
}
