//! The aging test: an aged store must cost about as much as a fresh one with the same contents.
//!
//! Simulating months of heartbeats would take hours, so the store ages by operations instead, with
//! scaled-down buffers and files. `workload` ages it, and `cost` defines the invariant. All costs
//! are counted rather than timed, so the result is deterministic.

mod cost;
mod member;
mod restarts;
mod workload;

use cost::Cost;
use detcd_env::Threshold;
use member::TestMember;
use sim_cluster::event_log::images::AnyError;
use sim_cluster::runtime;
use sim_plan::Plan;
use std::time::Duration;

const EPOCHS: u64 = 100;
/// The epochs after which the invariant is checked.
const AGES: [u64; 2] = [EPOCHS / 2, EPOCHS];
/// The most bytes written to disk per byte of keys and values, averaged over a run.
const WRITE_AMPLIFICATION_MAX: u64 = 12;
/// A run that simulates more time than this is stuck.
const SIMULATED_MAX: Duration = Duration::from_hours(5);

/// One line for each measurement, and whether any has exceeded its limit.
#[derive(Default)]
struct Report {
    text: String,
    has_failed: bool,
}

impl Report {
    /// Adds a line for one measurement, and marks the report as failed if it exceeds `limit`.
    fn check(&mut self, what: &str, value: u64, limit: u64) {
        let verdict = if value > limit { "EXCEEDS" } else { "is within" };
        self.text += &format!("  {what}: {value} {verdict} {limit}\n");
        self.has_failed |= value > limit;
    }

    /// Checks the ratio of the bytes that `member` has written to disk to the bytes put into it.
    fn check_writes(&mut self, workload: &str, member: &TestMember) {
        let written_bytes = member.disk.counters().written_bytes;
        let amplification = written_bytes.div_ceil(member.payload_bytes);
        let what = format!("{workload}, write amplification");
        self.check(&what, amplification, WRITE_AMPLIFICATION_MAX);
    }
}

/// Runs the aging test on the current thread, and returns its measurements, one per line.
///
/// # Panics
/// If a request fails or a cost exceeds its limit.
pub fn check_aging(seed: u64) -> String {
    Threshold::choose_with(member::scale_down);

    let mut report = Report::default();
    runtime::block_on(&Plan::store(seed), SIMULATED_MAX, async {
        check_churn(seed, &mut report).await.expect("churn should succeed");
        check_trickle(seed, &mut report).await.expect("slow writes should succeed");
        check_merges(seed).await.expect("writes should succeed on a nearly full disk");
        restarts::check_compaction(seed).await.expect("compaction should survive restarts");
        restarts::check_replay(seed).await.expect("replay should succeed");
        restarts::check_scrub(seed).await.expect("the scrub should survive restarts");
    });

    assert!(!report.has_failed, "an aged store costs too much:\n{}", report.text);
    report.text
}

/// Ages a store as Kubernetes would, and compares it with a fresh copy at each of `AGES`.
async fn check_churn(seed: u64, report: &mut Report) -> Result<(), AnyError> {
    const CHECKPOINT_ENTRIES: u64 = 200;

    let mut aged = TestMember::create(seed, CHECKPOINT_ENTRIES).await?;
    let empty = Cost::measure(&mut aged).await?;

    for epoch in 1..=EPOCHS {
        workload::churn(&mut aged, epoch).await?;
        if !AGES.contains(&epoch) {
            workload::disturb(&mut aged).await?;
            continue;
        }

        aged.settle().await?;

        // The fresh store gets the same keys and value sizes, but none of the history.
        let mut fresh = TestMember::create(seed, CHECKPOINT_ENTRIES).await?;
        let contents = aged.contents().await?;
        fresh.put_each(contents.into_iter().map(|kv| (kv.key, kv.value.len()))).await?;

        let fresh_cost = Cost::measure(&mut fresh).await?;
        fresh.stop().await;
        let aged_cost = Cost::measure(&mut aged).await?;
        for (name, value, limit) in aged_cost.limits(&fresh_cost, &empty) {
            report.check(&format!("epoch {epoch}, {name}"), value, limit);
        }
    }

    report.check_writes("churn", &aged);
    Ok(())
}

/// Writes to a small store so slowly that every checkpoint is tiny, as Patroni does.
async fn check_trickle(seed: u64, report: &mut Report) -> Result<(), AnyError> {
    let mut member = TestMember::create(seed, workload::TRICKLE_KEYS).await?;
    workload::trickle(&mut member, EPOCHS).await?;
    report.check_writes("trickle", &member);
    Ok(())
}

/// Small files must still be merged while the rewrite of a large file does not fit on disk.
async fn check_merges(seed: u64) -> Result<(), AnyError> {
    const CHECKPOINTS: usize = 20;
    let puts = |count, bytes| (0..count).map(move |number| (format!("{number}").into(), bytes));

    // The extra checkpoints release the WAL, so that the free space stays as it is set below.
    let mut member = TestMember::create(seed, 1_000).await?;
    member.put_each(puts(100, 100_000)).await?;
    for _ in 0..3 {
        member.settle().await?;
    }

    // Leave free space for only a quarter of the one large data file.
    let files = member.server().internals.files.clone();
    let large = files.metas()[0];
    let capacity_bytes = member.disk.used_bytes() + large.bytes / 4;
    member.disk.set_faults(|faults| faults.capacity_bytes = capacity_bytes);

    // Turn 55% of the large file into garbage. Its rewrite is now due, but the rest does not fit.
    member.put_each(puts(55, 0)).await?;

    // Each round adds one small data file.
    for number in 0..CHECKPOINTS {
        member.put_each([(format!("small/{number}").into(), 1_000)]).await?;
        member.settle().await?;
    }

    let metas = files.metas();
    assert_eq!(metas[0].id, large.id, "the rewrite should not fit");
    assert!(metas.len() < CHECKPOINTS / 2, "{} data files piled up", metas.len());
    member.stop().await;
    Ok(())
}
