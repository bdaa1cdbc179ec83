//! WAL corruption. A member with healthy peers repairs itself or rejoins. A single-member cluster
//! or a corrupt majority stops, and `detcdutl salvage` recovers the remaining data.

use crate::binary;
use crate::support::client::{get_request, keys_with_prefix, kv, with_timeout};
use crate::support::client::{leader, put, put_request, status, wait_writable};
use crate::support::files::{
    checkpoint_files, edit_wal, flip_wal_end, flip_wal_value, last_segment,
};
use crate::support::members::{assert_start_fails, start_three_members, wait_for_state};
use crate::support::tools::{rejoin, restore, salvage};
use crate::support::values::defragment;
use harness::{Cluster, Run, eventually_async};
use rand::SeedableRng;
use rand::distr::{Alphanumeric, SampleString};
use rand::rngs::SmallRng;
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(180);
const KEYS: usize = 40;

async fn fill(url: &str) {
    for number in 0..KEYS {
        put(url, &format!("key/{number:02}"), &format!("value-{number:02}")).await.unwrap();
    }
}

/// Zeroes the last 4 KiB of the WAL, simulating a disk that loses fsynced writes.
fn zero_tail(dir: &Path) {
    edit_wal(dir, |bytes, end| bytes[end / 512 * 512 - 4096..].fill(0));
}

#[tokio::test]
async fn follower_repairs_the_middle_of_its_wal() {
    let (mut cluster, urls) = start_three_members(&[]).await;
    let victim = (leader(&urls, TIMEOUT).await.unwrap() + 1) % 3;
    let dir = cluster.members[victim].dir.clone();
    fill(&urls[victim]).await;

    cluster.kill(victim).unwrap();
    flip_wal_value(&dir, "value-20");
    cluster.spawn(victim).unwrap();

    cluster.wait_for_log(victim, "has recovered its lost log data", TIMEOUT).await;
    wait_for_state(&urls[victim], "serving").await;
    assert_eq!(keys_with_prefix(&urls[victim], "key/").await.len(), KEYS);
    eventually_async(TIMEOUT, "the damaged segments are removed", async || {
        let mut names = fs::read_dir(dir.join("member/wal")).unwrap().map(|it| it.unwrap().path());
        !names.any(|name| name.extension().is_some_and(|extension| extension == "damaged"))
    })
    .await;
}

#[tokio::test]
async fn follower_that_has_lost_the_end_of_its_wal_stops_and_rejoins() {
    // Only the leader that received an acknowledgment can detect its loss, so avoid elections.
    let (mut cluster, urls) = start_three_members(&["--election-timeout=4000"]).await;
    let leader_index = leader(&urls, TIMEOUT).await.unwrap();
    let victim = (leader_index + 1) % 3;
    let dir = cluster.members[victim].dir.clone();

    // Each case corrupts the WAL, and has a message that the member must then log.
    type Corruption = fn(&Path);
    let corruptions: [(Corruption, &str); 3] = [
        (zero_tail, "has lost log entries"),
        (flip_wal_end, "can't read its vote or the end of its log"),
        (|dir| fs::remove_dir_all(dir.join("member/wal")).unwrap(), "missing WAL segment"),
    ];

    for (corrupt, text) in corruptions {
        fill(&urls[victim]).await;
        cluster.kill(victim).unwrap();
        corrupt(&dir);
        assert_start_fails(&mut cluster, victim, &[], text);
        assert_start_fails(&mut cluster, victim, &[], "detcdctl member rejoin");

        rejoin(&urls[leader_index], &cluster.members[victim]).run_ok();
        cluster.spawn(victim).unwrap();
        cluster.wait_ready(victim, TIMEOUT).unwrap();
        rejoin(&urls[leader_index], &cluster.members[victim]).run_ok();
        assert_eq!(keys_with_prefix(&urls[victim], "key/").await.len(), KEYS, "after {text}");
    }

    cluster.kill(leader_index).unwrap();
    assert!(wait_writable(&urls[victim], TIMEOUT).await, "new member should count toward quorum");
}

#[tokio::test]
async fn running_member_rewrites_a_deleted_wal() {
    let (mut cluster, urls) = start_three_members(&[]).await;
    fill(&urls[0]).await;

    fs::remove_file(last_segment(&cluster.members[0].dir)).unwrap();
    cluster.wait_for_log(0, "replaced damaged WAL", TIMEOUT).await;
    cluster.kill(0).unwrap();
    assert!(salvage(&cluster.members[0].dir, &[]).contains("lost     nothing"));
}

/// Checks that a member exits with this text in its log, and recommends a salvage.
fn assert_exits_with(cluster: &mut Cluster, member: usize, text: &str) {
    let status = cluster.wait_exit(member, TIMEOUT).unwrap();
    let log = cluster.log(member).unwrap();
    assert_eq!(status.and_then(|status| status.code()), Some(1), "{log}");
    assert!(log.contains(text) && log.contains("detcdutl salvage"), "{log}");
}

#[tokio::test]
async fn a_single_member_stops_and_is_salvaged() {
    let mut cluster = Cluster::start(&binary(), 1, &[]).unwrap();
    let url = cluster.endpoints().remove(0);
    let dir = cluster.members[0].dir.clone();
    fill(&url).await;
    let before = status(&url).await.unwrap();
    let last = before.raft_index;

    cluster.kill(0).unwrap();
    flip_wal_value(&dir, "value-30");

    // The puts of keys 30 to 39 are the last ten entries.
    let report = salvage(&dir, &[]);
    assert!(report.contains(&format!("lost     entries {} to {last}\n", last - 9)), "{report}");

    cluster.spawn(0).unwrap();
    assert_exits_with(&mut cluster, 0, "no other member");

    salvage(&dir, &["--write"]);
    cluster.spawn(0).unwrap();
    cluster.wait_ready(0, TIMEOUT).unwrap();
    assert_eq!(keys_with_prefix(&url, "key/").await.len(), 30);

    // Clients have seen the revisions of the lost puts.
    let revision = put(&url, "key/30", "other").await.unwrap().header.unwrap().revision;
    assert!(revision > before.header.unwrap().revision, "revision {revision} was reused");
}

/// Makes a single member discard the entries covered by its checkpoint by corrupting one of them.
fn drop_covered_log(cluster: &mut Cluster, covered_key: &str) {
    cluster.kill(0).unwrap();
    flip_wal_value(&cluster.members[0].dir, covered_key);
    cluster.spawn(0).unwrap();
    cluster.wait_ready(0, TIMEOUT).unwrap();
}

/// Whether a member has written the hint file of a data file.
fn has_hint_file(dir: &Path) -> bool {
    let Ok(mut entries) = fs::read_dir(dir.join("member/runs/outlines")) else { return false };
    entries.any(|entry| entry.unwrap().path().extension().is_some_and(|end| end == "run"))
}

/// Flips a bit in the middle of a member's largest data file.
fn corrupt_largest_data_file(dir: &Path) {
    let path =
        checkpoint_files(dir, "run").into_iter().max_by_key(|it| it.metadata().unwrap().len());
    let path = path.unwrap();

    let mut bytes = fs::read(&path).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&path, bytes).unwrap();
}

/// Parses the range of lost revisions from a line of a salvage report.
fn lost_revisions(line: &str) -> Option<std::ops::RangeInclusive<i64>> {
    let (_, revisions) = line.split_once("changes in revisions ")?;
    let (first, last) = revisions.split_once(" to ")?;
    Some(first.parse().ok()?..=last.parse().ok()?)
}

/// A salvage loses one block of a corrupt data file, and its report names exactly the lost keys.
#[tokio::test]
async fn salvage_backs_up_the_readable_part_of_a_corrupt_data_file() {
    // Only large values get a hint file, which names the keys of a lost block.
    for (value_bytes, count) in [(20_000, 120), (300, 400)] {
        let mut cluster = Cluster::start(&binary(), 1, &[]).unwrap();
        let url = cluster.endpoints().remove(0);
        let dir = cluster.members[0].dir.clone();

        let mut written = BTreeMap::new();
        for number in 0..count {
            let key = format!("key/{number:03}");
            let mut rng = SmallRng::seed_from_u64(number);
            let value = Alphanumeric.sample_string(&mut rng, value_bytes);
            put(&url, &key, &value).await.unwrap();
            written.insert(key, (status(&url).await.unwrap().header.unwrap().revision, value));
        }

        defragment(&url).await;
        eventually_async(TIMEOUT, "a hint file is written", async || {
            value_bytes < 512 || has_hint_file(&dir)
        })
        .await;

        drop_covered_log(&mut cluster, &format!("key/{:03}", count - 2));
        put(&url, "key/in-the-log", "last").await.unwrap();
        // This key is in no data file, so give it a revision outside any lost range.
        written.insert("key/in-the-log".into(), (i64::MAX, "last".into()));
        cluster.kill(0).unwrap();

        corrupt_largest_data_file(&dir);

        let file = dir.with_file_name("salvaged.db");

        let report = salvage(&dir, &["--backup", file.to_str().unwrap()]);
        cluster.wipe(0).unwrap();
        restore(&cluster, 0, &file, &["--bump-revision=1000", "--mark-compacted"]);
        cluster.spawn(0).unwrap();
        cluster.wait_ready(0, TIMEOUT).unwrap();

        // Without a hint file, the report can name only a range of lost revisions.
        let gap = report.lines().find_map(lost_revisions);
        assert_eq!(gap.is_some(), value_bytes < 512, "{report}");

        // Each key must be either reported as lost and absent, or restored with its value.
        let mut lost = 0;
        for (key, (revision, value)) in &written {
            let is_lost = report.contains(&format!("lost     the key \"{key}\""))
                || gap.as_ref().is_some_and(|gap| gap.contains(revision));
            let read = with_timeout(kv(&url).range(get_request(key))).await.unwrap();
            let found = read.kvs.first().map(|kv| &kv.value[..]);
            let expected = if is_lost { None } else { Some(value.as_bytes()) };
            assert!(found == expected, "{key} after {report}");
            lost += usize::from(is_lost);
        }
        assert!(
            (1..=(16 << 10) / value_bytes + 1).contains(&lost),
            "should lose one block: {report}"
        );
    }
}

/// A transaction in the WAL compares a revision that depends on the lost data files, so the salvage
/// cannot tell whether its put took effect.
#[tokio::test]
async fn salvage_reports_keys_with_an_uncertain_transaction_outcome() {
    use detcd_proto::etcdserverpb::{self as pb, compare, request_op::Request};
    let mut cluster = Cluster::start(&binary(), 1, &[]).unwrap();
    let url = cluster.endpoints().remove(0);
    let dir = cluster.members[0].dir.clone();
    fill(&url).await;
    defragment(&url).await;
    drop_covered_log(&mut cluster, "key/38");

    // If its key is lost, this delete creates no revision, so the compare fails on replay.
    let delete = pb::DeleteRangeRequest { key: "key/00".into(), ..Default::default() };
    with_timeout(kv(&url).delete_range(delete)).await.unwrap();
    put(&url, "later", "old").await.unwrap();
    let revision = status(&url).await.unwrap().header.unwrap().revision;

    let compare = vec![pb::Compare {
        key: "later".into(),
        target: compare::CompareTarget::Mod.into(),
        target_union: Some(compare::TargetUnion::ModRevision(revision)),
        ..Default::default()
    }];
    let request = Some(Request::RequestPut(put_request("later", "new")));
    let txn = pb::TxnRequest { compare, success: vec![pb::RequestOp { request }], failure: vec![] };
    assert!(with_timeout(kv(&url).txn(txn)).await.unwrap().succeeded);

    cluster.kill(0).unwrap();
    let backup = |name| salvage(&dir, &["--backup", dir.with_file_name(name).to_str().unwrap()]);
    assert!(backup("whole.db").contains("lost     no entries\nsaved    40 keys"));

    // Without the data files, the 40 puts of `fill` are lost, and the transaction is in doubt.
    for path in &checkpoint_files(&dir, "run") {
        fs::remove_file(path).unwrap();
    }
    let report = backup("rest.db");
    assert!(
        report.contains("revisions 2 to 41\n") && report.contains("doubtful the key \"later\"")
    );
}

#[tokio::test]
async fn corrupt_majority_exits_unless_provably_nothing_is_lost() {
    let (mut cluster, urls) = start_three_members(&[]).await;
    let intact = leader(&urls, TIMEOUT).await.unwrap();
    let damaged = [(intact + 1) % 3, (intact + 2) % 3];

    // Stop all members with identical logs, then restart them with two of the logs corrupted.
    let mut restart = async |corrupt: fn(&Path), text: &str| {
        fill(&urls[intact]).await;
        for url in &urls {
            keys_with_prefix(url, "key/").await;
        }
        for member in 0..3 {
            cluster.kill(member).unwrap();
        }
        for member in &damaged {
            corrupt(&cluster.members[*member].dir);
        }
        for member in 0..3 {
            cluster.spawn(member).unwrap();
        }
        cluster.wait_for_log(damaged[0], text, TIMEOUT).await;
    };

    // After corruption in the middle of a log, its end is still known.
    restart(|dir| flip_wal_value(dir, "value-20"), "WAL is damaged").await;
    for url in &urls {
        wait_for_state(url, "serving").await;
    }

    // After corruption at the end, any number of entries may be lost.
    restart(flip_wal_end, "docs/runbooks/disaster.md").await;
    for member in &damaged {
        assert!(cluster.wait_exit(*member, TIMEOUT).unwrap().is_some());
    }

    // The operator can still force a new cluster from one of the damaged members, but not start it
    // as a member of the old one.
    cluster.kill(intact).unwrap();
    salvage(&cluster.members[damaged[0]].dir, &["--write"]);
    assert_start_fails(&mut cluster, damaged[0], &[], "records that the member has lost");
    cluster.spawn_with(damaged[0], &["--force-new-cluster"]).unwrap();
    cluster.wait_ready(damaged[0], TIMEOUT).unwrap();
    assert_eq!(keys_with_prefix(&urls[damaged[0]], "key/").await.len(), KEYS);
}
