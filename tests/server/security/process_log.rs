//! The server log contains no secrets, and no control characters from clients.

use crate::security::client::{Client, WAIT};
use crate::security::members::{binary, start};
use harness::{Cluster, eventually_async, http};
use serde_json::json;

/// Starts a member through a shell script in which `"$@"` is the member's command line.
async fn start_in_shell(script: &str) -> (Cluster, Client) {
    let mut cluster = Cluster::prepare(&binary(), 1, &["--bcrypt-cost=4"]).unwrap();
    let pipe = cluster.members[0].dir.with_extension("pipe").display().to_string();
    cluster.members[0].launcher = ["sh", "-c", script, &pipe].map(String::from).into();
    cluster.spawn(0).unwrap();

    let client = Client::new(&cluster.endpoints()[0]);
    eventually_async(WAIT, "the member serves requests", async || {
        assert_eq!(cluster.find_exited().unwrap(), None, "member exited");
        client.call("AuthStatus", json!({})).await.is_ok()
    })
    .await;
    (cluster, client)
}

/// Container images of etcd take passwords in `ETCD_*` variables. The warning about such an unknown
/// variable must not show its value.
#[tokio::test]
async fn only_the_name_of_an_unknown_variable_is_logged() {
    let (cluster, _) = start_in_shell(r#"ETCD_ROOT_PASSWORD=made-up exec "$@""#).await;
    cluster.wait_for_log(0, "ETCD_ROOT_PASSWORD", WAIT).await;

    let log = cluster.log(0).unwrap();
    assert!(!log.contains("made-up"), "{log}");
}

/// JSON requires escaping only the first of these characters, but terminals interpret them all.
#[tokio::test]
async fn control_characters_in_names_are_escaped_in_logs_and_pages() {
    let controls = ['\x1b', '\x7f', '\u{9b}', '\u{202e}'];
    let name = format!("a{}z", String::from_iter(controls));

    for format in ["--log-format=json", "--log-format=console"] {
        let cluster = start(1, &[format, "--audit-log=/dev/stderr"]);
        let root = Client::new(&cluster.endpoints()[0]).enable_auth().await;
        let login = json!({"name": name, "password": "wrong"});
        root.call("Authenticate", login).await.expect_err("the user should not exist");

        // The name appears once in each log.
        let mut log = String::new();
        eventually_async(WAIT, "the login is logged and audited", async || {
            log = cluster.log(0).unwrap();
            log.matches(r#""a\u001b"#).count() == 2
        })
        .await;
        assert!(!log.contains(controls), "{log:?}");
    }

    let mut cluster = Cluster::prepare(&binary(), 1, &[]).unwrap();
    cluster.members[0].name = name.clone();
    let cluster = cluster.start_all().unwrap();
    let (clients, peers) = &cluster.addresses()[0];
    for (url, path, pointer) in [(clients, "/status", "/name"), (peers, "/members", "/0/name")] {
        let page = http::get_async(url, path).await.body;
        assert!(!page.contains(controls), "{page:?}");
        let page: serde_json::Value = serde_json::from_str(&page).unwrap();
        assert_eq!(page.pointer(pointer), Some(&json!(name)));
    }
}
