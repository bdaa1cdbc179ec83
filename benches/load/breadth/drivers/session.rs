//! A cell's gRPC connection, and the requests that several drivers send on it.

use crate::breadth::store::{Shape, Store, concurrently, namespace, pass};
use crate::client::auth::Token;
use crate::client::objects::NAMESPACES;
use crate::client::{connect, kv};
use anyhow::{Result, ensure};
use bytes::Bytes;
use detcd_proto::etcdserverpb as pb;
use detcd_proto::prefix_end;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use tonic::Request;
use tonic::transport::Channel;

/// The number of updates that a live watch receives one at a time.
pub(super) const LIVE_UPDATES: u64 = 300;

/// How a cell reaches the server.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::breadth) enum Interface {
    Grpc,
    /// gRPC with mTLS, authenticated by the client certificate.
    Mtls,
    /// gRPC with mTLS, authenticated by a token of the kind that the store issues.
    Token,
    /// HTTP/1.1, mostly to the JSON gateway.
    Http,
    WebSocket,
    /// `detcdctl` or `etcdctl`, with this output format.
    Ctl(&'static str),
    /// `detcdutl` or `etcdutl`.
    Utl,
}

impl Interface {
    pub(in crate::breadth) fn name(self) -> String {
        match self {
            Interface::Grpc => "grpc".into(),
            Interface::Mtls => "mtls".into(),
            Interface::Token => "token".into(),
            Interface::Http => "http".into(),
            Interface::WebSocket => "websocket".into(),
            Interface::Ctl(format) => format!("ctl-{format}"),
            Interface::Utl => "utl".into(),
        }
    }
}

/// Cells of the other interfaces use it to prepare their data and to send updates.
pub(super) struct Session {
    pub(super) interface: Interface,
    pub(super) shape: Shape,
    pub(super) channel: Channel,
    token: Option<Token>,
}

impl Session {
    pub(super) async fn open(interface: Interface, store: &Store<'_>) -> Result<Session> {
        let channel = connect(&store.url).await?;
        let mut token = None;
        if interface == Interface::Token {
            token = Some(Token::log_in(&channel).await?);
        }
        Ok(Session { interface, shape: store.shape, channel, token })
    }

    /// Attaches the session's token, if it has one.
    pub(super) fn request<T>(&self, message: T) -> Request<T> {
        match &self.token {
            Some(token) => token.attach(message),
            None => Request::new(message),
        }
    }

    pub(super) async fn range(&self, range: pb::RangeRequest) -> Result<pb::RangeResponse> {
        Ok(kv(&self.channel).range(self.request(range)).await?.into_inner())
    }

    pub(super) async fn put(&self, put: pb::PutRequest) -> Result<pb::PutResponse> {
        Ok(kv(&self.channel).put(self.request(put)).await?.into_inner())
    }

    pub(super) async fn txn(&self, txn: pb::TxnRequest) -> Result<pb::TxnResponse> {
        let response = kv(&self.channel).txn(self.request(txn)).await?.into_inner();
        ensure!(response.succeeded, "a transaction's comparison failed");
        Ok(response)
    }

    /// The number of keys with this prefix.
    pub(super) async fn count(&self, prefix: &str) -> Result<u64> {
        let key = Bytes::from(prefix.to_string());
        let range_end = prefix_end(&key);
        let request = pb::RangeRequest { key, range_end, count_only: true, ..Default::default() };
        Ok(self.range(request).await?.count as u64)
    }

    /// The latest revision.
    pub(super) async fn revision(&self) -> Result<i64> {
        let request = pb::RangeRequest { key: namespace(0), ..Default::default() };
        Ok(self.range(request).await?.header.unwrap_or_default().revision)
    }

    /// Updates `count` random keys, and returns `count`.
    pub(super) async fn update(&self, count: u64, clients: usize) -> Result<u64> {
        let put = async |position| self.put(self.shape.put(pass::CELL, position)).await.map(drop);
        concurrently(count, clients, put).await
    }
}

/// A request for the keys in these namespaces.
pub(super) fn range_of(namespaces: Range<u64>) -> pb::RangeRequest {
    let key = namespace(namespaces.start);
    pb::RangeRequest { key, range_end: namespace(namespaces.end), ..Default::default() }
}

/// A request for all the loaded keys.
pub(super) fn all_keys() -> pb::RangeRequest {
    range_of(0..NAMESPACES)
}

/// A prefix that no key has yet, and that the token's user may write.
pub(super) fn unused_prefix() -> String {
    static USED: AtomicU64 = AtomicU64::new(0);
    format!("/registry/scratch/{:06}/", USED.fetch_add(1, Ordering::Relaxed))
}

/// Fails unless the server handled the expected number of things.
pub(super) fn expect(what: &str, found: u64, expected: u64) -> Result<()> {
    ensure!(found == expected, "found {found} {what} instead of {expected}");
    Ok(())
}
