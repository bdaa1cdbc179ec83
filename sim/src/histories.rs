//! Writes histories as JSON for an independent checker, which shares no code with ours
//! (`tests/compat/judge`): what the clients saw in a run, and a falsified copy of it. Each file
//! contains our own verdict.

use crate::api::calls::{Request, Response};
use crate::api::check::check;
use crate::api::history::{Call, History};
use crate::api::refusals::has_no_effect;
use crate::causes::conditions::Conditions;
use crate::coverage::Coverage;
use crate::random::SimRng;
use crate::run;
use crate::sweep::Plans;
use detcd_proto::etcdserverpb::compare::TargetUnion;
use detcd_proto::etcdserverpb::{RangeResponse, RequestOp, request_op, response_op};
use detcd_proto::mvccpb::KeyValue;
use serde_json::{Value, json};
use std::path::Path;

/// Runs seeds and writes their histories into `dir`. Returns the number of files.
///
/// # Errors
/// When a run breaks a guarantee, or a file can't be written.
pub(crate) fn write(plans: Plans, first: u64, seeds: u64, dir: &Path) -> Result<u64, String> {
    std::fs::create_dir_all(dir).map_err(|e| format!("{}: {e}", dir.display()))?;
    let mut files = 0;
    for seed in first..first + seeds {
        // The other checker knows only everyday requests.
        let mut plan = plans.draw(seed);
        plan.workload = plan.workload.plain();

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

/// The same history, in which one read gets the older response of an equal one. A write between
/// the two was acknowledged, so that is stale.
fn falsify(mut history: History, seed: u64) -> Option<History> {
    let calls = &history.calls;
    let mut choices = Vec::new();
    for (number, read) in calls.iter().enumerate() {
        let earlier = calls.iter().filter(|it| it.context.time().end < read.context.called);
        let seen =
            earlier.clone().filter_map(Call::response).filter(|it| matches!(it, Response::Put(_)));
        let old = earlier.filter(|it| it.request == read.request).find_map(Call::response);
        if let Some(old @ Response::Range(_)) = old
            && seen.map(Response::revision).max() > Some(old.revision())
        {
            choices.push((number, old.clone()));
        }
    }

    SimRng::new(seed, "falsify").shuffle(&mut choices);
    let (number, stale) = choices.pop()?;
    history.calls[number].outcome = Some(Ok(stale));
    Some(history)
}

fn save(path: &Path, verdict: &str, history: &History) -> Result<(), String> {
    let operations: Vec<Value> = history.calls.iter().filter_map(operation).collect();
    let text = json!({ "verdict": verdict, "operations": operations }).to_string();
    std::fs::write(path, text).map_err(|e| format!("{}: {e}", path.display()))
}

/// A call of the KV service, unless it has certainly neither read nor written.
fn operation(call: &Call) -> Option<Value> {
    use response_op::Response::{ResponseDeleteRange, ResponsePut, ResponseRange, ResponseTxn};

    let op = crate::api::validation::as_op(&call.request)?;
    let response = match call.response().cloned() {
        Some(Response::Range(it)) => Some(ResponseRange(it)),
        Some(Response::Put(it)) => Some(ResponsePut(it)),
        Some(Response::DeleteRange(it)) => Some(ResponseDeleteRange(it)),
        Some(Response::Txn(it)) => Some(ResponseTxn(it)),
        _ if matches!(call.request, Request::Range(_))
            || call.error().is_some_and(has_no_effect) =>
        {
            return None;
        }
        _ => None,
    };

    let revision = call.response().map(Response::revision);
    Some(json!({
        "client": call.context.client,
        "called": call.context.called,
        "returned": call.context.returned,
        "request": request(&op),
        "reply": response.map(|it| json!({ "revision": revision, "answer": answer(&it) })),
    }))
}

fn request(op: &request_op::Request) -> Value {
    match op {
        request_op::Request::RequestRange(it) => {
            json!({ "Range": { "span": span(&it.key, &it.range_end), "limit": it.limit } })
        }
        request_op::Request::RequestPut(it) => {
            let key = text(&it.key);
            json!({ "Put": { "key": key, "value": text(&it.value), "prev_kv": it.prev_kv } })
        }
        request_op::Request::RequestDeleteRange(it) => {
            json!({ "Delete": { "span": span(&it.key, &it.range_end) } })
        }
        request_op::Request::RequestTxn(txn) => {
            let compares = txn.compare.iter().map(|it| {
                let Some(TargetUnion::ModRevision(revision)) = it.target_union else {
                    unreachable!("an everyday transaction compares the revision of a key");
                };
                json!({ "key": text(&it.key), "relation": "Less", "operand": { "Mod": revision } })
            });
            json!({ "Txn": {
                "compares": Vec::from_iter(compares),
                "success": branch(&txn.success),
                "failure": branch(&txn.failure),
            } })
        }
    }
}

fn branch(ops: &[RequestOp]) -> Vec<Value> {
    ops.iter().filter_map(|op| op.request.as_ref()).map(request).collect()
}

fn answer(response: &response_op::Response) -> Value {
    match response {
        response_op::Response::ResponseRange(RangeResponse { kvs, count, more, .. }) => {
            let kvs = Vec::from_iter(kvs.iter().map(key_value));
            json!({ "Range": { "kvs": kvs, "count": count, "more": more } })
        }
        response_op::Response::ResponsePut(it) => {
            json!({ "Put": { "prev": it.prev_kv.as_ref().map(key_value) } })
        }
        response_op::Response::ResponseDeleteRange(it) => {
            json!({ "Delete": { "deleted": it.deleted, "prevs": [] } })
        }
        response_op::Response::ResponseTxn(txn) => {
            let answers = txn.responses.iter().filter_map(|op| op.response.as_ref()).map(answer);
            json!({ "Txn": { "succeeded": txn.succeeded, "answers": Vec::from_iter(answers) } })
        }
    }
}

fn key_value(kv: &KeyValue) -> Value {
    json!({
        "key": text(&kv.key),
        "value": text(&kv.value),
        "create_revision": kv.create_revision,
        "mod_revision": kv.mod_revision,
        "version": kv.version,
        "lease": kv.lease,
    })
}

fn span(key: &[u8], end: &[u8]) -> Value {
    json!({ "key": text(key), "end": text(end) })
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
