//! The size and work limits that every request message must pass before it is decoded.
//!
//! Decoding precedes authentication and may share a thread with Raft, so its cost must be bounded
//! for any input. A *light* message is cheap enough to decode immediately. Any other message first
//! waits in a fair queue, and is rejected if it has too many fields. Handlers can therefore take
//! time proportional to their request's size without limits of their own.

use detcd_env::Threshold;
use detcd_proto::etcdserverpb::{RequestOp, TxnRequest};
use detcd_proto::unary::Unary;
use detcd_proto::{Error, FieldCount, Layout, to_status};
use detcd_server::admission::{Permit, WorkKind};
use tonic::Status;

/// The number of in-memory copies of a request: as received, as a Raft entry, in the WAL buffer,
/// and in the store.
pub(crate) const COPIES: usize = 4;
/// The number of values allowed per list element. A range operation with every option set has 15.
const VALUES_PER_ELEMENT: usize = 16;
/// The maximum size of a light message. Any configured limit is higher.
const LIGHT_BYTES_MAX: Threshold = Threshold::new("bounds/light-bytes-max", 16 << 10, 16);
/// The maximum number of list elements, or of JSON values, in a light message.
const LIGHT_ELEMENTS_MAX: Threshold = Threshold::new("bounds/light-elements-max", 128, 1);
/// The minimum cost in the decoding queue, because a short message can still have many fields.
const COST_BYTES_MIN: Threshold = Threshold::new("bounds/cost-bytes-min", 128 << 10, 16);

/// The limits for one RPC's request messages.
#[derive(Clone, Copy)]
pub(crate) struct Bounds {
    /// The maximum message size, both before and after decompression.
    pub(crate) bytes_max: usize,
    elements_max: usize,
    layout: &'static Layout,
    is_txn: bool,
}

impl Bounds {
    /// Creates the limits for the RPC at `path`, such as `/etcdserverpb.KV/Put`.
    pub(crate) fn new(path: &str, bytes_max: usize, max_txn_ops: usize) -> Bounds {
        Bounds {
            bytes_max,
            // Twice the validation limit, so that a moderately oversized transaction is still
            // decoded and rejected by validation.
            elements_max: max_txn_ops.max(128).saturating_mul(8),
            layout: Layout::of_request(path).expect("RPC should be defined in proto/"),
            is_txn: path == TxnRequest::PATH,
        }
    }

    /// Whether a protobuf message may be decoded without queuing.
    pub(crate) fn is_light(&self, message: &[u8]) -> bool {
        message.len() <= LIGHT_BYTES_MAX.get()
            && self.layout.count(message, field_limit(LIGHT_ELEMENTS_MAX.get())).is_some()
    }

    /// Waits until a protobuf message may be decoded. Fails if the message has too many fields, or
    /// if there is no memory for them.
    pub(crate) async fn admit(&self, message: &[u8], permit: &Permit) -> Result<(), Status> {
        if self.is_light(message) {
            return Ok(());
        }

        wait_to_decode(message, permit).await;
        let count = self.layout.count(message, field_limit(self.elements_max));
        let count = count.ok_or_else(|| self.too_many_fields())?;

        // A transaction's operations are the largest list elements in any request.
        reserve_for_request(
            permit,
            COPIES * message.len() + count.elements * size_of::<RequestOp>(),
        )
        .await
    }

    /// Waits until a JSON message may be converted to protobuf. Fails if it has too many values.
    pub(crate) async fn admit_json(&self, text: &[u8], permit: &Permit) -> Result<(), Status> {
        if text.len() <= LIGHT_BYTES_MAX.get() && !has_more_values(text, LIGHT_ELEMENTS_MAX.get()) {
            return Ok(());
        }

        wait_to_decode(text, permit).await;
        if has_more_values(text, field_limit(self.elements_max).values) {
            return Err(self.too_many_fields());
        }
        Ok(())
    }

    fn too_many_fields(&self) -> Status {
        to_status(if self.is_txn { Error::TooManyOps } else { Error::RequestTooLarge })
    }
}

/// Reserves memory for a request until its RPC finishes, because tonic keeps the buffer that long.
/// A long-lived RPC, such as Watch, fails instead of waiting for memory.
pub(crate) async fn reserve_for_request(permit: &Permit, bytes: usize) -> Result<(), Status> {
    let held = if permit.kind().is_long {
        permit.retain_request_bytes(bytes)
    } else {
        permit.reserve(bytes).await
    };
    held.map_err(|error| match error {
        Error::ResponseTooLarge(shortfall) => {
            Status::resource_exhausted(format!("etcdserver: request is too large: {shortfall}"))
        }
        error => to_status(error),
    })
}

/// Returns grpc-go's error for a message of `bytes` that exceeds `bytes_max`.
pub(crate) fn too_long(bytes: usize, bytes_max: usize) -> Status {
    let text = format!("grpc: received message larger than max ({bytes} vs. {bytes_max})");
    Status::resource_exhausted(text)
}

async fn wait_to_decode(message: &[u8], permit: &Permit) {
    permit.await_server();
    permit.pace_with_cost(WorkKind::Decode, message.len().max(COST_BYTES_MIN.get())).await;
}

fn field_limit(elements: usize) -> FieldCount {
    FieldCount { elements, values: elements.saturating_mul(VALUES_PER_ELEMENT) }
}

/// Whether `json` may have more than `limit` values. Each follows a comma or an opening bracket.
fn has_more_values(json: &[u8], limit: usize) -> bool {
    let mut values = 0;
    let mut is_in_string = false;
    let mut bytes = json.iter();
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => is_in_string = !is_in_string,
            b'\\' if is_in_string => {
                let _escaped = bytes.next();
            }
            b',' | b'{' | b'[' if !is_in_string => values += 1,
            _ => {}
        }

        if values > limit {
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::has_more_values;

    #[test]
    fn punctuation_in_json_strings_is_not_counted() {
        let three_values = br#"{"a":",[{\",,","b":"\\","c":0}"#;
        assert!(!has_more_values(three_values, 3));
        assert!(has_more_values(three_values, 2));
    }
}
