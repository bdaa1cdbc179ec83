//! Tests that `detcdutl wal dump` shows what a member has written, and reports corruption.

use crate::binary;
use crate::support::client::{bounded, channel, put, wait_writable};
use crate::support::timeouts::TIMEOUT;
use detcd_proto::etcdserverpb as pb;
use harness::{Cluster, Output, Run, detcdutl};
use pb::lease_client::LeaseClient;
use serde_json::Value;
use std::fs;
use std::path::{Path, PathBuf};

fn dump(args: &[&str]) -> Output {
    detcdutl().args(["wal", "dump"]).args(args).run()
}

/// The entries of a dump in JSON lines.
fn entries(output: &Output) -> Vec<Value> {
    let lines =
        output.stdout.lines().map(|line| serde_json::from_str(line).expect("a line of JSON"));
    lines.filter(|line: &Value| line["size"].is_u64()).collect()
}

fn segment(dir: &Path) -> PathBuf {
    let files = fs::read_dir(dir).expect("a member has a log");
    let mut paths = files.map(|file| file.expect("a readable directory").path());
    paths.find(|path| path.extension().is_some_and(|end| end == "wal")).expect("a segment")
}

#[tokio::test]
async fn dump_decodes_requests_up_to_the_first_corruption() {
    let mut cluster = Cluster::start(&binary(), 1, &[]).expect("a member starts");
    let url = cluster.endpoints().remove(0);
    assert!(wait_writable(&url, TIMEOUT).await, "a fresh member takes writes");

    put(&url, "shown", "as it is").await.expect("a put");
    let grant = pb::LeaseGrantRequest { id: 77, ttl: 600 };
    bounded(LeaseClient::new(channel(&url)).lease_grant(grant)).await.expect("a lease");
    put(&url, "last", "one").await.expect("a put");
    cluster.kill(0).expect("the member dies");

    let member = cluster.members[0].dir.join("member");
    let data_dir = format!("--data-dir={}", cluster.members[0].dir.display());
    let wal_dir = format!("--wal-dir={}", member.join("wal").display());

    let shown = dump(&[&data_dir]).stdout;
    for part in ["put { key=\"shown\" value=\"as it is\" }", "lease_grant { ID=77 TTL=600 }"] {
        assert!(shown.contains(part), "{part}: {shown}");
    }
    assert!(shown.contains("kind=ADD_VOTER"), "the initial member is an entry: {shown}");

    let all = dump(&[&wal_dir, "-w", "json"]);
    assert!(all.status.success(), "{}", all.stderr);
    let all = entries(&all);
    let last = all.last().expect("entries");
    assert_eq!(last["request"]["put"]["key"], "bGFzdA==", "{last}");
    assert_eq!(last["type"], "norm");
    let index = last["index"].as_u64().expect("an index");
    assert_eq!(all.len() as u64, index, "one after the other, from the first on");

    let bounds = [format!("--start-index={}", index - 2), format!("--end-index={}", index - 1)];
    let some = entries(&dump(&[&data_dir, "-w", "json", &bounds[0], &bounds[1]]));
    let shown: Vec<u64> = some.iter().filter_map(|entry| entry["index"].as_u64()).collect();
    assert_eq!(shown, [index - 2, index - 1]);

    let path = segment(&member.join("wal"));
    let whole = fs::read(&path).expect("it is there");
    let offset = last["offset"].as_u64().expect("an offset") as usize;

    // The last batch lacks the sectors of its second half.
    let mut torn = whole.clone();
    let begin = (offset + 1).next_multiple_of(512);
    torn[begin..].fill(0);
    fs::write(&path, &torn).expect("space");
    let dumped = dump(&[&data_dir, "-w", "json"]);
    assert!(dumped.status.success(), "{}", dumped.stderr);

    // A byte of the first entry is corrupted.
    let mut corrupt = whole;
    corrupt[600] ^= 1;
    fs::write(&path, &corrupt).expect("space");
    let dumped = dump(&[&data_dir, "-w", "json"]);
    assert!(!dumped.status.success(), "corruption is an error");
    let output = &dumped.stderr;
    assert!(output.contains("is corrupt at byte 5"), "{output}");
    assert!(output.contains(&*path.to_string_lossy()), "{output}");
    assert!(entries(&dumped).is_empty(), "nothing before it");
}

#[test]
fn dump_of_an_etcd_wal_suggests_etcd_dump_logs() {
    let dir = harness::scratch_dir("dump").expect("a directory");
    let begin = [4, 0, 0, 0, 0, 0, 0, 0x84, 8, 4, 16, 0, 0, 0, 0, 0];
    fs::write(dir.join("0000000000000000-0000000000000000.wal"), begin).expect("a file");

    let dumped = dump(&[&format!("--wal-dir={}", dir.display())]);
    assert!(!dumped.status.success());
    assert!(dumped.stderr.contains("etcd-dump-logs"), "{dumped}");
    fs::remove_dir_all(dir).expect("it was made here");
}
