//! The `simple` output format for messages shared by several commands.

use crate::detcdctl::output::Output;
use crate::detcdctl::output::quoting::hex_escape;
use detcd_proto::etcdserverpb::response_op::Response;
use detcd_proto::etcdserverpb::{DeleteRangeResponse, PutResponse, RangeResponse, TxnResponse};
use detcd_proto::mvccpb::KeyValue;

/// Writes keys and values, which are arbitrary bytes, either verbatim or escaped like `\x61` with
/// `--hex`.
pub(crate) struct BytesFormatter {
    pub(crate) bytes: Vec<u8>,
    pub(crate) hex: bool,
    pub(crate) values_only: bool,
}

impl BytesFormatter {
    pub(crate) fn new(output: Output) -> BytesFormatter {
        BytesFormatter { bytes: Vec::new(), hex: output.hex, values_only: false }
    }

    /// Formats a response with one of the methods below, such as `BytesFormatter::put`.
    pub(crate) fn of<M>(
        output: Output,
        write: fn(&mut BytesFormatter, &M),
        response: &M,
    ) -> Vec<u8> {
        let mut texts = BytesFormatter::new(output);
        write(&mut texts, response);
        texts.bytes
    }

    pub(crate) fn line(&mut self, text: &[u8]) {
        self.bytes.extend_from_slice(text);
        self.bytes.push(b'\n');
    }

    /// Writes a key or a value on a line of its own.
    fn data_line(&mut self, text: &[u8]) {
        if !self.hex {
            return self.line(text);
        }
        for byte in text {
            self.bytes.extend_from_slice(&hex_escape(*byte));
        }
        self.bytes.push(b'\n');
    }

    pub(crate) fn key_value(&mut self, kv: &KeyValue) {
        if !self.values_only {
            self.data_line(&kv.key);
        }
        self.data_line(&kv.value);
    }

    pub(crate) fn range(&mut self, response: &RangeResponse) {
        for kv in &response.kvs {
            self.key_value(kv);
        }
    }

    pub(crate) fn put(&mut self, response: &PutResponse) {
        self.line(b"OK");
        if let Some(kv) = &response.prev_kv {
            self.key_value(kv);
        }
    }

    pub(crate) fn deletion(&mut self, response: &DeleteRangeResponse) {
        self.line(response.deleted.to_string().as_bytes());
        for kv in &response.prev_kvs {
            self.key_value(kv);
        }
    }

    pub(crate) fn transaction(&mut self, response: &TxnResponse) {
        self.line(if response.succeeded { b"SUCCESS" } else { b"FAILURE" });
        for op in &response.responses {
            self.line(b"");
            match &op.response {
                Some(Response::ResponseRange(range)) => self.range(range),
                Some(Response::ResponsePut(put)) => self.put(put),
                Some(Response::ResponseDeleteRange(deletion)) => self.deletion(deletion),
                Some(Response::ResponseTxn(inner)) => self.transaction(inner),
                None => {}
            }
        }
    }
}
