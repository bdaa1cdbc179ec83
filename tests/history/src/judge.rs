//! Writes histories as JSON for an independent checker, which shares no code with ours
//! (`tests/compat/judge`): what the clients saw in a run, and a falsified copy of it. Each file
//! contains our own verdict.

use crate::linearizability::{self, Verdict};
use crate::model::{Model, Reply, ReplyBody, Request};
use crate::operations::{History, Operation, Outcome};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use serde_json::{Value, json};
use std::path::Path;

/// Writes a history that our checker accepts, and a falsified copy if one can be made.
///
/// # Errors
/// When a file can't be written.
pub fn write(dir: &Path, name: &str, history: &History, seed: u64) -> Result<(), String> {
    save(dir, &format!("{name}-true"), "consistent", history)?;

    let Ok((Verdict::Consistent, model)) = linearizability::replay(history) else { return Ok(()) };
    let Some(falsified) = falsify(history, &model, seed) else { return Ok(()) };

    let verdict = match linearizability::check(&falsified) {
        Err(_) => "violated",
        Ok(Verdict::Inconclusive) => "inconclusive",
        // A write of unknown outcome may have made it true.
        Ok(Verdict::Consistent) => "consistent",
    };
    save(dir, &format!("{name}-false"), verdict, &falsified)
}

fn save(dir: &Path, name: &str, verdict: &str, history: &History) -> Result<(), String> {
    let operations: Vec<Value> = history.operations.iter().filter_map(operation).collect();
    let text = json!({ "verdict": verdict, "operations": operations }).to_string();
    let path = dir.join(format!("{name}.json"));
    std::fs::write(&path, text).map_err(|e| format!("{}: {e}", path.display()))
}

/// Converts an operation, if it is a write or a linearizable read of the newest state.
fn operation(operation: &Operation) -> Option<Value> {
    let takes_part = match &operation.request {
        Request::Range(range) => !range.serializable && range.revision == 0,
        Request::Put(_) | Request::Delete(_) | Request::Txn(_) => true,
    };
    let reply = match &operation.outcome {
        Outcome::Done(reply) => Some(reply),
        Outcome::Unknown(_) if operation.request.may_write() => None,
        Outcome::Unknown(_) | Outcome::Refused(_) | Outcome::Failed(_) => return None,
    };
    takes_part.then(|| {
        json!({
            "client": operation.client,
            "called": operation.called,
            "returned": operation.returned,
            "request": operation.request,
            "reply": reply,
        })
    })
}

/// The same history with one read that is wrong: it saw the state before a write that had been
/// acknowledged when it was called, or it missed a key.
fn falsify(history: &History, model: &Model, seed: u64) -> Option<History> {
    let mut rng = StdRng::seed_from_u64(seed);
    let acknowledged_before = |called: u64| {
        let wrote = history.operations.iter().filter(move |o| o.returned < called);
        wrote.filter_map(|o| match &o.outcome {
            Outcome::Done(reply) if reply.body.wrote() => Some(reply.revision),
            _ => None,
        })
    };
    let stale = rng.random_bool(0.5);
    let mut wrong = Vec::new();
    for (i, o) in history.operations.iter().enumerate() {
        let (Request::Range(range), Outcome::Done(reply)) = (&o.request, &o.outcome) else {
            continue;
        };
        if range.serializable || range.revision != 0 || range.count_only {
            continue;
        }
        let reply = if stale {
            let Some(newest) = acknowledged_before(o.called).max() else { continue };
            Reply { revision: newest - 1, body: model.range_at(range, newest - 1) }
        } else {
            match &reply.body {
                ReplyBody::Range { kvs, .. } if !kvs.is_empty() => {}
                _ => continue,
            }
            let body = ReplyBody::Range { kvs: Vec::new(), count: 0, more: false };
            Reply { revision: reply.revision, body }
        };
        wrong.push((i, reply));
    }

    let (i, reply) = wrong.choose(&mut rng)?.clone();
    let mut falsified = history.clone();
    falsified.operations[i].outcome = Outcome::Done(reply);
    // Later requests can't make the read correct, and would only cost the checker time.
    let returned = falsified.operations[i].returned;
    falsified.operations.retain(|o| o.called <= returned);
    Some(falsified)
}
