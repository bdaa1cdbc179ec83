//! Tests that are slow or need third-party tools or root. Plain `cargo test` omits them; run them
//! with `cargo test --test external FILTER`. `cargo xtask` fetches the tools.
//!
//! | folder | tests |
//! |---|---|
//! | `clients` | etcdctl and the client libraries, against etcd and against detcd |
//! | `command_line` | the flags, variables and files of the server and of its tools |
//! | `deployments` | the workflows of Bitnami's chart, kubespray and Talos |
//! | `differential` | the responses to random requests, compared with those of etcd |
//! | `faults` | disk corruption, network partitions, firewalls, degraded members and etcd's logs |
//! | `fuzzed` | requests with extreme values in every field |
//! | `http2` | third-party HTTP/2 implementations |
//! | `manual` | the manual's commands and screenshots |
//! | `operations` | migration, upgrade and monitoring |
//! | `simulated` | real clients on simulated clusters |
//! | `vm` | the package, cgroups v2 and power cuts, in virtual machines |
//!
//! `support` contains shared helpers. The remaining directories hold programs that the tests run.
//!
//! | variable | meaning |
//! |---|---|
//! | `DETCD_ETCD`, `DETCD_ETCDCTL` | a real etcd and its client |
//! | `DETCD_PYTHON` | a Python with the packages of `python/requirements.txt` |
//! | `DETCD_CLIENT` | the binary of `go/` |
//! | `DETCD_H2SPEC`, `DETCD_NGINX` | h2spec, as pinned in `h2spec/go.mod`, and nginx |
//! | `DETCD_JARS`, `DETCD_NODE_MODULES` | directories with the libraries of `java/` and `node/` |
//! | `DETCD_PROMETHEUS` | Prometheus, with `promtool` in the same directory |
//! | `DETCD_SIM` | `detcd-sim` |
//! | `DETCD_OLD` | a build of the last release |
//! | `DETCD_CHROMIUM` | Chromium, for the manual's screenshots |
//! | `DETCD_PROGRAM` | a server to test instead of this build, such as a release build or etcd |
//! | `DETCD_SEED`, `DETCD_REQUESTS` | the seed and number of random requests |
//! | `DETCD_VERBOSE=true` | print each fuzzed request, and the outputs of clients |
//!
//! `fleets`, `fuzzed`, `partitions`, `gray_failure` and `vm` have variables of their own.

mod clients;
mod command_line;
mod deployments;
mod differential;
mod faults;
mod fuzzed;
mod http2;
mod manual;
mod operations;
mod simulated;
mod support;
mod vm;

use anyhow::Result;
use command_line::cases;
use faults::{etcd_logs, firewall, gray_failure, partitions};
use libtest_mimic::{Arguments, Failed, Trial};
use manual::{pages, runbooks};
use std::process::ExitCode;

fn main() -> ExitCode {
    // Some tests re-execute this binary in new namespaces.
    if let Ok(name) = std::env::var(partitions::INSIDE) {
        return partitions::run_inside(&name);
    }
    if let Ok(name) = std::env::var(firewall::INSIDE) {
        return firewall::run_inside(&name);
    }
    if let Ok(name) = std::env::var(etcd_logs::INSIDE) {
        return etcd_logs::run_inside(&name);
    }
    if let Ok(case) = std::env::var(gray_failure::INSIDE) {
        return gray_failure::run_inside(&case);
    }

    let mut trials = single_trials();
    trials.extend(listed_trials());

    // Run serially by default, since the tests have deadlines and their output is not captured.
    let mut arguments = Arguments::from_args();
    arguments.test_threads.get_or_insert(1);
    libtest_mimic::run(&arguments, trials).exit_code()
}

/// The stages in `xtask` select tests by these names.
fn single_trials() -> Vec<Trial> {
    vec![
        trial("clients::etcdctl", clients::etcdctl::run),
        trial("clients::go", clients::libraries::go),
        trial("clients::python", clients::libraries::python),
        trial_without_tools("differential::headers", differential::headers),
        trial("differential::requests", differential::requests_and_watches),
        trial_without_tools("differential::idempotence", differential::idempotence),
        trial("differential::users", differential::users),
        trial("disk_faults", faults::disk::run),
        trial("every_setting", command_line::every_setting::run),
        trial("failure_matrix", clients::failures::run),
        trial_without_tools("fleets::well_behaved", clients::fleets::well_behaved),
        trial_without_tools("fleets::limits", clients::fleets::limits),
        trial("flag_syntax", clients::etcdctl::syntax::run),
        trial("formats", clients::etcdctl::formats::run),
        trial("fuzzed::errors", fuzzed::errors),
        trial("fuzzed::stress", fuzzed::stress),
        trial("guide::detcdctl", manual::guide::with_detcdctl),
        trial("guide::etcdctl", manual::guide::with_etcdctl),
        trial_without_tools("http2::gateway_origins", http2::gateway::origins),
        trial_without_tools("http2::gateway_streams", http2::gateway::streams),
        trial("http2::h2spec", http2::h2spec),
        trial("http2::java", http2::java),
        trial("http2::nginx", http2::nginx),
        trial("http2::node", http2::node),
        trial("migration::both_ways", operations::migration::run),
        trial("migration::rejoin_rejects_etcd", operations::migration::rejoin_rejects_etcd),
        trial("monitoring::alerts", operations::monitoring::run),
        trial("screenshots::real", manual::screenshots::real),
        trial("screenshots::live", manual::screenshots::live),
        trial("screenshots::simulated", manual::screenshots::simulated),
        trial_without_tools("proxies::gateway", || clients::proxies::check("gateway")),
        trial_without_tools("proxies::grpc-proxy", || clients::proxies::check("grpc-proxy")),
        trial_without_tools("gray_failure", gray_failure::run),
        trial_without_tools("bridge::go_lock", simulated::go_lock),
        trial_without_tools("bridge::java", simulated::java),
        trial_without_tools("bridge::python", simulated::python),
        trial_without_tools("simulator_tutorial", pages::simulator_tutorial),
        trial("upgrade::rolling", operations::upgrade::run),
        trial("upgrade::wiped_majority", operations::upgraded_histories::wiped_majority),
        trial(
            "upgrade::late_majority",
            operations::upgraded_histories::wiped_majority_that_starts_later,
        ),
        trial("upgrade::reverted_majority", operations::upgraded_histories::reverted_majority),
        trial("upgrade::switching_releases", operations::upgraded_histories::switching_releases),
        trial_without_tools("vm::debian::install", vm::package::from_install_to_purge),
        trial_without_tools("vm::debian::stalled_clients", vm::stalled_clients::run),
        trial_without_tools("vm::debian::upgrade", vm::package::upgrade_and_back),
        trial_without_tools("vm::debian::wal_dir", vm::package::separate_wal_dir),
        trial_without_tools("vm::mixed_values", vm::mixed_values::run),
        trial_without_tools("vm::power_cuts::with_syncs", vm::power_cuts::with_syncs),
        trial_without_tools("vm::power_cuts::without_syncs", vm::power_cuts::without_syncs),
    ]
}

/// The parameterized tests.
fn listed_trials() -> Vec<Trial> {
    let mut trials = Vec::new();
    for file in cases::FILES {
        trials.push(trial(&format!("cases::{file}"), || cases::check(file)));
    }
    for page in pages::PAGES {
        trials.push(trial(&format!("pages::{page}"), || pages::check(page)));
    }
    for scenario in runbooks::SCENARIOS {
        trials.push(trial(&format!("pages::runbooks::{scenario}"), || runbooks::check(scenario)));
    }
    for (name, steps) in deployments::ALL {
        let on_detcd = format!("deployments::detcd::{name}");
        let on_etcd = format!("deployments::etcd::{name}");
        trials.push(trial(&on_detcd, move || deployments::on_detcd(steps)));
        trials.push(trial(&on_etcd, move || deployments::on_etcd(steps)));
    }
    for cause in simulated::no_leader::CAUSES {
        let name = format!("bridge::no_leader::{cause}");
        trials.push(trial_without_tools(&name, || simulated::no_leader::check(cause)));
    }
    for name in partitions::names() {
        trials.push(trial(&format!("partitions::{name}"), || partitions::run(name)));
    }
    for name in etcd_logs::NAMES {
        trials.push(trial(&format!("etcd_logs::{name}"), || etcd_logs::run(name)));
    }
    for name in firewall::NAMES {
        trials.push(trial_without_tools(&format!("firewall::{name}"), || firewall::run(name)));
    }
    trials
}

/// A test that may use `detcdctl` and `detcdutl`.
fn trial(name: &str, test: impl FnOnce() -> Result<()> + Send + 'static) -> Trial {
    trial_without_tools(name, || {
        // Build the tools first, so that cargo does not compete with running members.
        harness::binary("detcdctl");
        harness::binary("detcdutl");
        test()
    })
}

fn trial_without_tools(name: &str, test: impl FnOnce() -> Result<()> + Send + 'static) -> Trial {
    // The alternate format prints the causes of an error too.
    Trial::test(name, || test().map_err(|error| Failed::from(format!("{error:#}"))))
}
