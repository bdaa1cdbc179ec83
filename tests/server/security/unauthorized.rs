//! An unauthorized client can neither learn anything about the data nor modify it.

use crate::security::client::{Client, PASSWORD, base64};
use crate::security::members::start;
use detcd_rpc::http::page_paths;
use detcd_server::admission::Port;
use harness::http;
use prost_reflect::{DynamicMessage, Kind, MessageDescriptor, MethodDescriptor, Value as Field};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

const REQUESTS_PER_RPC: usize = 24;
const LEASE: i64 = 77;
/// RPCs that require no authentication.
const PUBLIC: [&str; 3] = ["Authenticate", "AuthStatus", "Check"];
/// RPCs open to any authenticated user, subject to permissions on a lease's keys.
const OPEN_TO_ANY_USER: [&str; 8] = [
    "LeaseGrant",
    "LeaseRevoke",
    "LeaseKeepAlive",
    "LeaseTimeToLive",
    "LeaseLeases",
    "MemberList",
    "Status",
    "Alarm",
];

/// Lists the RPCs that require authorization. Using descriptors covers new RPCs automatically.
pub(crate) fn protected_rpcs(client: &Client) -> impl Iterator<Item = &MethodDescriptor> {
    client.methods.iter().filter(|method| !is_public(method))
}

fn is_public(method: &MethodDescriptor) -> bool {
    PUBLIC.contains(&method.name()) || method.parent_service().name() == "Health"
}

/// Generates requests that refer to objects present on only one of the two servers.
pub(crate) struct Generator {
    rng: StdRng,
    member: u64,
}

impl Generator {
    pub(crate) fn new(member: u64) -> Generator {
        Generator { rng: StdRng::seed_from_u64(40), member }
    }

    pub(crate) fn message(&mut self, kind: &MessageDescriptor) -> DynamicMessage {
        let mut message = DynamicMessage::new(kind.clone());
        for field in kind.fields() {
            // Skip cancel and progress requests, which would be a stream's only message, and avoid
            // empty transactions, which need no permission.
            let skipped = ["cancel_request", "progress_request", "request_txn"];
            if skipped.contains(&field.name()) {
                continue;
            }

            // Keys and nested messages are always set, and other fields in 40% of cases. Of a
            // oneof, only `create_request` and `request_range` are always set; a later alternative
            // may replace them.
            let is_needed = matches!(field.kind(), Kind::Message(_)) || field.name() == "key";
            let is_rare = field.containing_oneof().is_some() && field.name() != "create_request";
            let is_set = is_needed && (!is_rare || field.name() == "request_range");
            if is_set || self.rng.random_bool(0.4) {
                let value = self.value(&field.kind());
                let value = if field.is_list() { Field::List(vec![value]) } else { value };
                for other in field.containing_oneof().iter().flat_map(|oneof| oneof.fields()) {
                    message.clear_field(&other);
                }
                message.set_field(&field, value);
            }
        }
        message
    }

    fn value(&mut self, kind: &Kind) -> Field {
        let rng = &mut self.rng;
        match kind {
            Kind::Message(kind) => Field::Message(self.message(kind)),
            Kind::Bytes => {
                let keys = ["/secret", "/secret/", "/secret/1", "/secret0", "\0"];
                Field::Bytes((*keys.choose(rng).unwrap()).into())
            }
            Kind::String => {
                let names = ["bob", "hidden", "http://127.0.0.1:1", "3.4"];
                Field::String(names.choose(rng).unwrap().to_string())
            }
            Kind::Int64 => Field::I64(*[1, 3, LEASE, 1 << 40].choose(rng).unwrap()),
            Kind::Uint64 => Field::U64(self.member),
            Kind::Bool => Field::Bool(true),
            Kind::Enum(_) => Field::EnumNumber(rng.random_range(0..3)),
            other => panic!("no generator for type {other:?}"),
        }
    }
}

/// Adds keys, a lease, a user, a role and a member, and compacts. Returns the member's id.
async fn populate(root: &Client) -> u64 {
    root.ok("LeaseGrant", json!({"ID": LEASE, "TTL": 3600})).await;
    for batch in 0..3 {
        let keys = (0..100).map(|number| base64(&format!("/secret/{}", batch * 100 + number)));
        let puts = keys.map(|key| json!({"requestPut": {"key": key, "lease": LEASE}}));
        root.ok("Txn", json!({"success": puts.collect::<Vec<_>>()})).await;
    }
    root.ok("Compact", json!({"revision": 4})).await;

    root.ok("RoleAdd", json!({"name": "hidden"})).await;
    root.add_user("bob", "hidden").await;

    let learner = json!({"peerURLs": ["http://127.0.0.1:1"], "isLearner": true});
    let added = root.ok("MemberAdd", learner).await;
    added["member"]["ID"].as_str().and_then(|id| id.parse().ok()).unwrap()
}

/// Returns the unauthorized clients, each with whether it is authenticated.
async fn callers(url: &str) -> [(Client, bool); 3] {
    let anonymous = Client::new(url);
    [
        (anonymous.log_in("ann").await, true),
        (anonymous.with_token("made-up.1"), false),
        (anonymous, false),
    ]
}

async fn raft_index(root: &Client) -> Value {
    root.ok("Status", json!({})).await["raftIndex"].clone()
}

/// Sends the same unauthorized requests to an empty server and a populated one. Both must return
/// identical errors, so errors leak nothing. No rejected request reaches the Raft log.
#[tokio::test]
async fn auth_errors_do_not_depend_on_stored_data() {
    let empty_cluster = start(1, &[]);
    let full_cluster = start(1, &[]);
    let empty = &empty_cluster.endpoints()[0];
    let full = &full_cluster.endpoints()[0];
    Client::new(empty).enable_auth().await;
    let root = Client::new(full).enable_auth().await;
    let mut generator = Generator::new(populate(&root).await);
    let pairs: Vec<_> = callers(empty).await.into_iter().zip(callers(full).await).collect();
    let before = raft_index(&root).await;

    let mut differences = Vec::new();
    for method in protected_rpcs(&root) {
        let mut denied = 0;
        for _ in 0..REQUESTS_PER_RPC {
            let request = generator.message(&method.input());
            for ((on_empty, is_user), (on_full, _)) in &pairs {
                if *is_user && OPEN_TO_ANY_USER.contains(&method.name()) {
                    continue;
                }

                let one = on_empty.call_method(method, &request).await;
                let other = on_full.call_method(method, &request).await;
                denied += usize::from(one.as_ref().is_err_and(|e| e.contains("name is empty")));
                if one != other || one.is_ok() {
                    differences.push(format!("{} {request}: {one:?}, {other:?}", method.name()));
                }
            }
        }
        assert!(denied > 0, "no {} request reached authorization", method.name());
    }
    assert!(differences.is_empty(), "{differences:#?}");

    let keyless = json!({"success": [{"requestTxn": {}}]});
    let rejection = Client::new(full).call("Txn", keyless).await.unwrap_err();
    assert!(rejection.contains("user name is empty"), "{rejection:?}");
    assert_eq!(raft_index(&root).await, before, "a rejected request reached the Raft log");
}

/// A transaction whose compares cover too many keys is rejected. That error would let an
/// unauthorized client count keys, so such a client gets the same response as for a small
/// transaction.
#[tokio::test]
async fn compare_limit_does_not_leak_key_counts_to_unauthorized_clients() {
    let cluster = start(1, &[]);
    let url = &cluster.endpoints()[0];
    let root = Client::new(url).enable_auth().await;
    populate(&root).await;

    let compares = vec![json!({"key": base64("\0"), "rangeEnd": base64("\0")}); 122];
    let inner = json!({"requestTxn": {"compare": compares}});
    let txn = json!({"success": vec![inner; 4]});
    let rejection =
        root.call("Txn", txn.clone()).await.expect_err("should exceed the compare limit");
    assert!(rejection.contains("too many operations"), "{rejection:?}");

    for (caller, _) in callers(url).await {
        let small = caller.call("Txn", json!({"compare": compares[..1]})).await;
        assert_eq!(caller.call("Txn", txn.clone()).await, small);
    }
}

/// An unauthorized put above the quota gets the same response as a small one, and raises no NOSPACE
/// alarm.
#[tokio::test]
async fn an_unauthorized_put_neither_reveals_the_quota_nor_raises_its_alarm() {
    let cluster = start(1, &["--quota-backend-bytes=100000"]);
    let url = &cluster.endpoints()[0];
    let root = Client::new(url).enable_auth().await;

    let small = json!({"key": base64("/secret"), "value": base64("x")});
    let large = json!({"key": base64("/secret"), "value": base64(&"x".repeat(200_000))});
    for (caller, _) in callers(url).await {
        assert_eq!(
            caller.call("Put", large.clone()).await,
            caller.call("Put", small.clone()).await
        );
    }

    root.ok("Put", small).await;
    assert!(root.ok("Alarm", json!({})).await["alarms"].is_null());
}

/// Covers the lease RPCs that `auth_errors_do_not_depend_on_stored_data` skips for users.
#[tokio::test]
async fn lease_with_inaccessible_keys_cannot_be_used_or_listed() {
    let cluster = start(1, &[]);
    let root = Client::new(&cluster.endpoints()[0]).enable_auth().await;
    let ann = root.log_in("ann").await;
    let calls = [
        ("Put", json!({"key": base64("/own/a"), "lease": LEASE})),
        ("LeaseKeepAlive", json!({"ID": LEASE})),
        ("LeaseTimeToLive", json!({"ID": LEASE, "keys": true})),
        ("LeaseLeases", json!({})),
        ("LeaseRevoke", json!({"ID": LEASE})),
    ];

    ann.ok("LeaseGrant", json!({"ID": LEASE, "TTL": 3600})).await;
    root.ok("Put", json!({"key": base64("/secret"), "lease": LEASE})).await;
    for (rpc, request) in calls.clone() {
        let rejection = ann.call(rpc, request).await.expect_err(rpc);
        assert!(rejection.contains("permission denied"), "{rpc}: {rejection:?}");
    }
    assert_eq!(ann.ok("LeaseTimeToLive", json!({"ID": LEASE})).await["grantedTTL"], "3600");

    // Without the inaccessible key, the same requests succeed.
    root.ok("DeleteRange", json!({"key": base64("/secret")})).await;
    for (rpc, request) in calls {
        ann.ok(rpc, request).await;
    }
}

/// Endpoints such as `/metrics` are unauthenticated. Every request counts as slow here, in case an
/// endpoint reports slow requests.
#[tokio::test]
async fn http_endpoints_expose_no_keys_values_or_credentials() {
    let cluster = start(1, &["--metrics=extensive", "--warning-unary-request-duration=1ns"]);
    let url = &cluster.endpoints()[0];
    let root = Client::new(url).enable_auth().await;

    let key = json!({"key": base64("private-key")});
    let _watch = root.open("Watch", json!({"createRequest": key})).await.unwrap();
    root.put("private-key", "private-value").await;
    root.ok("Range", key.clone()).await;
    root.log_in("ann").await.call("Range", key).await.expect_err("permission should be denied");

    let token = root.token.as_ref().unwrap();
    let mut all = String::new();
    for path in page_paths(Port::Clients) {
        let response = http::get_async(url, &path.replace("*/*", "1/0")).await;
        let expected_status = match path {
            // As in etcd, the root path has no page of its own.
            "/" => 404,
            "/metrics/clients" => 401,
            _ => 200,
        };
        assert_eq!(response.status, expected_status, "{path}: {}", response.body);

        let page = response.body;
        for secret in ["private-", &base64("private-k"), &base64("private-v"), PASSWORD, token] {
            assert!(!page.contains(secret), "{path} shows {secret}");
        }
        all += &page;
    }
    assert!(all.contains("etcd_mvcc_put_total 1"), "metrics should have been served");
}
