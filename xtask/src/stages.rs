//! The stages that must pass on every change. A release must also pass [`crate::nightly`].
//!
//! All real-process tests reuse the plain `cargo test` build, because selecting different packages
//! or features would rebuild the dependencies.

use crate::runner::{Stage, stage};
use crate::selection::{self, external, ignored};
use crate::tools::{self, require, require_binaries};
use xshell::cmd;

/// The stages that run on every change.
pub(crate) const CI: &[Stage] = &[
    stage("format", 2, |sh| {
        cmd!(sh, "cargo fmt --all -- --check").run()?;
        Ok(cmd!(sh, "cargo fmt {INSTRUMENT} -- --check").run()?)
    }),
    stage("lints", 20, |sh| {
        let clippy = ["clippy", "--workspace", "--all-features"];
        cmd!(sh, "cargo {clippy...} --all-targets -- -D warnings").run()?;
        // `--all-targets` covers only the tests that plain `cargo test` runs.
        cmd!(sh, "cargo {clippy...} --test cluster --test external -- -D warnings").run()?;
        Ok(cmd!(sh, "cargo clippy --locked {INSTRUMENT} --target-dir=target -- -D warnings")
            .run()?)
    }),
    stage("docs", 15, |sh| {
        let doc = cmd!(sh, "cargo doc --workspace --no-deps");
        Ok(doc.env("RUSTDOCFLAGS", "-D warnings").run()?)
    }),
    // The README's command, as a user types it.
    stage("tests", 75, |sh| Ok(cmd!(sh, "cargo test").env_remove("RUST_TEST_THREADS").run()?)),
    stage("doctests", 10, |sh| {
        let packages = ["--package=detcd-raft", "--package=detcd-client", "--package=harness"];
        // The root package selects the features of `cargo test`, so that its build is reused.
        Ok(cmd!(sh, "cargo test --doc --package=detcd {packages...}").run()?)
    }),
    // The simulator's checks that rarely find a bug, and therefore are not part of `cargo test`.
    stage("simulation", 20, |sh| {
        cmd!(sh, "cargo sim known-outages").run()?;
        // About 3 % of diagnoses are wrong, so a smaller sample often misses 95 % by chance.
        Ok(cmd!(sh, "cargo sim diagnosis --first 0 --seeds 200").run()?)
    }),
    stage("application", 30, crate::application::run),
    stage("cluster", 40, |sh| Ok(cmd!(sh, "cargo test --test cluster").run()?)),
    stage("load", 10, |sh| Ok(cmd!(sh, "cargo test --package=load").run()?)),
    stage("selection", 15, selection::check),
    // This profile reuses the simulator's compiled build scripts and macros.
    stage("lints-simulated", 15, |sh| {
        Ok(cmd!(sh, "cargo clippy --profile simulated {SIMULATOR...} -- -D warnings").run()?)
    }),
    // The fuzz targets are in a separate workspace that nothing else compiles.
    stage("fuzz-targets", 15, |sh| {
        require_binaries(&["c++"]);
        let fuzz = "--manifest-path=fuzz/Cargo.toml";
        cmd!(sh, "cargo fmt {fuzz} -- --check").run()?;
        Ok(cmd!(sh, "cargo clippy --locked {fuzz} --target-dir=target -- -D warnings").run()?)
    }),
    stage("dependencies", 10, |sh| {
        tools::conda(sh, "cargo-deny", "cargo-deny");
        Ok(cmd!(sh, "cargo-deny --workspace check bans licenses sources").run()?)
    }),
    stage("workflows", 10, |sh| {
        tools::conda(sh, "actionlint", "actionlint");
        Ok(cmd!(sh, "actionlint").run()?)
    }),
    stage("manual", 10, crate::manual::run),
    stage("differential", 20, |sh| {
        tools::etcd(sh)?;
        Ok(external(sh, "differential::").run()?)
    }),
    stage("chains", 20, |sh| {
        tools::etcd(sh)?;
        cmd!(sh, "cargo test --test server chains_are_checked").run()?;

        require_binaries(&["go"]);
        // The nightly `properties` stage runs five times as many cases.
        let against_go = ignored(sh, "tls::differential::").arg("--nocapture");
        Ok(against_go.env("PROPTEST_CASES", "2000").run()?)
    }),
    stage("formats", 20, |sh| {
        tools::etcd(sh)?;
        Ok(external(sh, "formats").run()?)
    }),
    stage("migration", 20, |sh| {
        tools::etcd(sh)?;
        Ok(external(sh, "migration::").run()?)
    }),
    stage("deployments", 20, |sh| {
        tools::etcd(sh)?;
        Ok(external(sh, "deployments::detcd").run()?)
    }),
    stage("proxies", 20, |sh| {
        tools::etcd(sh)?;
        Ok(external(sh, "proxies::").run()?)
    }),
    stage("pages", 20, |sh| {
        require_binaries(&["python3", "curl", "openssl"]);
        require(cmd!(sh, "unshare --user --map-root-user --net --pid --fork --mount-proc true"));
        tools::etcd(sh)?;
        Ok(external(sh, "pages::").run()?)
    }),
    stage("cases", 20, |sh| {
        require_binaries(&["python3", "curl", "openssl"]);
        require(cmd!(sh, "unshare --user --map-root-user --net ip link set lo up"));
        tools::etcd(sh)?;
        Ok(external(sh, "cases::").run()?)
    }),
    stage("guide", 20, |sh| {
        require_binaries(&["python3", "curl"]);
        tools::etcd(sh)?;
        Ok(external(sh, "guide::").run()?)
    }),
];

/// Selects the tool for mutation testing, which is a separate workspace.
const INSTRUMENT: &str = "--manifest-path=sim/instrument/Cargo.toml";

/// Selects the simulated build of the scenarios and the command, and thus all of the simulator.
const SIMULATOR: [&str; 5] = [
    "--package=detcd-sim",
    "--package=scenarios",
    "--tests",
    "--target-dir=target/sim",
    "--config=build.rustflags=['--cfg','madsim']",
];
