//! Watches a key prefix, writes a key under it, and reads it back.
//!
//! Start a server with `cargo run`, then run `cargo run --example put_get_watch`. Any other etcd
//! client works too.

use detcd_client::{Client, Config};
use detcd_proto::etcdserverpb::{PutRequest, RangeRequest, WatchCreateRequest};
use std::error::Error;

/// All keys that begin with `config/` are at or above `config/` and below `config0`, because `0`
/// follows `/` in ASCII.
const FOLDER: (&str, &str) = ("config/", "config0");

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut client = Client::connect(Config::default()).await?;

    let key = FOLDER.0.into();
    let range_end = FOLDER.1.into();
    let create = WatchCreateRequest { key, range_end, ..WatchCreateRequest::default() };
    let mut changes = client.watch(create).await?;
    // The first response confirms that the watch was created.
    changes.message().await?;

    let put =
        PutRequest { key: "config/color".into(), value: "blue".into(), ..PutRequest::default() };
    let answer = client.call(put).await?;
    println!("put at revision {}", answer.header.map_or(0, |header| header.revision));

    let key = FOLDER.0.into();
    let range_end = FOLDER.1.into();
    let range = RangeRequest { key, range_end, ..RangeRequest::default() };
    for found in client.call(range).await?.kvs {
        println!("get {:?} = {:?}", found.key, found.value);
    }

    let change = changes.message().await?.ok_or("the watch has ended")?;
    for changed in change.events.into_iter().filter_map(|event| event.kv) {
        println!("watch {:?} = {:?}", changed.key, changed.value);
    }
    Ok(())
}
