//! Exports histories as JSON for `tests/external/porcupine`, an independent checker that shares no
//! code with this crate. Each run yields the observed history and a falsified copy, both labeled
//! with this crate's verdict.

use crate::Nanos;
use crate::linearizability::{self, Verdict};
use crate::model::Model;
use crate::operations::{History, Operation, Outcome};
use detcd_proto::etcdserverpb::{RangeRequest, RangeResponse};
use kv_model::calls::{Request, Response};
use kv_model::porcupine;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use std::path::Path;
use std::{fs, io};

/// Writes a history that our checker accepts, and a falsified copy if one can be made.
///
/// # Errors
/// When a file can't be written.
pub fn write(dir: &Path, name: &str, history: &History, seed: u64) -> io::Result<()> {
    save(dir, &format!("{name}-true"), "consistent", history)?;

    let Ok((Verdict::Consistent, model)) = linearizability::replay(history) else { return Ok(()) };
    let Some(falsified) = falsify(history, &model, seed) else { return Ok(()) };

    let verdict = match linearizability::check(&falsified) {
        Err(_) => "violated",
        Ok(Verdict::Inconclusive) => "inconclusive",
        // A write with an unknown outcome may explain the falsified read.
        Ok(Verdict::Consistent) => "consistent",
    };
    save(dir, &format!("{name}-false"), verdict, &falsified)
}

fn save(dir: &Path, name: &str, verdict: &str, history: &History) -> io::Result<()> {
    let operations = Vec::from_iter(history.operations.iter().filter_map(operation));
    let text = porcupine::to_json(verdict, &operations);
    let path = dir.join(format!("{name}.json"));
    fs::write(&path, text)
        .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))
}

/// Converts an operation, if it is a write or a linearizable read of the newest state.
fn operation(operation: &Operation) -> Option<porcupine::Operation<'_>> {
    if let Request::Range(range) = &operation.request
        && !reads_newest_state(range)
    {
        return None;
    }

    let response = match &operation.outcome {
        Outcome::Done(reply) => Some(reply),
        Outcome::Unknown(_) if operation.may_write() => None,
        Outcome::Unknown(_) | Outcome::Rejected(_) | Outcome::Failed(_) => return None,
    };
    Some(porcupine::Operation {
        client: operation.client,
        called_at: operation.called_at,
        returned_at: operation.returned_at,
        request: &operation.request,
        response,
    })
}

fn reads_newest_state(range: &RangeRequest) -> bool {
    !range.serializable && range.revision == 0
}

/// Returns a copy of the history with one incorrect read, which either misses a previously
/// acknowledged write or omits a key.
fn falsify(history: &History, model: &Model, seed: u64) -> Option<History> {
    let mut rng = StdRng::seed_from_u64(seed);
    let is_stale = rng.random_bool(0.5);

    let mut wrong_replies = Vec::new();
    for (index, operation) in history.operations.iter().enumerate() {
        let Request::Range(range) = &operation.request else { continue };
        let Outcome::Done(reply) = &operation.outcome else { continue };
        if !reads_newest_state(range) || range.count_only {
            continue;
        }

        let wrong = if is_stale {
            stale_reply(history, model, range, operation.called_at)
        } else {
            without_keys(reply)
        };
        if let Some(wrong) = wrong {
            wrong_replies.push((index, wrong));
        }
    }

    let (index, reply) = wrong_replies.choose(&mut rng)?.clone();
    let mut falsified = history.clone();
    falsified.operations[index].outcome = Outcome::Done(reply);

    // Later requests can't make the read correct, and would only cost the checker time.
    let returned_at = falsified.operations[index].returned_at;
    falsified.operations.retain(|operation| operation.called_at <= returned_at);
    Some(falsified)
}

/// A response that lacks the last write acknowledged before `called_at`. `None` without such a
/// write.
fn stale_reply(
    history: &History,
    model: &Model,
    range: &RangeRequest,
    called_at: Nanos,
) -> Option<Response> {
    let earlier = history.operations.iter().filter(|operation| operation.returned_at < called_at);
    let written = earlier.filter_map(|operation| match &operation.outcome {
        Outcome::Done(reply) if reply.wrote() => Some(reply.revision()),
        _ => None,
    });

    let revision = written.max()? - 1;
    Some(model.range_at(range, revision))
}

/// Returns the read response with its keys removed, or `None` if it was already empty.
fn without_keys(reply: &Response) -> Option<Response> {
    let Response::Range(range) = reply else { return None };
    if range.kvs.is_empty() {
        return None;
    }
    Some(Response::Range(RangeResponse { header: range.header, ..Default::default() }))
}
