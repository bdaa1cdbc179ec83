//! Tests that a member stays within a cgroups v2 memory limit when tiny values are written next to
//! huge ones. Its data is on overlayfs, as in a container without a volume, where every read takes
//! the path of a page cache miss.

use super::guest::{BootFiles, Guest, Machine};
use crate::support::grpc::{block_on, connect, endpoint};
use crate::support::settings;
use anyhow::{Result, ensure};
use bytes::Bytes;
use detcd_proto::etcdserverpb as pb;
use futures::{StreamExt, stream};
use harness::Run;
use pb::kv_client::KvClient;
use pb::request_op::Request;
use pb::watch_client::WatchClient;
use pb::watch_create_request::FilterType;
use pb::watch_request::RequestUnion;
use std::process::Command;
use tonic::Streaming;

const ROUNDS: usize = 300;
const HUGE_BYTES: usize = 700_000;
const PAUSED_WATCHERS: usize = 100;
const PAUSED_REPLAYS: usize = 16;

const START_MEMBER: &str = "
mount -t ext4 /dev/vda /mnt; mkdir /mnt/lower /mnt/upper /mnt/work /container
mount -t overlay -o lowerdir=/mnt/lower,upperdir=/mnt/upper,workdir=/mnt/work overlay /container
mount -t cgroup2 cgroup /sys/fs/cgroup; cd /sys/fs/cgroup
echo +memory > cgroup.subtree_control; mkdir member; echo 128M > member/memory.max
sh -c 'echo $$ > member/cgroup.procs; exec detcd --data-dir=/container/data \
  --listen-client-urls=http://0.0.0.0:2379 --advertise-client-urls=http://0.0.0.0:2379' \
  >/member.log 2>&1 &";

pub(crate) fn run() -> Result<()> {
    let files = BootFiles::new(&[settings::tool("DETCD_PROGRAM")?])?;
    let image = files.dir.join("data.img");
    Command::new("mkfs.ext4").arg("-q").arg(&image).arg("2G").try_run_ok()?;
    let drives = [image.display().to_string()];
    let machine = Machine { drives: &drives, ports: &[2379], has_debian: false };
    let guest = Guest::boot(&files, &machine)?;
    guest.run(START_MEMBER)?;
    guest.wait_for("grep -q 'ready to serve' /member.log")?;

    let url = guest.url(0);
    let outcome = block_on(write_and_list(&url)).and_then(|()| block_on(pause_many(&url)));
    guest.expect("grep 'oom_kill ' /sys/fs/cgroup/member/memory.events", "oom_kill 0")?;
    outcome
}

/// Lists the tiny values while two watchers are paused.
async fn write_and_list(url: &str) -> Result<()> {
    let notes = pb::WatchCreateRequest { key: "/note".into(), ..Default::default() };
    let filters = vec![FilterType::Noput.into()];
    let deletes = pb::WatchCreateRequest { key: "/huge".into(), filters, ..Default::default() };
    let _paused = [pause(url, notes).await?, pause(url, deletes).await?];

    let mut kv = KvClient::new(connect(url).await?);
    let huge = Bytes::from(vec![b'v'; HUGE_BYTES]);
    for round in 0..ROUNDS {
        let tiny = put(format!("/tiny/{round:03}"), "twenty bytes of text".into());
        let writes = [tiny, put("/huge".into(), huge.clone()), put("/note".into(), "short".into())];
        kv.txn(pb::TxnRequest { success: writes.into(), ..Default::default() }).await?;
        kv.delete_range(pb::DeleteRangeRequest { key: "/huge".into(), ..Default::default() })
            .await?;
    }

    let range_end = "/tiny0".into();
    let list = pb::RangeRequest { key: "/tiny/".into(), range_end, ..Default::default() };
    let listed = kv.range(list).await?.into_inner().kvs.len();
    ensure!(listed == ROUNDS, "the list has {listed} keys");
    Ok(())
}

/// Pauses so many watchers that their queues and unsent responses together would exceed the limit,
/// although each stream stays within its own.
async fn pause_many(url: &str) -> Result<()> {
    let replay = pb::WatchCreateRequest {
        key: "/huge".into(),
        start_revision: 1,
        prev_kv: true,
        fragment: true,
        ..Default::default()
    };
    let mut paused = Vec::new();
    for _ in 0..PAUSED_REPLAYS {
        paused.push(pause(url, replay.clone()).await?);
    }

    let mut kv = KvClient::new(connect(url).await?);
    let huge = Bytes::from(vec![b'v'; HUGE_BYTES]);
    for number in 0..PAUSED_WATCHERS {
        let key = Bytes::from(format!("/own/{number:03}"));
        let live = pb::WatchCreateRequest { key: key.clone(), ..Default::default() };
        paused.push(pause(url, live).await?);

        // The first value waits in the stream's output, and the second in its queue.
        let put = pb::PutRequest { key, value: huge.clone(), ..Default::default() };
        kv.put(put.clone()).await?;
        kv.put(put).await?;
    }
    Ok(())
}

/// Opens a watch whose HTTP/2 window is full after a few events.
async fn pause(url: &str, create: pb::WatchCreateRequest) -> Result<Streaming<pb::WatchResponse>> {
    let channel = endpoint(url).initial_stream_window_size(100).connect().await?;
    let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests = stream::iter([request]).chain(stream::pending());
    let mut responses = WatchClient::new(channel).watch(requests).await?.into_inner();
    ensure!(responses.message().await?.is_some_and(|it| it.created), "no watcher was created");
    Ok(responses)
}

fn put(key: String, value: Bytes) -> pb::RequestOp {
    let put = pb::PutRequest { key: key.into(), value, ..Default::default() };
    pb::RequestOp { request: Some(Request::RequestPut(put)) }
}
