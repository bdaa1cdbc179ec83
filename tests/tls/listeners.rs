//! How a member accepts connections: stalled handshakes, automatic certificates, unix sockets.

use crate::ca::{Client, TIMEOUT};
use crate::files::Files;
use crate::members::{address_of, put, start, use_https};
use detcd_config::settings;
use detcd_config::settings::{Config, Start};
use detcd_config::url::Url;
use detcd_env::RealClock;
use detcd_net::Connect;
use detcd_net::Listen;
use detcd_net::tls::{Checks, Identity, Listener, MemberDialer, Ports};
use detcd_proto::etcdserverpb::RangeRequest;
use detcd_proto::etcdserverpb::kv_client::KvClient;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::rustls::version::{TLS12, TLS13};
use tonic::transport::Endpoint;

fn route(url: &str) -> detcd_net::Route {
    detcd_net::Route::fixed(&Url::parse(url).expect("a URL")).expect("it has no host name")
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
    let flags = [files.flags("", 1), vec![allowed]].concat();
    let cluster = start(1, &flags, |member| use_https(&mut member.client_url));
    let address = address_of(&cluster.members[0].client_url);

    for (host, is_allowed) in [
        ("*.a.example", true),
        ("x.a.example", false),
        ("*.example", false),
        ("x.b.example", true),
        ("*.b.example", true),
    ] {
        let name = rcgen::SanType::DnsName(host.try_into().expect("ASCII"));
        let client = Client::new(&files.ca, Some(&files.ca.sign_for(2, "alice", &[name])));
        assert_eq!(client.is_served(&address).await, is_allowed, "{host}");
    }
}

/// While 60 connections stall in their handshakes, other clients are served. The server closes the
/// stalled ones after a timeout.
#[tokio::test]
async fn stalled_handshakes_do_not_delay_other_clients() {
    let files = Files::new();
    let flags = [files.flags("", 1), vec!["--tls-min-version=TLS1.3".to_string()]].concat();
    let cluster = start(1, &flags, |member| use_https(&mut member.client_url));
    let address = address_of(&cluster.members[0].client_url);
    let alice = files.ca.sign(2, "alice");

    let begin = Instant::now();
    let mut hanging = Vec::new();
    for partial_hello in [&b""[..], &[22, 3, 1], &[22, 3, 1, 2, 0, 1]].repeat(20) {
        let mut stream = TcpStream::connect(&address).await.expect("it listens");
        stream.write_all(partial_hello).await.expect("it reads");
        hanging.push(stream);
    }

    let newer = Client::with_versions(&files.ca, Some(&alice), &[&TLS13]);
    let older = Client::with_versions(&files.ca, Some(&alice), &[&TLS12]);
    assert!(newer.is_served(&address).await);
    assert!(older.connect(&address).await.is_err(), "TLS 1.2 is too old here");
    assert!(begin.elapsed() < Duration::from_secs(8), "the handshakes still hang");

    // Without ALPN, the first bytes decide: this client speaks HTTP/2 (a preface and settings).
    let mut stream = newer.connect(&address).await.expect("a handshake");
    let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    stream.write_all(preface).await.expect("it reads");
    let mut frame = [0; 9];
    let read = tokio::time::timeout(TIMEOUT, stream.read_exact(&mut frame)).await;
    read.expect("it responds").expect("a frame");
    assert_eq!(frame[3], 4, "its settings come first");

    for mut stream in hanging {
        let closed = tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut Vec::new())).await;
        drop(closed.expect("its time is limited"));
    }
    assert!(begin.elapsed() < Duration::from_secs(18), "it took {:?}", begin.elapsed());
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
    let checks = Arc::new(Checks::new(&config.tls.members).expect("no files"));
    let dialer =
        MemberDialer::new(&config.tls, None, checks, Arc::new(RealClock::new())).expect("no files");

    for member in &cluster.members {
        let channel = dialer.channel(&route(&member.client_url), TIMEOUT).expect("a URL");
        put(channel, "b").await.expect("a quorum over TLS");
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
    let flags = files.flags("", 1);
    let mut cluster = start(1, &flags, |member| member.client_url.clone_from(&urls));

    // The socket stays when the process is killed, and the next one replaces it.
    cluster.kill(0).expect("it ends");
    assert!(plain.exists());
    cluster.spawn(0).expect("it starts");
    cluster.wait_ready(0, TIMEOUT).expect("the old sockets are replaced");
    let channel = Endpoint::from_shared(format!("unix://{}", plain.display())).expect("a URL");
    put(channel.connect_lazy(), "b").await.expect("it is served");

    let (cert, key) = files.ca.sign(2, "alice").write(&files.dir, "alice");
    let mut settings = config(&[]).tls;
    settings.members.trusted_ca_file = files.path("ca.crt").display().to_string();
    let checks = Arc::new(Checks::new(&settings.members).expect("a CA"));
    let clock = Arc::new(RealClock::new());
    let identity = Identity::open("--a", &cert.display().to_string(), &key.display().to_string())
        .expect("a pair");
    let dialer = MemberDialer::new(&settings, Some(identity), checks, clock).expect("sound");
    let url = format!("unixs://{}", tls.display());
    put(dialer.channel(&route(&url), TIMEOUT).expect("a URL"), "c").await.expect("it is served");

    let mut without_tls = UnixStream::connect(&tls).await.expect("it listens");
    without_tls.write_all(b"GET /version HTTP/1.1\r\n\r\n").await.expect("it reads");
    let mut response = Vec::new();
    drop(
        tokio::time::timeout(TIMEOUT, without_tls.read_to_end(&mut response))
            .await
            .expect("it closes"),
    );
    assert!(!response.starts_with(b"HTTP"), "it does not respond without TLS");

    let range = RangeRequest { key: "a".into(), ..Default::default() };
    let found = KvClient::new(channel.connect_lazy()).range(range).await.expect("it is served");
    assert_eq!(found.into_inner().kvs[0].value, "c");

    cluster.terminate(0).expect("a signal");
    assert!(cluster.wait_exit(0, TIMEOUT).expect("it ends").is_some());
    assert!(!plain.exists() && !tls.exists(), "a clean end removes the sockets");
}

#[tokio::test]
async fn a_listener_reports_the_names_of_a_client_only_with_client_cert_auth() {
    let files = Files::new();
    for (has_cert_auth, expected) in [(true, Some("alice")), (false, None)] {
        let mut flags = files.flags("", 1);
        if !has_cert_auth {
            flags.retain(|flag| flag != "--client-cert-auth");
        }
        let urls = "=https://127.0.0.1:0";
        flags.extend(["listen", "advertise"].map(|one| format!("--{one}-client-urls{urls}")));
        let config = config(&flags.iter().map(String::as_str).collect::<Vec<_>>());

        let ports = Ports::open(&config, Arc::new(RealClock::new())).expect("sound files");
        let port = harness::free_ports(1).expect("a port")[0];
        let url = Url::parse(&format!("https://127.0.0.1:{port}")).expect("a URL");
        let bound =
            Listener::bind_all(&[url], ports.clients.as_ref(), Default::default(), "clients").await;
        let listener = bound.expect("a free port").remove(0);

        let alice = files.client(2, "alice");
        let connecting = tokio::spawn(async move {
            alice.connect(&format!("127.0.0.1:{port}")).await.expect("a handshake")
        });

        let accepted = listener.accept().await.expect("a connection");
        let name = (accepted.open)(true).await.ok().expect("a handshake").names;
        assert_eq!(name.as_ref().map(|name| name.common_name.as_str()), expected);
        if let Some(name) = name {
            assert_eq!(name.uris, ["spiffe://example.org/alice"]);
        }
        connecting.await.expect("it ends");
    }
}
