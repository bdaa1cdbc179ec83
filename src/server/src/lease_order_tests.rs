//! Tests on a whole server in which order renewals, remaining TTLs and expiries reach the log.

use crate::{Caller, Server, ServerConfig};
use detcd_env::recorder::NoRecorder;
use detcd_env::{Clock, Env, ManualClock, MemDisk, SeededSecrets};
use detcd_proto::etcdserverpb::{LeaseGrantRequest, LeaseTimeToLiveRequest};
use futures::FutureExt;
use futures::future::{join_all, pending};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// Large ids make the remaining TTLs of a thousand leases as long as a bulk write.
const FIRST_ID: i64 = 1 << 62;

async fn start(clock: &Arc<ManualClock>, disk: &Arc<MemDisk>) -> Server {
    let mut config =
        ServerConfig { lease_checkpoint_interval: Duration::from_secs(20), ..Default::default() };
    // With these, the first byte that is written during a checkpoint is too far ahead of it.
    config.limits.memory_bytes = 1 << 30;
    config.checkpoints.log_bytes = 1 << 30;

    let secrets = Arc::new(SeededSecrets::new(1));
    let env = Env {
        clock: clock.clone(),
        disk: disk.clone(),
        seed: 1,
        secrets,
        recorder: Arc::new(NoRecorder),
    };

    let server = Server::start(config, env).await.expect("a sound disk");
    run(clock, server.ready()).await;
    server
}

/// Moves the clock until the work is done. It stands still while the tasks are busy.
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

/// Lets the other tasks run until `condition` holds.
async fn until(condition: impl Fn() -> bool) {
    while !condition() {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn a_lease_that_is_renewed_during_a_bulk_load_keeps_its_time_under_the_next_leader() {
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

        // Just before the remaining 20 seconds are saved, writes get ahead of a checkpoint.
        let checkpoints = &handle.internals.checkpoints;
        let mut slow_checkpoint = pin!(checkpoints.track_lead(pending::<()>()));
        assert_eq!(slow_checkpoint.as_mut().now_or_never(), None);
        checkpoints.applied(handle.status.view().applied, 1);
        pass(1_000).await;
        assert!(checkpoints.is_outrun(handle.settings.limits.memory()));

        assert_eq!(run(&clock, handle.lease.renew(&caller, FIRST_ID)).await, Ok(40));
        pass(2_000).await;
    }

    server.stop();
    pass(100).await;
    let handle = start(&clock, &disk).await.handle();
    for (id, expected) in [(FIRST_ID, 38..=41), (FIRST_ID + 1, 18..=21)] {
        let request = LeaseTimeToLiveRequest { id, keys: false };
        let left = run(&clock, handle.lease.time_to_live(&caller, request)).await.unwrap();
        assert!(expected.contains(&left.ttl), "{left:?}");
    }
}

#[tokio::test]
async fn an_expiry_does_not_wait_until_the_remaining_ttls_of_all_other_leases_are_saved() {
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
    run(&clock, short).await.expect("the id is new");

    // All remaining TTLs are due now. The short lease expires once the first of them are saved.
    let before = applied();
    clock.advance(Duration::from_secs(25));
    run(&clock, until(|| applied() > before)).await;
    clock.advance(Duration::from_secs(2));
    run(&clock, until(|| !handle.state.read().lessor.exists(SHORT_ID))).await;

    let entries = applied() - before;
    assert!(entries <= 4, "the lease has ended only after {entries} entries");
}
