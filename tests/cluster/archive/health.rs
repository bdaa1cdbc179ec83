//! Non-fatal archiver failures are reported by the health endpoint and metrics.

use crate::archive::testbed::{TIMEOUT, Testbed, check_contains};
use anyhow::Result;
use harness::{Archiver, Run, binary, http, retry, scratch_dir, skip};
use std::fs;
use std::process::Command;

/// Frequent base snapshots also trigger frequent cleanup.
const FREQUENT_BASES: &str = "--base-every=1s";
const NO_VERIFICATION: &str = "--verify-every=0";

fn wait_for_health(archiver: &Archiver, text: &str) -> Result<()> {
    retry(TIMEOUT, || check_contains(&http::get(&archiver.address, "/health").body, text))
}

/// The archiver cannot take a base snapshot without its scratch directory. `/health` and a metric
/// report the failure until the directory is restored.
#[test]
fn base_snapshot_failure_makes_the_archiver_unhealthy() -> Result<()> {
    let mut testbed = Testbed::start(1)?;
    let scratch = testbed.path("scratch");
    fs::create_dir(&scratch)?;
    let flag = format!("--scratch-dir={}", scratch.display());
    let archiver = testbed.start_archiver(&[FREQUENT_BASES, NO_VERIFICATION, &flag])?;

    fs::rename(&scratch, testbed.path("aside"))?;
    wait_for_health(&archiver, "cannot take a new base")?;
    assert_eq!(archiver.metric("base_failed")?, 1.0);

    fs::create_dir(&scratch)?;
    wait_for_health(&archiver, "ok")
}

#[test]
fn the_archiver_is_unhealthy_while_it_cannot_delete_an_old_file() -> Result<()> {
    let mut testbed = Testbed::start(1)?;
    testbed.start_archiver(&[FREQUENT_BASES, NO_VERIFICATION])?.stop()?;

    // Not even root can unlink a directory.
    let head = testbed.files("head")?.remove(0);
    fs::remove_file(&head)?;
    fs::create_dir(&head)?;

    let archiver = testbed.start_archiver(&[FREQUENT_BASES, NO_VERIFICATION])?;
    wait_for_health(&archiver, "cannot be merged or deleted")?;
    assert_eq!(archiver.metric("cleanup_failed")?, 1.0);

    fs::remove_dir(&head)?;
    wait_for_health(&archiver, "ok")
}

/// If a file of an older base disappears, the archiver logs it and counts a defect.
#[test]
fn lost_files_are_counted_although_a_later_base_is_usable() -> Result<()> {
    for extension in ["part", "base"] {
        let mut testbed = Testbed::start(1)?;
        let archiver = testbed.start_archiver(&[FREQUENT_BASES, NO_VERIFICATION])?;
        let file = testbed.files(extension)?.remove(0);
        let base_secs = archiver.metric("base_timestamp_seconds")?;
        archiver.wait_for_metric("base_timestamp_seconds", base_secs + 1.0)?;

        fs::remove_file(file)?;
        archiver.wait_for_metric("defects", 1.0)?;
        archiver.wait_for_log("is missing")?;
    }
    Ok(())
}

#[test]
fn files_deleted_by_the_retention_are_not_reported_as_missing() -> Result<()> {
    let mut testbed = Testbed::start(1)?;
    let archiver = testbed.start_archiver(&[FREQUENT_BASES, NO_VERIFICATION, "--retention=1s"])?;
    archiver.wait_for_log("older than the retention")?;

    let base_secs = archiver.metric("base_timestamp_seconds")?;
    archiver.wait_for_metric("base_timestamp_seconds", base_secs + 1.0)?;
    assert!(!archiver.log().contains("is missing"), "{}", archiver.log());
    Ok(())
}

/// The archiver runs in a network namespace, because it listens on all addresses.
#[test]
fn wildcard_metrics_address_accepts_ipv4_and_ipv6() -> Result<()> {
    let isolated = |script: &str| {
        let mut command = Command::new("unshare");
        command.args(["-rn", "bash", "-ec", &format!("ip link set lo up; {script}"), "bash"]);
        command
    };
    if !isolated("ip -6 address show lo | grep ::1").succeeds() {
        skip("cannot create a network namespace with IPv6");
        return Ok(());
    }

    let script = r#"
        "$1" archive run "$2" --listen-metrics 0.0.0.0:2382 &
        trap "kill -KILL $!" EXIT
        until (: < /dev/tcp/127.0.0.1/2382) 2> /dev/null; do kill -0 $!; sleep 0.1; done
        : < /dev/tcp/::1/2382"#;
    let target = scratch_dir("ipv6")?;
    isolated(script).arg(binary("detcdctl")).arg(&target).try_run_ok()?;
    Ok(fs::remove_dir_all(target)?)
}
