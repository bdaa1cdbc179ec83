//! Nightly stages, which are slow or need many third-party tools. All must pass for a release.
//!
//! Each stage covers one area. `docs/reference/evidence.md` names the version they last passed on.

use crate::runner::{Stage, stage};
use crate::selection::{external, ignored};
use crate::tools::{self, require, require_binaries, work};
use crate::{
    Result, advisories, application, cross, fuzz, kubernetes, last_release, published, release, vm,
};
use std::time::{SystemTime, UNIX_EPOCH};
use xshell::{Shell, cmd};

pub(crate) const NIGHTLY: &[Stage] = &[
    stage("advisories", 30, advisories::run),
    stage("clients", 90, clients),
    stage("operations", 90, operations),
    stage("archive", 60, archive),
    stage("tutorials", 60, tutorials),
    stage("simulator", 120, simulator),
    stage("services", 60, application::services),
    stage("properties", 60, properties),
    stage("memory-safety", 30, memory_safety),
    stage("fuzz", 75, fuzz::run),
    stage("faults", 120, faults),
    stage("overload", 90, overload),
    stage("kubernetes", 180, kubernetes::run),
    stage("release", 60, published::run),
    stage("virtual-machines", 120, vm::run),
    stage("other-machines", 60, cross::run),
];

const DETCD_ONLY_ARCHIVE_TESTS: [&str; 3] = [
    // This test starts a server on a directory restored by detcdutl, which etcd cannot read.
    "unverifiable_history_starts_exactly_one_new_generation",
    // etcd's revision never jumps.
    "forced_cluster_that_jumped_over_archived_writes_is_not_joined",
    "forced_cluster_that_lost_nothing_begins_a_generation_after_its_jump",
];

/// Runs the suites that contain property tests with a new seed. `cargo test` always uses seed 1.
fn properties(sh: &Shell) -> Result {
    require_binaries(&["go"]);
    let seed = SystemTime::now().duration_since(UNIX_EPOCH)?.as_micros().to_string();
    let with_go = ["--include-ignored", "--skip=record_fixtures"];
    let test = cmd!(sh, "cargo test --no-fail-fast --lib --test server -- {with_go...}");

    let replay = format!("PROPTEST_RNG_SEED={seed} {test}");
    println!("{replay}");
    let result = test.env("PROPTEST_RNG_SEED", seed).run();
    Ok(result.map_err(|error| format!("{error}; reproduce with: {replay}"))?)
}

/// Runs mutated certificates through the `unsafe` calls into AWS-LC under Valgrind, which fails on
/// a leak or an invalid memory access.
fn memory_safety(sh: &Shell) -> Result {
    require_binaries(&["valgrind", "go"]);
    let valgrind = "['valgrind','--error-exitcode=1','--leak-check=full',\
        '--errors-for-leak-kinds=definite,indirect','--show-leak-kinds=definite,indirect',\
        '--suppressions=tests/server/tls/valgrind.supp']";
    let runner = format!("--config=target.'cfg(unix)'.runner={valgrind}");

    let tests = ["--include-ignored", "tls::differential::", "tls::fuzzed::"];
    let test = cmd!(sh, "cargo test {runner} --test server -- {tests...}");
    Ok(test.env("PROPTEST_CASES", "300").run()?)
}

/// Tests third-party etcd and HTTP/2 clients, on real members and on simulated ones.
fn clients(sh: &Shell) -> Result {
    let python_packages = ["-r", "tests/external/python/requirements.txt"];
    tools::etcd(sh)?;
    let python = tools::python(sh, "python", &python_packages);
    sh.set_var("DETCD_PYTHON", &python);
    sh.set_var("DETCD_CLIENT", tools::go(sh, "go")?);
    external(sh, "clients::").run()?;

    cmd!(sh, "cargo build --bins").run()?;
    cmd!(sh, "{python} -B tests/external/python/patroni_restore.py target/debug").run()?;

    // Debian's etcdctl predates the current endpoint syntax and retry rules.
    sh.set_var("DETCD_ETCDCTL", tools::etcdctl_release(sh, tools::NEW_ETCD)?);
    external(sh, "flag_syntax").run()?;
    external(sh, "failure_matrix").run()?;

    sh.set_var("DETCD_JARS", tools::java_libraries(sh));
    sh.set_var("DETCD_NODE_MODULES", tools::node_modules(sh));
    sh.set_var("DETCD_NGINX", tools::debian(sh, "nginx", "nginx")?);
    sh.set_var("DETCD_H2SPEC", tools::go_tool(sh, "h2spec")?);
    external(sh, "http2::").run()?;

    let installed = work("installed");
    cmd!(sh, "cargo --locked sim install {installed}").run()?;
    sh.set_var("DETCD_SIM", installed.join("detcd-sim"));
    Ok(external(sh, "bridge::").run()?)
}

/// Tests operator workflows: configuration, upgrading from the previous release, and monitoring.
fn operations(sh: &Shell) -> Result {
    require(cmd!(sh, "unshare --user --map-root-user --net ip link set lo up"));
    tools::etcd(sh)?;
    external(sh, "every_setting").run()?;
    // A control for the `deployments` stage: etcd must pass the same steps.
    external(sh, "deployments::etcd").run()?;

    // These tests claim that etcd behaves like detcd, so etcd must pass them too.
    let etcd = tools::etcd_release(sh, tools::NEW_ETCD)?.join("etcd");
    cmd!(sh, "cargo test --test cluster as_in_etcd").env("DETCD_PROGRAM", etcd).run()?;

    sh.set_var("DETCD_OLD", last_release::build(sh)?.join("detcd"));
    external(sh, "upgrade::").run()?;

    sh.set_var("DETCD_PROMETHEUS", tools::debian(sh, "prometheus", "prometheus")?);
    Ok(external(sh, "monitoring::alerts").run()?)
}

/// Tests archiving detcd and etcd to a real S3 server, and undo against a Kubernetes API server.
fn archive(sh: &Shell) -> Result {
    require_binaries(&["python3"]);
    tools::conda(sh, "weed", "seaweedfs");
    tools::conda(sh, "kubectl", "kubernetes-client=1.34");
    tools::conda(sh, "kube-apiserver", "kubernetes-server=1.34");

    for version in [tools::OLD_ETCD, tools::NEW_ETCD] {
        let etcd = tools::etcd_release(sh, version)?.join("etcd");
        tools::etcdutl_release(sh, version)?;
        sh.set_var("DETCD_ETCD", &etcd);

        let skips = DETCD_ONLY_ARCHIVE_TESTS.map(|test| format!("--skip={test}"));
        let tests = cmd!(sh, "cargo test --test cluster archive:: -- --include-ignored {skips...}");
        tests.env("DETCD_PROGRAM", etcd).run()?;
    }

    // The `cluster` stage runs the remaining tests against detcd.
    ignored(sh, "archive::").run()?;
    cmd!(sh, "python3 -B tests/external/python/kube_namespace.py target/debug").run()?;
    Ok(cmd!(sh, "python3 -B tests/external/python/kube_undo.py target/debug").run()?)
}

/// Generates the manual's images and runs the tutorial that injects a Raft bug.
fn tutorials(sh: &Shell) -> Result {
    sh.set_var("DETCD_CHROMIUM", tools::chromium());
    external(sh, "screenshots::").run()?;
    Ok(external(sh, "simulator_tutorial").run()?)
}

/// Validates the simulator and tests thread interleavings, which it does not model.
fn simulator(sh: &Shell) -> Result {
    // Cross-check the client histories of 200 seeds with an independent checker.
    let checker = tools::go(sh, "porcupine")?;
    let histories = work("histories");
    cmd!(sh, "cargo sim histories --seeds 200 --mode crash-and-corrupt {histories}").run()?;
    cmd!(sh, "{checker} {histories}").run()?;

    cmd!(sh, "cargo sim raft-fuzz --seeds 10000").run()?;
    cmd!(sh, "cargo sim scenario --seed 1 --seeds 50").run()?;
    cmd!(sh, "cargo sim scenario --all").run()?;
    cmd!(sh, "cargo sim-doc").run()?;

    // The diagnostic tools must identify the causes of 1,000 previously unseen outages.
    cmd!(sh, "cargo sim diagnosis").run()?;
    // Timelines, replays and predictions must match the downtime that a real client measures.
    ignored(sh, "downtime::").args(["--test-threads=1", "--nocapture"]).run()?;
    // Each incident must fail when the bug that it describes is reintroduced.
    cmd!(sh, "cargo sim mutants incidents").run()?;

    let packages = ["--package=detcd-env", "--package=detcd-server"];
    Ok(cmd!(sh, "cargo test {packages...} --lib --features shuttle thread_orders").run()?)
}

/// Tests real processes with corrupt files, full disks, partitions and a degraded member.
fn faults(sh: &Shell) -> Result {
    require_binaries(&["mkfs.ext4", "mkfs.xfs", "mkfs.btrfs", "debugfs", "strace", "nft"]);
    require(cmd!(sh, "losetup --find"));
    tools::require_network_namespaces(sh);

    external(sh, "disk_faults").run()?;
    ignored(sh, "file_systems::").args(["--test-threads=1", "--nocapture"]).run()?;
    partitions(sh)?;
    external(sh, "firewall::").run()?;
    for version in [tools::OLD_ETCD, tools::NEW_ETCD] {
        let etcd = tools::etcd_release(sh, version)?.join("etcd");
        external(sh, "etcd_logs::").env("DETCD_ETCD", etcd).run()?;
    }

    // Use an optimized build, like etcd's. On a busy machine, a debug build would skew the results.
    use_release_and_new_etcd(sh)?;
    sh.set_var("DETCD_CLIENT", tools::go(sh, "go")?);
    Ok(external(sh, "gray_failure").run()?)
}

fn partitions(sh: &Shell) -> Result {
    let checker = tools::go(sh, "porcupine")?;
    let histories = work("partitions");
    let _threads = sh.push_env("ETCD_CONNECTION_THREADS", "2");
    let _histories = sh.push_env("DETCD_HISTORIES", &histories);

    external(sh, "partitions::").run()?;
    Ok(cmd!(sh, "{checker} {histories}").run()?)
}

/// Tests greedy clients, fuzzed requests and large fleets. The limits assume an optimized server.
fn overload(sh: &Shell) -> Result {
    use_release_and_new_etcd(sh)?;

    // At their full size, the floods need the machine to themselves.
    let floods = cmd!(sh, "cargo test --test cluster starvation -- --test-threads=1");
    floods.env("DETCD_FLOOD", "full").run()?;

    // On two cores, a member would default to serving connections from its main thread.
    external(sh, "fuzzed::stress").env("ETCD_CONNECTION_THREADS", "2").run()?;
    external(sh, "fuzzed::errors").run()?;

    sh.set_var("DETCD_FLEETS", tools::go(sh, "fleets")?);
    Ok(external(sh, "fleets::").run()?)
}

/// Points the tests at the static release binary and the newest etcd.
fn use_release_and_new_etcd(sh: &Shell) -> Result {
    sh.set_var("DETCD_PROGRAM", release::build(sh)?.join("detcd"));
    sh.set_var("DETCD_ETCD", tools::etcd_release(sh, tools::NEW_ETCD)?.join("etcd"));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::{DETCD_ONLY_ARCHIVE_TESTS, NIGHTLY};

    #[test]
    fn archive_tests_that_are_excluded_for_etcd_exist() {
        let tests = concat!(
            include_str!("../../tests/cluster/archive/continuity.rs"),
            include_str!("../../tests/cluster/archive/recovery.rs"),
        );

        for name in DETCD_ONLY_ARCHIVE_TESTS {
            assert!(tests.contains(&format!("fn {name}(")), "{name}");
        }
    }

    #[test]
    fn every_stage_is_in_the_workflow_and_the_evidence_page() {
        let workflow = include_str!("../../.github/workflows/ci.yaml");
        let evidence = include_str!("../../docs/reference/evidence.md");

        for name in NIGHTLY.iter().map(|stage| stage.name) {
            let is_in_matrix = workflow.contains(&format!("- {name}\n"));
            let is_included = workflow.contains(&format!("stage: {name},"));
            assert!(is_in_matrix || is_included, "the workflow lacks {name}");
            assert!(evidence.contains(&format!("\n| `{name}` |")), "evidence.md lacks {name}");
        }
    }
}
