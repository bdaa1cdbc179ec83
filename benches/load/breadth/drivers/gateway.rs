//! Requests over HTTP/1.1 and WebSocket.

use super::key_counter::KeyCounter;
use super::leases;
use super::session::{Interface, LIVE_UPDATES, Session, expect};
use crate::breadth::meter::{Cost, Meter};
use crate::breadth::store::{Store, concurrently, namespace, pass};
use crate::client::objects::{NAMESPACES, PAGE_KEYS};
use anyhow::{Context, Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use futures::future::try_join;
use futures::stream::LocalBoxStream;
use futures::{SinkExt, StreamExt, TryStreamExt, stream};
use http_body_util::{BodyExt, Full};
use hyper::Request;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;

/// Each has a connection of its own.
const CLIENTS: usize = 10;
const REQUESTS_PER_ROUND: u64 = 100;
const WRITES: u64 = 1000;

/// The pieces of a response body, or the messages of a WebSocket.
type Chunks = LocalBoxStream<'static, Result<Bytes>>;

#[derive(Clone, Copy)]
pub(in crate::breadth) enum Gateway {
    Get,
    /// The first 500 keys.
    Page,
    /// A fifth of the keys.
    Range,
    /// A put with `prev_kv`.
    Put,
    /// A transaction that compares a key's version and puts it.
    Txn,
    /// Catches up on the last tenth of the load's updates.
    WatchHistory,
    /// An update over gRPC, with its delivery to a watcher.
    WatchLive,
    /// A lease renewal.
    KeepAlive,
    /// A GET request for this path, whose response must contain this string.
    Probe(&'static str, &'static str),
}

struct Endpoint<'a> {
    url: &'a str,
    is_websocket: bool,
    http: Client<HttpConnector, Full<Bytes>>,
}

impl Gateway {
    pub(super) async fn measure(
        self,
        session: &Session,
        store: &Store<'_>,
        meter: &Meter,
    ) -> Result<Cost> {
        let shape = store.shape;
        let endpoint = &Endpoint::new(&store.url, session.interface);
        match self {
            Gateway::Get => {
                let round = async |round: u64| {
                    let get = async |number| {
                        let key = shape.key(pass::CELL, round * REQUESTS_PER_ROUND + number);
                        endpoint.call("/v3/kv/range", json!({ "key": encode(key) }), 1).await
                    };
                    concurrently(REQUESTS_PER_ROUND, CLIENTS, get).await
                };
                meter.repeat(round).await
            }
            Gateway::Page | Gateway::Range => {
                let (body, keys) = match self {
                    Gateway::Page => (range(NAMESPACES, "limit", PAGE_KEYS), PAGE_KEYS as u64),
                    _ => (range(NAMESPACES / 5, "limit", 0), shape.keys / 5),
                };
                let list = async |_| endpoint.call("/v3/kv/range", body.clone(), keys).await;
                meter.repeat(async |round| list(round).await.map(|()| 1)).await
            }
            Gateway::Put | Gateway::Txn => {
                let write = async |position| {
                    let (path, body) = self.write(store, position);
                    endpoint.call(path, body, 1).await
                };
                meter.once(concurrently(WRITES, CLIENTS, write)).await
            }
            Gateway::WatchHistory => {
                let (revision, count) = store.recent_updates();
                let catch_up = async |_| count_keys(endpoint.watch(revision).await?, count).await;
                meter.repeat(async |round| catch_up(round).await.map(|()| 1)).await
            }
            Gateway::WatchLive => {
                let chunks = endpoint.watch(session.revision().await? + 1).await?;
                let events = count_keys(chunks, LIVE_UPDATES);
                let both = try_join(session.update(LIVE_UPDATES, 1), events);
                meter.once(async { Ok(both.await?.0) }).await
            }
            Gateway::KeepAlive => {
                let id = leases::grant(session, 1).await?[0];
                meter.repeat(async |_| endpoint.renew(id).await).await
            }
            Gateway::Probe(path, expected) => {
                meter.repeat(async |_| endpoint.probe(path, expected).await.map(|()| 1)).await
            }
        }
    }

    /// The path and body of a write, whose response has the key's previous value.
    fn write(self, store: &Store, position: u64) -> (&'static str, Value) {
        let put = store.shape.put(pass::CELL, position);
        let key = encode(put.key);
        let put = json!({ "key": key, "value": encode(put.value), "prev_kv": true });
        if matches!(self, Gateway::Put) {
            return ("/v3/kv/put", put);
        }

        let exists = json!({ "key": key, "target": "VERSION", "result": "GREATER", "version": 0 });
        ("/v3/kv/txn", json!({ "compare": [exists], "success": [{ "request_put": put }] }))
    }
}

impl Endpoint<'_> {
    fn new(url: &str, interface: Interface) -> Endpoint<'_> {
        let mut connector = HttpConnector::new();
        connector.set_nodelay(true);
        let http = Client::builder(TokioExecutor::new()).build(connector);
        Endpoint { url, is_websocket: interface == Interface::WebSocket, http }
    }

    /// Sends a unary request whose response must have so many keys.
    async fn call(&self, path: &str, body: Value, keys: u64) -> Result<()> {
        let mut chunks = self.send(path, vec![body]).await?;
        let mut counter = KeyCounter::new(true);
        while let Some(chunk) = chunks.try_next().await? {
            counter.add(&chunk);
        }
        expect("keys", counter.count, keys)
    }

    async fn watch(&self, revision: i64) -> Result<Chunks> {
        let create = range(NAMESPACES, "start_revision", revision);
        self.send("/v3/watch", vec![json!({ "create_request": create })]).await
    }

    /// Renews a lease many times on one WebSocket, and returns how often.
    async fn renew(&self, id: i64) -> Result<u64> {
        let renewals = vec![json!({ "ID": id.to_string() }); REQUESTS_PER_ROUND as usize];
        let mut messages = self.send("/v3/lease/keepalive", renewals).await?;
        for _ in 0..REQUESTS_PER_ROUND {
            let message = messages.try_next().await?.context("the WebSocket was closed")?;
            let response: Value = serde_json::from_slice(&message)?;
            ensure!(response["result"]["TTL"].is_string(), "a renewal failed: {response}");
        }
        Ok(REQUESTS_PER_ROUND)
    }

    async fn probe(&self, path: &str, expected: &str) -> Result<()> {
        let response = self.http.get(format!("{}{path}", self.url).parse()?).await?;
        let body = response.into_body().collect().await?.to_bytes();
        let is_found = memchr::memmem::find(&body, expected.as_bytes()).is_some();
        ensure!(is_found, "{path} lacks {expected}");
        Ok(())
    }

    async fn send(&self, path: &str, messages: Vec<Value>) -> Result<Chunks> {
        if self.is_websocket {
            return self.send_on_websocket(path, messages).await;
        }

        let body: String = messages.iter().map(Value::to_string).collect();
        let request = Request::post(format!("{}{path}", self.url)).body(Full::from(body))?;
        let response = self.http.request(request).await?;
        ensure!(response.status().is_success(), "{path} returned {}", response.status());
        Ok(response.into_body().into_data_stream().err_into().boxed_local())
    }

    async fn send_on_websocket(&self, path: &str, messages: Vec<Value>) -> Result<Chunks> {
        let address = self.url.trim_start_matches("http://");
        let tcp = TcpStream::connect(address).await?;
        tcp.set_nodelay(true)?;

        let url = format!("ws://{address}{path}");
        let config = WebSocketConfig::default().max_frame_size(None).max_message_size(None);
        let (mut socket, _) =
            tokio_tungstenite::client_async_with_config(url, tcp, Some(config)).await?;

        let messages = messages.iter().map(|message| Ok(Message::text(message.to_string())));
        socket.send_all(&mut stream::iter(messages)).await?;
        Ok(socket.map_ok(Message::into_data).err_into().boxed_local())
    }
}

/// Waits for exactly `count` keys on a stream that does not end.
async fn count_keys(mut chunks: Chunks, count: u64) -> Result<()> {
    let mut counter = KeyCounter::new(true);
    while counter.count < count {
        counter.add(&chunks.try_next().await?.context("a watch stream ended")?);
    }
    expect("events", counter.count, count)
}

/// A request for the first `namespaces`, with one more field.
fn range(namespaces: u64, field: &str, value: i64) -> Value {
    json!({ "key": encode(namespace(0)), "range_end": encode(namespace(namespaces)), field: value })
}

fn encode(bytes: Bytes) -> String {
    BASE64_STANDARD.encode(bytes)
}
