//! Measures a request, to tell whether it exceeds a limit that only detcd has.

use prost_reflect::{DynamicMessage, ReflectMessage, Value};
use std::slice;

/// The size of a request, including its nested messages.
#[derive(Clone, Copy, Default)]
pub(super) struct RequestSize {
    /// The number of transaction levels, counting the outermost transaction.
    pub(super) txn_depth: usize,
    /// The number of operations and comparisons on all levels.
    pub(super) txn_ops: usize,
    /// The number of elements in the longest list.
    pub(super) list_length: usize,
}

impl RequestSize {
    /// Measures the messages of a request.
    pub(super) fn of(messages: &[DynamicMessage]) -> RequestSize {
        let mut size = RequestSize::default();
        for message in messages {
            size.add(message, 0);
        }
        size
    }

    /// Adds a message that is nested in `outer_txns` transactions.
    fn add(&mut self, message: &DynamicMessage, outer_txns: usize) {
        let is_txn = message.descriptor().name() == "TxnRequest";
        let txn_depth = outer_txns + usize::from(is_txn);
        self.txn_depth = self.txn_depth.max(txn_depth);

        for (_, value) in message.fields() {
            let elements = value.as_list().unwrap_or(slice::from_ref(value));
            self.list_length = self.list_length.max(elements.len());
            if is_txn {
                self.txn_ops += elements.len();
            }
            for inner in elements.iter().filter_map(Value::as_message) {
                self.add(inner, txn_depth);
            }
        }
    }
}
