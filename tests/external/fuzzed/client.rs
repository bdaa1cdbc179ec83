//! Sends generated requests verbatim over gRPC or HTTP and returns the raw responses.

use super::generate::{Form, Fuzzed};
use crate::support::grpc;
use detcd_proto::etcdserverpb::RangeRequest;
use detcd_proto::etcdserverpb::kv_client::KvClient;
use futures::{StreamExt, stream};
use harness::grpc::RawCodec;
use harness::http::{Connection, Request};
use prost::bytes::Bytes;
use std::io;
use std::time::Duration;
use tonic::client::Grpc;
use tonic::transport::Channel;
use tonic::{Code, Status};

/// The maximum number of messages read from a stream, enough for every RPC tested.
const MESSAGES_MAX: usize = 10_000;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// A server's status code, error message and response body.
#[derive(Clone, Debug)]
pub(super) struct Response {
    pub(super) code: Code,
    pub(super) text: String,
    /// The first message of the response, in the same format as the request.
    pub(super) message: Bytes,
}

/// A client with a gRPC and an HTTP connection to one member.
pub(super) struct Client {
    address: String,
    channel: Channel,
    http: Option<Connection>,
}

impl Client {
    /// Creates a client for the member at `http://HOST:PORT`.
    pub(super) fn new(url: &str) -> Client {
        let channel = grpc::endpoint(url).connect_timeout(CONNECT_TIMEOUT).connect_lazy();
        Client { address: url.replace("http://", ""), channel, http: None }
    }

    /// Sends a request and waits for the complete response, or for the first message of an
    /// unbounded stream. Dropping the future cancels the request.
    pub(super) async fn send(&mut self, fuzzed: &Fuzzed) -> Response {
        match &fuzzed.form {
            Form::Grpc(messages) => self.send_grpc(fuzzed, messages.clone()).await,
            Form::Json { path, body } => {
                match self.send_json(path, body, fuzzed.may_wait()).await {
                    Ok(response) => response,
                    Err(error) => rejected(&Status::unavailable(error.to_string())),
                }
            }
        }
    }

    /// Whether `key` exists. A key that is too large to request does not.
    pub(super) async fn has_key(&self, key: Bytes) -> bool {
        let request = RangeRequest { key, count_only: true, ..Default::default() };
        let response = KvClient::new(self.channel.clone()).range(request).await;
        response.is_ok_and(|response| response.get_ref().count > 0)
    }

    async fn send_grpc(&mut self, fuzzed: &Fuzzed, messages: Vec<Bytes>) -> Response {
        let path = format!("/{}", fuzzed.full_name()).parse().unwrap();
        let mut client = Grpc::new(self.channel.clone()).max_decoding_message_size(usize::MAX);
        if let Err(error) = client.ready().await {
            return rejected(&Status::unavailable(error.to_string()));
        }

        let rest = if fuzzed.open { stream::pending().boxed() } else { stream::empty().boxed() };
        let requests = tonic::Request::new(stream::iter(messages).chain(rest));
        let mut responses = match client.streaming(requests, path, RawCodec).await {
            Ok(response) => response.into_inner(),
            Err(status) => return rejected(&status),
        };

        let mut first = None;
        for _ in 0..MESSAGES_MAX {
            match responses.message().await {
                Ok(Some(message)) => first = first.or(Some(message)),
                Ok(None) => break,
                Err(status) => return rejected(&status),
            }
            if fuzzed.may_wait() {
                break;
            }
        }
        Response { code: Code::Ok, text: String::new(), message: first.unwrap_or_default() }
    }

    /// Sends a POST. Reads only one line of a chunked response that may never end. A failed or
    /// cancelled request closes the connection.
    async fn send_json(
        &mut self,
        path: &str,
        body: &Bytes,
        may_wait: bool,
    ) -> io::Result<Response> {
        let mut http = match self.http.take() {
            Some(http) => http,
            None => Connection::open(&self.address).await?,
        };

        let request = Request::post(&self.address, path).body(body);
        let head = http.send(&request).await?;

        let may_have_more = may_wait && head.is_chunked();
        let message =
            if may_have_more { http.read_line().await? } else { http.read_body().await? };
        if !head.closes_connection() && !may_have_more {
            self.http = Some(http);
        }
        Ok(json_response(head.status, message.into()))
    }
}

fn rejected(status: &Status) -> Response {
    Response { code: status.code(), text: status.message().to_string(), message: Bytes::new() }
}

/// The gateway returns the error code and message in the body.
fn json_response(status: u16, message: Bytes) -> Response {
    if status == 200 {
        return Response { code: Code::Ok, text: String::new(), message };
    }

    // Streaming errors are wrapped in `error`. Otherwise, `error` may hold the message.
    let body: serde_json::Value = serde_json::from_slice(&message).unwrap_or_default();
    let error = if body["error"].is_object() { &body["error"] } else { &body };

    let code = error["code"].as_i64().map_or(Code::Unknown, |code| Code::from(code as i32));
    let text = match error["message"].as_str().or(error["error"].as_str()) {
        Some(text) => text.to_string(),
        None => format!("status {status}"),
    };
    Response { code, text, message }
}
