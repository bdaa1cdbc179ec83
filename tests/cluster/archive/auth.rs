//! A restore never disables authentication unless it is told to.

use crate::archive::testbed::{EXIT_FAILURE, TIMEOUT, Testbed};
use anyhow::{Result, ensure};
use harness::{Archiver, retry};

const FLAG: &str = "--allow-stale-auth";

/// Adds the root user and waits for the resulting base, which delays the next one by a minute.
fn start_with_root_user(testbed: &mut Testbed, flags: &[&str]) -> Result<Archiver> {
    let archiver = testbed.start_archiver(&[&["--verify-every=0"], flags].concat())?;
    testbed.run("user add root:secret")?;
    retry(TIMEOUT, || {
        ensure!(testbed.files("base")?.len() == 2, "no second base");
        Ok(())
    })?;
    testbed.run("role add root")?;
    testbed.run("user grant-role root root")?;
    Ok(archiver)
}

/// The cluster and the archiver are lost as soon as the first protected write is archived.
#[test]
fn restore_of_a_write_made_after_auth_enable_requires_a_flag() -> Result<()> {
    let mut testbed = Testbed::start(1)?;
    let archiver = start_with_root_user(&mut testbed, &["--user=root:secret"])?;
    let revision = testbed.put_archived(&archiver, "public")?.revision;

    testbed.run("auth enable")?;
    testbed.run("put private value --user=root:secret")?;
    archiver.wait_for_revision(revision + 1)?;
    drop(archiver);

    testbed.check_restore_fails("", EXIT_FAILURE, FLAG)?;
    testbed.check_restore_fails(&format!("--at {revision}"), EXIT_FAILURE, FLAG)?;
    testbed.restore(FLAG).map(drop)
}

/// An archiver without a user cannot query the auth status once authentication is enabled.
#[test]
fn archiver_that_is_locked_out_records_that_auth_is_enabled() -> Result<()> {
    let mut testbed = Testbed::start(1)?;
    let archiver = start_with_root_user(&mut testbed, &[])?;
    testbed.put_archived(&archiver, "key")?;

    testbed.run("auth enable")?;
    archiver.wait_for_log("user name is empty")?;
    retry(TIMEOUT / 6, || {
        testbed.check_restore_fails("", EXIT_FAILURE, FLAG).inspect_err(|_| {
            drop(std::fs::remove_file(testbed.path("refused.db")));
        })
    })
}

#[test]
fn restore_needs_no_flag_once_a_base_has_auth_enabled() -> Result<()> {
    let mut testbed = Testbed::start(1)?;
    let flags = ["--user=root:secret", "--verify-every=0"];
    testbed.start_archiver(&flags)?.stop()?;
    for line in
        ["user add root:secret", "role add root", "user grant-role root root", "auth enable"]
    {
        testbed.run(line)?;
    }

    let archiver = testbed.spawn_archiver(&flags)?;
    archiver.wait_for_log("stored a base snapshot")?;
    testbed.restore("")?;

    // Revision 1 is restored from the oldest base, in which authentication is disabled.
    testbed.check_restore_fails("--at 1", EXIT_FAILURE, FLAG)
}
