//! A workload for real clusters that records every request and checks the resulting history.
//!
//! The checker requires an initially empty store.

pub(crate) mod clients;
pub(crate) mod watchers;

use anyhow::{Context, Result, anyhow};
use clients::Observations;
use history::{History, Operation, Outcome, linearizability, watch};

/// Runs the clients of all members while `work` runs.
pub(crate) fn run_during<T>(
    urls: &[String],
    seed: u64,
    observations: &Observations,
    work: impl FnOnce() -> T,
) -> T {
    std::thread::scope(|scope| {
        scope.spawn(|| clients::run(urls, seed, observations));
        let result = work();
        observations.stop();
        result
    })
}

/// Fetches all changes from each member and checks them against the client history.
pub(crate) fn check_cluster(urls: &[String], observations: &Observations) -> Result<()> {
    let mut history = observations.history();
    history.streams = watchers::all_changes(urls, observations)?;
    check_history(&history)?;
    Ok(())
}

/// Checks the history and the watch events. Returns the history with unknown outcomes resolved,
/// because an external checker could not search through dozens of them in reasonable time.
pub(crate) fn check_history(history: &History) -> Result<History> {
    let calls = history.operations.len();
    let done = history.acknowledged();
    let unknown = history.operations.iter().filter(|operation| is_unknown_write(operation)).count();
    println!("  {calls} calls, {done} done, {unknown} writes of unknown outcome");

    let settled = linearizability::settle(history)
        .map_err(|violation| anyhow!("{violation}"))?
        .context("too many writes of unknown outcome to check the history")?;
    let (_, model) =
        linearizability::replay(&settled).map_err(|violation| anyhow!("{violation}"))?;

    for stream in &history.streams {
        watch::check(&model, stream).map_err(|violation| anyhow!("{violation}"))?;
    }
    Ok(settled)
}

fn is_unknown_write(operation: &Operation) -> bool {
    matches!(operation.outcome, Outcome::Unknown(_)) && operation.may_write()
}
