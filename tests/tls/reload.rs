//! A TLS file that can't be reloaded is reported until it is corrected.

use crate::ca::Client;
use crate::{Files, address, replace, secure, start};
use anyhow::ensure;
use detcd_net::tls::certificate;
use harness::{Run, Wait, detcdctl, retry};
use std::collections::BTreeSet;
use std::fs;
use std::process::Command;
use std::time::Duration;

/// Waits until `doctor` reports failed reloads for exactly these flags.
fn wait_for_findings(files: &Files, url: &str, flags: &[&str]) {
    retry(Wait::up_to(Duration::from_secs(90)).pause_ms(500), || {
        let mut doctor = detcdctl(url);
        doctor.arg(files.flag("cacert", "doctor-ca.crt"));
        doctor.args([files.flag("cert", "doctor.crt"), files.flag("key", "doctor.key")]);
        let found = doctor.arg("doctor").run().combined();

        ensure!(found.contains("a single member"), "it does not see the cluster: {found}");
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
    fs::write(files.path("doctor-ca.crt"), files.ca.pem()).expect("written");
    files.ca.sign(2, "doctor").write(&files.dir, "doctor");
    let alice = Client::new(&files.ca, Some(&files.ca.sign(3, "alice")));
    let bob = Client::new(&files.ca, Some(&files.ca.sign(4, "bob")));

    fs::write(files.path("crl"), files.ca.revoke(&[3])).expect("written");
    let flags = [files.flags("", 1), vec![files.flag("client-crl-file", "crl")]].concat();
    let cluster = start(1, &flags, |member| secure(&mut member.client_url));
    let url = &cluster.members[0].client_url;
    wait_for_findings(&files, url, &[]);

    // A truncated list, the key of another certificate, and a missing file.
    let new_list = files.ca.revoke(&[3, 4]);
    let renewed = files.ca.sign(5, "server");
    replace(&files.path("crl"), &new_list[..new_list.len() / 2]);
    replace(&files.path("server.key"), renewed.key.as_bytes());
    fs::remove_file(files.path("ca.crt")).expect("removed");
    wait_for_findings(&files, url, &["--client-crl-file", "--cert-file", "--trusted-ca-file"]);
    assert!(!alice.is_served(&address(url)).await, "the previous list still counts");
    assert!(bob.is_served(&address(url)).await);

    replace(&files.path("crl"), &new_list);
    replace(&files.path("server.crt"), renewed.cert.as_bytes());
    replace(&files.path("ca.crt"), files.ca.pem().as_bytes());
    wait_for_findings(&files, url, &[]);
    assert!(!bob.is_served(&address(url)).await, "the new list counts");
}

#[test]
fn a_list_that_is_appended_to_a_binary_one_is_not_ignored() {
    let files = Files::new();
    let both = [files.ca.revoke(&[3]), files.ca.revoke(&[4]), b"\n".to_vec()].concat();

    assert_eq!(certificate::revoked(&both).expect("two lists"), BTreeSet::from([vec![3], vec![4]]));
    certificate::revoked(&both[..both.len() - 10]).expect_err("the second is truncated");
}

#[tokio::test]
async fn handshakes_go_on_while_the_read_of_a_file_hangs() {
    let files = Files::new();
    let alice = Client::new(&files.ca, Some(&files.ca.sign(3, "alice")));
    let cluster = start(1, &files.flags("", 1), |member| secure(&mut member.client_url));
    let address = address(&cluster.members[0].client_url);

    // Opening a pipe that has no writer hangs, like any call to a dead disk.
    fs::remove_file(files.path("ca.crt")).expect("removed");
    assert!(Command::new("mkfifo").arg(files.path("ca.crt")).succeeds());

    for _ in 0..3 {
        let served = tokio::time::timeout(Duration::from_secs(30), alice.is_served(&address));
        assert_eq!(served.await, Ok(true));
    }
}
