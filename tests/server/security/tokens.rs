//! An invalidated token stays invalid, and a long-running RPC ends when it loses its permission.
//!
//! A token is invalidated when it expires, its user is deleted, or the password changes.

use crate::security::client::{CallError, Client, PASSWORD, Responses, TIMEOUT, WAIT, base64};
use crate::security::members::{binary, start};
use crate::security::unauthorized::{Generator, protected_rpcs};
use aws_lc_rs::hmac;
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use detcd_proto::etcdserverpb::PutRequest;
use harness::{Cluster, eventually_async};
use prost_reflect::{DynamicMessage, MethodDescriptor};
use serde_json::{Value, json};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

const KEY: &[u8] = b"a key that is long enough for HS256";

#[derive(Clone, Copy)]
enum TokenKind {
    Simple,
    Jwt,
}

/// Expected behavior of a user's in-flight RPCs after an auth change.
#[derive(PartialEq)]
enum Expected {
    Terminated,
    Unaffected,
}

/// Starts members with signed or simple tokens.
fn start_with(kind: TokenKind, count: usize, flags: &[&str]) -> Cluster {
    let flags = [flags, &["--bcrypt-cost=4"]].concat();
    let mut cluster = Cluster::prepare(&binary(), count, &flags).unwrap();
    for index in 0..count {
        spawn(&mut cluster, index, kind);
    }
    for index in 0..count {
        cluster.wait_ready(index, TIMEOUT).unwrap();
    }
    cluster
}

fn spawn(cluster: &mut Cluster, index: usize, kind: TokenKind) {
    let key = cluster.members[index].dir.with_extension("key");
    std::fs::write(&key, KEY).unwrap();
    let jwt = format!("--auth-token=jwt,sign-method=HS256,priv-key={}", key.display());
    let flag = match kind {
        TokenKind::Jwt => &jwt,
        TokenKind::Simple => "--auth-token=simple",
    };
    cluster.spawn_with(index, &[flag]).unwrap();
}

/// Asserts that every RPC requiring authentication rejects this token as invalid or outdated.
async fn assert_token_rejected(url: &str, token: &str, reason: &str) {
    let client = Client::new(url).with_token(token);
    let mut generator = Generator::new(1);
    for method in protected_rpcs(&client) {
        let mut is_rejected = false;
        // Some requests are rejected earlier because they are malformed.
        for _ in 0..50 {
            let request = generator.message(&method.input());
            let response = client.call_method(method, &request).await;
            let error = response.expect_err(&format!("{} after {reason}", method.name()));
            is_rejected = error.contains("invalid auth token") || error.contains("store is old");
            if is_rejected {
                break;
            }
        }
        assert!(is_rejected, "{} after {reason}", method.name());
    }
}

async fn check_revoked_tokens_stay_invalid(kind: TokenKind) {
    let flags = ["--snapshot-count=20", "--snapshot-catchup-entries=5"];
    let mut cluster = start_with(kind, 3, &flags);
    let urls = cluster.endpoints();
    let root = Client::new(&urls[0]).enable_auth().await;

    let mut tokens = Vec::new();
    for name in ["changed", "deleted", "added again"] {
        root.add_user(name, "root").await;
        let token = root.log_in(name).await.token.unwrap();
        Client::new(&urls[2]).with_token(&token).ok("UserList", json!({})).await;
        tokens.push((token, name));
    }

    // Invalidate the tokens while member 2 is down.
    cluster.terminate(2).unwrap();
    cluster.wait_exit(2, TIMEOUT).unwrap();
    eventually_async(WAIT, "a leader is elected", async || {
        root.call("UserList", json!({})).await.is_ok()
    })
    .await;
    root.ok("UserChangePassword", json!({"name": "changed", "password": PASSWORD})).await;
    for name in ["deleted", "added again"] {
        root.ok("UserDelete", json!({"name": name})).await;
    }
    root.add_user("added again", "root").await;

    // Member 2 falls far enough behind that it receives the changes in a snapshot.
    let root = root.log_in("root").await;
    for number in 0..400 {
        root.put("filler", &number.to_string()).await;
    }
    spawn(&mut cluster, 2, kind);
    cluster.wait_for_log(2, "snapshot installed", WAIT).await;
    cluster.wait_ready(2, TIMEOUT).unwrap();

    // Member 1 recovers the changes from its own disk.
    cluster.terminate(1).unwrap();
    cluster.wait_exit(1, TIMEOUT).unwrap();
    spawn(&mut cluster, 1, kind);
    cluster.wait_ready(1, TIMEOUT).unwrap();

    for url in &urls {
        Client::new(url).log_in("changed").await.ok("UserList", json!({})).await;
        for (token, reason) in &tokens {
            assert_token_rejected(url, token, reason).await;
        }
    }
}

/// A simple token is rejected after a password change or user deletion, even if the user is
/// recreated. This also holds on members that have restarted or installed a snapshot.
#[tokio::test]
async fn revoked_simple_token_is_rejected_by_every_rpc_on_every_member() {
    check_revoked_tokens_stay_invalid(TokenKind::Simple).await;
}

/// A JWT is rejected after a password change or user deletion, even if the user is recreated. This
/// also holds on members that have restarted or installed a snapshot.
#[tokio::test]
async fn revoked_jwt_is_rejected_by_every_rpc_on_every_member() {
    check_revoked_tokens_stay_invalid(TokenKind::Jwt).await;
}

/// A password changes while a follower is suspended. On resuming, the follower rejects the old
/// token even if it has not applied the change yet.
#[tokio::test]
async fn lagging_member_rejects_a_newly_revoked_token() {
    let cluster = start(3, &[]);
    let urls = cluster.endpoints();
    let token = Client::new(&urls[0]).enable_auth().await.token.unwrap();
    let mut roots: Vec<Client> =
        urls.iter().map(|url| Client::new(url).with_token(&token)).collect();

    let status = roots[0].ok("Status", json!({})).await;
    // Member 1 if member 0 leads, and otherwise member 0.
    let follower = usize::from(status["leader"] == status["header"]["memberId"]);
    let lagging = roots.remove(follower);
    lagging.ok("UserList", json!({})).await;

    cluster.freeze(follower).unwrap();
    // Queue other entries so that the change is not the first thing the member reads on resuming.
    for _ in 0..20 {
        roots[0].put("filler", &"x".repeat(50_000)).await;
    }
    roots[0].ok("UserChangePassword", json!({"name": "root", "password": "another"})).await;

    let calls = [
        ("RoleAdd", json!({"name": "a"})),
        ("LeaseGrant", json!({"TTL": 9})),
        ("Snapshot", json!({})),
    ];
    let sent = futures::future::join_all(calls.map(|(rpc, request)| lagging.call(rpc, request)));
    let thaw = async {
        // The requests are rejected regardless, but the test is stronger if they arrive first.
        tokio::time::sleep(Duration::from_millis(100)).await;
        cluster.signal(follower, "-CONT").unwrap();
    };
    let (responses, ()) = tokio::join!(sent, thaw);
    assert_eq!(responses.iter().map(Result::is_ok).collect::<Vec<_>>(), [false; 3]);
}

/// RPCs that a member authorizes from its local auth state, as listed in `users.md`. `Range` and
/// `MemberList` are excluded because `request_for` makes them linearizable.
const AUTHORIZED_LOCALLY: [&str; 8] = [
    "Watch",
    "Observe",
    "Status",
    "LeaseKeepAlive",
    "LeaseTimeToLive",
    "Snapshot",
    "Hash",
    "HashKV",
];

/// A request that passes all checks before authorization. `member` is the id of a member.
fn request_for(method: &MethodDescriptor, member: &Value) -> Value {
    let key = base64("k");
    let leader = json!({"name": key, "key": key, "rev": 1});
    let urls = ["http://127.0.0.1:1"];
    match method.name() {
        "Range" | "RangeStream" | "Put" | "DeleteRange" | "Unlock" => json!({"key": key}),
        "Txn" => json!({"success": [{"requestPut": {"key": key}}]}),
        "LeaseGrant" => json!({"TTL": 60}),
        "MemberAdd" => json!({"peerURLs": urls, "isLearner": true}),
        "MemberRemove" | "MemberPromote" => json!({"ID": member}),
        "MemberUpdate" => json!({"ID": member, "peerURLs": urls}),
        "MemberList" => json!({"linearizable": true}),
        "MoveLeader" => json!({"targetID": member}),
        "Lock" | "Campaign" | "Leader" => json!({"name": key}),
        "Proclaim" | "Resign" => json!({"leader": leader}),
        _ => json!({}),
    }
}

/// Root's password changes while a member is partitioned. Each RPC is sent to that member with the
/// old token, and then the partition heals.
#[tokio::test]
async fn partitioned_member_rejects_a_revoked_token_for_every_rpc() {
    let cluster = Cluster::start_with_latency(&binary(), 3, &["--bcrypt-cost=4"], Duration::ZERO);
    let cluster = cluster.unwrap();
    let urls = cluster.endpoints();
    let root = Client::new(&urls[0]).enable_auth().await;
    let lagging = Client::new(&urls[2]).with_token(root.token.as_ref().unwrap());
    lagging.ok("UserList", json!({})).await;
    let member = &root.ok("Status", json!({})).await["header"]["memberId"];

    // Member 2 also dials its peers, so it stays suspended while they accept connections.
    let set_blocked = |members: &[usize], is_blocked| {
        members.iter().for_each(|index| cluster.set_peer_port_blocked(*index, is_blocked));
    };
    cluster.freeze(2).unwrap();
    set_blocked(&[0, 1, 2], /* is_blocked */ true);
    set_blocked(&[0, 1], false);
    eventually_async(WAIT, "the password is changed", async || {
        let change = json!({"name": "root", "password": "another"});
        let changed = root.call("UserChangePassword", change).await;
        changed.is_ok() || changed.is_err_and(|error| error.contains("invalid auth token"))
    })
    .await;
    set_blocked(&[0, 1], true);
    cluster.signal(2, "-CONT").unwrap();

    // The member still accepts the token for its status, so it does not know of the change.
    eventually_async(WAIT, "the partitioned member loses its leader", async || {
        lagging.ok("Status", json!({})).await["leader"].is_null()
    })
    .await;

    // These calls need no leader, so they work during an outage.
    lagging.ok("Range", json!({"key": base64("k"), "serializable": true})).await;
    lagging.ok("Watch", json!({"createRequest": {"key": base64("k")}})).await;
    for rpc in ["MemberList", "Snapshot", "Hash", "HashKV"] {
        lagging.ok(rpc, json!({})).await;
    }

    let methods = protected_rpcs(&lagging).filter(|rpc| !AUTHORIZED_LOCALLY.contains(&rpc.name()));
    let calls = methods.map(async |method| {
        (method.name(), lagging.call(method.name(), request_for(method, member)).await)
    });
    let heal = async {
        // The requests are rejected regardless, but the test is stronger if they arrive first.
        tokio::time::sleep(Duration::from_millis(300)).await;
        set_blocked(&[0, 1, 2], false);
    };
    let (mut responses, ()) = tokio::join!(futures::future::join_all(calls), heal);

    // On a slow machine, the election may outlast the request timeout.
    let rejections = ["invalid auth token", "store is old", "no leader", "request timed out"];
    responses.retain(|(_, response)| {
        !response.as_ref().is_err_and(|error| rejections.iter().any(|text| error.contains(text)))
    });
    assert!(responses.is_empty(), "{responses:#?}");
}

/// Signs a root JWT for an auth revision, valid from `nbf` to `exp` in Unix seconds. Like
/// third-party tokens, it has an audience and a fractional expiry.
fn sign_jwt(revision: u64, nbf: u64, exp: u64) -> String {
    let exp = Duration::from_secs(exp).as_secs_f64() + 0.5;
    let claims =
        json!({"username": "root", "revision": revision, "nbf": nbf, "exp": exp, "aud": "a"});

    let header = BASE64_URL_SAFE_NO_PAD.encode(r#"{"typ":"JWT","alg":"HS256"}"#);
    let signed = format!("{header}.{}", BASE64_URL_SAFE_NO_PAD.encode(claims.to_string()));
    let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, KEY), signed.as_bytes());
    format!("{signed}.{}", BASE64_URL_SAFE_NO_PAD.encode(signature))
}

/// An external issuer may sign JWTs with the same key. They are rejected if expired, not yet valid,
/// or issued for any auth revision other than the current one.
#[tokio::test]
async fn external_jwt_requires_valid_times_and_the_current_auth_revision() {
    let cluster = start_with(TokenKind::Jwt, 1, &[]);
    let url = &cluster.endpoints()[0];
    let root = Client::new(url).enable_auth().await;
    let status = root.ok("AuthStatus", json!({})).await;
    let revision: u64 = status["authRevision"].as_str().and_then(|n| n.parse().ok()).unwrap();

    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
    let past = now - 3600;
    let future = now + 3600;
    root.with_token(&sign_jwt(revision, past, future)).put("a", "b").await;

    assert_token_rejected(url, &sign_jwt(revision, past, past), "its expiry").await;
    assert_token_rejected(url, &sign_jwt(revision, future, future), "a future start time").await;
    assert_token_rejected(url, &sign_jwt(revision - 1, past, future), "an auth change").await;
    assert_token_rejected(url, &sign_jwt(revision + 1, past, future), "a future revision").await;
}

/// Changing another user makes a JWT stale for key operations, but does not affect a simple token.
#[tokio::test]
async fn user_change_makes_jwts_stale_but_not_simple_tokens() {
    for (kind, is_too_old) in [(TokenKind::Simple, false), (TokenKind::Jwt, true)] {
        let cluster = start_with(kind, 1, &[]);
        let root = Client::new(&cluster.endpoints()[0]).enable_auth().await;
        root.ok("UserDelete", json!({"name": "ann"})).await;

        let key = json!({"key": base64("k")});
        let on_key = ["Range", "RangeStream", "Put", "DeleteRange"].map(|rpc| (rpc, key.clone()));
        let others = [
            ("Txn", json!({"compare": [key]})),
            ("Watch", json!({"createRequest": key})),
            ("Lock", json!({"name": base64("a")})),
            ("Campaign", json!({"name": base64("b")})),
            ("Observe", json!({"name": base64("b")})),
        ];
        for (rpc, request) in on_key.into_iter().chain(others) {
            match root.call(rpc, request).await {
                Ok(_) => assert!(!is_too_old, "{rpc}"),
                Err(error) => assert!(is_too_old && error.contains("store is old"), "{error:?}"),
            }
        }
        root.log_in("root").await.put("k", "").await;
    }
}

#[tokio::test]
async fn disabling_authentication_invalidates_jwts() {
    let cluster = start_with(TokenKind::Jwt, 1, &[]);
    let anonymous = Client::new(&cluster.endpoints()[0]);
    let root = anonymous.enable_auth().await;
    root.ok("AuthDisable", json!({})).await;
    anonymous.ok("AuthEnable", json!({})).await;

    let rejection =
        root.call("Range", json!({"key": base64("k")})).await.expect_err("JWT should be stale");
    assert!(rejection.contains("store is old"), "{rejection:?}");
}

/// A user is added and logs in while a follower is suspended. When it resumes, it accepts the
/// token, although it may not have applied any of that yet.
#[tokio::test]
async fn a_lagging_member_accepts_a_token_that_has_just_been_issued() {
    for kind in [TokenKind::Simple, TokenKind::Jwt] {
        let cluster = start_with(kind, 3, &[]);
        let urls = cluster.endpoints();
        let first = Client::new(&urls[0]).enable_auth().await;
        let status = first.ok("Status", json!({})).await;
        // Member 1 if member 0 leads, and otherwise member 0.
        let follower = usize::from(status["leader"] == status["header"]["memberId"]);
        let root = Client::new(&urls[1 - follower]).log_in("root").await;
        let lagging = Client::new(&urls[follower]).log_in("root").await;

        cluster.freeze(follower).unwrap();
        // Queue other entries so that the login is not the first thing the member reads on
        // resuming.
        for _ in 0..20 {
            root.put("filler", &"x".repeat(50_000)).await;
        }
        root.add_user("bob", "own").await;
        let bob = lagging.with_token(&root.log_in("bob").await.token.unwrap());

        let thaw = async {
            // The request succeeds regardless, but the test is stronger if it arrives first.
            tokio::time::sleep(Duration::from_millis(100)).await;
            cluster.signal(follower, "-CONT").unwrap();
        };
        let read = json!({"key": base64("/own/a"), "serializable": true});
        tokio::join!(bob.ok("Range", read), thaw);
    }
}

/// A member that applies a login late must not restart the token's lifetime.
#[tokio::test]
async fn expired_simple_token_is_not_revived_by_log_replay() {
    let mut cluster = start(3, &["--auth-token-ttl=2"]);
    let urls = cluster.endpoints();
    let anonymous = Client::new(&urls[0]);
    anonymous.enable_auth().await;

    cluster.terminate(2).unwrap();
    cluster.wait_exit(2, TIMEOUT).unwrap();
    eventually_async(WAIT, "a leader is elected", async || {
        anonymous.call("AuthStatus", json!({})).await.is_ok()
    })
    .await;

    let unused = anonymous.log_in("root").await.token.unwrap();
    // Sleep instead of polling, since using the token would renew it.
    tokio::time::sleep(Duration::from_millis(2100)).await;
    cluster.spawn(2).unwrap();
    cluster.wait_ready(2, TIMEOUT).unwrap();
    assert_token_rejected(&urls[2], &unused, "its expiry").await;
}

#[tokio::test]
async fn simple_token_does_not_survive_reenabling_auth() {
    let cluster = start(1, &[]);
    let urls = cluster.endpoints();
    let anonymous = Client::new(&cluster.endpoints()[0]);
    let root = anonymous.enable_auth().await;
    root.ok("AuthDisable", json!({})).await;
    anonymous.ok("AuthEnable", json!({})).await;
    assert_token_rejected(&urls[0], root.token.as_ref().unwrap(), "auth disable").await;
}

/// Reads a stream to its end. Returns its error, if it has one.
async fn final_error(mut responses: Responses) -> Option<CallError> {
    loop {
        match responses.next().await {
            Ok(Value::Null) => return None,
            Ok(_) => {}
            Err(error) => return Some(error),
        }
    }
}

/// Begins a Lock or Campaign that waits behind root. Returns root's key too.
async fn wait_behind_root(
    root: &Client,
    user: &Client,
    rpc: &'static str,
) -> (tokio::task::JoinHandle<Result<Value, CallError>>, Value) {
    let request = json!({"name": base64(&format!("/own/{rpc}"))});
    let held = root.ok(rpc, request.clone()).await;
    let user = user.clone();
    let waiting = tokio::spawn(async move { user.call(rpc, request).await });

    let key = base64(&format!("/own/{rpc}/"));
    let range_end = base64(&format!("/own/{rpc}0"));
    let keys = json!({"key": key, "rangeEnd": range_end});
    eventually_async(WAIT, "the request is queued", async || {
        root.ok("Range", keys.clone()).await["count"] == "2"
    })
    .await;
    (waiting, if rpc == "Lock" { held["key"].clone() } else { held["leader"]["key"].clone() })
}

/// Writes enough data under `/big/` to fill the flow-control windows and buffers between the server
/// and a client that is not reading.
async fn put_large_values(root: &Client) {
    let method = root.methods.iter().find(|method| method.name() == "Put").unwrap();
    for number in 0..16 {
        let put = PutRequest {
            key: format!("/big/{number}").into(),
            value: vec![0; 1 << 20].into(),
            ..Default::default()
        };
        let mut message = DynamicMessage::new(method.input());
        message.transcode_from(&put).unwrap();
        root.call_method(method, &message).await.unwrap();
    }
}

/// One in-flight RPC of each long-running kind.
struct LongRunningRpcs {
    /// Downloads that the client does not read.
    unread: Vec<(&'static str, Responses)>,
    /// Queued Lock and Campaign requests, each with the key it is waiting on.
    waiting: [(tokio::task::JoinHandle<Result<Value, CallError>>, Value); 2],
    /// Streams that report when those keys change.
    watching: Vec<(&'static str, Responses)>,
}

impl LongRunningRpcs {
    /// Opens the calls as `user`. It needs the keys of `put_large_values`.
    async fn open(url: &str, root: &Client, user: &Client) -> LongRunningRpcs {
        let mut unread = Vec::new();
        let all = json!({"key": base64("/big/"), "rangeEnd": base64("/big0")});
        for (rpc, request) in [("Snapshot", json!({})), ("RangeStream", all)] {
            let mut own_connection = Client::new(url);
            own_connection.token.clone_from(&user.token);
            unread.push((rpc, own_connection.open(rpc, request).await.unwrap()));
        }

        let waiting = [
            wait_behind_root(root, user, "Lock").await,
            wait_behind_root(root, user, "Campaign").await,
        ];
        let watch = json!({"createRequest": {"key": waiting[0].1}});
        let observe = json!({"name": base64("/own/Campaign")});
        let mut watching = Vec::new();
        for (rpc, request) in [("Watch", watch), ("Observe", observe)] {
            let mut responses = user.open(rpc, request).await.unwrap();
            responses.next().await.unwrap();
            watching.push((rpc, responses));
        }
        LongRunningRpcs { unread, waiting, watching }
    }

    /// Checks the outcome of each RPC after `change`.
    async fn check(self, root: &Client, change: &str, expected: Expected) {
        let root = root.log_in("root").await;
        let ends = expected == Expected::Terminated;

        for (call, held) in self.waiting {
            // An RPC that should be terminated must end without any other wakeup.
            if !ends {
                root.ok("DeleteRange", json!({"key": held})).await;
            }
            let outcome = call.await.unwrap();
            assert_eq!(outcome.is_err(), ends, "queued request after {change}: {outcome:?}");
        }
        for (rpc, mut responses) in self.watching {
            let next = responses.next().await;
            assert_eq!(next.is_err(), ends, "{rpc} after {change}: {next:?}");
        }
        for (rpc, responses) in self.unread {
            let error = final_error(responses).await;
            assert_eq!(error.is_some(), ends, "{rpc} after {change}: {error:?}");
        }
    }
}

/// Opens each kind of long-running RPC as `bob`, who has the `root` role, then applies an auth
/// change and checks the outcomes.
async fn check_long_running_rpcs_after(
    kind: TokenKind,
    change_rpc: &str,
    change: Value,
    expected: Expected,
) {
    let cluster = start_with(kind, 1, &[]);
    let url = &cluster.endpoints()[0];
    let root = Client::new(url).enable_auth().await;
    root.add_user("bob", "root").await;
    let root = root.log_in("root").await;
    put_large_values(&root).await;
    let calls = LongRunningRpcs::open(url, &root, &root.log_in("bob").await).await;

    root.ok(change_rpc, change).await;
    calls.check(&root, change_rpc, expected).await;
}

#[tokio::test]
async fn long_running_rpcs_survive_token_expiry() {
    let cluster = start(1, &["--auth-token-ttl=5"]);
    let url = &cluster.endpoints()[0];
    let anonymous = Client::new(url);
    put_large_values(&anonymous).await;
    let root = anonymous.enable_auth().await;
    let calls = LongRunningRpcs::open(url, &root, &root).await;

    // Sleep instead of polling, since using the token would renew it.
    tokio::time::sleep(Duration::from_millis(5100)).await;
    let rejection = root.call("UserList", json!({})).await.expect_err("token should have expired");
    assert!(rejection.contains("invalid auth token"), "{rejection:?}");

    calls.check(&root, "the expiry", Expected::Unaffected).await;
}

#[tokio::test]
async fn auth_enable_terminates_anonymous_long_running_rpcs() {
    let cluster = start(1, &[]);
    let url = &cluster.endpoints()[0];
    let anonymous = Client::new(url);
    put_large_values(&anonymous).await;
    let calls = LongRunningRpcs::open(url, &anonymous, &anonymous).await;

    let root = anonymous.enable_auth().await;
    calls.check(&root, "AuthEnable", Expected::Terminated).await;
}

/// An open stream must not keep a token alive: after invalidation, the same request is rejected.
#[tokio::test]
async fn each_new_watcher_and_keep_alive_on_an_open_stream_is_checked() {
    let cluster = start(1, &[]);
    let anonymous = Client::new(&cluster.endpoints()[0]);
    let root = anonymous.enable_auth().await;
    root.ok("LeaseGrant", json!({"ID": 7, "TTL": 3600})).await;

    let mut streams = Vec::new();
    let watch = json!({"createRequest": {"key": base64("k")}});
    for (rpc, request) in [("Watch", watch), ("LeaseKeepAlive", json!({"ID": 7}))] {
        let (repeat, mut responses) = root.open_repeatable(rpc, request).await;
        responses.next().await.unwrap();
        streams.push((rpc, repeat, responses));
    }

    root.ok("AuthDisable", json!({})).await;
    anonymous.ok("AuthEnable", json!({})).await;

    for (rpc, repeat, mut responses) in streams {
        repeat.send(()).unwrap();
        let rejection = responses.next().await.expect_err(rpc);
        assert!(rejection.contains("invalid auth token"), "{rpc}: {rejection:?}");
    }
}

/// A user's watches, downloads and lock waits continue when another user's password changes.
#[tokio::test]
async fn long_running_rpcs_survive_changes_to_other_users() {
    for kind in [TokenKind::Simple, TokenKind::Jwt] {
        let change = json!({"name": "ann", "password": "another"});
        check_long_running_rpcs_after(kind, "UserChangePassword", change, Expected::Unaffected)
            .await;
    }
}

/// A user's watches, downloads and lock waits fail when that user's role is revoked or password is
/// changed.
#[tokio::test]
async fn long_running_rpcs_end_on_role_revocation_or_password_change() {
    let revoked = json!({"name": "bob", "role": "root"});
    check_long_running_rpcs_after(
        TokenKind::Simple,
        "UserRevokeRole",
        revoked,
        Expected::Terminated,
    )
    .await;

    let changed = json!({"name": "bob", "password": "another"});
    check_long_running_rpcs_after(
        TokenKind::Jwt,
        "UserChangePassword",
        changed,
        Expected::Terminated,
    )
    .await;
}

#[tokio::test]
async fn lock_wait_fails_when_write_permission_is_revoked() {
    let cluster = start(1, &[]);
    let root = Client::new(&cluster.endpoints()[0]).enable_auth().await;
    let (waiting, _) = wait_behind_root(&root, &root.log_in("ann").await, "Lock").await;

    root.grant_own("READ").await;
    let rejection = waiting.await.unwrap().expect_err("lock request should fail");
    assert!(rejection.contains("permission denied"), "{rejection:?}");
}

/// An empty HMAC key would let anyone forge JWTs, so it prevents startup. A short key only causes a
/// warning.
#[test]
fn empty_hmac_key_is_rejected_and_short_key_logs_a_warning() {
    let mut cluster = Cluster::prepare(&binary(), 1, &[]).unwrap();
    let file = cluster.members[0].dir.with_extension("key");
    let flag = format!("--auth-token=jwt,sign-method=HS256,priv-key={}", file.display());

    for (key, starts, words) in
        [("", false, "is empty"), ("\n", false, "is empty"), ("short", true, "only 5 bytes")]
    {
        std::fs::write(&file, key).unwrap();
        cluster.spawn_with(0, &[&flag]).unwrap();
        assert_eq!(cluster.wait_ready(0, TIMEOUT).is_ok(), starts, "{key:?}");
        assert!(cluster.log(0).unwrap().contains(words), "{key:?}");
        cluster.kill(0).unwrap();
    }
}
