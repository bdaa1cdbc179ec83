//! Checks that a leader offers a snapshot only if the log cannot serve the follower.
//!
//! Every member, whether it leads or not, must retain a window of entries before its newest
//! checkpoint. The window is computed here from the member's options and the entries that it has
//! applied, independently of what its log really contains.

use crate::guarantee::{Guarantee, Violation};
use sim_machine::time::Nanos;
use sim_plan::options::Options;
use std::collections::VecDeque;

/// What an entry counts toward the window's size in addition to its data.
const ENTRY_OVERHEAD_BYTES: u64 = 24;

/// The entries that one member must be able to send to a follower.
#[derive(Clone, Debug, Default)]
pub struct CatchUpWindow {
    entries_max: u64,
    bytes_max: u64,
    /// How many bytes of new entries the member must retain for a snapshot that it is sending.
    transfer_bytes_max: u64,
    /// The member may have dropped the entries up to this index. It never decreases, because an
    /// offer can arrive after its sender has restarted.
    dropped: u64,
    /// The index and size of the entries after `dropped` that the member has applied since it
    /// loaded its state. Membership changes are missing, so the window ends at one.
    applied: VecDeque<(u64, u64)>,
}

impl CatchUpWindow {
    /// Sets the limits for a new process.
    pub fn configure(&mut self, options: &Options) {
        self.entries_max = options.checkpoints.keep_entries;
        self.bytes_max = options.checkpoints.keep_bytes;
        self.transfer_bytes_max = 4 * options.checkpoints.log_bytes;
    }

    /// The share of the retention for a snapshot transfer that one new entry uses up.
    pub fn transfer_share(&self, data_bytes: usize) -> f64 {
        (data_bytes as u64 + ENTRY_OVERHEAD_BYTES) as f64 / self.transfer_bytes_max as f64
    }

    /// Records that the member has loaded a state, and may have no entries up to its `index`.
    pub fn loaded(&mut self, index: u64) {
        self.dropped = self.dropped.max(index);
        self.applied.clear();
    }

    /// Records that the member has applied an entry other than a membership change.
    pub fn applied(&mut self, index: u64, data_bytes: usize) {
        self.applied.push_back((index, data_bytes as u64 + ENTRY_OVERHEAD_BYTES));
    }

    /// Moves the window so that it ends at a new checkpoint.
    pub fn checkpointed(&mut self, checkpoint: u64) {
        // Walk back from the checkpoint, and keep entries until a limit is reached or one is
        // missing (`index != dropped`), which is a membership change.
        let mut dropped = checkpoint;
        let mut kept_bytes = 0;
        for &(index, bytes) in self.applied.iter().rev().skip_while(|it| it.0 > checkpoint) {
            kept_bytes += bytes;
            let fits = checkpoint - index < self.entries_max && kept_bytes <= self.bytes_max;
            if index != dropped || !fits {
                break;
            }
            dropped -= 1;
        }

        self.dropped = self.dropped.max(dropped);
        while self.applied.pop_front_if(|(index, _)| *index <= self.dropped).is_some() {}
    }

    /// Checks a snapshot offer from `leader`, which has this window, to a `follower` that has
    /// applied the entries up to `applied` and lacks the offered one.
    ///
    /// # Errors
    /// Returns a `NoSpuriousSnapshot` violation if the window has all entries after `applied`.
    pub fn check_offer(
        &self,
        at: Nanos,
        leader: usize,
        follower: usize,
        applied: u64,
    ) -> Result<(), Violation> {
        if applied < self.dropped {
            return Ok(());
        }

        let text = format!(
            "m{leader} offers a snapshot to m{follower}, which has applied entry {applied}, \
             although it should have retained all entries after {}",
            self.dropped
        );
        Err(Violation::new(Guarantee::NoSpuriousSnapshot, Some(at), text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The window after a checkpoint at entry 10, if each entry counts as 100 bytes.
    fn window(entries_max: u64, bytes_max: u64) -> CatchUpWindow {
        let mut window = CatchUpWindow { entries_max, bytes_max, ..CatchUpWindow::default() };
        window.loaded(2);
        for index in 3..=12 {
            window.applied(index, 76);
        }
        window.checkpointed(10);
        window
    }

    #[test]
    fn window_is_limited_by_entries_bytes_and_the_loaded_state() {
        assert_eq!(window(3, 1000).dropped, 7);
        assert_eq!(window(100, 450).dropped, 6);
        assert_eq!(window(100, 1000).dropped, 2);
    }

    #[test]
    fn offer_is_rejected_only_if_the_window_reaches_the_follower() {
        assert!(window(3, 1000).check_offer(0, 0, 1, 6).is_ok());
        assert!(window(3, 1000).check_offer(0, 0, 1, 7).is_err());
    }
}
