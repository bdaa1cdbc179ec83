//! Tests leases, locks and watches on one complete server. A manual clock lets minutes of lease
//! time pass instantly and makes the tests independent of machine speed.

use crate::fixture::Machine;
use bytes::Bytes;
use detcd_env::SystemSecrets;
use detcd_proto::Error;
use detcd_proto::etcdserverpb::alarm_request::AlarmAction;
use detcd_proto::etcdserverpb::compare::{CompareResult, TargetUnion};
use detcd_proto::etcdserverpb::request_op::Request;
use detcd_proto::etcdserverpb::{
    AlarmRequest, AlarmType, AuthEnableRequest, AuthRoleAddRequest, AuthUserAddRequest,
    AuthUserDeleteRequest, AuthUserGrantRoleRequest, CompactionRequest, Compare, LeaseGrantRequest,
    LeaseRevokeRequest, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, PutRequest, RangeRequest,
    RequestOp, TxnRequest, WatchCreateRequest, WatchResponse,
};
use detcd_proto::mvccpb::event::EventType;
use detcd_server::{Caller, Handle, Server, ServerConfig, WatchSession, queue_prefix};
use detcd_state::apply::request::Op;
use detcd_state::auth::{CertificateName, Identity, User};
use futures::FutureExt;
use std::sync::Arc;
use std::time::Duration;

/// A server on a machine with a manual clock, with shorthands for common requests.
struct Member {
    machine: Machine,
    server: Server,
}

impl Member {
    async fn new() -> Member {
        Member::with_config(ServerConfig::default()).await
    }

    async fn with_config(config: ServerConfig) -> Member {
        Member::start(Machine::with_manual_clock(), config).await
    }

    async fn start(machine: Machine, config: ServerConfig) -> Member {
        let server = machine.start(config).await;
        Member { machine, server }
    }

    async fn restart(self, config: ServerConfig) -> Member {
        self.machine.stop(self.server).await;
        Member::start(self.machine, config).await
    }

    fn handle(&self) -> Handle {
        self.server.handle()
    }

    /// Advances the clock until `work` completes.
    #[track_caller]
    fn run<T>(&self, work: impl Future<Output = T>) -> impl Future<Output = T> {
        self.machine.run(work)
    }

    async fn grant_with_ttl(&self, ttl: i64) -> i64 {
        let request = LeaseGrantRequest { ttl, id: 0 };
        let granted = self.run(self.handle().lease.grant(&Caller::anonymous(), request)).await;
        granted.unwrap().id
    }

    /// Returns the revision of the write.
    async fn put(&self, key: &str, value: &str) -> i64 {
        self.put_with_lease(key, value, 0).await
    }

    async fn put_with_lease(&self, key: &str, value: &str, lease: i64) -> i64 {
        let key = Bytes::from(key.to_owned());
        let value = Bytes::from(value.to_owned());
        let request = PutRequest { key, value, lease, ..Default::default() };
        let put = self.run(self.handle().kv.put(&Caller::anonymous(), request)).await;
        put.unwrap().header.unwrap().revision
    }

    /// Renews a lease. Returns its TTL, which is 0 if it has expired.
    async fn renew(&self, lease: i64) -> Result<i64, Error> {
        self.run(self.handle().lease.renew(&Caller::anonymous(), lease)).await
    }

    async fn time_to_live(&self, request: LeaseTimeToLiveRequest) -> LeaseTimeToLiveResponse {
        let handle = self.handle();
        let response = self.run(handle.lease.time_to_live(&Caller::anonymous(), request)).await;
        response.unwrap()
    }

    async fn lease_count(&self) -> usize {
        let listed = self.run(self.handle().lease.list(&Caller::anonymous())).await;
        listed.unwrap().leases.len()
    }

    /// The number of keys with this prefix.
    async fn count_keys(&self, prefix: &str) -> i64 {
        let key = Bytes::from(prefix.to_owned());
        let range_end = Bytes::from(format!("{prefix}~"));
        let request = RangeRequest { key, range_end, ..Default::default() };
        let range = self.run(self.handle().kv.range(&Caller::anonymous(), request)).await;
        range.unwrap().count
    }

    async fn next(&self, session: &mut WatchSession) -> WatchResponse {
        self.run(session.next()).await.expect("stream should stay open").unwrap()
    }
}

fn watch_from(key: &str, start_revision: i64) -> WatchCreateRequest {
    WatchCreateRequest { key: Bytes::from(key.to_owned()), start_revision, ..Default::default() }
}

#[tokio::test]
async fn lease_expires_only_after_keep_alives_stop() {
    let member = Member::new().await;
    let lease = member.grant_with_ttl(5).await;
    let put = member.put_with_lease("key", "value", lease).await;

    let mut session = member.handle().watch.open().unwrap();
    session.create(&Identity::Anonymous, &watch_from("key", put + 1));
    assert!(member.next(&mut session).await.created);

    // Renewals keep the lease alive for many times its TTL.
    for _ in 0..10 {
        member.machine.sleep(Duration::from_secs(4)).await;
        assert_eq!(member.renew(lease).await, Ok(5));
    }

    // It expires just after the TTL, which deletes its key.
    member.machine.sleep(Duration::from_millis(4900)).await;
    assert_eq!(member.count_keys("key").await, 1);
    member.machine.sleep(Duration::from_millis(700)).await;
    assert_eq!(member.count_keys("key").await, 0);

    let event = member.next(&mut session).await.events.remove(0);
    assert_eq!(event.r#type, EventType::Delete as i32);
    assert_eq!(event.kv.unwrap().mod_revision, put + 1);

    assert_eq!(member.renew(lease).await, Ok(0));
    let gone = LeaseTimeToLiveRequest { id: lease, keys: true };
    let gone = member.time_to_live(gone).await;
    assert_eq!((gone.ttl, gone.granted_ttl), (-1, 0));
}

#[tokio::test]
async fn renewed_lease_keeps_its_full_ttl_under_the_next_leader() {
    let lease_checkpoint_interval = Duration::from_secs(2);
    let config = ServerConfig { lease_checkpoint_interval, ..ServerConfig::default() };
    let member = Member::with_config(config.clone()).await;
    let lease = member.grant_with_ttl(30).await;
    member.put_with_lease("key", "value", lease).await;

    // The log records a remaining TTL of about ten seconds, followed by the renewal.
    member.machine.sleep(Duration::from_secs(20)).await;
    assert_eq!(member.renew(lease).await, Ok(30));

    let member = member.restart(config).await;
    member.machine.sleep(Duration::from_secs(25)).await;
    assert_eq!(member.count_keys("key").await, 1);
    member.machine.sleep(Duration::from_secs(8)).await;
    assert_eq!(member.count_keys("key").await, 0);
}

#[tokio::test]
async fn response_header_has_the_revision_at_which_the_request_was_applied() {
    let member = Member::new().await;
    let handle = member.handle();
    let caller = Caller::anonymous();
    let lease = member.grant_with_ttl(60).await;
    let put = member.put_with_lease("key", "value", lease).await;

    let grant = handle.lease.grant(&caller, LeaseGrantRequest { ttl: 60, id: 0 });
    let revoke = handle.lease.revoke(&caller, LeaseRevokeRequest { id: lease });
    let compaction = CompactionRequest { revision: put, physical: true };
    let compact = handle.kv.compact(&caller, compaction);
    let alarm = handle.maintenance.alarm(&caller, AlarmRequest::default());

    // All requests are in the log together, and the put is applied last.
    let later = PutRequest { key: "later".into(), ..Default::default() };
    let all = async {
        tokio::join!(biased; grant, revoke, compact, alarm, handle.kv.put(&caller, later))
    };
    let (grant, revoke, compact, alarm, later) = member.run(all).await;

    let headers = [
        grant.unwrap().header,
        revoke.unwrap().header,
        compact.unwrap().header,
        alarm.unwrap().header,
        later.unwrap().header,
    ];
    // Only the revocation, which deletes a key, and the last put create revisions.
    let revisions = headers.map(|header| header.unwrap().revision);
    assert_eq!(revisions, [put, put + 1, put + 1, put + 1, put + 2]);
}

#[tokio::test]
async fn wall_clock_jump_does_not_expire_leases() {
    let member = Member::new().await;
    let lease = member.grant_with_ttl(60).await;

    let clock = member.machine.manual_clock.as_ref().unwrap();
    clock.set_wall(Duration::from_secs(4_000_000_000));
    member.machine.sleep(Duration::from_secs(10)).await;
    clock.set_wall(Duration::ZERO);

    let request = LeaseTimeToLiveRequest { id: lease, keys: false };
    let left = member.time_to_live(request).await;
    assert!((48..=50).contains(&left.ttl), "{} seconds left", left.ttl);
}

#[tokio::test]
async fn lease_responses_match_etcd() {
    let member = Member::new().await;
    let handle = member.handle();
    let caller = Caller::anonymous();
    let grant = |ttl, id| handle.lease.grant(&caller, LeaseGrantRequest { ttl, id });

    // A TTL below the minimum is raised to it.
    assert_eq!(member.run(grant(1, 4711)).await.unwrap().ttl, 2);
    assert_eq!(member.run(grant(60, 4711)).await, Err(Error::LeaseExists));
    assert_eq!(member.run(grant(9_000_000_001, 0)).await, Err(Error::LeaseTtlTooLarge));

    // A negative TTL is raised too. With ID 0, the server chooses the ID.
    let given = member.run(grant(-5, 0)).await.unwrap();
    assert!(given.id > 0 && given.ttl == 2);
    assert_eq!(member.lease_count().await, 2);

    let revoke = handle.lease.revoke(&caller, LeaseRevokeRequest { id: 99 });
    assert_eq!(member.run(revoke).await, Err(Error::LeaseNotFound));
}

#[tokio::test]
async fn mass_lease_expiry_is_prompt_and_does_not_block_writes() {
    const LEASES: i64 = 1_000;
    let member = Member::new().await;
    let handle = member.handle();
    let caller = Caller::anonymous();

    let grants = (1..=LEASES).map(|id| {
        let handle = &handle;
        let caller = &caller;
        async move {
            let request = LeaseGrantRequest { ttl: 30, id };
            handle.lease.grant(caller, request).await.unwrap();
            let key = Bytes::from(format!("leased/{id}"));
            let put = PutRequest { key, lease: id, ..Default::default() };
            handle.kv.put(caller, put).await.unwrap();
        }
    });
    member.run(futures::future::join_all(grants)).await;
    assert_eq!(member.count_keys("leased/").await, LEASES);

    member.machine.sleep(Duration::from_secs(30)).await;
    let before = handle.clock.now();
    while member.count_keys("leased/").await > 0 {
        member.put("other", "write").await;
        assert!(handle.clock.now() - before < Duration::from_secs(5), "leases expired too slowly");
    }
    assert_eq!(member.lease_count().await, 0);
}

#[tokio::test]
async fn locks_are_granted_in_order_and_canceled_waiters_are_dequeued() {
    let member = Member::new().await;
    let handle = member.handle();
    let caller = Caller::anonymous();
    let prefix = queue_prefix(&Bytes::from("lock"));
    let leases = [
        member.grant_with_ttl(600).await,
        member.grant_with_ttl(600).await,
        member.grant_with_ttl(600).await,
    ];
    let lock = |n: usize| {
        handle.lock.queues.join_and_wait(&caller, &prefix, leases[n], Bytes::new(), || ())
    };

    let first = member.run(lock(0)).await.unwrap().expect("lock should be free");
    assert!(!first.must_wait);

    let mut second = Box::pin(lock(1));
    let mut third = Box::pin(lock(2));

    // Each waiting caller has two watchers.
    let both_wait = async {
        while member.handle().internals.watchers.hub().stats().watchers < 4 {
            tokio::task::yield_now().await;
        }
    };
    let waiting = member.run(async {
        tokio::select! {
            biased;
            _ = &mut second => "second",
            _ = &mut third => "third",
            () = both_wait => "nobody",
        }
    });
    assert_eq!(waiting.await, "nobody", "no waiter should acquire a held lock");
    assert_eq!(member.count_keys("lock/").await, 3);

    // A canceled waiter leaves no key behind and wakes no other waiter.
    drop(second);
    member.machine.sleep(Duration::from_millis(100)).await;
    assert_eq!(member.count_keys("lock/").await, 2);

    member.run(handle.lock.queues.leave(&caller, &first.queue_key)).await.unwrap();
    let third = member.run(third).await.unwrap().expect("waiter should acquire the lock");
    assert!(third.queue_key.revision > first.queue_key.revision);

    // Locking again with the same lease reuses its queue key.
    let again = member.run(lock(2)).await.unwrap().expect("lease should still hold the lock");
    assert_eq!(again.queue_key, third.queue_key);
}

#[tokio::test]
async fn retried_lock_request_keeps_the_key_of_the_canceled_one() {
    let member = Member::new().await;
    let handle = member.handle();
    let caller = Caller::anonymous();
    let prefix = queue_prefix(&Bytes::from("lock"));
    let lease = member.grant_with_ttl(600).await;
    let lock =
        || Box::pin(handle.lock.queues.join_and_wait(&caller, &prefix, lease, Bytes::new(), || ()));
    // Cancel the request while its key is being proposed.
    let cancel_attempt = || assert!(lock().now_or_never().is_none());

    // Canceled requests are removed from the queue, even several in a row.
    for calls in 1..4 {
        for _ in 0..calls {
            cancel_attempt();
        }
        member.machine.sleep(Duration::from_millis(100)).await;
        assert_eq!(member.count_keys("lock/").await, 0, "after {calls} calls");
    }

    // The caller retries: the second request gets the lock even though the first and third are
    // canceled.
    cancel_attempt();
    let held = member.run(lock()).await.unwrap().expect("lock should be free");
    member.machine.sleep(Duration::from_millis(100)).await;
    cancel_attempt();
    member.machine.sleep(Duration::from_millis(100)).await;
    assert_eq!(member.count_keys("lock/").await, 1);
    member.run(handle.lock.queues.leave(&caller, &held.queue_key)).await.unwrap();
    assert_eq!(member.count_keys("lock/").await, 0);
}

#[tokio::test]
async fn waiter_fails_promptly_when_its_lease_expires() {
    let member = Member::new().await;
    let handle = member.handle();
    let caller = Caller::anonymous();
    let prefix = queue_prefix(&Bytes::from("lock"));
    let holder = member.grant_with_ttl(600).await;
    let waiter = member.grant_with_ttl(3).await;

    let held = handle.lock.queues.join_and_wait(&caller, &prefix, holder, Bytes::new(), || ());
    member.run(held).await.unwrap().expect("lock should be free");

    let began = handle.clock.now();
    let rejected = handle.lock.queues.join_and_wait(&caller, &prefix, waiter, Bytes::new(), || ());
    assert!(member.run(rejected).await.unwrap().is_none());
    assert!(handle.clock.now() - began < Duration::from_secs(5));

    let unknown = handle.lock.queues.join_and_wait(&caller, &prefix, 12345, Bytes::new(), || ());
    assert_eq!(member.run(unknown).await.err(), Some(Error::LeaseNotFound));
}

/// The election of the current leader has been compacted, so the observer cannot watch from that
/// revision. It must still report the leader exactly once.
#[tokio::test]
async fn observer_is_notified_once_of_a_leader_elected_before_compaction() {
    let member = Member::new().await;
    let handle = member.handle();
    let caller = Caller::anonymous();

    let elected = member.put("election/1", "leader").await;
    member.put("other", "first").await;
    let revision = member.put("other", "second").await;
    let compaction = CompactionRequest { revision, physical: true };
    member.run(handle.kv.compact(&caller, compaction)).await.unwrap();

    let name = Bytes::from("election");
    let mut observer = member.run(handle.election.observe(&caller, &name)).await.unwrap();
    let first = member.run(observer.next_if_permitted()).await.unwrap();
    assert_eq!(first.kv.unwrap().mod_revision, elected);

    tokio::select! {
        biased;
        again = observer.next_if_permitted() => panic!("unexpected notification: {again:?}"),
        () = member.machine.sleep(Duration::from_secs(1)) => {}
    }
}

#[tokio::test]
async fn unknown_alarm_type_is_rejected() {
    let member = Member::new().await;
    let handle = member.handle();
    let caller = Caller::anonymous();
    let request = AlarmRequest { action: AlarmAction::Activate.into(), member_id: 1, alarm: 99 };
    let response = member.run(handle.maintenance.alarm(&caller, request)).await;
    assert_eq!(response, Err(Error::UnknownEnum("alarm type")));
}

#[tokio::test]
async fn a_watch_from_an_old_revision_catches_up_without_a_gap() {
    let member = Member::new().await;
    let mut last = 0;
    for n in 0..300 {
        last = member.put("key", &n.to_string()).await;
    }

    let mut session = member.handle().watch.open().unwrap();
    session.create(&Identity::Anonymous, &watch_from("key", 2));
    let created = member.next(&mut session).await;
    let header = created.header.unwrap();
    assert!(created.created && header.revision == last && header.member_id != 0);

    member.put("key", "present").await;
    let mut revisions = Vec::new();
    while revisions.len() < 301 {
        let response = member.next(&mut session).await;
        revisions.extend(response.events.iter().map(|e| e.kv.as_ref().unwrap().mod_revision));
    }
    assert_eq!(revisions, (2..=last + 1).collect::<Vec<_>>());

    session.request_progress();
    let progress = member.next(&mut session).await;
    // Watch ID -1 marks a notification for the whole stream.
    assert_eq!((progress.watch_id, progress.header.unwrap().revision), (-1, last + 1));
}

#[tokio::test]
async fn streams_end_when_the_server_stops() {
    let member = Member::new().await;

    let mut session = member.handle().watch.open().unwrap();
    session.create(&Identity::Anonymous, &watch_from("key", 0));
    assert!(member.next(&mut session).await.created);
    let handle = member.handle();
    member.server.stop();
    assert_eq!(session.next().await, Some(Err(Error::Stopped)));
    assert_eq!(session.next().await, None);
    assert_eq!(handle.lease.renew(&Caller::anonymous(), 1).await, Err(Error::Stopped));
}

#[tokio::test]
async fn salts_and_tokens_are_not_derived_from_the_seed() {
    let first = generate_secrets().await;
    let second = generate_secrets().await;

    assert_ne!(first.password_hash, second.password_hash);
    assert_ne!(first.token_prefix, second.token_prefix);
}

struct Secrets {
    password_hash: String,
    /// The random part of a simple token.
    token_prefix: String,
}

/// Starts a member, always with the same seed, enables authentication, and logs in as root.
async fn generate_secrets() -> Secrets {
    let mut config = ServerConfig::default();
    config.base.bcrypt_cost = 4;
    let mut machine = Machine::with_manual_clock();
    machine.env.secrets = Arc::new(SystemSecrets);
    let member = Member::start(machine, config).await;
    let handle = member.handle();
    let caller = Caller::anonymous();

    let password_hash = handle.auth.hash_password("a".into()).await.unwrap();
    let user = AuthUserAddRequest {
        name: "root".into(),
        hashed_password: password_hash.clone(),
        ..Default::default()
    };
    let grant = AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
    for op in
        [Op::AuthUserAdd(user), Op::AuthUserGrantRole(grant), Op::AuthEnable(AuthEnableRequest {})]
    {
        member.run(handle.auth.change_auth(&caller, op)).await.unwrap();
    }

    // bcrypt takes real time, so the clock stays where it is.
    let token = handle.auth.authenticate(&caller, "root", "a".into()).await;
    let token = token.unwrap();
    let (prefix, _) = token.split_once('.').unwrap();
    Secrets { password_hash, token_prefix: prefix.to_string() }
}

#[tokio::test]
async fn long_read_transaction_at_a_negative_revision_fails_as_compacted() {
    let member = Member::new().await;
    for number in 0..10 {
        member.put(&format!("k{number}"), "v").await;
    }

    // Together, these compares scan more keys than a single read step allows.
    let all_exist = Compare {
        key: "k".into(),
        range_end: "l".into(),
        result: CompareResult::Greater.into(),
        ..Default::default()
    };
    let range = RangeRequest { key: "k0".into(), revision: -2, ..Default::default() };
    let request = TxnRequest {
        compare: vec![all_exist; 100],
        success: vec![RequestOp { request: Some(Request::RequestRange(range)) }],
        failure: Vec::new(),
    };

    let response = member.run(member.handle().kv.txn(&Caller::anonymous(), request)).await;
    assert_eq!(response, Err(Error::Compacted));
}

#[tokio::test]
async fn long_read_with_a_certificate_fails_only_if_it_loses_permission() {
    let member = Member::new().await;
    let handle = member.handle();
    let change = async |op| member.run(handle.auth.change_auth(&Caller::server(), op)).await;
    for number in 0..10 {
        member.put(&format!("k{number}"), "v").await;
    }
    for name in ["root", "bob"] {
        let user = AuthUserAddRequest { name: name.into(), ..Default::default() };
        let grant = AuthUserGrantRoleRequest { user: name.into(), role: "root".into() };
        change(Op::AuthUserAdd(user)).await.unwrap();
        change(Op::AuthUserGrantRole(grant)).await.unwrap();
    }

    // Together, these ranges scan more keys than a single read step allows.
    let range = RangeRequest {
        key: "k".into(),
        range_end: "l".into(),
        serializable: true,
        ..Default::default()
    };
    let success = vec![RequestOp { request: Some(Request::RequestRange(range)) }; 100];
    let request = TxnRequest { success, ..Default::default() };

    let denied = Some(Error::PermissionDenied);
    for (name, op, expected) in [
        ("nobody", Op::AuthEnable(AuthEnableRequest {}), denied.clone()),
        ("bob", Op::AuthRoleAdd(AuthRoleAddRequest { name: "other".into() }), None),
        ("bob", Op::AuthUserDelete(AuthUserDeleteRequest { name: "bob".into() }), denied),
    ] {
        let names = CertificateName { common_name: name.into(), uris: Vec::new() };
        let identity = Identity::Unchecked(User::of_certificate(&names));
        let caller = Caller { identity, ..Caller::anonymous() };

        let mut read = Box::pin(handle.kv.txn(&caller, request.clone()));
        assert!(read.as_mut().now_or_never().is_none(), "read should need several steps");
        change(op).await.unwrap();
        assert_eq!(member.run(read).await.err(), expected, "{name}");
    }
}

#[tokio::test]
async fn corrupt_alarm_rejects_reads() {
    let member = Member::new().await;
    let handle = member.handle();
    let caller = Caller::anonymous();
    member.put("key", "value").await;

    let action = AlarmAction::Activate.into();
    let alarm = AlarmRequest { action, member_id: 0, alarm: AlarmType::Corrupt.into() };
    member.run(handle.maintenance.alarm(&caller, alarm)).await.unwrap();

    for serializable in [false, true] {
        let range = RangeRequest { key: "key".into(), serializable, ..Default::default() };
        let read = member.run(handle.kv.range(&caller, range.clone())).await;
        assert_eq!(read.err(), Some(Error::Corrupt));

        let success = vec![RequestOp { request: Some(Request::RequestRange(range)) }];
        let txn = TxnRequest { success, ..Default::default() };
        let read = member.run(handle.kv.txn(&caller, txn)).await;
        assert_eq!(read.err(), Some(Error::Corrupt));
    }
}

/// The settings of a build that knows only the previous feature version.
fn earlier_version() -> ServerConfig {
    let current = ServerConfig::default();
    ServerConfig { feature_version: current.feature_version - 1, ..current }
}

#[tokio::test]
async fn feature_version_increases_only_after_the_rollback_window() {
    let earlier = earlier_version().feature_version;
    let member = Member::with_config(earlier_version()).await;

    let config = ServerConfig { rollback_time: Duration::from_secs(30), ..ServerConfig::default() };
    let member = member.restart(config).await;
    let handle = member.handle();
    member.put("key", "value").await;

    member.machine.sleep(Duration::from_secs(25)).await;
    assert_eq!(handle.state.read().members.feature_version(), earlier);

    member.machine.sleep(Duration::from_secs(20)).await;
    assert_eq!(handle.state.read().members.feature_version(), earlier + 1);
}

#[tokio::test]
async fn late_rollback_is_rejected_and_preserves_data() {
    let member = Member::new().await;
    member.put("key", "value").await;

    member.run(member.server.begin_shutdown()).await;
    member.run(member.server.checkpoint_before_shutdown()).await;
    let Member { machine, server } = member;
    machine.stop(server).await;

    let started = machine.try_start(earlier_version()).await;
    let rejection = started.map(drop).expect_err("the checkpoint is too new");
    assert!(rejection.to_string().contains("a newer version of detcd"), "{rejection}");

    // The current build still starts with all data.
    let member = Member::start(machine, ServerConfig::default()).await;
    assert_eq!(member.count_keys("key").await, 1);

    assert!(
        rejection.is_data_intact(),
        "after a fatal line, Bitnami's image deletes the directory"
    );
}

#[tokio::test]
async fn password_over_the_bcrypt_limit_is_rejected() {
    let member = Member::new().await;

    let hash = member.handle().auth.hash_password("x".repeat(73)).await;

    assert_eq!(hash, Err(Error::PasswordTooLong));
}

/// A read-only transaction runs in several steps. Between them, a write falsifies its compares and
/// a compaction invalidates its success branch, so it must report failure instead of a compaction
/// error.
#[tokio::test]
async fn long_read_transaction_ignores_errors_from_a_stale_branch() {
    let member = Member::new().await;
    let handle = member.handle();
    let caller = Caller::anonymous();
    for number in 0..10 {
        member.put(&format!("k{number}"), "v").await;
    }

    // Together, these compares scan more keys than a single read step allows.
    let none_has_changed = Compare {
        key: "k".into(),
        range_end: "l".into(),
        target_union: Some(TargetUnion::Version(1)),
        ..Default::default()
    };
    let old =
        RangeRequest { key: "k0".into(), revision: 2, serializable: true, ..Default::default() };
    let request = TxnRequest {
        compare: vec![none_has_changed; 100],
        success: vec![RequestOp { request: Some(Request::RequestRange(old)) }],
        failure: Vec::new(),
    };
    let mut txn = std::pin::pin!(handle.kv.txn(&caller, request));
    assert!(futures::poll!(&mut txn).is_pending());

    let revision = member.put("k0", "changed").await;
    let compaction = CompactionRequest { revision, physical: false };
    member.run(handle.kv.compact(&caller, compaction)).await.unwrap();

    assert_eq!(member.run(txn).await.map(|response| response.succeeded), Ok(false));
}
