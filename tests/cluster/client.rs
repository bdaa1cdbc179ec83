//! Calls one member by its address, with a time limit for each call.

use detcd_proto::etcdserverpb as pb;
use pb::kv_client::KvClient;
use pb::maintenance_client::MaintenanceClient;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

/// Longer than any response may take, so that only a call that hangs exceeds it.
pub(crate) const CALL_MAX: Duration = Duration::from_secs(20);

/// A channel that connects when it is first used, and again after a loss.
pub(crate) fn channel(url: &str) -> Channel {
    let endpoint = Endpoint::from_shared(url.to_string()).expect("an address of a member");
    endpoint.connect_timeout(Duration::from_secs(1)).connect_lazy()
}

/// A client of the KV service.
pub(crate) fn kv(url: &str) -> KvClient<Channel> {
    KvClient::new(channel(url)).max_decoding_message_size(usize::MAX)
}

/// Limits the time of a call. A call without a response fails with an error of its own.
pub(crate) async fn bounded<T>(
    call: impl Future<Output = Result<tonic::Response<T>, Status>>,
) -> Result<T, Status> {
    match tokio::time::timeout(CALL_MAX, call).await {
        Ok(response) => response.map(tonic::Response::into_inner),
        Err(_) => Err(Status::new(Code::Internal, "the test gave up waiting")),
    }
}

/// A put of text.
pub(crate) fn put_request(key: &str, value: &str) -> pb::PutRequest {
    let (key, value) = (key.to_string().into(), value.to_string().into());
    pb::PutRequest { key, value, ..Default::default() }
}

/// A read of one key.
pub(crate) fn get_request(key: &str, serializable: bool) -> pb::RangeRequest {
    pb::RangeRequest { key: key.to_string().into(), serializable, ..Default::default() }
}

/// Writes one key at one member.
pub(crate) async fn put(url: &str, key: &str, value: &str) -> Result<pb::PutResponse, Status> {
    bounded(kv(url).put(put_request(key, value))).await
}

/// The status of one member.
pub(crate) async fn status(url: &str) -> Result<pb::StatusResponse, Status> {
    let mut client = MaintenanceClient::new(channel(url));
    bounded(client.status(pb::StatusRequest::default())).await
}

/// Waits until one of these members leads. Returns its position in the list.
pub(crate) async fn leader(urls: &[String], limit: Duration) -> Option<usize> {
    let begin = Instant::now();
    while begin.elapsed() < limit {
        for (index, url) in urls.iter().enumerate() {
            if let Ok(status) = status(url).await
                && status.leader != 0
                && status.header.is_some_and(|header| header.member_id == status.leader)
            {
                return Some(index);
            }
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    None
}

/// Sends puts until one succeeds.
pub(crate) async fn wait_writable(url: &str, limit: Duration) -> bool {
    let begin = Instant::now();
    while begin.elapsed() < limit {
        if put(url, "writable", "yes").await.is_ok() {
            return true;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    false
}

/// The status code and the body of a request in HTTP/1; `None` if no response comes.
pub(crate) async fn page(url: &str, method: &str, path: &str) -> Option<(u16, String)> {
    let mut stream = TcpStream::connect(url.strip_prefix("http://")?).await.ok()?;
    let request = format!("{method} {path} HTTP/1.0\r\nContent-Length: 0\r\n\r\n");
    stream.write_all(request.as_bytes()).await.ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await.ok()?;
    let (head, body) = response.split_once("\r\n\r\n")?;
    Some((head.split(' ').nth(1)?.parse().ok()?, body.to_string()))
}
