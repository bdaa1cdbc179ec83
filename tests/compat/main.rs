//! Tests that need foreign tools, root or minutes. Plain `cargo test` ignores them, and
//! `cargo compat [FILTER]` runs them. `cargo xtask` fetches the tools.
//!
//! | variable | names |
//! |---|---|
//! | `DETCD_ETCD`, `DETCD_ETCDCTL` | a real etcd and its client |
//! | `DETCD_PYTHON` | a Python with the packages of `python/requirements.txt` |
//! | `DETCD_CLIENT` | the binary of `go/` or `rust/` |
//! | `DETCD_H2SPEC`, `DETCD_NGINX` | h2spec, as `h2spec/go.mod` names it, and nginx |
//! | `DETCD_JARS`, `DETCD_NODE_MODULES` | directories with the libraries of `java/` and `node/` |
//! | `DETCD_PROMETHEUS` | Prometheus, with `promtool` beside it |
//! | `DETCD_OLD` | a build of the last release |
//! | `DETCD_CHROMIUM` | Chromium, for the pictures of the manual |
//! | `DETCD_PROGRAM` | a server in the place of this build: an optimised one, or etcd |
//! | `DETCD_SEED`, `DETCD_REQUESTS` | the random requests |
//! | `DETCD_VERBOSE=true` | print each fuzzed request, and the outputs of clients |
//!
//! `differential`, `fleets`, `fuzzed`, `partitions` and `sick_member` have variables of their own.

mod cases;
mod clients;
mod deployments;
mod differential;
mod disk_faults;
mod every_setting;
mod fleets;
mod formats;
mod fuzzed;
mod generate;
mod guide;
mod held;
mod http2;
mod migration;
mod monitoring;
mod nginx;
mod pages;
mod partitions;
mod pictures;
mod raw;
mod runbooks;
mod script;
mod settings;
mod sick_member;
mod side;
mod three_members;
mod upgrade;
mod users;
mod watches;
mod wire;

use libtest_mimic::{Arguments, Trial};
use std::process::ExitCode;

type Outcome<T = ()> = Result<T, String>;

fn main() -> ExitCode {
    if let Ok(name) = std::env::var(partitions::INSIDE) {
        return partitions::run_inside(&name);
    }
    if let Ok(case) = std::env::var(sick_member::INSIDE) {
        return sick_member::run_inside(&case);
    }
    let mut trials = vec![
        trial("clients::binary", clients::binary),
        trial("clients::etcdctl", clients::etcdctl),
        trial("clients::python", clients::python),
        trial("differential::requests", || runtime().block_on(differential::run())),
        trial("differential::users", || runtime().block_on(differential::users())),
        trial("disk_faults", disk_faults::run),
        trial("every_setting", every_setting::run),
        Trial::test("fleets::honest", fleets::honest).with_ignored_flag(true),
        Trial::test("fleets::limits", fleets::limits).with_ignored_flag(true),
        trial("formats", formats::run),
        trial("fuzzed::errors", fuzzed::errors),
        trial("fuzzed::storm", fuzzed::storm),
        trial("guide::detcdctl", guide::with_detcdctl),
        trial("guide::etcdctl", || guide::run(&settings::tool("DETCD_ETCDCTL")?)),
        trial("http2::h2spec", http2::h2spec),
        trial("http2::java", http2::java),
        trial("http2::nginx", http2::nginx),
        trial("http2::node", http2::node),
        trial("migration::both_ways", || runtime().block_on(migration::run())),
        trial("monitoring", || monitoring::run(&settings::tool("DETCD_PROMETHEUS")?)),
        Trial::test("nginx::gateway_streams", nginx::gateway_streams).with_ignored_flag(true),
        trial("pictures::real", pictures::real),
        trial("pictures::live", pictures::live),
        trial("pictures::simulated", pictures::simulated),
        Trial::test("sick_member", sick_member::run).with_ignored_flag(true),
        trial("upgrade::rolling", || upgrade::run(&settings::tool("DETCD_OLD")?)),
    ];
    trials.extend(cases::FILES.map(|file| trial(&format!("cases::{file}"), || cases::check(file))));
    trials.extend(pages::PAGES.map(|page| trial(&format!("pages::{page}"), || pages::check(page))));
    for name in runbooks::SCENARIOS {
        trials.push(trial(&format!("pages::runbooks::{name}"), || runbooks::check(name)));
    }
    for (name, steps) in deployments::ALL {
        let named = |server| format!("deployments::{server}::{name}");
        trials.push(trial(&named("detcd"), move || deployments::on_detcd(steps)));
        trials.push(trial(&named("etcd"), move || deployments::on_etcd(steps)));
    }
    for name in partitions::names() {
        trials.push(trial(&format!("partitions::{name}"), || partitions::run(name)));
    }
    let mut arguments = Arguments::from_args();
    // The tests have time limits, and their output is not captured.
    arguments.test_threads.get_or_insert(1);
    libtest_mimic::run(&arguments, trials).exit_code()
}

fn trial(name: &str, test: impl FnOnce() -> Outcome + Send + 'static) -> Trial {
    let run = || {
        // Cargo may have to build the tools. That must not happen beside running members.
        harness::binary("detcdctl");
        harness::binary("detcdutl");
        Ok(test()?)
    };
    Trial::test(name, run).with_ignored_flag(true)
}

/// A runtime that only uses the calling thread.
fn runtime() -> tokio::runtime::Runtime {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_all().build().expect("a runtime")
}

fn text(error: impl std::fmt::Display) -> String {
    error.to_string()
}

/// Fails unless the count of faults, which were printed before, is zero.
fn no_faults(count: u64) -> Outcome {
    if count == 0 { Ok(()) } else { Err(format!("{count} faults; see the output above")) }
}
