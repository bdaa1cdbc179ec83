//! Checks the ledger's accounts and totals by recomputing them from the slots.

use super::{Charges, Ledger, Totals};
use crate::admission::client::ClientId;
use std::collections::BTreeMap;

/// Ledgers with more slots than this are too expensive to check.
const CHECKED_MAX: usize = 1_000;

impl Ledger {
    /// If debug assertions are enabled, checks all sums. Errors in them persist, so it is enough to
    /// call this once per second.
    pub(super) fn debug_assert_invariants(&self) {
        if !cfg!(debug_assertions) || self.slots.len() > CHECKED_MAX {
            return;
        }

        let none = Charges::default();
        let mut accounts = BTreeMap::new();
        let mut totals = Totals::default();
        let mut connections = [0; 3];
        for (id, slot) in self.slots() {
            let (slots, held) = accounts.entry(&slot.flow).or_insert((0, none));
            *slots += 1;
            held.replace(none, slot.held);

            let client = &slot.flow.client;
            if client.is_identified() {
                totals.identified.replace(none, slot.held);
            } else if client.is_unauthenticated() {
                totals.unauthenticated.replace(none, slot.held);
            } else if *client == ClientId::Evicted {
                totals.evicted.replace(none, slot.held);
            }
            if let Some(port) = self.occupied_port(id) {
                connections[port as usize] += 1;
            }
        }

        assert_eq!(self.slots().count() + self.free.len(), self.slots.len());
        assert_eq!(totals.identified.0, self.totals.identified.0);
        assert_eq!(totals.unauthenticated.0, self.totals.unauthenticated.0);
        assert_eq!(totals.evicted.0, self.totals.evicted.0);
        assert_eq!(connections, self.connections);

        assert_eq!(accounts.len(), self.accounts.len(), "only flows with slots have an account");
        for (flow, (slots, held)) in accounts {
            let account = &self.accounts[flow];
            assert_eq!((slots, held.0), (account.slots, account.held.0), "{flow:?}");
            assert!(!flow.client.is_limited() || held.bytes() <= self.largest_bytes, "{flow:?}");
        }
    }
}
