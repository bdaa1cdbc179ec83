//! Compares a fair queue's waiters with the positions of its flows.

use super::FairQueue;

/// Queues with more flows and waiters than this are too expensive to check after every change.
const CHECKED_MAX: usize = 16;

impl FairQueue {
    /// If debug assertions are enabled, checks the invariants of [`FairQueue`].
    pub(super) fn debug_assert_invariants(&self) {
        if !cfg!(debug_assertions) || self.flows.len() + self.waiting.len() > CHECKED_MAX {
            return;
        }

        let mut tickets = 0;
        let mut positions = 0;
        for (flow, usage) in &self.flows {
            assert!(usage.tickets >= usage.positions.len().max(1), "{flow:?} has too few tickets");
            tickets += usage.tickets;
            positions += usage.positions.len();

            for (number, position) in &usage.positions {
                let waiter = self.waiting.get(position).map(|waiter| (&waiter.flow, waiter.number));
                assert_eq!(waiter, Some((flow, *number)));
            }
        }
        assert_eq!(positions, self.waiting.len(), "a waiter has no position");

        assert!(self.extra <= self.capacity / 4, "{} extra for {}", self.extra, self.capacity);
        if tickets == positions {
            assert_eq!((self.running, self.extra), (0, 0), "capacity is used without any work");
        }
    }
}
