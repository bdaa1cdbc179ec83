//! Tests the audit log of a real member: it names users and keys, and holds no secrets.

use crate::binary;
use crate::client::{channel, kv, put_request, wait_writable};
use anyhow::ensure;
use detcd_proto::etcdserverpb as pb;
use harness::{Cluster, retry_async, scratch_dir};
use pb::auth_client::AuthClient;
use serde_json::Value;
use std::time::Duration;
use tonic::Request;

const TIMEOUT: Duration = Duration::from_secs(40);
pub(crate) const SECRET: &str = "hunter2";

/// Makes a user `root`, and turns the check of permissions on. Returns root's token.
pub(crate) async fn enable(url: &str) -> String {
    let mut auth = AuthClient::new(channel(url));
    let (name, password) = ("root".to_string(), SECRET.to_string());
    let added = pb::AuthUserAddRequest {
        name: name.clone(),
        password: password.clone(),
        ..Default::default()
    };
    auth.user_add(added).await.expect("a new user");
    let granted = pb::AuthUserGrantRoleRequest { user: name.clone(), role: name.clone() };
    auth.user_grant_role(granted).await.expect("root is there");
    auth.auth_enable(pb::AuthEnableRequest {}).await.expect("root has its role");
    let signs_in = pb::AuthenticateRequest { name, password };
    auth.authenticate(signs_in).await.expect("the right password").into_inner().token
}

#[tokio::test]
async fn the_audit_log_says_who_did_what_and_holds_no_secrets() {
    let dir = scratch_dir("audit").expect("a place for temporary files");
    let path = dir.join("audit.log");
    let file = format!("--audit-log={}", path.display());
    let flags = [&file[..], "--audit-rules=users,denied,writes:/secret/"];
    let cluster = Cluster::start(&binary(), 1, &flags).expect("a member starts");
    let url = cluster.endpoints().remove(0);
    assert!(wait_writable(&url, TIMEOUT).await, "a fresh member takes writes");
    let token = enable(&url).await;
    let mut kv = kv(&url);
    kv.put(put_request("/other", SECRET)).await.expect_err("nobody has signed in");
    for key in ["/other", "/secret/a"] {
        let mut request = Request::new(put_request(key, SECRET));
        request.metadata_mut().insert("token", token.parse().expect("ASCII"));
        kv.put(request).await.expect("root may do everything");
    }

    let text = retry_async(TIMEOUT, async || {
        let text = std::fs::read_to_string(&path).expect("it was made at the start");
        ensure!(text.contains("/secret/a"), "the last line is missing: {text}");
        Ok(text)
    })
    .await
    .unwrap();
    assert!(!text.contains(SECRET) && !text.contains(&token), "{text}");
    let lines: Vec<Value> =
        text.lines().map(|line| serde_json::from_str(line).expect("a line of JSON")).collect();
    let told: Vec<String> = lines
        .iter()
        .map(|line| {
            let word = |name: &str| line[name].as_str().unwrap_or("-").to_string();
            let key = line["writes"][0].as_str().unwrap_or("-");
            assert_eq!(word("from"), "127.0.0.1");
            format!("{} {} {key} {}", word("call"), word("user"), word("outcome"))
        })
        .collect();
    assert_eq!(
        told,
        [
            "etcdserverpb.Auth/UserAdd - - OK",
            "etcdserverpb.Auth/UserGrantRole - - OK",
            "etcdserverpb.Auth/AuthEnable - - OK",
            "etcdserverpb.Auth/Authenticate - - OK",
            "etcdserverpb.KV/Put - /other InvalidArgument",
            "etcdserverpb.KV/Put root /secret/a OK",
        ]
    );
    std::fs::remove_dir_all(&dir).expect("it is ours");
}
