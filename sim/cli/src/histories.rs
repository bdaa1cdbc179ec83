//! Writes histories as JSON for an independent checker, which shares no code with ours
//! (`tests/external/porcupine`): what the clients saw in a run, and a falsified copy of it. Each
//! file contains our own verdict.

use crate::run;
use crate::sweep::Plans;
use anyhow::anyhow;
use detcd_env::OutputKind;
use kv_model::porcupine::{self, Operation};
use sim_check::api::check::check;
use sim_check::causes::conditions::Conditions;
use sim_check::coverage::Coverage;
use sim_check::history::calls::{Request, Response};
use sim_check::history::rejections::has_no_effect;
use sim_check::history::{Call, History};
use sim_machine::random::SimRng;
use sim_plan::World;
use sim_report::files;
use std::path::Path;

const HISTORY_FILE: OutputKind = OutputKind {
    name: "an exported history",
    recognizes: |_, head| {
        head.starts_with(b"{\"operations\":") || head.starts_with(b"{\"verdict\":")
    },
};

/// Runs seeds and writes their histories into `dir`. Returns the number of files.
///
/// # Errors
/// When a run breaks a guarantee, or a file can't be written.
pub(crate) fn write(plans: Plans, first: u64, seeds: u64, dir: &Path) -> anyhow::Result<u64> {
    std::fs::create_dir_all(dir).map_err(|error| anyhow!("{}: {error}", dir.display()))?;
    let mut files = 0;
    for seed in first..first + seeds {
        // The independent checker only supports plain workloads.
        let mut plan = plans.generate(seed);
        plan.workload = plan.workload.plain();
        // Such a run loses writes by design, so its history is not linearizable.
        if plan.world == World::MajorityDataLoss {
            continue;
        }

        let outcome = run::run(&plan, true);
        outcome.check()?;
        let Some(history) = outcome.history else { continue };
        save(&dir.join(format!("{seed}-true.json")), "consistent", &history)?;
        files += 1;

        if let Some(falsified) = falsify(history, seed) {
            let verdict = check(&falsified, &Conditions::default(), &mut Coverage::default());
            let verdict = if verdict.is_ok() { "consistent" } else { "violated" };
            save(&dir.join(format!("{seed}-false.json")), verdict, &falsified)?;
            files += 1;
        }
    }
    Ok(files)
}

/// Injects a stale read into a history. Returns `None` if there is no suitable read.
fn falsify(mut history: History, seed: u64) -> Option<History> {
    let mut choices = Vec::new();
    for (number, call) in history.calls.iter().enumerate() {
        if let Some(stale) = stale_response(&history.calls, call) {
            choices.push((number, stale.clone()));
        }
    }

    SimRng::new(seed, "falsify").shuffle(&mut choices);
    let (number, stale) = choices.pop()?;
    history.calls[number].outcome = Some(Ok(stale));
    Some(history)
}

/// A response that would be stale for `read`: that of an earlier read with the same request, if a
/// put with a higher revision was acknowledged before `read` began.
fn stale_response<'a>(calls: &'a [Call], read: &Call) -> Option<&'a Response> {
    let earlier = calls.iter().filter(|call| call.context.time().end < read.context.called_at);
    let old =
        earlier.clone().filter(|call| call.request == read.request).find_map(Call::response)?;
    if !matches!(old, Response::Range(_)) {
        return None;
    }

    let responses = earlier.filter_map(Call::response);
    let puts = responses.filter(|response| matches!(response, Response::Put(_)));
    let acknowledged = puts.map(Response::revision).max()?;
    if acknowledged > old.revision() { Some(old) } else { None }
}

fn save(path: &Path, verdict: &str, history: &History) -> anyhow::Result<()> {
    let operations = Vec::from_iter(history.calls.iter().filter_map(operation));
    Ok(files::write_output(HISTORY_FILE, path, &porcupine::to_json(verdict, &operations))?)
}

/// `None` if the call has certainly neither read nor written.
fn operation(call: &Call) -> Option<Operation<'_>> {
    // A write without a response may still have been applied, so the checker must know of it.
    let response = call.response();
    if response.is_none() {
        let is_read = matches!(call.request, Request::Range(_));
        if is_read || call.error().is_some_and(has_no_effect) {
            return None;
        }
    }

    Some(Operation {
        client: call.context.client,
        called_at: call.context.called_at,
        // The checker ignores this time for a call without a response.
        returned_at: call.context.returned_at.unwrap_or(call.context.called_at),
        request: &call.request,
        response,
    })
}
