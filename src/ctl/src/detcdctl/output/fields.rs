//! The `fields` output format, which prints one `"Name" : value` line per field.

use crate::detcdctl::output::quoting::quote;
use detcd_proto::LeaseId;
use detcd_proto::etcdserverpb::response_op::Response;
use detcd_proto::etcdserverpb::{
    DeleteRangeResponse, PutResponse, RangeResponse, ResponseHeader, TxnResponse,
};
use detcd_proto::mvccpb::KeyValue;
use std::fmt::{Display, Write};

pub(crate) struct Fields {
    pub(crate) text: String,
    hex: bool,
}

impl Fields {
    pub(crate) fn new(hex: bool) -> Fields {
        Fields { text: String::new(), hex }
    }

    pub(crate) fn line(&mut self, name: &str, value: impl Display) {
        writeln!(self.text, "\"{name}\" : {value}").expect("writing to a String can't fail");
    }

    pub(crate) fn quoted(&mut self, name: &str, value: &[u8]) {
        self.line(name, quote(value));
    }

    /// Writes a member or cluster ID.
    pub(crate) fn id(&mut self, name: &str, id: u64) {
        if self.hex { self.line(name, format_args!("{id:x}")) } else { self.line(name, id) }
    }

    pub(crate) fn lease(&mut self, name: &str, id: i64) {
        if self.hex {
            self.line(name, format_args!("{:016x}", LeaseId(id)))
        } else {
            self.line(name, id)
        }
    }

    /// Ends a list element with an empty line.
    pub(crate) fn end(&mut self) {
        self.text.push('\n');
    }

    pub(crate) fn header(&mut self, header: Option<&ResponseHeader>) {
        let header = header.copied().unwrap_or_default();
        self.id("ClusterID", header.cluster_id);
        self.id("MemberID", header.member_id);
        // Only responses about keys have a revision.
        if header.revision > 0 {
            self.line("Revision", header.revision);
        }
        self.line("RaftTerm", header.raft_term);
    }

    /// Writes a key-value pair, prepending `prefix` to each field name.
    pub(crate) fn key_value(&mut self, prefix: &str, kv: &KeyValue) {
        self.quoted(&format!("{prefix}Key"), &kv.key);
        self.line(&format!("{prefix}CreateRevision"), kv.create_revision);
        self.line(&format!("{prefix}ModRevision"), kv.mod_revision);
        self.line(&format!("{prefix}Version"), kv.version);
        self.quoted(&format!("{prefix}Value"), &kv.value);
        self.lease(&format!("{prefix}Lease"), kv.lease);
    }
}

/// Responses that can also appear inside a transaction response.
impl Fields {
    pub(crate) fn range(&mut self, response: &RangeResponse) {
        self.header(response.header.as_ref());
        for kv in &response.kvs {
            self.key_value("", kv);
        }
        self.line("More", response.more);
        self.line("Count", response.count);
    }

    pub(crate) fn put(&mut self, response: &PutResponse) {
        self.header(response.header.as_ref());
        if let Some(kv) = &response.prev_kv {
            self.key_value("Prev", kv);
        }
    }

    pub(crate) fn deletion(&mut self, response: &DeleteRangeResponse) {
        self.header(response.header.as_ref());
        self.line("Deleted", response.deleted);
        for kv in &response.prev_kvs {
            self.key_value("Prev", kv);
        }
    }

    pub(crate) fn transaction(&mut self, response: &TxnResponse) {
        self.header(response.header.as_ref());
        self.line("Succeeded", response.succeeded);
        for op in &response.responses {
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
