//! Explores interleavings of client threads with the consensus thread.
//!
//! Each test starts a full server with its tasks on one thread, as in the daemon, and runs each
//! client on a separate thread. At every lock acquisition, `shuttle` randomly chooses the thread to
//! run next, which quickly produces schedules that are rare on a real machine. The number of steps
//! is limited, so a request that hangs also fails the test.
//!
//! `cargo xtask nightly simulator` runs them.

use crate::handle::Handle;
use crate::server::Server;
use crate::service::{Caller, WatchSession};
use crate::startup::server_config::ServerConfig;
use bytes::Bytes;
use detcd_env::recorder::NoRecorder;
use detcd_env::{Env, ManualClock, MemDisk, SeededSecrets};
use detcd_proto::authpb::Permission;
use detcd_proto::authpb::permission::Type;
use detcd_proto::etcdserverpb::request_op::Request;
use detcd_proto::{Error, etcdserverpb as api};
use detcd_state::apply::request::Op;
use detcd_state::auth::Identity;
use futures::FutureExt;
use shuttle::future::block_on;
use shuttle::scheduler::{PctScheduler, RandomScheduler};
use shuttle::{Config, Runner, thread};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

/// The number of schedules that each test runs with each of the two schedulers.
const ORDERS: usize = 200;
/// The depth of `PctScheduler`: one more than the number of times it preempts a runnable thread.
const DEPTH: usize = 3;
/// How far the clock moves before the other tasks run.
const STEP: Duration = Duration::from_millis(20);

/// The threads of one run.
struct World {
    handle: Handle,
    /// The number of clients still running.
    running: Arc<AtomicUsize>,
    /// Whether server shutdown has been requested.
    stop: Arc<AtomicBool>,
}

impl World {
    /// Starts a client on its own thread.
    fn client(&self, work: impl FnOnce(Handle) + Send + 'static) {
        let handle = self.handle.clone();
        let running = self.running.clone();
        running.fetch_add(1, Ordering::SeqCst);
        thread::spawn(move || {
            work(handle);
            running.fetch_sub(1, Ordering::SeqCst);
        });
    }
}

/// Runs a server and the clients started by `begin` under many different schedules.
fn in_many_orders(begin: impl Fn(&World) + Send + Sync + 'static) {
    let mut config = Config::new();
    config.stack_size = 8 << 20;
    let begin = Arc::new(begin);
    let run = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().build();
        runtime.expect("runtime should build").block_on(serve(&*begin));
    };
    Runner::new(RandomScheduler::new_from_seed(1, ORDERS), config.clone()).run(run.clone());
    // This scheduler often lets one thread run far ahead of another.
    Runner::new(PctScheduler::new_from_seed(1, DEPTH, ORDERS), config).run(run);
}

/// The consensus thread. It never sleeps, and advances its clock whenever all tasks have run.
async fn serve(begin: &impl Fn(&World)) {
    let clock = Arc::new(ManualClock::new());
    let disk = Arc::new(MemDisk::new());
    let env = Env {
        clock: clock.clone(),
        disk,
        seed: 7,
        secrets: Arc::new(SeededSecrets::new(7)),
        recorder: Arc::new(NoRecorder),
    };
    // New segments are filled with zeros, so small ones save most of the time.
    let segment_bytes = 1 << 16;
    let first_segment_bytes = 1 << 16;
    let mut config = ServerConfig { segment_bytes, first_segment_bytes, ..ServerConfig::default() };
    Arc::make_mut(&mut config.flags).max_txn_ops = 1000;
    let server = Server::start(config, env).await.expect("server should start");
    let turn = async || {
        clock.advance(STEP);
        for _ in 0..12 {
            tokio::task::yield_now().await;
        }
    };
    let mut ready = Box::pin(server.ready());
    while (&mut ready).now_or_never().is_none() {
        turn().await;
    }
    drop(ready);
    let world = World { handle: server.handle(), running: Arc::default(), stop: Arc::default() };
    begin(&world);
    let mut server = Some(server);
    while world.running.load(Ordering::SeqCst) > 0 {
        turn().await;
        thread::yield_now();
        if world.stop.load(Ordering::SeqCst)
            && let Some(server) = server.take()
        {
            server.stop();
        }
    }
    if let Some(server) = server {
        server.stop();
    }
}

fn put(handle: &Handle, key: &str) -> Result<i64, Error> {
    let request = api::PutRequest { key: key.to_string().into(), ..Default::default() };
    let response = block_on(handle.kv.put(&Caller::anonymous(), request))?;
    Ok(response.header.expect("header should be set").revision)
}

/// A request for every key.
fn everything() -> api::RangeRequest {
    let all = Bytes::from_static(b"\0");
    api::RangeRequest { key: all.clone(), range_end: all, ..Default::default() }
}

fn watch_everything(session: &WatchSession, identity: &Identity, start_revision: i64) {
    let all = Bytes::from_static(b"\0");
    let request = api::WatchCreateRequest {
        key: all.clone(),
        range_end: all,
        start_revision,
        ..Default::default()
    };
    session.create(identity, &request);
}

fn next(session: &mut WatchSession) -> Result<api::WatchResponse, Error> {
    block_on(session.next()).unwrap_or(Err(Error::Stopped))
}

fn revisions(response: &api::WatchResponse) -> impl Iterator<Item = i64> {
    response.events.iter().map(|event| event.kv.as_ref().expect("event has a key").mod_revision)
}

#[test]
fn watcher_gets_each_change_once_from_any_start_revision() {
    const LAST: i64 = 9;
    in_many_orders(|world| {
        for key in ["a", "b"] {
            world.client(move |handle| {
                for _ in 0..(LAST - 1) / 2 {
                    put(&handle, key).expect("write failed");
                }
            });
        }
        // Watch from the first change, and from the time the watcher is created.
        for start in [2, 0] {
            world.client(move |handle| {
                let mut session = handle.watch.open().expect("watch stream should open");
                watch_everything(&session, &Identity::Anonymous, start);
                let created = next(&mut session).expect("watcher should be created");
                assert!(created.created && created.events.is_empty());
                let now = created.header.expect("header should be set").revision;
                let mut due = if start == 0 { now + 1 } else { start };
                while due <= LAST {
                    for revision in revisions(&next(&mut session).expect("stream ended")) {
                        assert_eq!(revision, due);
                        due += 1;
                    }
                }
            });
        }
    });
}

#[test]
fn watch_event_is_queued_before_the_write_returns() {
    in_many_orders(|world| {
        for key in ["a", "b"] {
            world.client(move |handle| {
                let mut session = handle.watch.open().expect("watch stream should open");
                watch_everything(&session, &Identity::Anonymous, 0);
                next(&mut session).expect("watcher should be created");
                for _ in 0..3 {
                    let written = put(&handle, key).expect("write failed");
                    let mut seen = 0;
                    while seen < written {
                        let response = session.next().now_or_never().expect("event not queued");
                        let response = response.expect("stream ended").expect("watch failed");
                        seen = revisions(&response).last().expect("response should have events");
                    }
                }
            });
        }
    });
}

#[test]
fn chunked_read_sees_a_single_revision() {
    const KEYS: usize = 600;
    let write_all = |handle: &Handle, value: &'static [u8]| {
        let put = |n: usize| api::PutRequest {
            key: format!("{n:03}").into(),
            value: Bytes::from_static(value),
            ..Default::default()
        };
        let put = |n| api::RequestOp { request: Some(Request::RequestPut(put(n))) };
        let request =
            api::TxnRequest { success: (0..KEYS).map(put).collect(), ..Default::default() };
        let written = block_on(handle.kv.txn(&Caller::anonymous(), request)).expect("write failed");
        written.header.expect("header should be set").revision
    };
    in_many_orders(move |world| {
        world.client(move |handle| {
            for value in [b"1", b"2", b"3"] {
                let revision = write_all(&handle, value);
                let compaction = api::CompactionRequest { revision, physical: true };
                block_on(handle.kv.compact(&Caller::anonymous(), compaction))
                    .expect("write failed");
            }
        });
        for serializable in [false, true] {
            world.client(move |handle| {
                let mut newest = Bytes::new();
                while newest != b"3"[..] {
                    let request = api::RangeRequest { serializable, ..everything() };
                    let read = block_on(handle.kv.range(&Caller::anonymous(), request));
                    let kvs = read.expect("the latest revision can always be read").kvs;
                    let first = kvs.first().map(|kv| kv.value.clone()).unwrap_or_default();
                    assert!(kvs.is_empty() || kvs.len() == KEYS);
                    assert!(kvs.iter().all(|kv| kv.value == first));
                    assert!(newest <= first, "{first:?} after {newest:?}");
                    newest = first;
                    thread::yield_now();
                }
            });
        }
    });
}

#[test]
fn quarantined_member_rejects_reads_and_watches() {
    in_many_orders(|world| {
        let handle = world.handle.clone();
        let known = Arc::new(AtomicBool::new(false));
        let flag = known.clone();
        // Report the corruption from a task, as the server does.
        tokio::spawn(async move {
            handle.internals.quarantine.report(crate::integrity::policy::Event::MemoryCorrupt);
            flag.store(true, Ordering::SeqCst);
        });
        let is_known = known.clone();
        world.client(move |handle| {
            let request = api::RangeRequest { serializable: true, ..everything() };
            loop {
                let must_fail = is_known.load(Ordering::SeqCst);
                match block_on(handle.kv.range(&Caller::anonymous(), request.clone())) {
                    Ok(_) => assert!(!must_fail),
                    Err(error) => return assert_eq!(error, Error::NotServing),
                }
                thread::yield_now();
            }
        });
        world.client(move |handle| {
            loop {
                let must_fail = known.load(Ordering::SeqCst);
                match handle.watch.open() {
                    Ok(mut session) => {
                        assert!(!must_fail);
                        watch_everything(&session, &Identity::Anonymous, 0);
                        while next(&mut session).is_ok() {}
                    }
                    Err(error) => return assert_eq!(error, Error::NotServing),
                }
            }
        });
    });
}

/// Adds a user `reader` who may read everything, and enables authentication.
fn add_reader(handle: &Handle) {
    let name = |name: &str| name.to_string();
    let user = |name| api::AuthUserAddRequest { name, ..Default::default() };
    let role = |user, role| api::AuthUserGrantRoleRequest { user, role };
    let all = Bytes::from_static(b"\0");
    let perm = Permission { perm_type: Type::Read.into(), key: all.clone(), range_end: all };
    for op in [
        Op::AuthUserAdd(user(name("root"))),
        Op::AuthUserAdd(user(name("reader"))),
        Op::AuthUserGrantRole(role(name("root"), name("root"))),
        Op::AuthRoleAdd(api::AuthRoleAddRequest { name: name("all") }),
        Op::AuthRoleGrantPermission(api::AuthRoleGrantPermissionRequest {
            name: name("all"),
            perm: Some(perm),
        }),
        Op::AuthUserGrantRole(role(name("reader"), name("all"))),
        Op::AuthEnable(api::AuthEnableRequest {}),
    ] {
        block_on(handle.auth.change_auth(&Caller::server(), op)).expect("write failed");
    }
}

#[test]
fn watcher_gets_no_events_after_losing_permission() {
    in_many_orders(|world| {
        world.client(|handle| {
            add_reader(&handle);
            let reader = Identity::user("reader", handle.state.read().auth.revision());
            let watcher = handle.clone();
            let watcher = thread::spawn(move || {
                let mut session = watcher.watch.open().expect("watch stream should open");
                watch_everything(&session, &reader, 0);
                loop {
                    let response = next(&mut session).expect("stream should stay open");
                    assert!(response.events.is_empty(), "the reader saw a secret");
                    if response.canceled {
                        return;
                    }
                }
            });
            let role = "all".to_string();
            let gone = Op::AuthRoleDelete(api::AuthRoleDeleteRequest { role });
            block_on(handle.auth.change_auth(&Caller::server(), gone)).expect("write failed");
            let secret = api::PutRequest { key: "secret".into(), ..Default::default() };
            block_on(handle.kv.put(&Caller::server(), secret)).expect("write failed");
            watcher.join().expect("watcher should not panic");
        });
    });
}

#[test]
fn renewals_complete_and_never_revive_a_revoked_lease() {
    in_many_orders(|world| {
        let revoked = Arc::new(AtomicBool::new(false));
        let grant = api::LeaseGrantRequest { id: 7, ttl: 60 };
        let flag = revoked.clone();
        let anyone = Caller::anonymous();
        world.client(move |handle| {
            block_on(handle.lease.grant(&anyone, grant)).expect("write failed");
            let revoke = api::LeaseRevokeRequest { id: 7 };
            block_on(handle.lease.revoke(&anyone, revoke)).expect("write failed");
            flag.store(true, Ordering::SeqCst);
        });
        for _ in 0..2 {
            let revoked = revoked.clone();
            world.client(move |handle| {
                loop {
                    let must_fail = revoked.load(Ordering::SeqCst);
                    let ttl = block_on(handle.lease.renew(&Caller::anonymous(), 7));
                    assert!(matches!(ttl, Ok(0 | 60)), "{ttl:?}");
                    assert!(ttl == Ok(0) || !must_fail);
                    if must_fail {
                        return;
                    }
                }
            });
        }
    });
}

#[test]
fn every_call_gets_a_response_when_the_server_stops() {
    in_many_orders(|world| {
        world.client(|handle| while put(&handle, "key").is_ok() {});
        world.client(|handle| while block_on(handle.consensus.linearizable_barrier()).is_ok() {});
        world.client(
            |handle| while block_on(handle.lease.renew(&Caller::anonymous(), 7)).is_ok() {},
        );
        world.client(|handle| {
            let mut session = handle.watch.open().expect("watch stream should open");
            while next(&mut session).is_ok() {}
        });
        let stop = world.stop.clone();
        world.client(move |_| stop.store(true, Ordering::SeqCst));
    });
}
