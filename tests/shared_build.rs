//! The server, the tools and the tests share their compiled dependencies. Cargo compiles a crate
//! once for each set of features, so all must ask for the same ones, whichever way they are built.

use std::collections::BTreeSet;
use std::process::Command;

/// Each crate that a build of these packages compiles, with its features. `edges` names the kinds
/// of dependencies.
fn compiled(packages: &[&str], edges: &str) -> BTreeSet<String> {
    let output = Command::new(env!("CARGO"))
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .args(["tree", "--locked", "--edges", edges, "--prefix=none", "--format={p} {f}"])
        .args(packages.iter().map(|package| format!("--package={package}")))
        .output()
        .expect("cargo is there, for it runs this test");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    // A crate that is listed again ends with a mark.
    let listing = String::from_utf8_lossy(&output.stdout);
    listing.lines().map(|line| line.trim_end_matches("(*)").trim().to_string()).collect()
}

#[test]
fn the_server_and_the_tools_compile_their_dependencies_alike() {
    // Without `--package`, as in `cargo run`, cargo unites the features of all.
    let whole_workspace = compiled(&[], "normal,build");

    for package in ["detcd", "detcdctl"] {
        let alone = compiled(&[package], "normal,build");
        assert!(alone.len() > 100, "{alone:?}");

        let differing: Vec<&String> = alone.difference(&whole_workspace).collect();
        assert!(
            differing.is_empty(),
            "{package} lacks features of {differing:#?}: turn them on in its Cargo.toml"
        );
    }
}

#[test]
fn cargo_test_reuses_what_cargo_run_has_built() {
    let server = compiled(&["detcd"], "normal,build");
    let tests = compiled(&[], "normal,build,dev");

    let rebuilt: Vec<&String> = server.difference(&tests).collect();
    assert!(rebuilt.is_empty(), "tests turn on features of {rebuilt:#?}: do so in Cargo.toml too");
}
