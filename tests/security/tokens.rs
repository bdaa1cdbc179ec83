//! A token that has ended stays ended, and a long call ends when its own permission does.

use crate::client::{Client, PASSWORD, Responses, TIMEOUT, WAIT, b};
use crate::unauthorized::{Generator, guarded};
use crate::{binary, start};
use harness::{Cluster, eventually_async};
use serde_json::{Value, json};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

const KEY: &[u8] = b"a key that is long enough for HS256";

/// Starts members with signed or simple tokens.
fn start_with(is_signed: bool, count: usize, flags: &[&str]) -> Cluster {
    let flags = [flags, &["--bcrypt-cost=4"]].concat();
    let mut cluster = Cluster::prepare(&binary(), count, &flags).expect("a directory");
    (0..count).for_each(|index| spawn(&mut cluster, index, is_signed));
    (0..count).for_each(|index| cluster.wait_ready(index, TIMEOUT).expect("it serves"));
    cluster
}

fn spawn(cluster: &mut Cluster, index: usize, is_signed: bool) {
    let key = cluster.members[index].dir.with_extension("key");
    std::fs::write(&key, KEY).expect("written");
    let jwt = format!("--auth-token=jwt,sign-method=HS256,priv-key={}", key.display());
    let flag = if is_signed { &jwt } else { "--auth-token=simple" };
    cluster.spawn_with(index, &[flag]).expect("it starts");
}

/// Asserts that every RPC refuses a token for being that token.
async fn assert_ended(url: &str, token: &str, why: &str) {
    let (client, mut generator) = (Client::new(url).with_token(token), Generator::new(1));
    for method in guarded(&client) {
        let mut is_refused = false;
        // Some requests are refused earlier, because they are malformed.
        for _ in 0..50 {
            let request = generator.message(&method.input());
            let response = async { client.send(method, &request).await?.next().await }.await;
            let error = response.expect_err(&format!("{} after {why}", method.name()));
            is_refused = error.contains("invalid auth token") || error.contains("store is old");
            if is_refused {
                break;
            }
        }
        assert!(is_refused, "{} after {why}", method.name());
    }
}

async fn an_ended_token_stays_ended(is_signed: bool) {
    let flags = ["--snapshot-count=20", "--snapshot-catchup-entries=5"];
    let mut cluster = start_with(is_signed, 3, &flags);
    let urls = cluster.endpoints();
    let root = Client::new(&urls[0]).enable().await;
    let mut tokens = Vec::new();
    for name in ["changed", "deleted", "added again"] {
        root.add_user(name, "root").await;
        let token = root.sign_in(name).await.token.expect("a token");
        Client::new(&urls[2]).with_token(&token).ok("UserList", json!({})).await;
        tokens.push((token, name));
    }
    cluster.terminate(2).expect("a signal");
    cluster.wait_exit(2, TIMEOUT).expect("it ends");
    eventually_async(WAIT, "there is a leader", async || {
        root.call("UserList", json!({})).await.is_ok()
    })
    .await;
    root.ok("UserChangePassword", json!({"name": "changed", "password": PASSWORD})).await;
    for name in ["deleted", "added again"] {
        root.ok("UserDelete", json!({"name": name})).await;
    }
    root.add_user("added again", "root").await;
    let root = root.sign_in("root").await;
    for number in 0..400 {
        root.put("filler", &number.to_string()).await;
    }
    spawn(&mut cluster, 2, is_signed);
    let log = |cluster: &Cluster| cluster.log(2).expect("a log");
    eventually_async(WAIT, "it has a snapshot", async || {
        log(&cluster).contains("snapshot installed")
    })
    .await;
    cluster.wait_ready(2, TIMEOUT).expect("it serves");
    cluster.terminate(1).expect("a signal");
    cluster.wait_exit(1, TIMEOUT).expect("it ends");
    spawn(&mut cluster, 1, is_signed);
    cluster.wait_ready(1, TIMEOUT).expect("it serves");
    for url in &urls {
        Client::new(url).sign_in("changed").await.ok("UserList", json!({})).await;
        for (token, why) in &tokens {
            assert_ended(url, token, why).await;
        }
    }
}

#[tokio::test]
async fn an_ended_simple_token_is_refused_by_each_rpc_on_each_member() {
    an_ended_token_stays_ended(false).await;
}

#[tokio::test]
async fn an_ended_jwt_is_refused_by_each_rpc_on_each_member() {
    an_ended_token_stays_ended(true).await;
}

#[tokio::test]
async fn a_member_that_lags_behind_takes_no_order_from_an_ended_token() {
    let cluster = start(3, &[]);
    let urls = cluster.endpoints();
    let token = Client::new(&urls[0]).enable().await.token.expect("a token");
    let mut roots: Vec<Client> =
        urls.iter().map(|url| Client::new(url).with_token(&token)).collect();
    let status = roots[0].ok("Status", json!({})).await;
    let follower = usize::from(status["leader"] == status["header"]["memberId"]);
    let lagging = roots.remove(follower);
    lagging.ok("UserList", json!({})).await;
    cluster.freeze(follower).expect("a signal");
    // The change must not be the first thing that the member reads when it goes on.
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
        // The calls are refused whenever they arrive. They prove more if they are there first.
        tokio::time::sleep(Duration::from_millis(100)).await;
        let pid = cluster.pids()[follower].to_string();
        std::process::Command::new("kill").args(["-CONT", &pid]).status().expect("a signal");
    };
    let (responses, ()) = tokio::join!(sent, thaw);
    assert_eq!(responses.iter().map(Result::is_ok).collect::<Vec<_>>(), [false; 3]);
}

#[tokio::test]
async fn a_jwt_of_another_issuer_counts_only_in_its_time_and_at_its_revision() {
    let cluster = start_with(true, 1, &[]);
    let url = &cluster.endpoints()[0];
    let root = Client::new(url).enable().await;
    let status = root.ok("AuthStatus", json!({})).await;
    let present: u64 = status["authRevision"].as_str().and_then(|n| n.parse().ok()).expect("one");
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_secs();
    let sign = |revision: u64, nbf: u64, exp: u64| {
        let exp = Duration::from_secs(exp).as_secs_f64() + 0.5;
        let claims =
            json!({"username": "root", "revision": revision, "nbf": nbf, "exp": exp, "aud": "a"});
        let key = jsonwebtoken::EncodingKey::from_secret(KEY);
        jsonwebtoken::encode(&jsonwebtoken::Header::default(), &claims, &key).expect("a token")
    };
    let (past, future) = (now - 3600, now + 3600);
    root.with_token(&sign(present, past, future)).put("a", "b").await;
    assert_ended(url, &sign(present, past, past), "its end").await;
    assert_ended(url, &sign(present, future, future), "a later begin").await;
    assert_ended(url, &sign(present - 1, past, future), "a change").await;
    assert_ended(url, &sign(present + 1, past, future), "a revision to come").await;
}

#[tokio::test]
async fn a_simple_token_does_not_come_back_with_the_log_or_with_authentication() {
    let mut cluster = start(3, &["--auth-token-ttl=2"]);
    let urls = cluster.endpoints();
    let nobody = Client::new(&urls[0]);
    nobody.enable().await;
    cluster.terminate(2).expect("a signal");
    cluster.wait_exit(2, TIMEOUT).expect("it ends");
    eventually_async(WAIT, "there is a leader", async || {
        nobody.call("AuthStatus", json!({})).await.is_ok()
    })
    .await;
    let unused = nobody.sign_in("root").await.token.expect("a token");
    // Asking whether it has ended would renew it.
    tokio::time::sleep(Duration::from_millis(2100)).await;
    cluster.spawn(2).expect("it starts");
    cluster.wait_ready(2, TIMEOUT).expect("it serves");
    assert_ended(&urls[2], &unused, "its time").await;

    let cluster = start(1, &[]);
    let (urls, nobody) = (cluster.endpoints(), Client::new(&cluster.endpoints()[0]));
    let root = nobody.enable().await;
    root.ok("AuthDisable", json!({})).await;
    nobody.ok("AuthEnable", json!({})).await;
    assert_ended(&urls[0], root.token.as_ref().expect("a token"), "auth disable").await;
}

/// Reads a stream to its end. Returns its error, if it has one.
async fn end_of(mut responses: Responses) -> Option<String> {
    loop {
        match responses.next().await {
            Ok(Value::Null) => return None,
            Ok(_) => {}
            Err(error) => return Some(error),
        }
    }
}

/// Begins a Lock or Campaign that waits behind root. Returns root's key too.
async fn queue(
    (root, user): (&Client, &Client),
    rpc: &'static str,
) -> (tokio::task::JoinHandle<Result<Value, String>>, Value) {
    let request = json!({"name": b(&format!("/own/{rpc}"))});
    let held = root.ok(rpc, request.clone()).await;
    let user = user.clone();
    let waiting = tokio::spawn(async move { user.call(rpc, request).await });
    let keys = json!({"key": b(&format!("/own/{rpc}/")), "rangeEnd": b(&format!("/own/{rpc}0"))});
    eventually_async(WAIT, "it waits", async || {
        root.ok("Range", keys.clone()).await["count"] == "2"
    })
    .await;
    (waiting, if rpc == "Lock" { held["key"].clone() } else { held["leader"]["key"].clone() })
}

/// Opens each kind of long call as a user with the role `root`, and then makes a change.
async fn long_calls_after(is_signed: bool, change: (&str, Value), ends: bool) {
    let cluster = start_with(is_signed, 1, &[]);
    let url = &cluster.endpoints()[0];
    let root = Client::new(url).enable().await;
    root.add_user("bob", "root").await;
    let (root, bob) = (root.sign_in("root").await, root.sign_in("bob").await);
    // More than the windows and buffers between the server and a client that does not read.
    let put = |number| detcd_proto::etcdserverpb::PutRequest {
        key: format!("/big/{number}").into(),
        value: vec![0; 1 << 20].into(),
        ..Default::default()
    };
    let method = root.methods.iter().find(|method| method.name() == "Put").expect("Put");
    for number in 0..16 {
        let mut message = prost_reflect::DynamicMessage::new(method.input());
        message.transcode_from(&put(number)).expect("the same type");
        root.send(method, &message).await.expect("a call").next().await.expect("a put");
    }
    let mut unread = Vec::new();
    let all = json!({"key": b("/big/"), "rangeEnd": b("/big0")});
    for (rpc, request) in [("Snapshot", json!({})), ("RangeStream", all)] {
        let own_connection = Client::new(url).with_token(bob.token.as_ref().expect("a token"));
        unread.push((rpc, own_connection.open(rpc, request).await.expect("it opens")));
    }
    let waiting = [queue((&root, &bob), "Lock").await, queue((&root, &bob), "Campaign").await];
    let watch = json!({"createRequest": {"key": waiting[0].1}});
    let mut open = Vec::new();
    for (rpc, request) in [("Watch", watch), ("Observe", json!({"name": b("/own/Campaign")}))] {
        let mut responses = bob.open(rpc, request).await.expect("it opens");
        responses.next().await.expect("a first response");
        open.push((rpc, responses));
    }

    root.ok(change.0, change.1).await;
    let root = root.sign_in("root").await;
    for (call, held) in waiting {
        // A call that ends must do so without anything else to wake it.
        if !ends {
            root.ok("DeleteRange", json!({"key": held})).await;
        }
        let outcome = call.await.expect("no panic");
        assert_eq!(outcome.is_err(), ends, "a queue after {}: {outcome:?}", change.0);
    }
    for (rpc, mut responses) in open {
        let next = responses.next().await;
        assert_eq!(next.is_err(), ends, "{rpc} after {}: {next:?}", change.0);
    }
    for (rpc, responses) in unread {
        let error = end_of(responses).await;
        assert_eq!(error.is_some(), ends, "{rpc} after {}: {error:?}", change.0);
    }
}

#[tokio::test]
async fn long_calls_go_on_when_others_are_changed() {
    for is_signed in [false, true] {
        let change = json!({"name": "ann", "password": "another"});
        long_calls_after(is_signed, ("UserChangePassword", change), false).await;
    }
}

#[tokio::test]
async fn long_calls_end_with_their_permission_or_their_password() {
    let revoked = json!({"name": "bob", "role": "root"});
    long_calls_after(false, ("UserRevokeRole", revoked), true).await;
    let changed = json!({"name": "bob", "password": "another"});
    long_calls_after(true, ("UserChangePassword", changed), true).await;
}

#[tokio::test]
async fn a_wait_for_a_lock_ends_with_the_right_to_write() {
    let cluster = start(1, &[]);
    let root = Client::new(&cluster.endpoints()[0]).enable().await;
    let (waiting, _) = queue((&root, &root.sign_in("ann").await), "Lock").await;
    root.grant_own("READ").await;
    let refusal = waiting.await.expect("no panic").expect_err("it ends");
    assert!(refusal.contains("permission denied"), "{refusal}");
}

#[test]
fn an_empty_key_is_refused_and_a_short_one_gets_a_warning() {
    let mut cluster = Cluster::prepare(&binary(), 1, &[]).expect("a directory");
    let file = cluster.members[0].dir.with_extension("key");
    let flag = format!("--auth-token=jwt,sign-method=HS256,priv-key={}", file.display());
    for (key, starts, words) in
        [("", false, "is empty"), ("\n", false, "is empty"), ("short", true, "only 5 bytes")]
    {
        std::fs::write(&file, key).expect("written");
        cluster.spawn_with(0, &[&flag]).expect("a process");
        assert_eq!(cluster.wait_ready(0, TIMEOUT).is_ok(), starts, "{key:?}");
        assert!(cluster.log(0).expect("a log").contains(words), "{key:?}");
        cluster.kill(0).expect("it ends");
    }
}
