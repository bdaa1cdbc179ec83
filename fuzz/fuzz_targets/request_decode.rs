//! Decodes and validates arbitrary bytes as log entries and client requests.
#![no_main]

use bytes::Bytes;
use detcd_proto::{etcdserverpb, raftpb};
use detcd_state::apply::{request, validation};
use detcd_state::auth::Identity;
use libfuzzer_sys::fuzz_target;
use prost::Message;

/// The default of `--max-txn-ops`.
const TXN_OPS_MAX: usize = 128;

fuzz_target!(|bytes: &[u8]| {
    if let Ok(request) = request::try_decode(&Bytes::copy_from_slice(bytes)) {
        let again = request::try_decode(&Bytes::from(request.encode_to_vec()));
        assert_eq!(again.as_ref(), Ok(&request), "message should round-trip");
    }

    if let Ok(batch) = raftpb::PeerBatch::decode(bytes) {
        let again = raftpb::PeerBatch::decode(batch.encode_to_vec().as_slice());
        assert_eq!(again.as_ref(), Ok(&batch), "message should round-trip");
    }

    if let Ok(request) = etcdserverpb::TxnRequest::decode(bytes) {
        let op = request::Op::Txn(request);
        if validation::validate(&op, TXN_OPS_MAX).is_ok() {
            let request = request::decode(&request::encode(7, &Identity::Anonymous, op.clone()));
            assert_eq!(request.op, Some(op), "accepted request should decode from the log");
        }
    }

    // Validation may reject the request, but must not panic.
    if let Ok(request) = etcdserverpb::RangeRequest::decode(bytes) {
        drop(validation::check_range(&request));
    }
    if let Ok(request) = etcdserverpb::PutRequest::decode(bytes) {
        drop(validation::validate(&request::Op::Put(request), TXN_OPS_MAX));
    }
});
