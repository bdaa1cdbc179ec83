//! A restore preserves keys, their leases, and users.

use crate::archive::testbed::{EXIT_FAILURE, TTL_SECS, Testbed, check_contains, check_failure};
use anyhow::Result;
use detcd_proto::etcdserverpb::{LeaseRevokeRequest, LeaseTimeToLiveRequest};
use harness::Run;

/// Auth changes are invisible to watches, so the archiver takes a new base snapshot after `auth
/// enable`. The restored cluster must require authentication.
#[test]
fn auth_change_triggers_a_new_base_snapshot() -> Result<()> {
    let mut testbed = Testbed::start(1)?;
    testbed.run("user add root:secret")?;
    testbed.run("role add root")?;
    testbed.run("user grant-role root root")?;
    let archiver = testbed.start_archiver(&["--user=root:secret"])?;
    let first_base_secs = archiver.metric("base_timestamp_seconds")?;

    for line in ["put key value", "auth enable"] {
        testbed.run(line)?;
    }
    archiver.wait_for_metric("base_timestamp_seconds", first_base_secs + 1.0)?;

    let restored = Testbed::boot_detcd(&testbed.restore("")?)?;
    check_contains(&restored.run("get key --user=root:secret")?, "value")?;
    check_failure(&restored.ctl("get key").run(), EXIT_FAILURE, "user name is empty")
}

#[test]
fn restored_key_keeps_a_lease_that_was_revoked_later() -> Result<()> {
    let mut testbed = Testbed::start(1)?;
    let archiver = testbed.start_archiver(&[])?;
    let id = testbed.client.put_leased("lock")?;
    let state = testbed.put_archived(&archiver, "plain")?;
    testbed.client.call(LeaseRevokeRequest { id })?;
    testbed.put_archived(&archiver, "later")?;

    let mut restored = Testbed::boot_detcd(&testbed.check_restore(&state)?)?;
    assert_eq!(restored.client.state()?.keys, state.keys);
    let lease = restored.client.call(LeaseTimeToLiveRequest { id, keys: true })?;
    assert_eq!(lease.granted_ttl, TTL_SECS);
    assert_eq!(lease.keys, ["lock"]);
    Ok(())
}

#[test]
fn long_flush_interval_defers_revisions_until_shutdown() -> Result<()> {
    let mut testbed = Testbed::start(1)?;
    let archiver = testbed.start_archiver(&["--flush-every=1h", "--verify-every=0"])?;

    // Each write is seen by a separate poll. The first few may still be flushed for the base.
    for _ in 0..5 {
        archiver.wait_for_metric("cluster_revision", testbed.client.put("key", "value")? as f64)?;
    }
    let state = testbed.client.state()?;
    archiver.wait_for_metric("age_seconds", 3.0)?;
    assert!(archiver.metric("revision")? < (state.revision - 1) as f64);

    archiver.stop()?;
    testbed.check_restore(&state)?;
    Ok(())
}
