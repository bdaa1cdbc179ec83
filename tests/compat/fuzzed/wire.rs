//! Sends generated requests unchanged by gRPC and by HTTP, and returns the responses as bytes.

use super::draw::{Form, Fuzzed};
use crate::raw::Raw;
use futures::{StreamExt, stream};
use prost::bytes::Bytes;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tonic::client::Grpc;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

/// Limit for the messages that are read from a stream. No call here needs more.
const MESSAGES_MAX: usize = 10_000;

/// The response of a server, as a code, a text and bytes.
#[derive(Clone, Debug)]
pub(crate) struct Reply {
    pub(crate) code: Code,
    pub(crate) text: String,
    /// The first message of the response, in the same format as the request.
    pub(crate) message: Bytes,
}

/// A client of one member with a connection for each form.
pub(crate) struct Wire {
    address: String,
    channel: Channel,
    http: Option<BufReader<TcpStream>>,
}

impl Wire {
    /// A client of the member at this address, `http://HOST:PORT`.
    pub(crate) fn new(url: &str) -> Wire {
        let endpoint = Endpoint::from_shared(url.to_string()).expect("an address of a member");
        let channel = endpoint.connect_timeout(Duration::from_secs(5)).connect_lazy();
        Wire { address: url.replace("http://", ""), channel, http: None }
    }

    /// Sends a request and waits for the end of its response, or for the first message of a call
    /// that never ends. Dropping the future cancels the call.
    pub(crate) async fn send(&mut self, fuzzed: &Fuzzed) -> Reply {
        match &fuzzed.form {
            Form::Grpc(messages) => self.grpc(fuzzed, messages.clone()).await,
            Form::Json { path, body } => match self.json(path, body, fuzzed.may_wait()).await {
                Ok(response) => response,
                Err(error) => refused(&Status::unavailable(error.to_string())),
            },
        }
    }

    async fn grpc(&mut self, fuzzed: &Fuzzed, messages: Vec<Bytes>) -> Reply {
        let (service, name) = (fuzzed.method.parent_service(), fuzzed.method.name());
        let path = format!("/{}/{name}", service.full_name()).parse().expect("names make a path");
        let mut client = Grpc::new(self.channel.clone()).max_decoding_message_size(usize::MAX);
        if let Err(error) = client.ready().await {
            return refused(&Status::unavailable(error.to_string()));
        }
        let rest = if fuzzed.open { stream::pending().boxed() } else { stream::empty().boxed() };
        let requests = tonic::Request::new(stream::iter(messages).chain(rest));
        let mut responses = match client.streaming(requests, path, Raw).await {
            Ok(response) => response.into_inner(),
            Err(status) => return refused(&status),
        };
        let mut first = None;
        for _ in 0..MESSAGES_MAX {
            match responses.message().await {
                Ok(Some(message)) => drop(first.get_or_insert(message)),
                Ok(None) => break,
                Err(status) => return refused(&status),
            }
            if fuzzed.may_wait() {
                break;
            }
        }
        Reply { code: Code::Ok, text: String::new(), message: first.unwrap_or_default() }
    }

    /// Sends a POST. Reads only one line if the response may never end. A failed or cancelled
    /// request closes the connection.
    async fn json(&mut self, path: &str, body: &Bytes, line: bool) -> std::io::Result<Reply> {
        let mut http = match self.http.take() {
            Some(http) => http,
            None => BufReader::new(TcpStream::connect(&self.address).await?),
        };
        let head = format!(
            "POST {path} HTTP/1.1\r\nhost: {}\r\ncontent-length: {}\r\n\r\n",
            self.address,
            body.len()
        );
        http.get_mut().write_all(&[head.as_bytes(), body].concat()).await?;
        let (status, lines) = read_head(&mut http).await?;
        let length = lines.iter().find_map(|line| line.strip_prefix("content-length:"));
        let message = match length.and_then(|length| length.trim().parse().ok()) {
            Some(length) => {
                let mut message = vec![0; length];
                http.read_exact(&mut message).await?;
                message
            }
            None => read_chunks(&mut http, line).await?,
        };
        let closes = lines.iter().any(|line| line.replace(' ', "") == "connection:close");
        if !(closes || line && length.is_none()) {
            self.http = Some(http);
        }
        Ok(json_reply(status, message.into()))
    }
}

fn refused(status: &Status) -> Reply {
    Reply { code: status.code(), text: status.message().to_string(), message: Bytes::new() }
}

/// The HTTP status and the other header lines, in lower case.
async fn read_head(http: &mut BufReader<TcpStream>) -> std::io::Result<(u16, Vec<String>)> {
    let mut lines = Vec::new();
    loop {
        let mut line = String::new();
        if http.read_line(&mut line).await? == 0 {
            return Err(std::io::ErrorKind::UnexpectedEof.into());
        }
        if line.trim().is_empty() {
            break;
        }
        lines.push(line.trim().to_lowercase());
    }
    let status = lines.first().and_then(|line| line.split(' ').nth(1)?.parse().ok());
    Ok((status.ok_or(std::io::ErrorKind::InvalidData)?, lines))
}

/// Reads all chunks of a body, or its first line.
async fn read_chunks(http: &mut BufReader<TcpStream>, line: bool) -> std::io::Result<Vec<u8>> {
    let mut message = Vec::new();
    loop {
        let mut length = String::new();
        http.read_line(&mut length).await?;
        let length = usize::from_str_radix(length.trim(), 16);
        let length = length.map_err(|_| std::io::ErrorKind::InvalidData)?;
        let start = message.len();
        message.resize(start + length + 2, 0);
        http.read_exact(&mut message[start..]).await?;
        message.truncate(start + length);
        if length == 0 || line && message.ends_with(b"\n") {
            return Ok(message);
        }
    }
}

/// The gateway puts the code and the text of a refusal into the body.
fn json_reply(status: u16, message: Bytes) -> Reply {
    if status == 200 {
        return Reply { code: Code::Ok, text: String::new(), message };
    }
    let body: serde_json::Value = serde_json::from_slice(&message).unwrap_or_default();
    let body = body.get("error").filter(|error| error.is_object()).unwrap_or(&body);
    let code = body["code"].as_i64().map_or(Code::Unknown, |code| Code::from(code as i32));
    let text = body["message"].as_str().or(body["error"].as_str());
    let text = text.map_or_else(|| format!("status {status}"), str::to_string);
    Reply { code, text, message }
}
