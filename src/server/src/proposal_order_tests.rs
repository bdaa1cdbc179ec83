//! Whole-server tests of the order in which writes, renewals, lease checkpoints and expiries reach
//! the log, and of the checks that precede them.

use crate::integrity::policy::Event;
use crate::{Caller, Handle, Server, ServerConfig};
use detcd_env::recorder::NoRecorder;
use detcd_env::{Clock, Env, ManualClock, MemDisk, SeededSecrets};
use detcd_proto::Error;
use detcd_proto::etcdserverpb::{
    AuthRoleAddRequest, AuthUserAddRequest, AuthUserChangePasswordRequest, AuthUserGrantRoleRequest,
};
use detcd_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseTimeToLiveRequest, PutRequest, RangeRequest,
};
use detcd_state::apply::request::Op;
use detcd_state::auth::{Identity, User};
use futures::FutureExt;
use futures::future::join_all;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// Large IDs make the lease checkpoint for a thousand leases as large as a bulk write.
const FIRST_ID: i64 = 1 << 62;
const MIB: u64 = 1 << 20;

async fn start(clock: &Arc<ManualClock>, disk: &Arc<MemDisk>) -> Server {
    let mut config =
        ServerConfig { lease_checkpoint_interval: Duration::from_secs(20), ..Default::default() };
    // With these limits, large writes wait for a checkpoint at 40 MiB, and small ones at 64 MiB.
    config.limits.memory_bytes = 1 << 30;
    config.checkpoints.log_bytes = 32 * MIB;

    let secrets = Arc::new(SeededSecrets::new(1));
    let env = Env {
        clock: clock.clone(),
        disk: disk.clone(),
        seed: 1,
        secrets,
        recorder: Arc::new(NoRecorder),
    };

    let server = Server::start(config, env).await.unwrap();
    run(clock, server.ready()).await;
    server
}

/// Advances the clock until `work` completes. Time does not advance while tasks are busy.
async fn run<T>(clock: &ManualClock, work: impl Future<Output = T>) -> T {
    let pass_time = async {
        for _ in 0..1_000 {
            for _ in 0..200 {
                tokio::task::yield_now().await;
            }
            clock.advance(Duration::from_millis(50));
        }
    };
    tokio::select! {
        biased;
        done = work => done,
        () = pass_time => panic!("not done after 50 seconds"),
    }
}

/// Blocks further checkpoints, and simulates `bytes` of unwritten entries.
async fn stall_checkpoints(handle: &Handle, clock: &ManualClock, disk: &MemDisk, bytes: u64) {
    // A checkpoint ends by reading its manifest back.
    disk.delay_reads(Duration::from_hours(1));
    let checkpoints = &handle.internals.checkpoints;
    let applied = handle.status.view().applied;
    run(clock, checkpoints.wait_for(applied)).await;

    checkpoints.applied(applied, bytes);
}

#[tokio::test]
async fn small_writes_bypass_large_writes_waiting_for_a_checkpoint() {
    let clock = Arc::new(ManualClock::new());
    let disk = Arc::new(MemDisk::new());
    let caller = Caller::anonymous();
    let server = start(&clock, &disk).await;
    let handle = server.handle();
    let put = |value_bytes: usize| {
        let value = vec![0; value_bytes].into();
        handle.kv.put(&caller, PutRequest { key: "k".into(), value, ..Default::default() })
    };
    stall_checkpoints(&handle, &clock, &disk, 50 * MIB).await;

    let mut long = pin!(put(8_000));
    assert!(long.as_mut().now_or_never().is_none());
    run(&clock, put(100)).await.expect("there is room for short writes");
    run(&clock, clock.sleep(Duration::from_secs(2))).await;
    assert_eq!(handle.state.read().store.revision(), 2, "only the short write is applied");

    let checkpoints = &handle.internals.checkpoints;
    checkpoints.record_checkpoint(handle.status.view().applied, checkpoints.applied_bytes());
    run(&clock, long).await.expect("the checkpoint has made room");
}

/// A lagging member may identify a caller before it has applied all committed entries.
#[tokio::test]
async fn token_is_rejected_if_auth_was_disabled_after_identification() {
    let clock = Arc::new(ManualClock::new());
    let server = start(&clock, &Arc::new(MemDisk::new())).await;
    let handle = server.handle();
    let change = async |caller: &Caller, op| run(&clock, handle.auth.change_auth(caller, op)).await;
    let add_role = |name: &str| Op::AuthRoleAdd(AuthRoleAddRequest { name: name.into() });
    let root_with_token = || {
        let auth = &handle.state.read().auth;
        let password = auth.fingerprint_of("root");
        let user = User { name: "root".into(), revision: auth.revision(), password };
        Caller { identity: Identity::User(user), ..Caller::anonymous() }
    };

    let root = AuthUserAddRequest { name: "root".into(), ..Default::default() };
    let grant = AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
    let enable = Op::AuthEnable(Default::default());
    for op in [Op::AuthUserAdd(root), Op::AuthUserGrantRole(grant), enable.clone()] {
        change(&Caller::anonymous(), op).await.expect("authentication is off");
    }

    let old = root_with_token();
    change(&old, add_role("a")).await.expect("the token is valid");
    change(&old, Op::AuthDisable(Default::default())).await.expect("token should stay valid");
    change(&old, enable).await.expect("authentication is disabled");

    assert_eq!(change(&old, add_role("b")).await, Err(Error::InvalidAuthToken));
    let checked = run(&clock, handle.auth.permissions.check_admin(&old)).await;
    assert_eq!(checked, Err(Error::InvalidAuthToken));

    let users = handle.auth.read_auth(&old, |store, identity| store.check_admin(identity));
    assert_eq!(run(&clock, users).await, Err(Error::InvalidAuthToken));
    let leases = run(&clock, handle.lease.list(&old)).await;
    assert_eq!(leases.err(), Some(Error::InvalidAuthToken));
    let members = run(&clock, handle.cluster.list(&old, /* linearizable */ true)).await;
    assert_eq!(members.err(), Some(Error::InvalidAuthToken));

    change(&root_with_token(), add_role("b")).await.expect("a new token is valid");

    // The same holds for a new password, even in a transaction that names no key.
    let old = root_with_token();
    let password = AuthUserChangePasswordRequest { name: "root".into(), ..Default::default() };
    change(&old, Op::AuthUserChangePassword(password)).await.expect("the token is valid");
    let read = run(&clock, handle.kv.txn(&old, Default::default())).await;
    assert_eq!(read, Err(Error::AuthOldRevision));
}

#[tokio::test]
async fn lease_renewal_during_bulk_load_survives_a_leader_change() {
    let clock = Arc::new(ManualClock::new());
    let pass = |ms| run(&clock, clock.sleep_until(clock.now() + Duration::from_millis(ms)));
    let disk = Arc::new(MemDisk::new());
    let caller = Caller::anonymous();
    let server = start(&clock, &disk).await;

    {
        let handle = server.handle();
        let grants = (FIRST_ID..FIRST_ID + 1_000)
            .map(|id| handle.lease.grant(&caller, LeaseGrantRequest { id, ttl: 40 }));
        assert!(run(&clock, join_all(grants)).await.iter().all(Result::is_ok));
        pass(19_500).await;

        // Block all client writes just before the remaining 20 seconds are saved.
        stall_checkpoints(&handle, &clock, &disk, 65 * MIB).await;
        pass(1_000).await;
        assert!(handle.internals.checkpoints.is_late_for(1, 0, handle.settings.limits.memory()));

        assert_eq!(run(&clock, handle.lease.renew(&caller, FIRST_ID)).await, Ok(40));
        pass(2_000).await;
    }

    server.stop();
    disk.delay_reads(Duration::ZERO);
    pass(100).await;
    let handle = start(&clock, &disk).await.handle();
    for (id, expected) in [(FIRST_ID, 38..=41), (FIRST_ID + 1, 18..=21)] {
        let request = LeaseTimeToLiveRequest { id, keys: false };
        let left = run(&clock, handle.lease.time_to_live(&caller, request)).await.unwrap();
        assert!(expected.contains(&left.ttl), "{left:?}");
    }
}

#[tokio::test]
async fn untrusted_state_neither_serves_clients_nor_expires_leases() {
    let clock = Arc::new(ManualClock::new());
    let caller = Caller::anonymous();
    let server = start(&clock, &Arc::new(MemDisk::new())).await;
    let handle = server.handle();
    let pass = |ms| run(&clock, clock.sleep_until(clock.now() + Duration::from_millis(ms)));

    // The member verifies its state every second and will find it intact, so the quarantine must
    // start between two checks and just before the lease expires.
    pass(500).await;
    let grant = handle.lease.grant(&caller, LeaseGrantRequest { id: 1, ttl: 2 });
    run(&clock, grant).await.unwrap();
    pass(1_800).await;

    handle.internals.quarantine.report(Event::MemoryCorrupt);
    let put = handle.kv.put(&caller, PutRequest { key: "k".into(), ..Default::default() });
    assert_eq!(run(&clock, put).await, Err(Error::NotServing));
    let range = handle.kv.range(&caller, RangeRequest { key: "k".into(), ..Default::default() });
    assert_eq!(run(&clock, range).await, Err(Error::NotServing));
    assert_eq!(run(&clock, handle.lease.renew(&caller, 1)).await, Err(Error::NotServing));
    assert_eq!(handle.watch.open().err(), Some(Error::NotServing));

    pass(400).await;
    assert!(!handle.lifecycle.is_trusted());
    assert!(handle.state.read().lessor.exists(1));

    pass(1_500).await;
    assert!(handle.lifecycle.is_trusted());
    assert!(!handle.state.read().lessor.exists(1));
}

#[tokio::test]
async fn lease_expiry_does_not_wait_for_all_lease_checkpoints() {
    const SHORT_ID: i64 = 1;
    /// Their remaining TTLs take six entries.
    const OTHER_LEASES: i64 = 6_000;

    let clock = Arc::new(ManualClock::new());
    let caller = Caller::anonymous();
    let server = start(&clock, &Arc::new(MemDisk::new())).await;
    let handle = server.handle();
    let applied = || handle.status.view().applied;

    let grants = (FIRST_ID..FIRST_ID + OTHER_LEASES)
        .map(|id| handle.lease.grant(&caller, LeaseGrantRequest { id, ttl: 600 }));
    assert!(run(&clock, join_all(grants)).await.iter().all(Result::is_ok));
    let short = handle.lease.grant(&caller, LeaseGrantRequest { id: SHORT_ID, ttl: 26 });
    run(&clock, short).await.unwrap();

    // All lease checkpoints are due now, and the short lease expires after the first is saved. A
    // separate task observes each entry in time, because it is interleaved with the server's tasks.
    let before = applied();
    let observer = tokio::spawn({
        let clock = clock.clone();
        let handle = handle.clone();
        async move {
            clock.advance(Duration::from_secs(25));
            handle.status.next_apply.notified().await;
            clock.advance(Duration::from_secs(2));
            while handle.state.read().lessor.exists(SHORT_ID) {
                handle.status.next_apply.notified().await;
            }
            handle.status.view().applied
        }
    });

    let entries = run(&clock, observer).await.unwrap() - before;
    assert!(entries <= 4, "the lease has ended only after {entries} entries");
}
