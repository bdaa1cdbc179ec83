//! Users whose proof is a certificate.

use crate::ca::{Client, LIMIT};
use crate::{Files, address, put, secure, start};
use detcd_proto::etcdserverpb as api;
use detcd_proto::etcdserverpb::auth_client::AuthClient;
use detcd_proto::etcdserverpb::cluster_client::ClusterClient;
use detcd_proto::etcdserverpb::kv_client::KvClient;
use detcd_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use detcd_proto::etcdserverpb::watch_client::WatchClient;
use detcd_proto::etcdserverpb::watch_request::RequestUnion;
use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use hyper::Uri;
use hyper_util::rt::TokioIo;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use tonic::codegen::Service;
use tonic::transport::{Channel, Endpoint};

struct Dialer(Arc<Client>);

impl Service<Uri> for Dialer {
    type Response = TokioIo<TlsStream<TcpStream>>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let (client, at) = (self.0.clone(), uri.authority().expect("an address").to_string());
        Box::pin(async move { client.connect(&at).await.map(TokioIo::new) })
    }
}

async fn connect(files: &Files, url: &str, name: &str) -> Channel {
    let client = Client::new(&files.ca, Some(&files.ca.sign(2, name)));
    let endpoint = Endpoint::from_shared(format!("http://{}", address(url))).expect("a URL");
    let endpoint = endpoint.timeout(3 * LIMIT);
    endpoint.connect_with_connector(Dialer(Arc::new(client))).await.expect("a connection")
}

/// Turns authentication on, with `root` and `bob` who both have the role `root`.
async fn enable(channel: &Channel) {
    let mut auth = AuthClient::new(channel.clone());
    for name in ["root", "bob"] {
        let options = Some(detcd_proto::authpb::UserAddOptions { no_password: true });
        let user = api::AuthUserAddRequest { name: name.into(), options, ..Default::default() };
        auth.user_add(user).await.expect("a new user");
        let grant = api::AuthUserGrantRoleRequest { user: name.into(), role: "root".into() };
        auth.user_grant_role(grant).await.expect("the user exists");
    }
    auth.auth_enable(api::AuthEnableRequest {}).await.expect("root exists");
}

#[tokio::test]
async fn auth_enable_ends_only_the_watches_of_certificates_without_the_right() {
    let files = Files::new();
    let cluster = start(1, &files.flags("", 1), |member| secure(&mut member.client_url));
    let url = &cluster.members[0].client_url;
    let mut watches = Vec::new();
    for (name, ends) in [("bob", false), ("nobody", true)] {
        let create = api::WatchCreateRequest { key: "a".into(), ..Default::default() };
        let create = api::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let mut client = WatchClient::new(connect(&files, url, name).await);
        let opened = client.watch(stream::iter([create]).chain(stream::pending())).await;
        let mut responses = opened.expect("it opens").into_inner();
        assert!(responses.message().await.expect("no error").expect("a response").created);
        watches.push((responses, ends));
    }
    let root = connect(&files, url, "root").await;
    enable(&root).await;
    put(root, "b").await.expect("root may");
    for (mut responses, ends) in watches {
        let next = tokio::time::timeout(LIMIT, responses.message()).await.expect("no hang");
        let next = next.expect("no error").expect("a response");
        assert_eq!((next.canceled, next.events.is_empty()), (ends, ends), "{next:?}");
    }
}

#[tokio::test]
async fn a_member_that_lags_behind_gives_no_backup_to_a_certificate_that_has_lost_root() {
    let files = Files::new();
    let cluster = start(3, &files.flags("", 1), |member| secure(&mut member.client_url));
    let urls = cluster.endpoints();
    let first = connect(&files, &urls[0], "root").await;
    enable(&first).await;
    let status = MaintenanceClient::new(first).status(api::StatusRequest {}).await;
    let status = status.expect("a status").into_inner();
    let follower = usize::from(status.leader == status.header.expect("a header").member_id);
    let root = connect(&files, &urls[1 - follower], "root").await;
    let bob = connect(&files, &urls[follower], "bob").await;
    AuthClient::new(bob.clone()).user_list(api::AuthUserListRequest {}).await.expect("he may");
    cluster.freeze(follower).expect("a signal");
    // The change must not be the first thing that the member reads when it goes on.
    for _ in 0..20 {
        put(root.clone(), &"x".repeat(50_000)).await.expect("root may");
    }
    let revoke = api::AuthUserRevokeRoleRequest { name: "bob".into(), role: "root".into() };
    AuthClient::new(root).user_revoke_role(revoke).await.expect("he has it");
    let thaw = async {
        // The call is refused whenever it arrives. It proves more if it is there first.
        tokio::time::sleep(Duration::from_millis(100)).await;
        let pid = cluster.pids()[follower].to_string();
        std::process::Command::new("kill").args(["-CONT", &pid]).status().expect("a signal");
    };
    let mut bob = MaintenanceClient::new(bob);
    let (backup, ()) = tokio::join!(bob.snapshot(api::SnapshotRequest {}), thaw);
    backup.expect_err("it is refused");
}

#[tokio::test]
async fn a_certificate_without_a_common_name_may_check_the_health_and_no_more() {
    let files = Files::new();
    let cluster = start(1, &files.flags("", 1), |member| secure(&mut member.client_url));
    let url = &cluster.members[0].client_url;
    enable(&connect(&files, url, "root").await).await;
    let monitor = connect(&files, url, "").await;

    // `etcdctl endpoint health` takes this refusal for a sign of health, and then lists the alarms.
    let read = api::RangeRequest { key: "health".into(), ..Default::default() };
    let refusal = KvClient::new(monitor.clone()).range(read).await.expect_err("no access");
    assert_eq!(refusal.message(), "etcdserver: permission denied");
    let alarms = api::AlarmRequest::default();
    MaintenanceClient::new(monitor.clone()).alarm(alarms).await.expect("any user may");
    let members = api::MemberListRequest::default();
    ClusterClient::new(monitor.clone()).member_list(members).await.expect("any user may");

    put(monitor.clone(), "a").await.expect_err("no access");
    let refusal = AuthClient::new(monitor).auth_disable(api::AuthDisableRequest {}).await;
    assert_eq!(refusal.expect_err("it is not root").message(), "etcdserver: user name is empty");
}
