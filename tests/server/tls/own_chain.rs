//! A member warns if its own certificate names an issuer in its CA file but fails to verify.

use crate::tls::ca::Ca;
use crate::tls::files::{Files, replace};
use crate::tls::members::{address_of, start_with_client_tls};
use harness::{Run, Wait, detcdutl};
use std::time::Duration;

const WARNING: &str = "fails verification against it";

/// Runs `check-config` for a member with mTLS on both ports, and returns its output.
fn check_config(tls_flags: &[String]) -> String {
    let urls = [
        "--listen-client-urls=https://127.0.0.1:2379",
        "--advertise-client-urls=https://127.0.0.1:2379",
        "--listen-peer-urls=https://127.0.0.1:2380",
        "--initial-advertise-peer-urls=https://127.0.0.1:2380",
        "--peer-cert-allowed-cn=server",
    ];
    let output = detcdutl().arg("check-config").args(urls).args(tls_flags).run();
    assert!(output.status.success(), "{}", output.combined());
    output.combined()
}

#[test]
fn check_config_warns_only_if_the_named_issuer_does_not_verify_the_chain() {
    let files = Files::new();
    let flags = [files.client_port_flags(), files.peer_port_flags()].concat();
    assert!(!check_config(&flags).contains(WARNING));

    files.write("ca.crt", Ca::new("clients").pem());
    assert!(!check_config(&flags).contains(WARNING), "a separate CA is valid");

    // The CA was recreated with the same name and another key.
    files.write("ca.crt", Ca::new("ca").pem());
    let output = check_config(&flags);
    assert!(
        output.contains("warning  --cert-file names an issuer in --trusted-ca-file"),
        "{output}"
    );
    assert!(output.contains("warning  --peer-cert-file names an issuer in"), "{output}");
}

#[tokio::test]
async fn reload_that_breaks_the_own_chain_is_applied_with_a_warning() {
    let files = Files::new();
    let alice = files.client("alice");
    let cluster = start_with_client_tls(1, &files.client_port_flags());
    let address = address_of(&cluster.members[0].client_url);
    assert!(!cluster.log(0).unwrap().contains(WARNING));

    replace(&files.path("ca.crt"), Ca::new("ca").pem().as_bytes());

    cluster.wait_for_log(0, WARNING, Wait::up_to(Duration::from_secs(90)).pause_ms(500)).await;
    assert!(!alice.is_served(&address).await, "new CA file should apply");
}
