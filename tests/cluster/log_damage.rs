//! Tests of damage to the write-ahead log. A member of a cluster heals by itself. A single member
//! and a damaged majority stop, and `detcdutl salvage` keeps what is left.

use crate::binary;
use crate::client::{bounded, get_request, kv, leader, put, status};
use crate::garbage::defragment;
use crate::lost_files::files;
use crate::restore::restore;
use crate::states::{keys, three, wait_state};
use detcd_proto::etcdserverpb::cluster_client::ClusterClient;
use harness::{Cluster, Run, detcdutl, eventually_async};
use rand::SeedableRng;
use rand::distr::{Alphanumeric, SampleString};
use rand::rngs::SmallRng;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(180);
const KEYS: usize = 40;

async fn fill(url: &str) {
    for number in 0..KEYS {
        put(url, &format!("key/{number:02}"), &format!("value-{number:02}")).await.expect("a put");
    }
}

fn last_segment(dir: &Path) -> PathBuf {
    let paths = fs::read_dir(dir.join("member/wal")).expect("a log").map(|it| it.unwrap().path());
    paths.filter(|path| path.extension().is_some_and(|end| end == "wal")).max().expect("a segment")
}

/// Changes the last segment in place. `change` gets its bytes, and the end of its last batch.
fn edit(dir: &Path, change: impl FnOnce(&mut [u8], usize)) {
    let path = last_segment(dir);
    let mut bytes = fs::read(&path).expect("a segment");
    let end = bytes.windows(4).rposition(|it| it == b"BEND").expect("a batch") + 8;
    change(&mut bytes, end);
    let file = fs::OpenOptions::new().write(true).open(path).expect("a segment");
    std::os::unix::fs::FileExt::write_all_at(&file, &bytes[..end], 0).expect("a write");
}

pub(crate) fn flip(dir: &Path, value: &str) {
    edit(dir, |bytes, _| {
        let at = bytes.windows(value.len()).position(|it| it == value.as_bytes());
        bytes[at.expect("the value is in the log")] ^= 1;
    });
}

fn flip_last(dir: &Path) {
    edit(dir, |bytes, end| bytes[end - 1] ^= 1);
}

pub(crate) fn salvage(dir: &Path, flags: &[&str]) -> String {
    detcdutl().args(["salvage", "--data-dir"]).arg(dir).args(flags).run_ok()
}

#[tokio::test]
async fn a_follower_heals_any_damage_of_its_log() {
    let (mut cluster, urls) = three(&["--election-timeout=4000"]).await;
    let led = leader(&urls, LIMIT).await.expect("a leader");
    let victim = (led + 1) % 3;
    let dir = cluster.members[victim].dir.clone();
    type Damage = fn(&Path);
    let damages: [(Damage, &str); 5] = [
        (|dir| flip(dir, "value-20"), "does not campaign until"),
        (flip_last, "counts for no quorum"),
        (
            |dir| edit(dir, |bytes, end| bytes[end / 512 * 512 - 4096..].fill(0)),
            "has lost log entries",
        ),
        (|dir| fs::remove_file(last_segment(dir)).unwrap(), "of the log is gone"),
        (|dir| fs::remove_dir_all(dir.join("member/wal")).unwrap(), "of the log is gone"),
    ];
    for (damage, text) in damages {
        fill(&urls[victim]).await;
        cluster.kill(victim).expect("it dies");
        damage(&dir);
        cluster.spawn(victim).expect("it starts");
        cluster.wait_for_log(victim, text, LIMIT).await;
        cluster.wait_for_log(victim, "has recovered what its disk had lost", LIMIT).await;
        wait_state(&urls[victim], "serving").await;
        assert_eq!(keys(&urls[victim], "key/").await.len(), KEYS, "after {text}");
    }
    cluster.kill(led).expect("the leader dies");
    assert!(crate::client::wait_writable(&urls[victim], LIMIT).await, "it votes and counts again");
    let names = fs::read_dir(dir.join("member/wal")).unwrap().map(|it| it.unwrap().file_name());
    assert!(!names.into_iter().any(|name| name.to_string_lossy().ends_with(".damaged")));
}

#[tokio::test]
async fn a_first_member_that_loses_its_whole_log_remembers_that_it_is_not_alone() {
    let flags = ["--strict-reconfig-check=false"];
    let mut cluster = Cluster::start(&binary(), 1, &flags).expect("a member starts");
    for _ in 0..2 {
        let new = cluster.add().expect("ports are free");
        let peer_ur_ls = vec![cluster.members[new].peer_url.clone()];
        let request = detcd_proto::etcdserverpb::MemberAddRequest { peer_ur_ls, is_learner: false };
        let mut client = ClusterClient::new(crate::client::channel(&cluster.members[0].client_url));
        bounded(client.member_add(request)).await.expect("it is added");
        cluster.join(new, &(0..new).collect::<Vec<_>>()).expect("it joins");
    }
    let url = cluster.endpoints().remove(0);
    fill(&url).await;
    cluster.kill(0).expect("it dies");
    fs::remove_file(last_segment(&cluster.members[0].dir)).expect("it is ours");
    cluster.spawn(0).expect("it starts");
    cluster.wait_for_log(0, "has recovered what its disk had lost", LIMIT).await;
    wait_state(&url, "serving").await;
    assert_eq!(keys(&url, "key/").await.len(), KEYS);
}

#[tokio::test]
async fn a_running_member_writes_a_deleted_log_again() {
    let (mut cluster, urls) = three(&[]).await;
    fill(&urls[0]).await;
    fs::remove_file(last_segment(&cluster.members[0].dir)).expect("it is ours");
    cluster.wait_for_log(0, "the damaged log was replaced", LIMIT).await;
    cluster.kill(0).expect("it dies");
    assert!(salvage(&cluster.members[0].dir, &[]).contains("lost     nothing"));
}

#[tokio::test]
async fn the_scrub_repairs_the_log_and_the_vote_files_of_an_idle_single_member() {
    let mut cluster = Cluster::start(&binary(), 1, &[]).expect("a member starts");
    let (url, dir) = (cluster.endpoints().remove(0), cluster.members[0].dir.clone());
    fill(&url).await;
    flip(&dir, "value-20");
    fs::remove_file(dir.join("member/vote.1")).expect("it is ours");
    cluster.wait_for_log(0, "the damaged log was replaced", LIMIT).await;
    cluster.kill(0).expect("it dies");
    assert!(dir.join("member/vote.1").exists());
    cluster.spawn(0).expect("it starts");
    cluster.wait_ready(0, LIMIT).expect("it serves");
    assert_eq!(keys(&url, "key/").await.len(), KEYS);
}

#[tokio::test]
async fn a_single_member_skips_damage_that_a_checkpoint_covers() {
    let mut cluster = Cluster::start(&binary(), 1, &["--snapshot-count=10"]).expect("it starts");
    let (url, dir) = (cluster.endpoints().remove(0), cluster.members[0].dir.clone());
    fill(&url).await;
    let is_manifest = |it: std::io::Result<fs::DirEntry>| {
        it.unwrap().path().extension().is_some_and(|end| end == "manifest")
    };
    while !fs::read_dir(dir.join("member/runs")).expect("a directory").any(is_manifest) {
        fill(&url).await;
    }
    cluster.kill(0).expect("it dies");
    flip(&dir, "value-00");
    cluster.spawn(0).expect("it starts");
    cluster.wait_ready(0, LIMIT).expect("it serves");
    cluster.wait_for_log(0, "no needed entry is lost", LIMIT).await;
    assert_eq!(keys(&url, "key/").await.len(), KEYS);
}

fn stops_with(cluster: &mut Cluster, member: usize, text: &str) {
    let status = cluster.wait_exit(member, LIMIT).expect("it is ours");
    let log = cluster.log(member).expect("its log");
    assert_eq!(status.and_then(|status| status.code()), Some(1), "{log}");
    assert!(log.contains(text) && log.contains("detcdutl salvage"), "{log}");
}

#[tokio::test]
async fn a_single_member_stops_and_is_salvaged() {
    let mut cluster = Cluster::start(&binary(), 1, &[]).expect("a member starts");
    let (url, dir) = (cluster.endpoints().remove(0), cluster.members[0].dir.clone());
    fill(&url).await;
    let last = status(&url).await.expect("a status").raft_index;
    cluster.kill(0).expect("it dies");
    flip(&dir, "value-30");
    let said = salvage(&dir, &[]);
    assert!(said.contains(&format!("lost     entries {} to {last}\n", last - 9)), "{said}");
    cluster.spawn(0).expect("it starts");
    stops_with(&mut cluster, 0, "no other member");
    salvage(&dir, &["--write"]);
    cluster.spawn(0).expect("it starts");
    cluster.wait_ready(0, LIMIT).expect("it serves");
    assert_eq!(keys(&url, "key/").await.len(), 30);
}

/// Has a single member drop the entries that its checkpoint covers, by damage to one of them.
fn drop_covered_log(cluster: &mut Cluster, covered_key: &str) {
    cluster.kill(0).expect("it dies");
    flip(&cluster.members[0].dir, covered_key);
    cluster.spawn(0).expect("it starts");
    cluster.wait_ready(0, LIMIT).expect("it serves");
}

#[tokio::test]
async fn what_is_left_of_a_corrupt_data_file_becomes_a_backup() {
    // Only large values get a hint file, which names the keys of a lost block.
    for (value_bytes, count) in [(20_000, 120), (300, 400)] {
        let mut cluster = Cluster::start(&binary(), 1, &[]).expect("a member starts");
        let (url, dir) = (cluster.endpoints().remove(0), cluster.members[0].dir.clone());
        let mut written = BTreeMap::new();
        for number in 0..count {
            let (key, mut rng) = (format!("key/{number:03}"), SmallRng::seed_from_u64(number));
            let value = Alphanumeric.sample_string(&mut rng, value_bytes);
            put(&url, &key, &value).await.expect("a put");
            written.insert(key, (status(&url).await.unwrap().header.unwrap().revision, value));
        }
        defragment(&url).await;
        let has_hints = || {
            fs::read_dir(dir.join("member/runs/outlines")).is_ok_and(|mut names| {
                names.any(|it| it.unwrap().path().extension().is_some_and(|end| end == "run"))
            })
        };
        eventually_async(LIMIT, "a hint file is written", async || {
            value_bytes < 512 || has_hints()
        })
        .await;
        drop_covered_log(&mut cluster, &format!("key/{:03}", count - 2));
        put(&url, "key/in-the-log", "last").await.expect("a put");
        written.insert("key/in-the-log".into(), (i64::MAX, "last".into()));
        cluster.kill(0).expect("it dies");
        let path = files(&dir, "run").into_iter().max_by_key(|it| it.metadata().unwrap().len());
        let (path, file) = (path.expect("a data file"), dir.with_file_name("salvaged.db"));
        let mut bytes = fs::read(&path).expect("it is there");
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        fs::write(&path, bytes).expect("it is ours");

        let said = salvage(&dir, &["--backup", file.to_str().expect("it is text")]);
        cluster.wipe(0).expect("its directory is removed");
        restore(&cluster, 0, &file, &["--bump-revision=1000", "--mark-compacted"]);
        cluster.spawn(0).expect("it starts");
        cluster.wait_ready(0, LIMIT).expect("it serves");
        let gap = said.lines().find_map(|line| {
            let (first, last) = line.split_once("changes of revisions ")?.1.split_once(" to ")?;
            Some(first.parse::<i64>().ok()?..=last.parse().ok()?)
        });
        assert_eq!(gap.is_some(), value_bytes < 512, "{said}");
        let mut lost = 0;
        for (key, (revision, value)) in &written {
            let is_lost = said.contains(&format!("lost     the key \"{key}\""))
                || gap.as_ref().is_some_and(|gap| gap.contains(revision));
            let read = bounded(kv(&url).range(get_request(key, false))).await.expect("a read");
            let found = read.kvs.first().map(|kv| &kv.value[..]);
            assert!(found == (!is_lost).then_some(value.as_bytes()), "{key} after {said}");
            lost += usize::from(is_lost);
        }
        assert!((1..=(16 << 10) / value_bytes + 1).contains(&lost), "one block: {said}");
    }
}

#[tokio::test]
async fn a_salvaged_backup_names_the_keys_whose_transactions_are_in_doubt() {
    use detcd_proto::etcdserverpb::{self as pb, compare, request_op::Request};
    let mut cluster = Cluster::start(&binary(), 1, &[]).expect("a member starts");
    let (url, dir) = (cluster.endpoints().remove(0), cluster.members[0].dir.clone());
    fill(&url).await;
    defragment(&url).await;
    drop_covered_log(&mut cluster, "key/38");
    // Without its key the delete takes no revision, so the compare fails.
    let delete = pb::DeleteRangeRequest { key: "key/00".into(), ..Default::default() };
    bounded(kv(&url).delete_range(delete)).await.expect("a delete");
    put(&url, "later", "old").await.expect("a put");
    let revision = status(&url).await.unwrap().header.unwrap().revision;
    let compare = vec![pb::Compare {
        key: "later".into(),
        target: compare::CompareTarget::Mod.into(),
        target_union: Some(compare::TargetUnion::ModRevision(revision)),
        ..Default::default()
    }];
    let request = Some(Request::RequestPut(crate::client::put_request("later", "new")));
    let txn = pb::TxnRequest { compare, success: vec![pb::RequestOp { request }], failure: vec![] };
    assert!(bounded(kv(&url).txn(txn)).await.expect("a transaction").succeeded);
    cluster.kill(0).expect("it dies");
    let backup = |name| salvage(&dir, &["--backup", dir.with_file_name(name).to_str().unwrap()]);
    assert!(backup("whole.db").contains("lost     no entry\nsaved    40 keys"));
    files(&dir, "run").iter().for_each(|path| fs::remove_file(path).expect("it is ours"));
    let said = backup("rest.db");
    assert!(said.contains("revisions 2 to 41\n") && said.contains("doubtful the key \"later\""));
}

#[tokio::test]
async fn a_damaged_majority_stops_unless_it_can_prove_that_nothing_is_lost() {
    let (mut cluster, urls) = three(&[]).await;
    let intact = leader(&urls, LIMIT).await.expect("a leader");
    let damaged = [(intact + 1) % 3, (intact + 2) % 3];
    let mut restart = async |damage: fn(&Path)| {
        fill(&urls[intact]).await;
        for url in &urls {
            keys(url, "key/").await;
        }
        (0..3).for_each(|member| cluster.kill(member).expect("it dies"));
        damaged.iter().for_each(|member| damage(&cluster.members[*member].dir));
        (0..3).for_each(|member| cluster.spawn(member).expect("it starts"));
        cluster.wait_for_log(damaged[0], "the log is damaged", LIMIT).await;
    };
    restart(|dir| flip(dir, "value-20")).await;
    for url in &urls {
        wait_state(url, "serving").await;
    }
    restart(flip_last).await;
    damaged.iter().for_each(|member| stops_with(&mut cluster, *member, "none can be elected"));
    cluster.kill(intact).expect("it dies");
    cluster.spawn_with(damaged[0], &["--force-new-cluster"]).expect("it starts");
    cluster.wait_ready(damaged[0], LIMIT).expect("it serves");
    assert_eq!(keys(&urls[damaged[0]], "key/").await.len(), KEYS);
}
