//! A real member's audit log records users and keys, but no secrets.

use crate::binary;
use crate::support::auth::{PASSWORD, enable_auth};
use crate::support::client::{kv, put_request, wait_writable};
use anyhow::ensure;
use harness::{Cluster, retry_async, scratch_dir};
use serde_json::Value;
use std::time::Duration;
use tonic::Request;

const TIMEOUT: Duration = Duration::from_secs(40);
/// Summarizes an audit log line as its RPC, user, first written key and outcome.
fn summarize(line: &str) -> String {
    let line: Value = serde_json::from_str(line).unwrap();
    let field = |name: &str| line[name].as_str().unwrap_or("-");
    assert_eq!(field("from"), "127.0.0.1");

    let key = line["writes"][0].as_str().unwrap_or("-");
    format!("{} {} {key} {}", field("method"), field("user"), field("outcome"))
}

#[tokio::test]
async fn audit_log_records_users_and_keys_but_no_secrets() {
    let dir = scratch_dir("audit").unwrap();
    let path = dir.join("audit.log");
    let file = format!("--audit-log={}", path.display());
    let flags = [&file[..], "--audit-rules=users,denied,writes:/secret/"];
    let cluster = Cluster::start(&binary(), 1, &flags).unwrap();
    let url = cluster.endpoints().remove(0);
    assert!(wait_writable(&url, TIMEOUT).await, "member should accept writes");

    let token = enable_auth(&url).await;
    let mut kv = kv(&url);
    let rejection = kv.put(put_request("/other", PASSWORD)).await.unwrap_err();
    assert_eq!(rejection.message(), "etcdserver: user name is empty");
    for key in ["/other", "/secret/a"] {
        let mut request = Request::new(put_request(key, PASSWORD));
        request.metadata_mut().insert("token", token.parse().unwrap());
        kv.put(request).await.unwrap();
    }

    let text = retry_async(TIMEOUT, async || {
        let text = std::fs::read_to_string(&path).unwrap();
        ensure!(text.contains("/secret/a"), "the last line is missing: {text}");
        Ok(text)
    })
    .await
    .unwrap();

    assert!(!text.contains(PASSWORD) && !text.contains(&token), "{text}");
    let summaries: Vec<String> = text.lines().map(summarize).collect();
    assert_eq!(
        summaries,
        [
            "etcdserverpb.Auth/UserAdd - - OK",
            "etcdserverpb.Auth/UserGrantRole - - OK",
            "etcdserverpb.Auth/AuthEnable - - OK",
            "etcdserverpb.Auth/Authenticate - - OK",
            "etcdserverpb.KV/Put - /other InvalidArgument",
            "etcdserverpb.KV/Put root /secret/a OK",
        ]
    );

    std::fs::remove_dir_all(&dir).unwrap();
}
