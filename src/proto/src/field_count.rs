//! Counts the fields of an encoded request without decoding it.
//!
//! A message's length says little about its decoding cost, because a list element can take two
//! bytes on the wire and hundreds in memory. `build.rs` generates the layouts from `proto/`, so new
//! RPCs and fields are covered automatically.

use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

include!(concat!(env!("OUT_DIR"), "/layouts.rs"));

/// The decoder rejects messages that are nested more deeply (prost, `RECURSION_LIMIT`).
const DEPTH_MAX: usize = 100;

/// The number of fields in a message, including those of nested messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FieldCount {
    /// Elements of repeated fields, other than packed numbers. These determine memory usage.
    pub elements: usize,
    /// All values, including unknown and duplicate fields. These determine decoding time.
    pub values: usize,
}

impl FieldCount {
    fn exceeds(self, limit: FieldCount) -> bool {
        self.elements > limit.elements || self.values > limit.values
    }
}

/// The nested and repeated fields of a message type.
pub struct Layout(&'static [Field]);

impl Layout {
    /// Returns the request layout of `/package.Service/Method`, or `None` if the RPC is unknown.
    pub fn of_request(path: &str) -> Option<&'static Layout> {
        REQUESTS.iter().find(|(known, _)| *known == path).map(|(_, layout)| *layout)
    }

    /// Counts the fields of an encoded message, without its gRPC prefix. Returns `None` as soon as
    /// `limit` is exceeded.
    pub fn count(&self, message: &[u8], limit: FieldCount) -> Option<FieldCount> {
        let mut scan = Scan { data: message, count: FieldCount::default(), limit };
        // If the message is malformed, the decoder gets no further than the scan, so the count is
        // still an upper bound.
        let _is_complete = scan.message(self, 0, 0);
        if scan.count.exceeds(limit) { None } else { Some(scan.count) }
    }
}

struct Field {
    number: u32,
    is_repeated: bool,
    content: Content,
}

impl Field {
    const fn new(number: u32, is_repeated: bool, content: Content) -> Field {
        Field { number, is_repeated, content }
    }
}

#[derive(Clone, Copy)]
enum Content {
    Message(&'static Layout),
    Bytes,
    /// Varints, which may be packed.
    Numbers,
}

/// A pass over a message. Its methods return `None` if the data is malformed or over the limit.
struct Scan<'a> {
    data: &'a [u8],
    count: FieldCount,
    limit: FieldCount,
}

impl Scan<'_> {
    /// Scans a message that ends when `rest_bytes` remain. Like the decoder, this lets the last
    /// field run past that end.
    fn message(&mut self, layout: &Layout, rest_bytes: usize, depth: usize) -> Option<()> {
        // Groups are an obsolete form of nesting. The decoder skips their fields one by one.
        let mut open_groups = 0_usize;

        while self.data.len() > rest_bytes || open_groups > 0 {
            let (number, wire) = decode_key(&mut self.data).ok()?;
            let known = if open_groups == 0 { layout.0 } else { &[] };
            let field = known.iter().find(|field| field.number == number);
            if field.is_some_and(|field| field.is_repeated) {
                self.count.elements += 1;
            }
            self.add_value()?;

            match (wire, field.map(|field| field.content)) {
                (WireType::StartGroup, _) => open_groups += 1,
                (WireType::EndGroup, _) => open_groups = open_groups.checked_sub(1)?,
                (WireType::LengthDelimited, Some(Content::Message(inner))) if depth < DEPTH_MAX => {
                    let rest_bytes = self.bytes_after_field()?;
                    self.message(inner, rest_bytes, depth + 1)?;
                }
                (WireType::LengthDelimited, Some(Content::Numbers)) => self.packed_numbers()?,
                _ => skip_field(wire, number, &mut self.data, DecodeContext::default()).ok()?,
            }
        }
        Some(())
    }

    fn packed_numbers(&mut self) -> Option<()> {
        let rest_bytes = self.bytes_after_field()?;
        while self.data.len() > rest_bytes {
            decode_varint(&mut self.data).ok()?;
            self.add_value()?;
        }
        Some(())
    }

    /// Reads a field's length, and returns the number of bytes that follow the field.
    fn bytes_after_field(&mut self) -> Option<usize> {
        let length = usize::try_from(decode_varint(&mut self.data).ok()?).ok()?;
        self.data.len().checked_sub(length)
    }

    fn add_value(&mut self) -> Option<()> {
        self.count.values += 1;
        if self.count.exceeds(self.limit) { None } else { Some(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::etcdserverpb::request_op::Request;
    use crate::etcdserverpb::{Compare, PutRequest, RequestOp, TxnRequest};
    use prost::Message;

    fn count(method: &str, message: &[u8]) -> Option<(usize, usize)> {
        let layout = Layout::of_request(&format!("/etcdserverpb.{method}")).unwrap();
        let count = layout.count(message, FieldCount { elements: 1024, values: 2048 })?;
        Some((count.elements, count.values))
    }

    #[test]
    fn counts_nested_operations_and_skips_values() {
        let op = |request| RequestOp { request: Some(request) };
        let put = PutRequest { value: b"\x12\0".repeat(50).into(), ..Default::default() };
        let inner = TxnRequest {
            compare: vec![Compare::default(); 3],
            success: vec![RequestOp::default(); 1000],
            failure: vec![op(Request::RequestPut(put))],
        };
        let outer =
            TxnRequest { failure: vec![op(Request::RequestTxn(inner))], ..Default::default() };
        let mut encoded = outer.encode_to_vec();
        assert_eq!(count("KV/Txn", &encoded), Some((1005, 1008)));

        // The outer operation claims to be three bytes long. The decoder notices that too late.
        encoded.splice(1..3, [3]);
        assert_eq!(count("KV/Txn", &encoded), Some((1005, 1008)));
    }

    #[test]
    fn lists_packed_numbers_and_unknown_fields_count_toward_the_limit() {
        assert_eq!(count("Cluster/MemberAdd", &b"\x0a\0".repeat(1024)), Some((1024, 1024)));
        assert_eq!(count("Cluster/MemberAdd", &b"\x0a\0".repeat(1025)), None);
        assert_eq!(count("Watch/Watch", b"\x0a\x05\x2a\x03\0\0\0"), Some((1, 5)));
        assert_eq!(count("KV/Put", &b"\x78\0".repeat(2049)), None);
    }

    #[test]
    fn group_cannot_hide_later_fields() {
        // Outside the group, its field would be a malformed operation and end the scan.
        let message = b"\x7b\x12\x01\x07\x7c\x12\0\x12\0";
        assert_eq!(TxnRequest::decode(&message[..]).unwrap().success.len(), 2);
        assert_eq!(count("KV/Txn", message), Some((2, 5)));
    }
}
