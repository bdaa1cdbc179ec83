//! Writes histories as JSON for an independent checker, which shares no code with ours
//! (`tests/external/porcupine`): what the clients saw in a run, and a falsified copy of it. Each
//! file contains our own verdict.

use crate::run;
use crate::sweep::Plans;
use anyhow::anyhow;
use detcd_env::OutputKind;
use detcd_proto::etcdserverpb::compare::TargetUnion;
use detcd_proto::etcdserverpb::{Compare, RangeResponse, RequestOp, request_op, response_op};
use detcd_proto::mvccpb::KeyValue;
use serde_json::{Value, json};
use sim_check::api::check::check;
use sim_check::causes::conditions::Conditions;
use sim_check::coverage::Coverage;
use sim_check::history::calls::{Request, Response};
use sim_check::history::rejections::has_no_effect;
use sim_check::history::{Call, History};
use sim_machine::random::SimRng;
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
    let operations: Vec<Value> = history.calls.iter().filter_map(operation).collect();
    let text = json!({ "verdict": verdict, "operations": operations }).to_string();
    Ok(files::write_output(HISTORY_FILE, path, &text)?)
}

/// A call as JSON. `None` if it is not a KV call, or has certainly neither read nor written.
fn operation(call: &Call) -> Option<Value> {
    use response_op::Response::{ResponseDeleteRange, ResponsePut, ResponseRange, ResponseTxn};

    let op = sim_check::model::validation::as_op(&call.request)?;
    let response = match call.response().cloned() {
        Some(Response::Range(range)) => Some(ResponseRange(range)),
        Some(Response::Put(put)) => Some(ResponsePut(put)),
        Some(Response::DeleteRange(delete)) => Some(ResponseDeleteRange(delete)),
        Some(Response::Txn(txn)) => Some(ResponseTxn(txn)),
        _ => None,
    };

    // A write without a response may still have been applied, so the checker must know of it.
    if response.is_none() {
        let is_read = matches!(call.request, Request::Range(_));
        if is_read || call.error().is_some_and(has_no_effect) {
            return None;
        }
    }

    let revision = call.response().map(Response::revision);
    let reply =
        response.map(|response| json!({ "revision": revision, "answer": answer(&response) }));
    Some(json!({
        "client": call.context.client,
        "called": call.context.called_at,
        "returned": call.context.returned_at,
        "request": request(&op),
        "reply": reply,
    }))
}

/// Converts a KV operation to the JSON format of the independent checker.
fn request(op: &request_op::Request) -> Value {
    match op {
        request_op::Request::RequestRange(range) => {
            json!({ "Range": { "span": span(&range.key, &range.range_end), "limit": range.limit } })
        }
        request_op::Request::RequestPut(put) => {
            let key = text(&put.key);
            json!({ "Put": { "key": key, "value": text(&put.value), "prev_kv": put.prev_kv } })
        }
        request_op::Request::RequestDeleteRange(delete) => {
            json!({ "Delete": { "span": span(&delete.key, &delete.range_end) } })
        }
        request_op::Request::RequestTxn(txn) => {
            let compares = txn.compare.iter().map(comparison);
            json!({ "Txn": {
                "compares": Vec::from_iter(compares),
                "success": branch(&txn.success),
                "failure": branch(&txn.failure),
            } })
        }
    }
}

/// Converts a transaction's condition to JSON. The exported workloads have only one kind: the key's
/// mod revision is less than a given one.
fn comparison(compare: &Compare) -> Value {
    let Some(TargetUnion::ModRevision(revision)) = compare.target_union else {
        unreachable!("an everyday transaction compares the revision of a key");
    };
    json!({ "key": text(&compare.key), "relation": "Less", "operand": { "Mod": revision } })
}

fn branch(ops: &[RequestOp]) -> Vec<Value> {
    ops.iter().filter_map(|op| op.request.as_ref()).map(request).collect()
}

/// Converts the response to a KV operation to the JSON format of the independent checker.
fn answer(response: &response_op::Response) -> Value {
    match response {
        response_op::Response::ResponseRange(RangeResponse { kvs, count, more, .. }) => {
            let kvs = Vec::from_iter(kvs.iter().map(key_value));
            json!({ "Range": { "kvs": kvs, "count": count, "more": more } })
        }
        response_op::Response::ResponsePut(put) => {
            json!({ "Put": { "prev": put.prev_kv.as_ref().map(key_value) } })
        }
        response_op::Response::ResponseDeleteRange(delete) => {
            json!({ "Delete": { "deleted": delete.deleted, "prevs": [] } })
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
