//! How a member accepts connections: stalled handshakes, automatic certificates, unix sockets.

use crate::tls::ca::{Client, TIMEOUT};
use crate::tls::files::Files;
use crate::tls::members::{address_of, put, start, start_with_client_tls, use_https};
use detcd_config::settings;
use detcd_config::settings::{Config, Start};
use detcd_config::url::Url;
use detcd_env::RealClock;
use detcd_net::Connect;
use detcd_net::Listen;
use detcd_net::tls::{CertificatePolicy, Identity, Listener, MemberDialer, Ports};
use detcd_proto::etcdserverpb::RangeRequest;
use detcd_proto::etcdserverpb::kv_client::KvClient;
use harness::http::Request;
use harness::http2;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::rustls::version::{TLS12, TLS13};
use tonic::transport::Endpoint;

fn route(url: &str) -> detcd_net::Route {
    detcd_net::Route::fixed(&Url::parse(url).unwrap()).unwrap()
}

fn config(args: &[&str]) -> Config {
    let args: Vec<String> = args.iter().map(|arg| arg.to_string()).collect();
    match settings::load(&args, &[], |_| Ok(String::new())) {
        Ok(Start::Run(config)) => *config,
        other => panic!("{args:?} gives {other:?}"),
    }
}

/// As in etcd, a wildcard in the flag is matched literally, so the certificate must contain it too.
#[tokio::test]
async fn allowed_hostname_can_match_a_wildcard_certificate() {
    let files = Files::new();
    let allowed = "--client-cert-allowed-hostname=*.a.example,x.b.example".to_string();
    let flags = [files.client_port_flags(), vec![allowed]].concat();
    let cluster = start_with_client_tls(1, &flags);
    let address = address_of(&cluster.members[0].client_url);

    for (host, is_allowed) in [
        ("*.a.example", true),
        ("x.a.example", false),
        ("*.example", false),
        ("x.b.example", true),
        ("*.b.example", true),
    ] {
        let name = rcgen::SanType::DnsName(host.try_into().unwrap());
        let client = Client::new(&files.ca, Some(&files.ca.sign_for(2, "alice", &[name])));
        assert_eq!(client.is_served(&address).await, is_allowed, "{host}");
    }
}

/// While 60 connections stall in their handshakes, other clients are served. The server closes the
/// stalled ones after a timeout.
#[tokio::test]
async fn stalled_handshakes_do_not_delay_other_clients() {
    let files = Files::new();
    let flags = [files.client_port_flags(), vec!["--tls-min-version=TLS1.3".to_string()]].concat();
    let cluster = start_with_client_tls(1, &flags);
    let address = address_of(&cluster.members[0].client_url);
    let alice = files.ca.sign(2, "alice");

    let begin = Instant::now();
    let mut hanging = Vec::new();
    // Each connection sends nothing, or only the first bytes of a TLS ClientHello.
    for partial_hello in [&b""[..], &[22, 3, 1], &[22, 3, 1, 2, 0, 1]].repeat(20) {
        let mut stream = TcpStream::connect(&address).await.unwrap();
        stream.write_all(partial_hello).await.unwrap();
        hanging.push(stream);
    }

    let newer = Client::with_versions(&files.ca, Some(&alice), &[&TLS13]);
    let older = Client::with_versions(&files.ca, Some(&alice), &[&TLS12]);
    assert!(newer.is_served(&address).await);
    let rejection = older.connect(&address).await.unwrap_err();
    assert!(rejection.to_string().contains("ProtocolVersion"), "{rejection}");
    assert!(begin.elapsed() < Duration::from_secs(8), "stalled handshakes delayed a client");

    // Without ALPN, the first bytes decide: this client speaks HTTP/2 (a preface and settings).
    let mut stream = newer.connect(&address).await.unwrap();
    stream.write_all(&http2::preface_with(&[])).await.unwrap();
    let first = tokio::time::timeout(TIMEOUT, http2::read_frame(&mut stream)).await;
    assert_eq!(first.unwrap().unwrap().kind, http2::SETTINGS, "first frame should be SETTINGS");

    for mut stream in hanging {
        let closed = tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut Vec::new())).await;
        drop(closed.expect("stalled handshake should time out"));
    }
    assert!(begin.elapsed() < Duration::from_secs(18), "took {:?}", begin.elapsed());
    assert!(newer.is_served(&address).await);
}

#[tokio::test]
async fn a_cluster_with_auto_tls_serves_over_self_signed_certificates() {
    let flags = ["--peer-auto-tls".to_string(), "--auto-tls".to_string()];
    let cluster = start(3, &flags, |member| {
        use_https(&mut member.peer_url);
        use_https(&mut member.client_url);
    });

    // The peer dialer accepts self-signed certificates when configured to.
    let config = config(&["--peer-auto-tls"]);
    let checks = Arc::new(CertificatePolicy::new(&config.tls.members).unwrap());
    let dialer = MemberDialer::new(&config.tls, None, checks, Arc::new(RealClock::new())).unwrap();

    for member in &cluster.members {
        let channel = dialer.channel(&route(&member.client_url), TIMEOUT).unwrap();
        put(channel, "b").await.expect("put should replicate over TLS");
    }
}

/// A member serves `unix://` without TLS, and `unixs://` only with it. It replaces the sockets that
/// a kill has left, and removes them when it stops cleanly.
#[tokio::test]
async fn unix_sockets_are_served_with_and_without_tls() {
    let files = Files::new();
    let plain = files.path("a.sock");
    let tls = files.path("b.sock");
    let urls = format!("unix://{},unixs://{}", plain.display(), tls.display());
    let flags = files.client_port_flags();
    let mut cluster = start(1, &flags, |member| member.client_url.clone_from(&urls));

    // The socket stays when the process is killed, and the next one replaces it.
    cluster.kill(0).unwrap();
    assert!(plain.exists());
    cluster.spawn(0).unwrap();
    cluster.wait_ready(0, TIMEOUT).expect("stale sockets should be replaced");
    let channel = Endpoint::from_shared(format!("unix://{}", plain.display())).unwrap();
    put(channel.connect_lazy(), "b").await.unwrap();

    // A client with a certificate is served on the TLS socket.
    let (cert, key) = files.ca.sign(2, "alice").write(&files.dir, "alice");
    let mut settings = config(&[]).tls;
    settings.members.trusted_ca_file = files.path("ca.crt").display().to_string();
    let checks = Arc::new(CertificatePolicy::new(&settings.members).unwrap());
    let clock = Arc::new(RealClock::new());
    let identity =
        Identity::open("--a", &cert.display().to_string(), &key.display().to_string()).unwrap();
    let dialer = MemberDialer::new(&settings, Some(identity), checks, clock).unwrap();
    let url = format!("unixs://{}", tls.display());
    put(dialer.channel(&route(&url), TIMEOUT).unwrap(), "c").await.unwrap();

    // A plaintext request on the TLS socket is not served.
    let mut without_tls = UnixStream::connect(&tls).await.unwrap();
    let request = Request::get("localhost", "/version");
    without_tls.write_all(&request.encode()).await.unwrap();
    let mut response = Vec::new();
    drop(
        tokio::time::timeout(TIMEOUT, without_tls.read_to_end(&mut response))
            .await
            .expect("server should close the connection"),
    );
    assert!(!response.starts_with(b"HTTP"), "plaintext request should get no response");

    let range = RangeRequest { key: "a".into(), ..Default::default() };
    let found = KvClient::new(channel.connect_lazy()).range(range).await.unwrap();
    assert_eq!(found.into_inner().kvs[0].value, "c");

    cluster.terminate(0).unwrap();
    assert!(cluster.wait_exit(0, TIMEOUT).unwrap().is_some());
    assert!(!plain.exists() && !tls.exists(), "clean shutdown should remove the sockets");
}

#[tokio::test]
async fn a_listener_reports_the_names_of_a_client_only_with_client_cert_auth() {
    let files = Files::new();
    for (has_cert_auth, expected) in [(true, Some("alice")), (false, None)] {
        let mut flags = files.client_port_flags();
        if !has_cert_auth {
            flags.retain(|flag| flag != "--client-cert-auth");
        }
        let urls = "=https://127.0.0.1:0";
        flags.extend(["listen", "advertise"].map(|one| format!("--{one}-client-urls{urls}")));
        let config = config(&flags.iter().map(String::as_str).collect::<Vec<_>>());

        let ports = Ports::open(&config, Arc::new(RealClock::new())).unwrap();
        let port = harness::free_ports(1).unwrap()[0];
        let url = Url::parse(&format!("https://127.0.0.1:{port}")).unwrap();
        let bound =
            Listener::bind_all(&[url], ports.clients.as_ref(), Default::default(), "clients").await;
        let listener = bound.unwrap().remove(0);

        let alice = files.client("alice");
        let connecting =
            tokio::spawn(async move { alice.connect(&format!("127.0.0.1:{port}")).await.unwrap() });

        let accepted = listener.accept().await.unwrap();
        let name = (accepted.open)(true).await.ok().unwrap().names;
        assert_eq!(name.as_ref().map(|name| name.common_name.as_str()), expected);
        if let Some(name) = name {
            assert_eq!(name.uris, ["spiffe://example.org/alice"]);
        }
        connecting.await.unwrap();
    }
}

#[tokio::test]
async fn key_exchange_is_post_quantum() {
    let files = Files::new();
    let cluster = start_with_client_tls(1, &files.client_port_flags());

    let address = address_of(&cluster.members[0].client_url);
    let stream = files.client("alice").connect(&address).await.unwrap();
    let (_, session) = stream.get_ref();
    let group = session.negotiated_key_exchange_group().unwrap();
    assert_eq!(group.name(), tokio_rustls::rustls::NamedGroup::X25519MLKEM768);
}
