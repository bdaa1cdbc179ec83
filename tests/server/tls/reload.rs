//! TLS files are reloaded while a member runs. An unusable one is reported until it is corrected.

use crate::tls::ca::{Ca, Client, Pair, TIMEOUT};
use crate::tls::files::{Files, replace};
use crate::tls::members::{address_of, start, start_with_client_tls};
use anyhow::ensure;
use detcd_net::tls::certificate;
use harness::http::Request;
use harness::metrics::MetricsPage;
use harness::{Run, Wait, detcdctl, eventually_async, retry};
use std::collections::BTreeSet;
use std::fs;
use std::process::Command;
use std::time::Duration;

/// The revocation list, the server's certificate and the CA file are reloaded without a restart. A
/// certificate whose key is still missing or incomplete is not used.
#[tokio::test]
async fn tls_file_changes_take_effect_on_the_next_connection() {
    let files = Files::new();
    files.write("crl", files.ca.revoke(&[]));
    // As in etcd, the host whitelist applies only without TLS.
    let more = vec![files.flag("client-crl-file", "crl"), "--host-whitelist=b".to_string()];
    let flags = [files.client_port_flags(), more].concat();
    let cluster = start_with_client_tls(1, &flags);
    let address = address_of(&cluster.members[0].client_url);

    let other = Ca::new("other");
    let alice = files.client_with_serial(2, "alice");
    let bob = files.client_with_serial(3, "bob");
    let other_ca_client = Client::new(&files.ca, Some(&other.sign(4, "alice")));

    assert!(alice.is_served(&address).await && bob.is_served(&address).await);
    let response = alice.send(&address, Request::get(&address, "/metrics")).await.unwrap();
    let page = MetricsPage::parse(response.status, &response.body).unwrap();
    let expiry = page.value(r#"detcd_certificate_expiry_timestamp_seconds{file="cert-file"}"#);
    assert_eq!(expiry, Ok(67_090_118_400.0), "rcgen's default expiry is 4096-01-01");
    assert!(!other_ca_client.is_served(&address).await, "signed by another CA");
    assert!(!Client::new(&files.ca, None).is_served(&address).await, "no certificate");

    // Revoke alice's certificate.
    files.write("crl", files.ca.revoke(&[2, 77]));
    assert!(!alice.is_served(&address).await && bob.is_served(&address).await);

    // Replace the server certificate before its key.
    let before = bob.server_certificate(&address).await;
    let renewed = files.ca.sign(5, "server");
    files.write("server.crt", &renewed.cert);
    assert_eq!(bob.server_certificate(&address).await, before);
    files.write("server.key", &renewed.key[..80]);
    assert_eq!(bob.server_certificate(&address).await, before);
    files.write("server.key", &renewed.key);
    assert_eq!(bob.server_certificate(&address).await, renewed.der());

    // Trust both CAs, then only the new one.
    files.write("ca.crt", files.ca.pem() + &other.pem());
    assert!(other_ca_client.is_served(&address).await && bob.is_served(&address).await);
    files.write("ca.crt", other.pem());
    assert!(other_ca_client.is_served(&address).await && !bob.is_served(&address).await);

    let log = cluster.log(0).unwrap();
    assert!(log.contains("changed TLS file is not usable"), "{log}");
    assert!(log.contains("rejected connection on client endpoint"), "{log}");
}

/// All TLS files are replaced 40 times while clients connect. A valid client is never rejected, and
/// one with a revoked or untrusted certificate is never served.
#[tokio::test]
async fn client_verification_stays_correct_during_reloads() {
    let files = Files::new();
    let other = Ca::new("other");
    let lists: Vec<Vec<u8>> = (4..44).map(|n| files.ca.revoke(&[3, n])).collect();
    files.write("crl", &lists[0]);
    let flags = [files.client_port_flags(), vec![files.flag("client-crl-file", "crl")]].concat();
    let cluster = start_with_client_tls(1, &flags);
    let address = address_of(&cluster.members[0].client_url);

    let alice = files.client_with_serial(2, "alice");
    let untrusted =
        [files.client_with_serial(3, "bob"), Client::new(&files.ca, Some(&other.sign(2, "alice")))];

    let renewed: Vec<Pair> = (50..90).map(|n| files.ca.sign(n, "server")).collect();
    let dir = files.dir.clone();
    let extra_cas = [Ca::new("third").pem(), String::new()];
    let ca = files.ca.pem();
    let (served_sender, served_receiver) = std::sync::mpsc::channel();
    let replacing = std::thread::Builder::new().spawn(move || {
        for (round, (pair, list)) in renewed.iter().zip(lists).enumerate() {
            pair.write(&dir, "server");
            replace(&dir.join("crl"), &list);
            replace(&dir.join("ca.crt"), (ca.clone() + &extra_cas[round % 2]).as_bytes());
            std::thread::sleep(Duration::from_millis(50));
            // Wait for the clients to keep up on a busy machine.
            if round % 3 == 0 && served_receiver.recv().is_err() {
                return;
            }
        }
    });
    let replacing = replacing.unwrap();

    let mut served = 0;
    while !replacing.is_finished() {
        assert!(alice.is_served(&address).await, "after {served}: {}", cluster.log(0).unwrap());
        assert!(!untrusted[served % 2].is_served(&address).await, "after {served}");
        served += 1;
        let _finished = served_sender.send(());
    }
    assert!(served > 10, "only {served} connections");
}

/// Waits until `doctor` reports failed reloads for exactly these flags.
fn wait_for_findings(files: &Files, url: &str, flags: &[&str]) {
    retry(Wait::up_to(Duration::from_secs(90)).pause_ms(500), || {
        let mut doctor = detcdctl(url);
        doctor.arg(files.flag("cacert", "doctor-ca.crt"));
        doctor.args([files.flag("cert", "doctor.crt"), files.flag("key", "doctor.key")]);
        let found = doctor.arg("doctor").run().combined();

        ensure!(found.contains("a single member"), "doctor cannot see the cluster: {found}");
        ensure!(found.matches("can't reload").count() == flags.len(), "{found}");
        for flag in flags {
            ensure!(found.contains(&format!("WARNING  m0 can't reload {flag}")), "{found}");
        }
        Ok(())
    })
    .unwrap();
}

#[tokio::test]
async fn doctor_names_each_unusable_file_until_it_is_corrected() {
    let files = Files::new();
    files.write("doctor-ca.crt", files.ca.pem());
    files.ca.sign(2, "doctor").write(&files.dir, "doctor");
    let alice = files.client_with_serial(3, "alice");
    let bob = files.client_with_serial(4, "bob");

    files.write("crl", files.ca.revoke(&[3]));
    let mut flags = [files.client_port_flags(), files.peer_port_flags()].concat();
    files.write("peer-ca.crt", files.ca.pem());
    flags.push(files.flag("peer-trusted-ca-file", "peer-ca.crt"));
    flags.push(files.flag("peer-crl-file", "crl"));
    let cluster = start(1, &flags, harness::Member::use_tls);
    let url = &cluster.members[0].client_url;
    let peer_port = address_of(&cluster.members[0].peer_url);
    wait_for_findings(&files, url, &[]);

    // A truncated list, the key of another certificate, and a missing file.
    let new_list = files.ca.revoke(&[3, 4]);
    let renewed = files.ca.sign(5, "server");
    replace(&files.path("crl"), &new_list[..new_list.len() / 2]);
    replace(&files.path("server.key"), renewed.key.as_bytes());
    fs::remove_file(files.path("ca.crt")).unwrap();
    wait_for_findings(&files, url, &["--peer-crl-file", "--cert-file", "--trusted-ca-file"]);
    assert!(!alice.is_served(&peer_port).await, "previous CRL should still apply");
    assert!(bob.is_served(&peer_port).await);

    replace(&files.path("crl"), &new_list);
    replace(&files.path("server.crt"), renewed.cert.as_bytes());
    replace(&files.path("ca.crt"), files.ca.pem().as_bytes());
    wait_for_findings(&files, url, &[]);
    assert!(!bob.is_served(&peer_port).await, "new CRL should apply");
}

/// The peer and metrics ports keep the last list, so that the quorum, liveness probes and alerts
/// keep working.
#[tokio::test]
async fn truncated_crl_closes_only_the_client_port_until_it_is_valid() {
    let files = Files::new();
    let alice = files.client_with_serial(3, "alice");
    let bob = files.client_with_serial(4, "bob");
    let list = files.ca.revoke(&[3]);
    files.write("crl", &list);

    let metrics_port = format!("127.0.0.1:{}", harness::free_ports(1).unwrap()[0]);
    let mut flags = [files.client_port_flags(), files.peer_port_flags()].concat();
    flags.extend([files.flag("client-crl-file", "crl"), files.flag("peer-crl-file", "crl")]);
    flags.push(format!("--listen-metrics-urls=https://{metrics_port}"));
    let cluster = start(1, &flags, harness::Member::use_tls);
    let client_port = address_of(&cluster.members[0].client_url);
    let peer_port = address_of(&cluster.members[0].peer_url);

    files.write("crl", &list[..list.len() / 2]);
    assert!(bob.is_served(&client_port).await, "the grace period should cover a rewrite");
    assert!(!alice.is_served(&client_port).await);

    // Further invalid contents do not extend the grace period.
    eventually_async(TIMEOUT, "the client port rejects everyone", async || {
        files.write("crl", "");
        !bob.is_served(&client_port).await
    })
    .await;
    cluster.wait_for_log(0, "--client-crl-file is not usable", TIMEOUT).await;
    for port in [&peer_port, &metrics_port] {
        assert!(bob.is_served(port).await && !alice.is_served(port).await, "{port}");
    }

    files.write("crl", &list);
    assert!(bob.is_served(&client_port).await && !alice.is_served(&client_port).await);
}

#[test]
fn concatenated_der_crls_all_apply_and_truncation_is_an_error() {
    let files = Files::new();
    let both = [files.ca.revoke(&[3]), files.ca.revoke(&[4]), b"\n".to_vec()].concat();

    assert_eq!(certificate::revoked(&both).unwrap(), BTreeSet::from([vec![3], vec![4]]));
    certificate::revoked(&both[..both.len() - 10]).expect_err("second CRL is truncated");
}

#[tokio::test]
async fn handshakes_continue_while_a_file_read_hangs() {
    let files = Files::new();
    let alice = files.client("alice");
    let cluster = start_with_client_tls(1, &files.client_port_flags());
    let address = address_of(&cluster.members[0].client_url);

    // Opening a pipe that has no writer hangs, like any call to a dead disk.
    fs::remove_file(files.path("ca.crt")).unwrap();
    assert!(Command::new("mkfifo").arg(files.path("ca.crt")).succeeds());

    for _ in 0..3 {
        let served = tokio::time::timeout(Duration::from_secs(30), alice.is_served(&address));
        assert_eq!(served.await, Ok(true));
    }
}
