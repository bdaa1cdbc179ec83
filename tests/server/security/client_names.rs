//! Only authenticated clients can see the names of other clients.

use crate::security::client::{Client, PASSWORD, WAIT};
use crate::security::members::start;
use harness::http::{self, Request};
use harness::{Run, detcdctl, eventually_async};
use serde_json::json;

const LIMITS: &str = "--user-limits=ann:requests=1";

/// Makes `ann` exceed her limit, and returns the metrics once they report that.
async fn metrics_of_limited_user(url: &str, root: &Client) -> String {
    let ann = root.log_in("ann").await;
    let mut page = String::new();
    eventually_async(WAIT, "ann is limited", async || {
        for _ in 0..3 {
            drop(ann.call("Range", json!({"key": "YQ==", "serializable": true})).await);
        }
        page = http::get_async(url, "/metrics").await.body;
        page.contains(r#"detcd_client_limited{action="rejected",client="user:"#)
    })
    .await;
    page
}

fn limited_label(page: &str) -> &str {
    let (_, rest) = page.split_once(r#"detcd_client_limited{action="rejected",client=""#).unwrap();
    rest.split('"').next().unwrap()
}

#[tokio::test]
async fn only_authenticated_clients_see_client_names() {
    let cluster = start(1, &[LIMITS]);
    let url = &cluster.endpoints()[0];
    let root = Client::new(url).enable_auth().await;

    let page = metrics_of_limited_user(url, &root).await;
    assert!(!page.contains("user:ann") && !page.contains("user:root"), "{}", limited_label(&page));

    for token in [None, Some("forged.1")] {
        let mut request = Request::get(url, "/metrics/clients");
        if let Some(token) = token {
            request = request.header("authorization", token);
        }
        assert_eq!(request.send().unwrap().status, 401, "{token:?}");
    }

    // The log maps the label to the name.
    cluster.wait_for_log(0, limited_label(&page), WAIT).await;

    for command in [&["doctor"][..], &["top", "--once"]] {
        let anonymous = detcdctl(url).args(command).run().combined();
        assert!(!anonymous.contains("user:ann"), "{anonymous}");

        let named = detcdctl(url).arg(format!("--user=root:{PASSWORD}")).args(command).run();
        assert!(named.stdout.contains("user:ann"), "{named}");
    }
}

/// If a label depended only on the name, anyone could compute it for a guessed name.
#[tokio::test]
async fn identical_members_label_a_user_differently() {
    let mut labels = Vec::new();
    for _ in 0..2 {
        let cluster = start(1, &[LIMITS]);
        let url = &cluster.endpoints()[0];
        let root = Client::new(url).enable_auth().await;
        labels.push(limited_label(&metrics_of_limited_user(url, &root).await).to_string());
    }
    assert_ne!(labels[0], labels[1]);
}

#[tokio::test]
async fn limited_clients_are_reported_without_a_quorum() {
    let mut cluster = start(2, &[LIMITS]);
    let url = &cluster.endpoints()[0];
    let root = Client::new(url).enable_auth().await;
    let page = metrics_of_limited_user(url, &root).await;
    cluster.kill(1).unwrap();

    // A password login needs a quorum, but an existing token does not.
    let login = format!("--user=root:{PASSWORD}");
    let token = format!("--auth-jwt-token={}", root.token.as_ref().unwrap());
    for (credentials, command, expected) in [
        (&login, "doctor", limited_label(&page)),
        (&login, "top", "No quorum"),
        (&token, "doctor", "user:ann"),
        (&token, "top", "user:ann"),
    ] {
        let output = detcdctl(url).args([credentials, "--command-timeout=2s", command]).run();
        assert!(output.stdout.contains(expected), "{command} should show {expected}: {output}");
    }
}
