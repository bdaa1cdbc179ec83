//! The log of the process stops no member, and holds no secrets.

use crate::binary;
use crate::client::{Client, until};
use process::Cluster;
use serde_json::json;

/// Starts a member by a shell command, in which `"$@"` is the member.
async fn launched(script: &str) -> (Cluster, Client) {
    let mut cluster = Cluster::prepare(&binary(), 1, &["--bcrypt-cost=4"]).expect("a directory");
    let beside = cluster.members[0].dir.with_extension("pipe").display().to_string();
    cluster.members[0].launcher = ["sh", "-c", script, &beside].map(String::from).into();
    cluster.spawn(0).expect("it starts");
    let client = Client::new(&cluster.endpoints()[0]);
    until("it serves", async || {
        assert_eq!(cluster.find_ended().expect("a process"), None, "it has ended");
        client.call("AuthStatus", json!({})).await.is_ok()
    })
    .await;
    (cluster, client)
}

#[tokio::test]
async fn a_member_serves_on_with_its_log_on_a_full_disk() {
    let (_cluster, client) = launched(r#"exec "$@" 2>/dev/full"#).await;
    client.put("a", "b").await;
}

#[tokio::test]
async fn a_member_serves_on_with_its_log_in_a_pipe_that_nobody_reads() {
    // The pipe is full before the member starts.
    let fill = r#"dd if=/dev/zero of="$0" bs=1 count=2000000 oflag=nonblock 2>/dev/null"#;
    let script = format!(r#"mkfifo "$0"; exec 3<>"$0"; {fill}; exec "$@" 2>&3"#);
    let (_cluster, client) = launched(&script).await;
    client.put("a", "b").await;
}

#[tokio::test]
async fn only_the_name_of_an_unknown_variable_is_logged() {
    let (cluster, _) = launched(r#"ETCD_ROOT_PASSWORD=made-up exec "$@""#).await;
    let log = || cluster.log(0).expect("a log");
    until("it warns", async || log().contains("ETCD_ROOT_PASSWORD")).await;
    assert!(!log().contains("made-up"), "{}", log());
}

#[tokio::test]
async fn an_audit_log_in_a_pipe_without_a_reader_ends_the_start_with_a_reason() {
    let mut cluster = Cluster::prepare(&binary(), 1, &[]).expect("a directory");
    let pipe = cluster.members[0].dir.with_extension("pipe").display().to_string();
    let script = r#"mkfifo "$0"; exec "$@" --audit-log="$0""#;
    cluster.members[0].launcher = ["sh", "-c", script, &pipe].map(String::from).into();
    cluster.spawn(0).expect("it starts");
    until("it says why", async || cluster.log(0).expect("a log").contains("nobody reads it")).await;
}
