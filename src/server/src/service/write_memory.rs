//! Reserves memory for a write and its response before proposing it, while it can still be
//! rejected.

use super::trusted_state::TrustedState;
use crate::admission::Permit;
use detcd_env::Threshold;
use detcd_proto::etcdserverpb::request_op::Request;
use detcd_proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use detcd_proto::{Error, Result};
use detcd_state::apply::request::Op;
use detcd_state::mvcc::{PendingResponse, ResponseSize};

/// The maximum number of keys measured per acquisition of the state lock.
const STEP_KEYS: Threshold = Threshold::new("write-memory/step-keys", 512, 1);

/// The memory that a write would need if it were applied to the current state.
#[derive(Clone, Copy, Default)]
struct MemoryDemand {
    response: ResponseSize,
    /// The memory that apply needs for tombstones, and for the values that `ignore_value` copies.
    apply_bytes: usize,
}

/// Whether a write may take much more memory than its request.
#[inline]
pub(super) fn may_need_memory(op: &Op) -> bool {
    match op {
        Op::Put(put) => put.prev_kv || put.ignore_value,
        op => matches!(op, Op::Txn(_) | Op::DeleteRange(_)),
    }
}

/// Reserves the memory for `op`, waiting if necessary. Returns the bytes needed to apply it in
/// addition to the request. The caller must have permission to read the keys, because an error
/// reveals their size.
///
/// # Errors
/// Returns `ResponseTooLarge` or `WriteTooLarge` if the write can never fit, or `OverLimit` if it
/// does not fit now.
pub(super) async fn reserve(trusted: &TrustedState, permit: &Permit, op: &Op) -> Result<usize> {
    let demand = match op {
        Op::Put(put) => of_put(trusted, put)?,
        Op::DeleteRange(deletion) => of_deletion(trusted, deletion).await?,
        Op::Txn(txn) => of_txn(trusted, permit, txn).await?,
        _ => return Ok(0),
    };

    let response_bytes = permit.response_bytes(demand.response);
    match permit.reserve(permit.data_bytes() + response_bytes + demand.apply_bytes).await {
        Err(Error::ResponseTooLarge(shortfall)) if demand.apply_bytes > response_bytes => {
            Err(Error::WriteTooLarge(shortfall))
        }
        outcome => outcome.map(|()| demand.apply_bytes),
    }
}

/// Estimates the memory that a put needs for the key's previous value.
fn of_put(trusted: &TrustedState, put: &PutRequest) -> Result<MemoryDemand> {
    let mut demand = MemoryDemand::default();
    if put.prev_kv {
        demand.response = trusted.read()?.store.size_of_key(&put.key);
    }
    if put.ignore_value {
        // Three copies of the value: as it is read, in the store, and encoded for a checkpoint.
        demand.apply_bytes = 3 * trusted.read()?.store.size_of_key(&put.key).bytes;
    }
    Ok(demand)
}

/// Estimates the memory for a deletion: its tombstones, and the previous values if requested.
async fn of_deletion(
    trusted: &TrustedState,
    deletion: &DeleteRangeRequest,
) -> Result<MemoryDemand> {
    let mut demand = MemoryDemand::default();
    if !deletion.range_end.is_empty() {
        demand.apply_bytes = trusted.read()?.store.deletion_bytes(deletion);
    }
    if deletion.prev_kv {
        let previous = RangeRequest {
            key: deletion.key.clone(),
            range_end: deletion.range_end.clone(),
            ..RangeRequest::default()
        };
        demand.response = of_range(trusted, &previous).await?.response;
    }
    Ok(demand)
}

/// Estimates the memory for the larger branch, because the compare result is not known yet.
async fn of_txn(trusted: &TrustedState, permit: &Permit, txn: &TxnRequest) -> Result<MemoryDemand> {
    let success = of_branch(trusted, permit, &txn.success).await?;
    let failure = of_branch(trusted, permit, &txn.failure).await?;
    Ok(std::cmp::max_by_key(success, failure, |demand| {
        permit.response_bytes(demand.response) + demand.apply_bytes
    }))
}

/// Sums the memory for the operations in one branch of a transaction.
async fn of_branch(
    trusted: &TrustedState,
    permit: &Permit,
    operations: &[RequestOp],
) -> Result<MemoryDemand> {
    let mut sum = MemoryDemand::default();
    for operation in operations {
        let demand = match &operation.request {
            Some(Request::RequestRange(range)) => of_range(trusted, range).await?,
            Some(Request::RequestPut(put)) => of_put(trusted, put)?,
            Some(Request::RequestDeleteRange(deletion)) => of_deletion(trusted, deletion).await?,
            Some(Request::RequestTxn(txn)) => Box::pin(of_txn(trusted, permit, txn)).await?,
            None => continue,
        };
        sum.response += demand.response;
        sum.apply_bytes += demand.apply_bytes;
    }
    Ok(sum)
}

/// Estimates the memory for the response to a range within a write.
async fn of_range(trusted: &TrustedState, range: &RangeRequest) -> Result<MemoryDemand> {
    let is_one_key = range.range_end.is_empty();
    let response = if range.count_only || (is_one_key && range.keys_only) {
        ResponseSize::default()
    } else if is_one_key {
        trusted.read()?.store.size_of_key(&range.key)
    } else if range.limit == 1 {
        // Every Lock request reads the first waiter this way. Measuring would scan all waiters a
        // second time just to learn the size of one value.
        ResponseSize::default()
    } else {
        // Treat an invalid range as empty. The error is reported when the request is applied.
        Box::pin(measure(trusted, range)).await.unwrap_or_default()
    };
    Ok(MemoryDemand { response, apply_bytes: 0 })
}

/// Measures a range response incrementally, yielding between steps.
async fn measure(trusted: &TrustedState, range: &RangeRequest) -> Result<ResponseSize> {
    let mut response = {
        let store = &trusted.read()?.store;
        let mut response = PendingResponse::to_range(store, range.clone())?;
        response.measure_only();
        response.pin(store);
        response
    };

    while !response.is_complete() {
        detcd_env::yield_now().await;
        response.resume_read(&trusted.read()?.store, &mut STEP_KEYS.get())?;
    }
    Ok(response.size())
}
