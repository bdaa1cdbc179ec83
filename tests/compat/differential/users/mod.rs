//! Compares users, roles and permissions: the same calls by the same callers, on detcd and on etcd.
//!
//! Each call is made by nobody, with a wrong token, and by users with few and with all permissions.
//! The codes, the texts and the responses must be equal.

mod calls;

use super::server::Server;
use crate::common::raw::Raw;
use crate::common::settings;
use anyhow::{Context, Result};
use calls::{Call, PASSWORD};
use detcd_proto::etcdserverpb as pb;
use futures::{StreamExt, stream};
use pb::auth_client::AuthClient;
use prost::bytes::{Buf, Bytes};
use std::fs;
use std::path::Path;
use std::time::Duration;
use tonic::client::Grpc;
use tonic::{Request, Status};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
/// The protobuf tag of the header, which is the first field of every response.
const HEADER_TAG: u8 = 0x0a;

/// Compares the responses of a server with those in a file, which are from a real etcd. Returns the
/// number of differences. `REWRITE=1` writes the file.
pub(super) async fn compare(server: &Server, file: &Path) -> Result<usize> {
    let mut recorder = Recorder { server, lines: Vec::new() };
    enable_authentication(&mut recorder).await;
    call_as_everybody(&mut recorder).await?;
    take_permissions_away(&mut recorder).await?;
    let found = recorder.lines;

    if settings::should_rewrite() {
        fs::write(file, found.concat()).with_context(|| format!("writing {}", file.display()))?;
        return Ok(0);
    }

    let text = fs::read_to_string(file).with_context(|| format!("reading {}", file.display()))?;
    let expected: Vec<&str> = text.split_inclusive('\n').collect();

    let mut differences = found.len().abs_diff(expected.len());
    for (found, expected) in found.iter().zip(expected) {
        if found != expected {
            differences += 1;
            print!("etcd:  {expected}detcd: {found}");
        }
    }
    println!("users: {} calls, {differences} differences", found.len());
    Ok(differences)
}

/// Creates users and data on a fresh server. Only the third attempt to enable authentication
/// succeeds: the user `root` must exist, and must have the role `root`.
async fn enable_authentication(recorder: &mut Recorder<'_>) {
    recorder.record("before", None, &[calls::enable()]).await;
    recorder.record("before", None, &calls::setup()).await;
    recorder.record("before", None, &[calls::enable()]).await;

    recorder.record("before", None, &calls::mistakes()).await;
    recorder.record("before", None, &[calls::grant_role("root", "root")]).await;
    recorder.record("before", None, &[calls::enable()]).await;

    // This user has no password.
    let attempts = [calls::sign_in("certificate", "x"), calls::sign_in("certificate", "")];
    recorder.record("then", None, &attempts).await;
}

/// Makes the same calls as nobody, with a wrong token, and as three users.
async fn call_as_everybody(recorder: &mut Recorder<'_>) -> Result<()> {
    let calls = calls::guarded();
    recorder.record("nobody", None, &calls).await;
    recorder.record("a wrong token", Some("wrong.1"), &calls).await;

    for name in ["bob", "ann", "root"] {
        let token = get_token(recorder.server, name).await?;
        recorder.record(name, Some(&token), &calls).await;
    }
    Ok(())
}

/// What was taken away is gone, also for tokens from before.
async fn take_permissions_away(recorder: &mut Recorder<'_>) -> Result<()> {
    let ann = get_token(recorder.server, "ann").await?;
    let root = get_token(recorder.server, "root").await?;
    let read = [calls::get("a")];
    recorder.record("ann", Some(&ann), &read).await;

    recorder.record("root", Some(&root), &[calls::revoke("few", "a", "c")]).await;
    recorder.record("ann after a permission went", Some(&ann), &read).await;

    let deletions = [calls::delete_user("ann"), calls::delete_role("few")];
    recorder.record("root", Some(&root), &deletions).await;
    recorder.record("ann after her end", Some(&ann), &read).await;

    recorder.record("root", Some(&root), &[calls::disable()]).await;
    recorder.record("after", None, &read).await;
    Ok(())
}

/// Makes calls, and keeps a line with the request and the response of each.
struct Recorder<'a> {
    server: &'a Server,
    lines: Vec<String>,
}

impl Recorder<'_> {
    async fn record(&mut self, caller: &str, token: Option<&str>, calls: &[Call]) {
        for call in calls {
            let response = send(self.server, token, call).await;
            let method = call.path.trim_start_matches('/');
            self.lines.push(format!("{caller}: {method} {:?} -> {response}\n", call.request));
        }
    }
}

/// Exchanges a password for a token.
async fn get_token(server: &Server, name: &str) -> Result<String> {
    let request = pb::AuthenticateRequest { name: name.into(), password: PASSWORD.into() };
    let response = AuthClient::new(server.channel.clone()).authenticate(request).await?;
    Ok(response.into_inner().token)
}

/// The response to a call as text, without its header.
async fn send(server: &Server, token: Option<&str>, call: &Call) -> String {
    let mut client = Grpc::new(server.channel.clone()).max_decoding_message_size(usize::MAX);
    if let Err(error) = client.ready().await {
        return error.to_string();
    }

    // A watch stream stays open, or its response would not come.
    let is_watch = call.path.starts_with("/etcdserverpb.Watch");
    let rest = if is_watch { stream::pending().boxed() } else { stream::empty().boxed() };
    let mut request = Request::new(stream::iter([call.request.clone()]).chain(rest));
    if let Some(token) = token {
        request.metadata_mut().insert("token", token.parse().expect("tokens are ASCII"));
    }

    let path = call.path.parse().expect("a path");
    let first_response = async {
        let mut responses = client.streaming(request, path, Raw).await?.into_inner();
        responses.message().await
    };
    match tokio::time::timeout(RESPONSE_TIMEOUT, first_response).await {
        Ok(Ok(Some(response))) if call.is_comparable => {
            format!("Ok {:?}", without_header(response))
        }
        Ok(Ok(_)) => "Ok".to_string(),
        Ok(Err(status)) => format!("{:?} {}", status.code(), status.message()),
        Err(_) => Status::deadline_exceeded("the test waits no longer").to_string(),
    }
}

fn without_header(mut response: Bytes) -> Bytes {
    if response.first() == Some(&HEADER_TAG) {
        // The tag and the length have one byte each.
        let header_length = usize::from(response[1]);
        response.advance(2 + header_length);
    }
    response
}
