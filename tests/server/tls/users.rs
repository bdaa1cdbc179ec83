//! Authentication by client certificate common name.

use crate::tls::ca::{Client, TIMEOUT};
use crate::tls::files::Files;
use crate::tls::members::{address_of, put, start_with_client_tls};
use anyhow::ensure;
use detcd_proto::etcdserverpb as api;
use detcd_proto::etcdserverpb::auth_client::AuthClient;
use detcd_proto::etcdserverpb::cluster_client::ClusterClient;
use detcd_proto::etcdserverpb::kv_client::KvClient;
use detcd_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use detcd_proto::etcdserverpb::watch_client::WatchClient;
use detcd_proto::etcdserverpb::watch_request::RequestUnion;
use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use harness::{Cluster, binary, http, retry_async};
use hyper::Uri;
use hyper_util::rt::TokioIo;
use std::path::Path;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use std::{fs, io};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use tonic::codegen::Service;
use tonic::transport::{Channel, Endpoint};

/// Lets tonic connect through the tests' own TLS client.
struct Dialer(Arc<Client>);

impl Service<Uri> for Dialer {
    type Response = TokioIo<TlsStream<TcpStream>>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let client = self.0.clone();
        let address = uri.authority().unwrap().to_string();
        Box::pin(async move { client.connect(&address).await.map(TokioIo::new) })
    }
}

/// Connects with a certificate that has this common name.
async fn connect(files: &Files, url: &str, name: &str) -> Channel {
    connect_with(files.client(name), url).await
}

pub(crate) async fn connect_with(client: Client, url: &str) -> Channel {
    let endpoint = Endpoint::from_shared(format!("http://{}", address_of(url))).unwrap();
    let endpoint = endpoint.timeout(3 * TIMEOUT);
    endpoint.connect_with_connector(Dialer(Arc::new(client))).await.unwrap()
}

/// Enables authentication with users `root` and `bob`, both of whom have the `root` role.
pub(crate) async fn enable_auth(channel: &Channel) {
    let mut auth = AuthClient::new(channel.clone());
    for name in ["root", "bob"] {
        let options = Some(detcd_proto::authpb::UserAddOptions { no_password: true });
        let user = api::AuthUserAddRequest { name: name.into(), options, ..Default::default() };
        auth.user_add(user).await.unwrap();
        let grant = api::AuthUserGrantRoleRequest { user: name.into(), role: "root".into() };
        auth.user_grant_role(grant).await.unwrap();
    }
    auth.auth_enable(api::AuthEnableRequest {}).await.unwrap();
}

/// Two watches are open when authentication is turned on. The one whose certificate names a user
/// with access gets the next event, and the other is canceled.
#[tokio::test]
async fn auth_enable_cancels_only_watches_with_unauthorized_certificates() {
    let files = Files::new();
    let cluster = start_with_client_tls(1, &files.client_port_flags());
    let url = &cluster.members[0].client_url;

    let mut watches = Vec::new();
    for (name, ends) in [("bob", false), ("nobody", true)] {
        let create = api::WatchCreateRequest { key: "a".into(), ..Default::default() };
        let create = api::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let mut client = WatchClient::new(connect(&files, url, name).await);
        let opened = client.watch(stream::iter([create]).chain(stream::pending())).await;
        let mut responses = opened.unwrap().into_inner();
        assert!(responses.message().await.unwrap().unwrap().created);
        watches.push((responses, ends));
    }

    let root = connect(&files, url, "root").await;
    enable_auth(&root).await;
    put(root, "b").await.unwrap();

    for (mut responses, ends) in watches {
        let next = tokio::time::timeout(TIMEOUT, responses.message()).await.expect("timed out");
        let next = next.unwrap().unwrap();
        assert_eq!((next.canceled, next.events.is_empty()), (ends, ends), "{next:?}");
    }
}

/// The revoked client has an open watch, and must not receive another event.
#[tokio::test]
async fn revoking_a_certificate_ends_only_its_established_connections() {
    let files = Files::new();
    files.write("crl", files.ca.revoke(&[9]));
    let flags = [files.client_port_flags(), vec![files.flag("client-crl-file", "crl")]].concat();
    let cluster = start_with_client_tls(1, &flags);
    let url = &cluster.members[0].client_url;

    let mut watches = Vec::new();
    for (serial, name) in [(3, "alice"), (4, "bob")] {
        let create = api::WatchCreateRequest { key: "a".into(), ..Default::default() };
        let create = api::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let channel = connect_with(files.client_with_serial(serial, name), url).await;
        let mut client = WatchClient::new(channel);
        let opened = client.watch(stream::iter([create]).chain(stream::pending())).await;
        let mut responses = opened.unwrap().into_inner();
        assert!(responses.message().await.unwrap().unwrap().created);
        watches.push((responses, serial == 3));
    }

    // The writer's handshake reloads the list.
    files.write("crl", files.ca.revoke(&[3, 9]));
    put(connect_with(files.client_with_serial(5, "carol"), url).await, "b").await.unwrap();

    for (mut responses, is_revoked) in watches {
        let next = tokio::time::timeout(TIMEOUT, responses.message()).await.expect("timed out");
        assert_eq!(matches!(next, Ok(Some(_))), !is_revoked, "{next:?}");
    }
}

/// A user loses the `root` role while a follower is suspended. On resuming, the follower rejects
/// that user's snapshot request even if it has not applied the change yet.
#[tokio::test]
async fn lagging_member_denies_snapshot_after_root_role_is_revoked() {
    let files = Files::new();
    let cluster = start_with_client_tls(3, &files.client_port_flags());
    let urls = cluster.endpoints();
    let first = connect(&files, &urls[0], "root").await;
    enable_auth(&first).await;

    let status = MaintenanceClient::new(first).status(api::StatusRequest {}).await;
    let status = status.unwrap().into_inner();
    // Member 1 if member 0 leads, and otherwise member 0.
    let follower = usize::from(status.leader == status.header.unwrap().member_id);
    let root = connect(&files, &urls[1 - follower], "root").await;
    let bob = connect(&files, &urls[follower], "bob").await;
    AuthClient::new(bob.clone()).user_list(api::AuthUserListRequest {}).await.unwrap();

    cluster.freeze(follower).unwrap();
    // Queue other entries so that the change is not the first thing the member reads on resuming.
    for _ in 0..20 {
        put(root.clone(), &"x".repeat(50_000)).await.unwrap();
    }
    let revoke = api::AuthUserRevokeRoleRequest { name: "bob".into(), role: "root".into() };
    AuthClient::new(root).user_revoke_role(revoke).await.unwrap();

    let thaw = async {
        // The request is rejected regardless, but the test is stronger if it arrives first.
        tokio::time::sleep(Duration::from_millis(100)).await;
        cluster.signal(follower, "-CONT").unwrap();
    };
    let mut bob = MaintenanceClient::new(bob);
    let (backup, ()) = tokio::join!(bob.snapshot(api::SnapshotRequest {}), thaw);
    assert_eq!(backup.unwrap_err().message(), "etcdserver: permission denied");
}

/// Authentication is enabled while a follower is suspended. On resuming, the follower rejects a
/// snapshot request without credentials even if it has not applied the change yet.
#[tokio::test]
async fn lagging_member_denies_anonymous_snapshot_after_auth_enable() {
    // The follower must not lose its leader while it is suspended.
    let flags = ["--election-timeout=5000"];
    let cluster = Cluster::start(Path::new(binary("detcd")), 3, &flags).unwrap();
    let mut channels = Vec::new();
    for url in cluster.endpoints() {
        channels.push(Endpoint::from_shared(url).unwrap().connect().await.unwrap());
    }

    let status = MaintenanceClient::new(channels[0].clone()).status(api::StatusRequest {}).await;
    let status = status.unwrap().into_inner();
    let follower = usize::from(status.leader == status.header.unwrap().member_id);
    put(channels[follower].clone(), "before").await.unwrap();

    cluster.freeze(follower).unwrap();
    // These entries keep the follower from applying the change before it reads the request.
    for _ in 0..20 {
        put(channels[1 - follower].clone(), &"x".repeat(50_000)).await.unwrap();
    }
    enable_auth(&channels[1 - follower]).await;

    let thaw = async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        cluster.signal(follower, "-CONT").unwrap();
    };
    let mut anonymous = MaintenanceClient::new(channels[follower].clone());
    let (backup, ()) = tokio::join!(anonymous.snapshot(api::SnapshotRequest {}), thaw);
    assert_eq!(backup.unwrap_err().message(), "etcdserver: user name is empty");
}

/// The requests reach a suspended follower together with the entry that enables authentication.
#[tokio::test]
async fn lagging_member_identifies_certificates_right_after_auth_enable() {
    let files = Files::new();
    let cluster = start_with_client_tls(3, &files.client_port_flags());
    let urls = cluster.endpoints();
    let first = connect(&files, &urls[0], "root").await;
    let status = MaintenanceClient::new(first).status(api::StatusRequest {}).await;
    let status = status.unwrap().into_inner();
    let follower = usize::from(status.leader == status.header.unwrap().member_id);

    let root = connect(&files, &urls[1 - follower], "root").await;
    let bob = connect(&files, &urls[follower], "bob").await;
    let nobody = connect(&files, &urls[follower], "nobody").await;
    for client in [&bob, &nobody] {
        put(client.clone(), "before").await.unwrap();
    }

    cluster.freeze(follower).unwrap();
    // These entries keep the follower from applying the change before it reads the requests.
    for _ in 0..20 {
        put(root.clone(), &"x".repeat(50_000)).await.unwrap();
    }
    enable_auth(&root).await;

    let thaw = async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        cluster.signal(follower, "-CONT").unwrap();
    };
    let (permitted, denied, ()) = tokio::join!(call_each_kind(bob), call_each_kind(nobody), thaw);
    assert_eq!(permitted, [None, None, None]);
    let expected = ["permission denied", "permission denied", "user name not found"];
    assert_eq!(denied, expected.map(|text| Some(format!("etcdserver: {text}"))));
}

/// Concurrently reads a key, writes it and lists the users. Returns the error of each request.
async fn call_each_kind(channel: Channel) -> [Option<String>; 3] {
    let mut kv = KvClient::new(channel.clone());
    let mut auth = AuthClient::new(channel.clone());
    let (read, written, listed) = tokio::join!(
        kv.range(api::RangeRequest { key: "a".into(), ..Default::default() }),
        put(channel, "value"),
        auth.user_list(api::AuthUserListRequest {}),
    );
    [read.err(), written.err(), listed.err()].map(|error| Some(error?.message().to_string()))
}

#[tokio::test]
async fn role_changes_do_not_fail_requests_with_certificates() {
    let files = Files::new();
    let cluster = start_with_client_tls(1, &files.client_port_flags());
    let url = &cluster.members[0].client_url;
    let root = connect(&files, url, "root").await;
    let bob = connect(&files, url, "bob").await;
    enable_auth(&root).await;

    let add_roles = async {
        for number in 0..100 {
            let role = api::AuthRoleAddRequest { name: format!("role-{number}") };
            AuthClient::new(root.clone()).role_add(role).await.unwrap();
        }
    };
    let call = async {
        loop {
            assert_eq!(call_each_kind(bob.clone()).await, [None, None, None]);
        }
    };
    tokio::select! {
        biased;
        () = add_roles => {}
        () = call => {}
    }
}

#[tokio::test]
async fn certificate_without_common_name_is_limited_to_health_checks() {
    let files = Files::new();
    let cluster = start_with_client_tls(1, &files.client_port_flags());
    let url = &cluster.members[0].client_url;
    enable_auth(&connect(&files, url, "root").await).await;
    let monitor = connect(&files, url, "").await;

    // `etcdctl endpoint health` treats this error as healthy, and then lists the alarms.
    let read = api::RangeRequest { key: "health".into(), ..Default::default() };
    let rejection = KvClient::new(monitor.clone()).range(read).await.expect_err("no access");
    assert_eq!(rejection.message(), "etcdserver: permission denied");
    let alarms = api::AlarmRequest::default();
    MaintenanceClient::new(monitor.clone())
        .alarm(alarms)
        .await
        .expect("any user should be allowed");
    let members = api::MemberListRequest::default();
    ClusterClient::new(monitor.clone())
        .member_list(members)
        .await
        .expect("any user should be allowed");

    let rejection = put(monitor.clone(), "a").await.unwrap_err();
    assert_eq!(rejection.message(), "etcdserver: permission denied");
    let rejection = AuthClient::new(monitor).auth_disable(api::AuthDisableRequest {}).await;
    assert_eq!(
        rejection.expect_err("should require root").message(),
        "etcdserver: user name is empty"
    );
}

/// Root's certificate works without a password, but a client that also sends another user's token
/// gets only that user's permissions.
#[tokio::test]
async fn a_certificate_replaces_a_password_but_a_token_takes_precedence() {
    let files = Files::new();
    let cluster = start_with_client_tls(1, &files.client_port_flags());
    let channel = connect(&files, &cluster.members[0].client_url, "root").await;
    let mut auth = AuthClient::new(channel);
    for name in ["root", "ann"] {
        let password = name.to_string();
        let user = api::AuthUserAddRequest { name: name.into(), password, ..Default::default() };
        auth.user_add(user).await.unwrap();
    }
    let grant = api::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
    auth.user_grant_role(grant).await.unwrap();
    auth.auth_enable(api::AuthEnableRequest {}).await.unwrap();

    auth.user_list(api::AuthUserListRequest {})
        .await
        .expect("certificate should authenticate root");

    let login = api::AuthenticateRequest { name: "ann".into(), password: "ann".into() };
    let token = auth.authenticate(login).await.unwrap().into_inner().token;
    let mut request = tonic::Request::new(api::AuthUserListRequest {});
    request.metadata_mut().insert("token", token.parse().unwrap());
    let rejection = auth.user_list(request).await.expect_err("ann is not root");
    assert_eq!(rejection.message(), "etcdserver: permission denied");
}

#[tokio::test]
async fn certificate_of_a_grpc_gateway_does_not_authenticate_its_callers() {
    let files = Files::new();
    let cluster = start_with_client_tls(1, &files.client_port_flags());
    let root = connect(&files, &cluster.members[0].client_url, "root").await;
    enable_auth(&root).await;

    let range = api::RangeRequest { key: "a".into(), ..Default::default() };
    let mut forwarded = tonic::Request::new(range);
    forwarded.metadata_mut().insert("grpcgateway-accept", "*/*".parse().unwrap());
    let error = KvClient::new(root).range(forwarded).await.unwrap_err();
    assert_eq!(error.message(), "etcdserver: user name is empty");
}

/// Full disks can cause an outage, during which password login is impossible.
#[tokio::test]
async fn without_a_leader_only_a_certificate_with_the_role_root_may_defragment() {
    let files = Files::new();
    let mut cluster = start_with_client_tls(2, &files.client_port_flags());
    let url = &cluster.endpoints()[0];
    let root = connect(&files, url, "root").await;
    enable_auth(&root).await;

    cluster.kill(1).unwrap();
    let mut root = MaintenanceClient::new(root);
    retry_async(TIMEOUT, async || {
        let status = root.status(api::StatusRequest {}).await?.into_inner();
        ensure!(status.leader == 0, "member still has a leader");
        Ok(())
    })
    .await
    .unwrap();

    root.defragment(api::DefragmentRequest {}).await.unwrap();

    // A denial needs up-to-date permissions, so the request fails for lack of a leader instead.
    let mut nobody = MaintenanceClient::new(connect(&files, url, "nobody").await);
    let rejection = nobody.defragment(api::DefragmentRequest {}).await.unwrap_err();
    assert_eq!(rejection.message(), "etcdserver: no leader");
}

/// Calls the JSON gateway, with a token unless that is empty.
async fn post_json(
    client: &Client,
    address: &str,
    path: &str,
    token: &str,
    body: &str,
) -> http::Response {
    let mut request = http::Request::post(address, &format!("/v3/{path}")).body(body);
    if !token.is_empty() {
        request = request.header("authorization", token);
    }
    client.send(address, request).await.unwrap()
}

/// As in etcd, the JSON gateway does not authenticate by certificate common name, so even root
/// needs a token. The audit log still records the certificate.
#[tokio::test]
async fn a_client_certificate_does_not_authenticate_a_json_call() {
    let files = Files::new();
    let audit = vec![files.flag("audit-log", "audit"), "--audit-rules=writes,denied".to_string()];
    let flags = [files.client_port_flags(), audit].concat();
    let cluster = start_with_client_tls(1, &flags);
    let address = address_of(&cluster.members[0].client_url);
    let root = files.client("root");

    let user = r#"{"name":"root","password":"a"}"#;
    for (path, body) in [
        ("auth/user/add", user),
        ("auth/user/grant", r#"{"user":"root","role":"root"}"#),
        ("kv/put", r#"{"key":"YQ==","value":"YQ=="}"#),
        ("auth/enable", "{}"),
    ] {
        let response = post_json(&root, &address, path, "", body).await;
        assert_eq!(response.status, 200, "{path}: {response:?}");
    }

    let range = r#"{"key":"YQ=="}"#;
    let rejected = post_json(&root, &address, "kv/range", "", range).await;
    assert_eq!(rejected.status, 400, "{rejected:?}");
    assert!(rejected.body.starts_with("CommonName of client sending a request"), "{rejected:?}");

    let logged_in = post_json(&root, &address, "auth/authenticate", "", user).await.body;
    let token = logged_in.split(r#""token":""#).nth(1).and_then(|rest| rest.split('"').next());
    let found = post_json(&root, &address, "kv/range", token.expect(&logged_in), range).await;
    assert!(found.status == 200 && found.body.contains(r#""count":"1""#), "{found:?}");

    retry_async(TIMEOUT, async || {
        let log = fs::read_to_string(files.path("audit")).unwrap();
        ensure!(log.contains("CommonName of client"), "{log}");
        for call in ["Put", "Range"] {
            let line = format!(r#"KV/{call}","certificate":"root","from""#);
            ensure!(log.contains(&line), "{log}");
        }
        Ok(())
    })
    .await
    .unwrap();
}
