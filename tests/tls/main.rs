//! Tests of TLS and of unix sockets, with real processes on loopback and certificates made here.

mod ca;
mod chains;
mod fuzz_input;
mod fuzzed;
mod issuer;
mod peer_port;
mod reload;
mod users;

use anyhow::ensure;
use ca::{Ca, Client, LIMIT, Pair};
use detcd_config::settings;
use detcd_config::settings::{Config, Start};
use detcd_config::url::Url;
use detcd_env::RealClock;
use detcd_net::Connect;
use detcd_net::Listen;
use detcd_net::tls::{Checks, Identity, Listener, MemberDialer, Ports};
use detcd_proto::etcdserverpb::kv_client::KvClient;
use detcd_proto::etcdserverpb::{PutRequest, RangeRequest};
use harness::{Cluster, http, retry_async, scratch_dir};
use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::rustls::version::{TLS12, TLS13};
use tonic::transport::{Channel, Endpoint};

/// One CA, with its files in a directory of their own.
struct Files {
    dir: PathBuf,
    ca: Ca,
}

impl Drop for Files {
    fn drop(&mut self) {
        drop(fs::remove_dir_all(&self.dir));
    }
}

impl Files {
    fn new() -> Files {
        let files = Files { dir: scratch_dir("tls").expect("it"), ca: Ca::new("ca") };
        fs::write(files.path("ca.crt"), files.ca.pem()).expect("written");
        files
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    fn flag(&self, flag: &str, name: &str) -> String {
        format!("--{flag}={}", self.path(name).display())
    }

    /// The flags for a new certificate with a port's prefix, and for the CA.
    fn flags(&self, prefix: &str, serial: u64) -> Vec<String> {
        self.ca.sign(serial, "server").write(&self.dir, &format!("{prefix}server"));
        vec![
            self.flag(&format!("{prefix}cert-file"), &format!("{prefix}server.crt")),
            self.flag(&format!("{prefix}key-file"), &format!("{prefix}server.key")),
            self.flag(&format!("{prefix}trusted-ca-file"), "ca.crt"),
            format!("--{prefix}client-cert-auth"),
        ]
    }
}

/// Starts members whose URLs have been changed by `change`.
fn start(count: usize, flags: &[String], change: impl Fn(&mut harness::Member)) -> Cluster {
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    let binary = Path::new(env!("CARGO_BIN_EXE_detcd"));
    let mut cluster = Cluster::prepare(binary, count, &flags).expect("free ports");
    cluster.members.iter_mut().for_each(change);
    for index in 0..count {
        cluster.spawn(index).expect("it starts");
    }
    for index in 0..count {
        cluster.wait_ready(index, Duration::from_secs(60)).expect("it serves");
    }
    cluster
}

fn secure(url: &mut String) {
    *url = url.replace("http://", "https://");
}

fn address(url: &str) -> String {
    url.rsplit('/').next().expect("a part").to_string()
}

async fn put(channel: Channel, value: &str) -> Result<i64, tonic::Status> {
    let put = PutRequest { key: "a".into(), value: value.to_string().into(), ..Default::default() };
    let response = KvClient::new(channel).put(put).await?.into_inner();
    Ok(response.header.expect("it has one").revision)
}

#[tokio::test]
async fn every_change_of_a_file_counts_from_the_next_connection() {
    let files = Files::new();
    fs::write(files.path("crl"), files.ca.revoke(&[])).expect("written");
    // The list of host names holds only without TLS, as in etcd.
    let more = vec![files.flag("client-crl-file", "crl"), "--host-whitelist=b".to_string()];
    let flags = [files.flags("", 1), more].concat();
    let cluster = start(1, &flags, |member| secure(&mut member.client_url));
    let at = address(&cluster.members[0].client_url);
    let other = Ca::new("other");
    let (alice, bob) = (files.ca.sign(2, "alice"), files.ca.sign(3, "bob"));
    let client = |pair: &Pair| Client::new(&files.ca, Some(pair));
    let stranger = client(&other.sign(4, "alice"));
    let (alice, bob) = (client(&alice), client(&bob));
    assert!(alice.is_served(&at).await && bob.is_served(&at).await);
    let request = b"GET /metrics HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n";
    let metrics = alice.exchange(&at, request).await.expect("it is served");
    let end = "detcd_certificate_end_timestamp_seconds{file=\"cert-file\"} 67";
    assert!(String::from_utf8_lossy(&metrics).contains(end), "the year 4096");
    assert!(!stranger.is_served(&at).await, "signed by another CA");
    assert!(!Client::new(&files.ca, None).is_served(&at).await, "no certificate");

    fs::write(files.path("crl"), files.ca.revoke(&[2, 77])).expect("written");
    assert!(!alice.is_served(&at).await && bob.is_served(&at).await);

    // Another certificate, whose key comes later.
    let shown = async || {
        let stream = bob.connect(&at).await.expect("a handshake");
        stream.get_ref().1.peer_certificates().expect("one")[0].clone()
    };
    let (before, renewed) = (shown().await, files.ca.sign(5, "server"));
    fs::write(files.path("server.crt"), &renewed.cert).expect("written");
    assert_eq!(shown().await, before);
    fs::write(files.path("server.key"), &renewed.key[..80]).expect("written");
    assert_eq!(shown().await, before);
    fs::write(files.path("server.key"), &renewed.key).expect("written");
    assert_eq!(shown().await, renewed.der());

    // Two CAs, and then only the other one.
    fs::write(files.path("ca.crt"), files.ca.pem() + &other.pem()).expect("written");
    assert!(stranger.is_served(&at).await && bob.is_served(&at).await);
    fs::write(files.path("ca.crt"), other.pem()).expect("written");
    assert!(stranger.is_served(&at).await && !bob.is_served(&at).await);

    let log = cluster.log(0).expect("a log");
    assert!(log.contains("a changed file is not usable"), "{log}");
    assert!(log.contains("rejected connection on client endpoint"), "{log}");
}

#[tokio::test]
async fn while_files_are_replaced_each_client_is_checked_as_before() {
    let files = Files::new();
    let (sound, revoked) = (files.ca.sign(2, "alice"), files.ca.sign(3, "bob"));
    let other = Ca::new("other");
    let lists: Vec<Vec<u8>> = (4..44).map(|n| files.ca.revoke(&[3, n])).collect();
    fs::write(files.path("crl"), &lists[0]).expect("written");
    let flags = [files.flags("", 1), vec![files.flag("client-crl-file", "crl")]].concat();
    let cluster = start(1, &flags, |member| secure(&mut member.client_url));
    let at = address(&cluster.members[0].client_url);
    let client = |pair: &Pair| Client::new(&files.ca, Some(pair));
    let alice = client(&sound);
    let strangers = [client(&revoked), client(&other.sign(2, "alice"))];
    let renewed: Vec<Pair> = (50..90).map(|n| files.ca.sign(n, "server")).collect();
    let (dir, cas) = (files.dir.clone(), [Ca::new("third").pem(), String::new()]);
    let ca = files.ca.pem();
    let (tell_served, was_served) = std::sync::mpsc::channel();
    let replacing = std::thread::Builder::new().spawn(move || {
        for (turn, (pair, list)) in renewed.iter().zip(lists).enumerate() {
            pair.write(&dir, "server");
            replace(&dir.join("crl"), &list);
            replace(&dir.join("ca.crt"), (ca.clone() + &cas[turn % 2]).as_bytes());
            std::thread::sleep(Duration::from_millis(50));
            // On a busy machine, the files wait for the clients.
            if turn % 3 == 0 && was_served.recv().is_err() {
                return;
            }
        }
    });
    let replacing = replacing.expect("a thread");
    let mut served = 0;
    while !replacing.is_finished() {
        assert!(alice.is_served(&at).await, "after {served}: {}", cluster.log(0).expect("a log"));
        assert!(!strangers[served % 2].is_served(&at).await, "after {served}");
        served += 1;
        let _finished = tell_served.send(());
    }
    assert!(served > 10, "only {served} connections");
}

/// Replaces a file at once: nobody reads half of it.
fn replace(path: &Path, bytes: &[u8]) {
    let next = path.with_extension("next");
    fs::write(&next, bytes).expect("written");
    fs::rename(&next, path).expect("the same directory");
}

#[tokio::test]
async fn a_json_call_is_not_signed_by_its_certificate() {
    let files = Files::new();
    let audit = vec![files.flag("audit-log", "audit"), "--audit-rules=writes,denied".to_string()];
    let flags = [files.flags("", 1), audit].concat();
    let cluster = start(1, &flags, |member| secure(&mut member.client_url));
    let at = address(&cluster.members[0].client_url);
    let root = Client::new(&files.ca, Some(&files.ca.sign(2, "root")));
    let call = async |path: &str, token: &str, body: &str| {
        let mut request =
            http::Request::post(&at, &format!("/v3/{path}")).http_1_1().host("a").body(body);
        if !token.is_empty() {
            request = request.header("authorization", token);
        }
        let response = root.exchange(&at, &request.encode()).await.expect("it is served");
        String::from_utf8(response).expect("text")
    };
    let user = r#"{"name":"root","password":"a"}"#;
    for (path, body) in [
        ("auth/user/add", user),
        ("auth/user/grant", r#"{"user":"root","role":"root"}"#),
        ("kv/put", r#"{"key":"YQ==","value":"YQ=="}"#),
        ("auth/enable", "{}"),
    ] {
        let response = call(path, "", body).await;
        assert!(response.starts_with("HTTP/1.1 200"), "{path}: {response}");
    }
    let range = r#"{"key":"YQ=="}"#;
    let refused = call("kv/range", "", range).await;
    assert!(refused.starts_with("HTTP/1.1 400"), "{refused}");
    let signed_in = call("auth/authenticate", "", user).await;
    let token = signed_in.split(r#""token":""#).nth(1).and_then(|rest| rest.split('"').next());
    let found = call("kv/range", token.expect(&signed_in), range).await;
    assert!(found.starts_with("HTTP/1.1 200") && found.contains(r#""count":"1""#), "{found}");
    retry_async(LIMIT, async || {
        let log = fs::read_to_string(files.path("audit")).expect("it is there");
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

#[tokio::test]
async fn a_handshake_that_hangs_delays_nobody() {
    let files = Files::new();
    let flags = [files.flags("", 1), vec!["--tls-min-version=TLS1.3".to_string()]].concat();
    let cluster = start(1, &flags, |member| secure(&mut member.client_url));
    let at = address(&cluster.members[0].client_url);
    let alice = files.ca.sign(2, "alice");
    let begin = Instant::now();
    let mut hanging = Vec::new();
    for half in [&b""[..], &[22, 3, 1], &[22, 3, 1, 2, 0, 1]].repeat(20) {
        let mut stream = TcpStream::connect(&at).await.expect("it listens");
        stream.write_all(half).await.expect("it reads");
        hanging.push(stream);
    }
    let newer = Client::of_versions(&files.ca, Some(&alice), &[&TLS13]);
    let older = Client::of_versions(&files.ca, Some(&alice), &[&TLS12]);
    assert!(newer.is_served(&at).await);
    assert!(older.connect(&at).await.is_err(), "TLS 1.2 is too old here");
    assert!(begin.elapsed() < Duration::from_secs(8), "the handshakes still hang");

    // Without ALPN, the first bytes decide: this client speaks HTTP/2 (a preface and settings).
    let mut stream = newer.connect(&at).await.expect("a handshake");
    let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    stream.write_all(preface).await.expect("it reads");
    let mut frame = [0; 9];
    let read = tokio::time::timeout(LIMIT, stream.read_exact(&mut frame)).await;
    read.expect("it responds").expect("a frame");
    assert_eq!(frame[3], 4, "its settings come first");

    for mut stream in hanging {
        let closed = tokio::time::timeout(LIMIT, stream.read_to_end(&mut Vec::new())).await;
        drop(closed.expect("its time is limited"));
    }
    assert!(begin.elapsed() < Duration::from_secs(18), "it took {:?}", begin.elapsed());
    assert!(newer.is_served(&at).await);
}

#[tokio::test]
async fn members_know_each_other_by_certificates() {
    let files = Files::new();
    let flags = [
        files.flags("peer-", 1),
        vec!["--peer-cert-allowed-cn=server,spiffe://example.org/x".into()],
    ]
    .concat();
    let cluster = start(3, &flags, |member| secure(&mut member.peer_url));
    let mut last = 0;
    for member in &cluster.members {
        let channel = Channel::from_shared(member.client_url.clone()).expect("a URL");
        let revision = put(channel.connect_lazy(), "b").await.expect("a quorum over TLS");
        assert!(revision > last);
        last = revision;
    }
    let at = address(&cluster.members[0].peer_url);
    let member = files.ca.sign(2, "x");
    assert!(Client::new(&files.ca, Some(&member)).is_served(&at).await);
    let elsewhere = rcgen::SanType::IpAddress(IpAddr::from([192, 0, 2, 1]));
    let refused = [
        Some(files.ca.sign(3, "client")),
        Some(Ca::new("ca").sign(4, "server")),
        Some(files.ca.sign_for(5, "server", &[elsewhere])),
        None,
    ];
    for pair in &refused {
        assert!(!Client::new(&files.ca, pair.as_ref()).is_served(&at).await);
    }
    // One failure a second is logged.
    let begin = Instant::now();
    let words = "client certificate authentication failed";
    while !cluster.log(0).expect("a log").contains(words) {
        assert!(begin.elapsed() < LIMIT, "{}", cluster.log(0).expect("a log"));
        let client = Client::new(&files.ca, refused[0].as_ref());
        assert!(!client.is_served(&at).await);
    }
    assert!(cluster.log(0).expect("a log").contains("rejected connection on peer endpoint"));
}

#[tokio::test]
async fn members_may_have_keys_on_the_curve_p_521() {
    let files = Files::new();
    // A CA, a certificate for 127.0.0.1 and its key, made by `openssl`.
    let pem = include_str!("testdata/p521.pem");
    let (ca, rest) = pem.split_once("== server\n").expect("two parts");
    fs::write(files.path("ca.crt"), ca).expect("written");
    fs::write(files.path("server.pem"), rest).expect("written");
    let flags = [
        files.flag("peer-cert-file", "server.pem"),
        files.flag("peer-key-file", "server.pem"),
        files.flag("peer-trusted-ca-file", "ca.crt"),
        "--peer-client-cert-auth".to_string(),
    ];
    for version in ["TLS1.2", "TLS1.3"] {
        let versions = ["min", "max"].map(|end| format!("--tls-{end}-version={version}"));
        let flags = [&flags[..], &versions].concat();
        let cluster = start(3, &flags, |member| secure(&mut member.peer_url));
        let url = cluster.members[0].client_url.clone();
        let channel = Channel::from_shared(url).expect("a URL").connect_lazy();
        put(channel, "b").await.expect("a quorum over TLS");
    }
}

#[tokio::test]
async fn certificates_that_a_server_makes_keep_others_from_reading() {
    let flags = ["--peer-auto-tls".to_string(), "--auto-tls".to_string()];
    let cluster = start(3, &flags, |member| {
        secure(&mut member.peer_url);
        secure(&mut member.client_url);
    });
    // The dialer of members accepts such a certificate, if it is told to.
    let config = config(&["--peer-auto-tls"]);
    let checks = Arc::new(Checks::new(&config.tls.members).expect("no files"));
    let dialer =
        MemberDialer::new(&config.tls, None, checks, Arc::new(RealClock::new())).expect("no files");
    for member in &cluster.members {
        let channel = dialer.channel(&route(&member.client_url), LIMIT).expect("a URL");
        put(channel, "b").await.expect("a quorum over TLS");
    }
}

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

#[tokio::test]
async fn sockets_in_the_file_system_are_served() {
    let files = Files::new();
    let (plain, tls) = (files.path("a.sock"), files.path("b.sock"));
    let urls = format!("unix://{},unixs://{}", plain.display(), tls.display());
    let flags = files.flags("", 1);
    let mut cluster = start(1, &flags, |member| member.client_url.clone_from(&urls));
    // The socket stays when the process is killed, and the next one replaces it.
    cluster.kill(0).expect("it ends");
    assert!(plain.exists());
    cluster.spawn(0).expect("it starts");
    cluster.wait_ready(0, LIMIT).expect("the old sockets are replaced");
    let channel = Endpoint::from_shared(format!("unix://{}", plain.display())).expect("a URL");
    put(channel.connect_lazy(), "b").await.expect("it is served");

    let (cert, key) = files.ca.sign(2, "alice").write(&files.dir, "alice");
    let text = |path: &Path| path.display().to_string();
    let mut settings = config(&[]).tls;
    settings.members.trusted_ca_file = text(&files.path("ca.crt"));
    let checks = Arc::new(Checks::new(&settings.members).expect("a CA"));
    let clock = Arc::new(RealClock::new());
    let identity = Identity::open("--a", &text(&cert), &text(&key)).expect("a pair");
    let dialer = MemberDialer::new(&settings, Some(identity), checks, clock).expect("sound");
    let url = format!("unixs://{}", tls.display());
    put(dialer.channel(&route(&url), LIMIT).expect("a URL"), "c").await.expect("it is served");
    let mut first = UnixStream::connect(&tls).await.expect("it listens");
    first.write_all(b"GET /version HTTP/1.1\r\n\r\n").await.expect("it reads");
    let mut response = Vec::new();
    drop(tokio::time::timeout(LIMIT, first.read_to_end(&mut response)).await.expect("it closes"));
    assert!(!response.starts_with(b"HTTP"), "it does not respond without TLS");

    let found = RangeRequest { key: "a".into(), ..Default::default() };
    let found = KvClient::new(channel.connect_lazy()).range(found).await.expect("it is served");
    assert_eq!(found.into_inner().kvs[0].value, "c");
    cluster.terminate(0).expect("a signal");
    assert!(cluster.wait_exit(0, LIMIT).expect("it ends").is_some());
    assert!(!plain.exists() && !tls.exists(), "a clean end removes the sockets");
}

#[tokio::test]
async fn a_connection_tells_who_its_client_is() {
    let files = Files::new();
    for (auth, expected) in [(true, Some("alice")), (false, None)] {
        let mut flags = files.flags("", 1);
        flags.truncate(if auth { 4 } else { 3 });
        let urls = "=https://127.0.0.1:0";
        flags.extend(["listen", "advertise"].map(|one| format!("--{one}-client-urls{urls}")));
        let config = config(&flags.iter().map(String::as_str).collect::<Vec<_>>());
        let ports = Ports::open(&config, Arc::new(RealClock::new())).expect("sound files");
        let port = harness::free_ports(1).expect("a port")[0];
        let url = Url::parse(&format!("https://127.0.0.1:{port}")).expect("a URL");
        let bound =
            Listener::bind_all(&[url], ports.clients.as_ref(), Default::default(), "clients").await;
        let listener = bound.expect("a free port").remove(0);
        let alice = Client::new(&files.ca, Some(&files.ca.sign(2, "alice")));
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
