//! Compares the totals of the key table with its entries.

use super::{Chunk, Key, Keys};

impl Keys {
    /// Checks the number of keys and their total length.
    pub(in crate::mvcc) fn assert_invariants(&self) {
        let mut len = 0;
        let mut name_bytes = 0;
        for (number, Chunk { entries, free }) in self.chunks.iter().enumerate() {
            let is_reusable = self.non_full_chunks.contains(&number);
            assert!(free.is_empty() || is_reusable, "the free IDs of chunk {number} are lost");
            assert!(free.is_empty() || free.len() < entries.len(), "chunk {number} is not freed");
            len += entries.len() - free.len();

            // A removed key is empty, so it adds nothing.
            for entry in entries {
                name_bytes += match &entry.key {
                    Key::Short(key) => key.len(),
                    Key::Long(key) => key.len(),
                };
            }
        }
        assert_eq!((len, name_bytes), (self.len, self.name_bytes));
    }
}
