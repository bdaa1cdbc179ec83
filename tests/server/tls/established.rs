//! Changes to a CRL or a CA file also apply to established connections, but never cost the quorum.

use crate::tls::ca::{Ca, Client, Pair, TIMEOUT};
use crate::tls::files::{Files, replace};
use crate::tls::members::{address_of, put, start_with_client_tls, use_https};
use harness::http::Request;
use harness::{Cluster, Run, binary, detcdctl, eventually, eventually_async};
use std::path::Path;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use tonic::transport::Channel;

/// One HTTP/1 connection that is never replaced.
struct Established(TlsStream<TcpStream>);

impl Established {
    async fn open(client: &Client, url: &str) -> Established {
        let mut connection = Established(client.connect(&address_of(url)).await.unwrap());
        assert!(connection.is_served().await);
        connection
    }

    async fn is_served(&mut self) -> bool {
        let request = Request::get("127.0.0.1:1", "/version").header("connection", "keep-alive");
        if self.0.write_all(&request.encode()).await.is_err() {
            return false;
        }

        // The body is one JSON object.
        while let Ok(byte) = tokio::time::timeout(TIMEOUT, self.0.read_u8()).await.unwrap() {
            if byte == b'}' {
                return true;
            }
        }
        false
    }
}

/// Starts a member for each of these peer certificates. All of them use `ca.crt` and `crl`.
fn start_peers(files: &Files, certificates: &[Pair]) -> Cluster {
    files.write("crl", files.ca.revoke(&[]));
    let shared = [files.flag("peer-trusted-ca-file", "ca.crt"), files.flag("peer-crl-file", "crl")];
    // A stall of one election timeout would drop the connections that the tests are about.
    let flags = [&shared[0], &shared[1], "--peer-client-cert-auth", "--election-timeout=3000"];
    let mut cluster = Cluster::prepare(Path::new(binary("detcd")), 3, &flags).unwrap();
    cluster.members.iter_mut().for_each(|member| use_https(&mut member.peer_url));

    for (index, pair) in certificates.iter().enumerate() {
        pair.write(&files.dir, &index.to_string());
        let cert = files.flag("peer-cert-file", &format!("{index}.crt"));
        let key = files.flag("peer-key-file", &format!("{index}.key"));
        cluster.spawn_with(index, &[&cert, &key]).unwrap();
    }
    for index in 0..certificates.len() {
        cluster.wait_ready(index, 3 * TIMEOUT).unwrap();
    }
    cluster
}

fn can_put(cluster: &Cluster, index: usize, key: &str) -> bool {
    let mut command = detcdctl(&cluster.members[index].client_url);
    command.args(["--command-timeout=2s", "put", key, "v"]).succeeds()
}

/// Writes through every member, without a retry.
async fn assert_all_can_put(cluster: &Cluster) {
    for url in cluster.endpoints() {
        put(Channel::from_shared(url).unwrap().connect_lazy(), "b").await.unwrap();
    }
}

#[test]
fn revoked_member_neither_receives_nor_commits_writes() {
    let files = Files::new();
    let cluster = start_peers(&files, &[1, 2, 3].map(|serial| files.ca.sign(serial, "member")));
    eventually(TIMEOUT, "member 2 can write", || can_put(&cluster, 2, "before"));

    replace(&files.path("crl"), &files.ca.revoke(&[3]));
    eventually(TIMEOUT, "member 2 is cut off", || !can_put(&cluster, 2, "meanwhile"));
    eventually(TIMEOUT, "the others have a leader", || can_put(&cluster, 0, "secret"));

    assert!(!can_put(&cluster, 2, "after"));
    let keys = |index: usize| {
        let mut get = detcdctl(&cluster.members[index].client_url);
        get.args(["get", "--from-key", "", "--keys-only", "--consistency=s"]).run().stdout
    };
    assert!(keys(2).contains("before") && !keys(2).contains("secret"), "{}", keys(2));
    assert!(keys(0).contains("secret") && !keys(0).contains("after"), "{}", keys(0));
}

#[tokio::test]
async fn removing_a_ca_ends_its_client_connections_once_the_file_is_stable() {
    let files = Files::new();
    let other = Ca::new("other");
    let both = files.ca.pem() + &other.pem();
    files.write("ca.crt", &both);
    let cluster = start_with_client_tls(1, &files.client_port_flags());
    let url = &cluster.members[0].client_url;

    let alice = files.client("alice");
    let bob = Client::new(&files.ca, Some(&other.sign(2, "bob")));
    let mut of_alice = Established::open(&alice, url).await;
    let mut of_bob = Established::open(&bob, url).await;

    // The member sees a file that is only half written.
    files.write("ca.crt", other.pem());
    assert!(!alice.is_served(&address_of(url)).await);
    files.write("ca.crt", &both);
    assert!(alice.is_served(&address_of(url)).await);

    let removed_at = Instant::now();
    files.write("ca.crt", files.ca.pem());
    eventually_async(TIMEOUT, "bob's connection ends", async || {
        assert!(of_alice.is_served().await);
        !of_bob.is_served().await
    })
    .await;
    assert!(removed_at.elapsed() >= Duration::from_secs(5), "{:?}", removed_at.elapsed());
    assert!(of_alice.is_served().await);
}

/// The manual's rotation, with a file that is cut off while two members still need its last CA.
#[tokio::test]
async fn peer_connections_of_a_removed_ca_end_only_after_new_ones_succeed() {
    let files = Files::new();
    let old = Ca::new("old");
    files.write("ca.crt", files.ca.pem() + &old.pem());
    let certificates = [files.ca.sign(1, "member"), old.sign(2, "member"), old.sign(3, "member")];
    let cluster = start_peers(&files, &certificates);
    let outsider = Client::new(&files.ca, Some(&old.sign(4, "member")));
    let mut of_outsider = Established::open(&outsider, &cluster.members[0].peer_url).await;

    replace(&files.path("ca.crt"), files.ca.pem().as_bytes());
    for index in 0..3 {
        let is_logged = || cluster.log(index).unwrap().contains("keeping peer connections");
        eventually_async(TIMEOUT, "the member warns", async || {
            assert!(of_outsider.is_served().await);
            is_logged()
        })
        .await;
    }
    assert_all_can_put(&cluster).await;

    for index in [1, 2] {
        files.ca.sign(5 + index, "member").write(&files.dir, &index.to_string());
    }
    eventually_async(TIMEOUT, "the outsider's connection ends", async || {
        !of_outsider.is_served().await
    })
    .await;

    // Whichever side of a connection checks it first ends it.
    let has_replaced = |index| cluster.log(index).unwrap().contains("replacing a connection");
    assert!((0..3).any(has_replaced));
    for index in 0..3 {
        eventually(TIMEOUT, "the member can write", || can_put(&cluster, index, "after"));
    }
}
