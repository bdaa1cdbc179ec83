//! A member with wrong data but valid checksums must be detected, stop serving data, and be rebuilt
//! from its peers, which remain available.

use crate::binary;
use crate::support::client::{
    channel, get_request, kv, put, serializable_get, wait_writable, with_timeout,
};
use crate::support::timeouts::TIMEOUT;
use crate::support::tools::{doctor, output_of, salvage};
use bytes::Bytes;
use detcd_env::{Disk, RealDisk};
use detcd_proto::etcdserverpb as pb;
use detcd_storage::data_file::{DataFile, DataFileMeta};
use detcd_storage::data_file_writer::write_file;
use detcd_storage::manifest::Manifest;
use harness::{Cluster, Wait, eventually_async, retry_async};
use pb::alarm_request::AlarmAction;
use pb::maintenance_client::MaintenanceClient;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;
use tonic::{Code, Status};

const FLAGS: [&str; 1] = ["--snapshot-count=50"];
/// The name of the manifest section with the state hash.
const HASH_SECTION: &str = "state-hash";

/// The key that the tests tamper with.
const KEY: &str = "target";
const ORIGINAL_VALUE: &str = "original";
/// Forged values have the length of the original, so that the size of the data does not change.
const FORGED_VALUE: &str = "forged-1";
const OTHER_FORGED_VALUE: &str = "forged-2";

/// What happens to the state hash in the manifest when a checkpoint is altered.
#[derive(PartialEq)]
enum StateHash {
    /// The manifest keeps the original hash, so the member finds the change when it loads the
    /// checkpoint.
    Keep,
    /// The hash is deleted from the manifest, so only a comparison with other members finds the
    /// change.
    Remove,
}

/// Changes the value of `key` in the newest checkpoint of a stopped member, and corrects all
/// checksums. Unless the state hash is kept, nothing on this disk shows the change.
async fn tamper_with_checkpoint(member_dir: &Path, key: &str, value: &str, state_hash: StateHash) {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::blocking());
    let dir = member_dir.join("member").join("runs");
    let newest = Manifest::sequences(&*disk, &dir).await.unwrap()[0];
    let mut manifest = Manifest::load(&*disk, &dir, newest).await.unwrap();

    let mut altered = 0;
    // Rewrite each data file under a new ID, which gives it valid checksums.
    for meta in &mut manifest.files {
        let file = DataFile::open(&*disk, &dir, meta.id).await.unwrap();
        let mut scan = file.scan();
        let mut records = Vec::new();
        while let Some(stored) = scan.next().await.unwrap() {
            records.push(stored.record);
        }

        for record in records.iter_mut().filter(|record| record.key == key && !record.tombstone) {
            assert_eq!(record.value.len(), value.len());
            record.value = Bytes::from(value.to_string());
            altered += 1;
        }

        let id = manifest.next_file;
        manifest.next_file += 1;
        let written =
            write_file(&disk, &dir, (id, file.format()), records.into_iter(), |_, _| {}).await;
        let written = written.unwrap().unwrap();
        *meta = DataFileMeta { live_bytes: meta.live_bytes, ..written };
    }
    assert_eq!(altered, 1, "{key} should be in the checkpoint");

    manifest.sequence += 1;
    assert!(manifest.section(HASH_SECTION).is_some(), "manifest should contain a state hash");
    if state_hash == StateHash::Remove {
        manifest.sections.retain(|(name, _)| name != HASH_SECTION);
    }
    manifest.store(&*disk, &dir).await.unwrap();
}

/// Starts three members. Each has a checkpoint in which `KEY` has its original value.
async fn start_with_checkpoints(flags: &[&str]) -> Cluster {
    let flags = [&FLAGS, flags].concat();
    let cluster = Cluster::start(&binary(), 3, &flags).unwrap();
    let urls = cluster.endpoints();
    assert!(wait_writable(&urls[0], TIMEOUT).await, "cluster should accept writes");

    put(&urls[0], KEY, ORIGINAL_VALUE).await.unwrap();
    for number in 0..200 {
        put(&urls[number % 3], &format!("other/{number}"), "value").await.unwrap();
    }
    cluster
}

/// Kills a member, and waits until the others have a leader again.
async fn kill_and_wait_for_quorum(cluster: &mut Cluster, member: usize) {
    cluster.kill(member).unwrap();
    let other = &cluster.endpoints()[(member + 1) % 3];
    assert!(wait_writable(other, TIMEOUT).await, "quorum should accept writes");
}

async fn read_value(url: &str, request: pb::RangeRequest) -> Result<Bytes, Status> {
    Ok(with_timeout(kv(url).range(request)).await?.kvs[0].value.clone())
}

async fn hash_kv(url: &str, revision: i64) -> Result<u32, Status> {
    let mut client = MaintenanceClient::new(channel(url));
    Ok(with_timeout(client.hash_kv(pb::HashKvRequest { revision })).await?.hash)
}

/// Writes through the healthy members until the corrupt member reports that its state is trusted
/// again. All writes must succeed. Returns the responses that the corrupt member gave in the
/// meantime.
async fn wait_for_rebuild(cluster: &Cluster, corrupt: usize) -> Vec<Result<Bytes, Status>> {
    let urls = cluster.endpoints();
    let others: Vec<&String> = (0..3).filter(|m| *m != corrupt).map(|m| &urls[m]).collect();

    let begin = Instant::now();
    let mut responses = Vec::new();
    for number in 0.. {
        put(others[number % 2], &format!("meanwhile/{number}"), "x").await.unwrap();
        responses.push(read_value(&urls[corrupt], serializable_get(KEY)).await);

        let log = cluster.log(corrupt).unwrap();
        if log.contains("member state is trusted") {
            assert!(log.contains("rebuilding state from a peer"), "{log}");
            break;
        }
        assert!(begin.elapsed() < TIMEOUT, "member was not repaired:\n{log}");
    }
    println!("healed after {:?}, {} responses", begin.elapsed(), responses.len());

    assert!(wait_writable(&urls[corrupt], TIMEOUT).await, "member should catch up");
    let response = put(&urls[corrupt], "after", "x").await.unwrap();
    let revision = response.header.unwrap().revision;
    assert_eq!(read_value(&urls[corrupt], get_request(KEY)).await.unwrap(), ORIGINAL_VALUE);

    // HashKV is local, so that member has to apply the put first.
    read_value(others[0], get_request(KEY)).await.unwrap();
    let expected_hash = hash_kv(others[0], revision).await.unwrap();
    eventually_async(TIMEOUT, "the hashes match", async || {
        hash_kv(&urls[corrupt], revision).await.ok() == Some(expected_hash)
    })
    .await;

    assert!((0..3).all(|index| cluster.is_running(index)), "all members should be running");
    responses
}

/// Whether a read of `KEY` returned an altered value.
fn is_altered(response: &Result<Bytes, Status>) -> bool {
    matches!(response, Ok(value) if value != ORIGINAL_VALUE)
}

fn is_data_loss(response: &Result<Bytes, Status>) -> bool {
    response.as_ref().is_err_and(|status| status.code() == Code::DataLoss)
}

#[tokio::test]
async fn divergent_member_is_detected_and_rebuilt() {
    let mut cluster = start_with_checkpoints(&[]).await;
    kill_and_wait_for_quorum(&mut cluster, 2).await;

    // Without a state hash, the member loads the checkpoint, and may serve the forged value until
    // its peers disagree.
    tamper_with_checkpoint(&cluster.members[2].dir, KEY, FORGED_VALUE, StateHash::Remove).await;

    cluster.spawn(2).unwrap();
    let responses = wait_for_rebuild(&cluster, 2).await;

    // Once the corruption is detected, the member returns no data until it is repaired.
    // Errors before the first forged value are from startup. The next error marks the detection.
    let first_forged = responses.iter().position(is_altered).unwrap_or(0);
    if let Some(offset) = responses.iter().skip(first_forged).position(Result::is_err) {
        let detected = first_forged + offset;
        assert!(!responses[detected..].iter().any(is_altered), "{responses:?}");
    }

    // Clients never see a corruption error, which would make them abort instead of failing over.
    assert!(!responses.iter().any(is_data_loss), "{responses:?}");

    // The rebuilt state is durable, so it survives a kill.
    cluster.kill(2).unwrap();
    cluster.spawn(2).unwrap();
    cluster.wait_ready(2, TIMEOUT).unwrap();
    assert_eq!(
        read_value(&cluster.endpoints()[2], get_request(KEY)).await.unwrap(),
        ORIGINAL_VALUE
    );
}

#[tokio::test]
async fn divergent_state_is_set_aside_until_an_operator_removes_it() {
    let mut cluster = start_with_checkpoints(&[]).await;
    kill_and_wait_for_quorum(&mut cluster, 2).await;
    let dir = cluster.members[2].dir.clone();
    tamper_with_checkpoint(&dir, KEY, FORGED_VALUE, StateHash::Remove).await;
    cluster.spawn(2).unwrap();
    wait_for_rebuild(&cluster, 2).await;

    let url = &cluster.members[0].client_url;
    let is_reported = || doctor(url).contains("has set aside");
    eventually_async(TIMEOUT, "doctor reports the copy", async || is_reported()).await;
    let flag = format!("--data-dir={}", dir.display());
    assert!(output_of("detcdutl", &["set-aside", "list", &flag]).contains("diverged"));

    // The copy is a data directory, with the state that was replaced.
    let backup = dir.with_extension("db");
    salvage(&dir.join("set-aside/repair-1"), &["--backup", backup.to_str().unwrap()]);
    let saved = std::fs::read(backup).unwrap();
    assert!(saved.windows(FORGED_VALUE.len()).any(|bytes| bytes == FORGED_VALUE.as_bytes()));

    output_of("detcdutl", &["set-aside", "remove", &flag]);
    eventually_async(TIMEOUT, "the finding clears", async || !is_reported()).await;
}

#[tokio::test]
async fn a_checkpoint_that_differs_from_its_state_hash_is_never_served() {
    let mut cluster = start_with_checkpoints(&[]).await;
    kill_and_wait_for_quorum(&mut cluster, 1).await;

    // The forged value contradicts the state hash in the manifest.
    tamper_with_checkpoint(&cluster.members[1].dir, KEY, FORGED_VALUE, StateHash::Keep).await;

    cluster.spawn(1).unwrap();
    let responses = wait_for_rebuild(&cluster, 1).await;
    assert!(!responses.iter().any(is_altered), "{responses:?}");
}

#[tokio::test]
async fn initial_corrupt_check_prevents_serving_divergent_data() {
    let mut cluster = start_with_checkpoints(&["--experimental-initial-corrupt-check=true"]).await;
    kill_and_wait_for_quorum(&mut cluster, 0).await;

    // The member loads the forged value, but compares states before it serves any client.
    tamper_with_checkpoint(&cluster.members[0].dir, KEY, FORGED_VALUE, StateHash::Remove).await;

    cluster.spawn(0).unwrap();
    let responses = wait_for_rebuild(&cluster, 0).await;
    assert!(!responses.iter().any(is_altered), "{responses:?}");
}

#[tokio::test]
async fn corrupt_alarm_is_raised_without_rebuild_if_no_majority_agrees() {
    let mut cluster = start_with_checkpoints(&[]).await;

    // Forge two different values, so that all three members disagree.
    for (member, value) in [(1, FORGED_VALUE), (2, OTHER_FORGED_VALUE)] {
        cluster.kill(member).unwrap();
        tamper_with_checkpoint(&cluster.members[member].dir, KEY, value, StateHash::Remove).await;
    }
    for member in [1, 2] {
        cluster.spawn(member).unwrap();
    }

    let urls = cluster.endpoints();
    let rejected = retry_async(Wait::up_to(TIMEOUT).pause_ms(0), async || {
        match put(&urls[0], "any", "thing").await {
            Err(status) if status.code() == Code::DataLoss => Ok(status),
            other => Err(other),
        }
    })
    .await
    .expect("CORRUPT alarm should be raised");
    assert_eq!(rejected.message(), "etcdserver: corrupt cluster");

    let list = pb::AlarmRequest { action: AlarmAction::Get.into(), ..Default::default() };
    let mut client = MaintenanceClient::new(channel(&urls[0]));
    let alarms = with_timeout(client.alarm(list)).await.unwrap().alarms;
    assert_eq!(alarms, [pb::AlarmMember { member_id: 0, alarm: pb::AlarmType::Corrupt.into() }]);

    for member in 0..3 {
        assert!(cluster.is_running(member), "all members should be running");
        let log = cluster.log(member).unwrap();
        assert!(!log.contains("rebuilding"), "{log}");
    }
}
