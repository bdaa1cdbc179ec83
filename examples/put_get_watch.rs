//! Watches a folder of keys, writes into it, and reads it.
//!
//! Start a server with `cargo run --release`, and then `cargo run --example put_get_watch`. The
//! clients in `detcd_proto` are generated from `proto/`. Any other client of etcd works as well.

use detcd_proto::etcdserverpb::kv_client::KvClient;
use detcd_proto::etcdserverpb::watch_client::WatchClient;
use detcd_proto::etcdserverpb::watch_request::RequestUnion;
use detcd_proto::etcdserverpb::{PutRequest, RangeRequest, WatchCreateRequest, WatchRequest};
use futures::{StreamExt, stream};
use std::error::Error;
use tonic::transport::Endpoint;

/// All keys that begin with `config/` are at or above `config/` and below `config0`, because `0`
/// follows `/` in ASCII.
const FOLDER: (&str, &str) = ("config/", "config0");

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let channel = Endpoint::from_static("http://127.0.0.1:2379").connect().await?;
    let mut kv = KvClient::new(channel.clone());
    let mut watch = WatchClient::new(channel);

    // A watch ends with its request stream, so the stream has to stay open after the request.
    let (key, range_end) = (FOLDER.0.into(), FOLDER.1.into());
    let create = WatchCreateRequest { key, range_end, ..WatchCreateRequest::default() };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests = stream::iter([request]).chain(stream::pending());
    let mut changes = watch.watch(requests).await?.into_inner();
    // The first answer says that the watch has begun.
    changes.message().await?;

    let put =
        PutRequest { key: "config/color".into(), value: "blue".into(), ..PutRequest::default() };
    let answer = kv.put(put).await?.into_inner();
    println!("put at revision {}", answer.header.map_or(0, |header| header.revision));

    let (key, range_end) = (FOLDER.0.into(), FOLDER.1.into());
    let range = RangeRequest { key, range_end, ..RangeRequest::default() };
    for found in kv.range(range).await?.into_inner().kvs {
        println!("get {:?} = {:?}", found.key, found.value);
    }

    let change = changes.message().await?.ok_or("the watch has ended")?;
    for changed in change.events.into_iter().filter_map(|event| event.kv) {
        println!("watch {:?} = {:?}", changed.key, changed.value);
    }
    Ok(())
}
