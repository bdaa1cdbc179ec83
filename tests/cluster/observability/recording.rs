//! `detcdutl timeline` reconstructs an outage from real members' flight recordings, and the
//! simulator can reproduce it.

use crate::binary;
use crate::support::client::wait_writable;
use anyhow::ensure;
use detcd_env::RealDisk;
use detcd_timeline::diagnosis::{Cause, diagnose};
use detcd_timeline::{fold, merge, recording};
use futures::executor::block_on;
use harness::simulator::simulator;
use harness::{Cluster, Run, Wait, detcdutl, retry_async};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Generous, because the machine may be busy.
const TIMEOUT: Duration = Duration::from_secs(40);
/// How long two of the three members are down.
const OUTAGE: Duration = Duration::from_secs(6);

/// An outage as seen in the members' recordings.
struct Outage {
    /// The longest time without a leader.
    gap_ms: u64,
    /// Number of members that were down for a long time. Brief disconnections, which can occur on a
    /// busy machine, are not counted.
    down: usize,
}

/// The longest outage in a recording and in the simulation derived from it.
struct Replay {
    recorded_ms: u64,
    replayed_ms: u64,
}

/// Reads the recordings in these data directories.
fn read_outage(dirs: &[PathBuf]) -> Outage {
    let recordings = block_on(recording::read(&RealDisk::blocking(), dirs, |_| {}))
        .expect("recordings can be read");
    let diagnosis = diagnose(&recordings);

    let long = u64::try_from(OUTAGE.as_micros() / 2).expect("a short test");
    let is_long = |fault: &&Cause| fault.kind.is_absence() && fault.to - fault.from > long;
    let down = diagnosis.causes.iter().filter(is_long).count();

    let timeline = fold(&merge(&recordings, &diagnosis));
    let (from, to) = timeline.longest_gap().unwrap_or_default();
    Outage { gap_ms: (to - from) / 1_000, down }
}

/// Makes a plan from the recording in a data directory, and runs it in the simulator.
fn replay(dir: &Path) -> Replay {
    let dir = dir.to_str().expect("the tests' directories have plain names");
    let mut command = simulator(Path::new(env!("CARGO_MANIFEST_DIR")), &["from-recording", dir]);
    let output = command.output().expect("cargo is there, for it runs this test");
    let plan = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{plan}{}", String::from_utf8_lossy(&output.stderr));

    let line = plan.lines().find(|line| line.contains("Longest outage"));
    let words = line.expect("the plan says how well it repeats").split(' ');
    let mut numbers = words.filter_map(|word| word.parse::<u64>().ok());
    let recorded_ms = numbers.next().expect("the recorded time");
    let replayed_ms = numbers.next().expect("the replayed time");
    Replay { recorded_ms, replayed_ms }
}

#[tokio::test]
async fn outage_is_reconstructed_from_recordings_and_replayed() {
    let mut cluster = Cluster::start(&binary(), 3, &[]).expect("three members start");
    let urls = cluster.endpoints();
    assert!(wait_writable(&urls[0], TIMEOUT).await, "a fresh cluster takes writes");

    // Run fault-free for a second so that the recordings also contain summaries.
    tokio::time::sleep(Duration::from_millis(1_500)).await;

    // The write shows that there is a leader, so the gap can't begin earlier.
    let began = Instant::now();
    assert!(wait_writable(&urls[0], TIMEOUT).await, "there is a leader");

    cluster.kill(1).expect("a member dies");
    cluster.kill(2).expect("another dies");
    tokio::time::sleep(OUTAGE).await;

    cluster.spawn(1).expect("a member starts again");
    cluster.spawn(2).expect("another starts again");
    assert!(wait_writable(&urls[0], TIMEOUT).await, "three of three take writes");
    let outage_ms = u64::try_from(began.elapsed().as_millis()).expect("a short test");

    // The last events are still being written to the files.
    tokio::time::sleep(Duration::from_millis(1_500)).await;

    let dirs: Vec<PathBuf> = cluster.members.iter().map(|member| member.dir.clone()).collect();

    // The recording of the survivor alone and all three recordings must show the same outage.
    for Outage { gap_ms, down } in [read_outage(&dirs[..1]), read_outage(&dirs)] {
        assert_eq!(down, 2, "two members were down");
        let shortest = u64::try_from(OUTAGE.as_millis()).expect("a short test") - 2_500;

        // A crash is dated to the last heartbeat, less than one election timeout earlier.
        let longest = outage_ms + 1_000;
        assert!((shortest..=longest).contains(&gap_ms), "{gap_ms} of {outage_ms} ms: {dirs:?}");
    }

    // The survivor's recording is enough for a plan; a partition would look the same there.
    let Replay { recorded_ms, replayed_ms } = replay(&dirs[0]);
    assert!(
        recorded_ms.abs_diff(replayed_ms) <= 1_000,
        "recorded {recorded_ms} ms, replayed {replayed_ms} ms"
    );
}

#[tokio::test]
async fn timeline_shows_member_downtime_in_text_and_html() {
    let mut cluster = Cluster::start(&binary(), 1, &[]).expect("a member starts");

    let url = cluster.endpoints().remove(0);
    assert!(wait_writable(&url, TIMEOUT).await, "a fresh member takes writes");

    // Events from the last second before a kill have not been flushed to the file.
    tokio::time::sleep(Duration::from_secs(2)).await;
    cluster.kill(0).expect("the member dies");
    tokio::time::sleep(Duration::from_secs(1)).await;
    cluster.spawn(0).expect("the member starts again");
    assert!(wait_writable(&url, TIMEOUT).await, "it takes writes again");

    let page = cluster.members[0].dir.with_extension("html");
    let mut command = detcdutl();
    command.arg("timeline").arg(&cluster.members[0].dir).arg("--page").arg(&page);

    // The last events are still being written to the file.
    let timeline = retry_async(Wait::up_to(TIMEOUT).pause_ms(100), async || {
        let timeline = command.run_ok();
        ensure!(timeline.matches("leads term").count() == 2, "it led twice: {timeline}");
        Ok(timeline)
    })
    .await
    .unwrap();

    let down =
        timeline.lines().find(|line| line.contains("m0 is down for")).expect("a line for it");

    // 2026-12-17T19:34:23.012345Z, as in the member's log.
    let time = down.split(' ').next().expect("the time stands first");
    assert!(time.len() == 27 && time.starts_with("20") && time.ends_with('Z'), "{down}");

    let page = std::fs::read_to_string(page).expect("the page is there");
    assert!(page.contains("m0 is down for"), "the page tells the same");
}
