//! Checks that a leader offers a snapshot only if the log cannot serve the follower, and that a
//! follower fetches one only after an offer.
//!
//! Every member, whether it leads or not, must retain a window of entries before its newest
//! checkpoint. The window is computed here from the member's options and the entries that it has
//! applied, independently of what its log really contains.

use crate::checker::{Checked, Checker, Run};
use crate::guarantee::Guarantee;
use crate::member_set::{MemberSet, has};
use crate::observation::Observation;
use detcd_env::recorder::{Event, Transfer};
use std::collections::BTreeMap;
use std::collections::VecDeque;

#[derive(Default)]
pub(super) struct SnapshotOffers {
    /// A member's window outlives its process, because its offers may still be in flight.
    windows: BTreeMap<usize, CatchUpWindow>,
    /// The members that have been offered a snapshot since they started or last installed one.
    offered: MemberSet,
}

impl Checker for SnapshotOffers {
    fn observe(&mut self, observation: &Observation<'_>, run: &mut Run<'_>) -> Checked {
        match *observation {
            Observation::Started { member, options, .. } => {
                self.offered &= !(1 << member);
                self.window(member).entries_max = options.checkpoints.keep_entries;
                self.window(member).bytes_max = options.checkpoints.keep_bytes;
            }
            Observation::Applying { member, index, data_bytes, .. } => {
                self.window(member).applied.push_back((index, entry_bytes(data_bytes)));
            }
            Observation::Reported { member, event } => match *event {
                Event::Recovered { applied, .. } => self.window(member).loaded(applied),
                Event::Checkpointed { index, .. } => self.window(member).checkpointed(index),
                Event::Installed { index, .. } => {
                    self.offered &= !(1 << member);
                    self.window(member).loaded(index);
                }
                Event::Transfer(Transfer::Offered) => {
                    self.offered |= 1 << member;
                    return self.check_offer(member, run);
                }
                Event::Transfer(Transfer::Accepted) if !has(self.offered, member) => {
                    let text = format!(
                        "m{member} fetches a state that was offered before its last install"
                    );
                    return run.fail(Guarantee::NoSpuriousSnapshot, text);
                }
                _ => {}
            },
            _ => {}
        }
        Ok(())
    }
}

impl SnapshotOffers {
    fn window(&mut self, member: usize) -> &mut CatchUpWindow {
        self.windows.entry(member).or_default()
    }

    /// Checks that the leader's retained entries could not have served `follower` instead of the
    /// snapshot that it was just offered.
    fn check_offer(&mut self, follower: usize, run: &Run<'_>) -> Checked {
        let view = &run.view.members[follower];
        let Some(leader) = view.leader else { return Ok(()) };
        let dropped = self.window(leader).dropped;

        // An offer is reported after its batch of messages, which may also have changed the leader.
        // Likewise, Raft learns of an installed snapshot only after the snapshot is reported.
        let is_view_current = view.role_since < run.now && view.applied > view.installed;
        if !is_view_current || view.applied < dropped {
            return Ok(());
        }

        let text = format!(
            "m{leader} offers a snapshot to m{follower}, which has applied entry {}, although it \
             should have retained all entries after {dropped}",
            view.applied
        );
        run.fail(Guarantee::NoSpuriousSnapshot, text)
    }
}

/// What an entry counts toward the limits of retention.
pub(super) fn entry_bytes(data_bytes: usize) -> u64 {
    data_bytes as u64 + 24
}

/// The entries that one member must be able to send to a follower.
#[derive(Default)]
struct CatchUpWindow {
    entries_max: u64,
    bytes_max: u64,
    /// The member may have dropped the entries up to this index. It never decreases, because an
    /// offer can arrive after its sender has restarted.
    dropped: u64,
    /// The index and size of the entries after `dropped` that the member has applied since it
    /// loaded its state. Membership changes are missing, so the window ends at one.
    applied: VecDeque<(u64, u64)>,
}

impl CatchUpWindow {
    /// Records that the member has loaded a state, and may have no entries up to its `index`.
    fn loaded(&mut self, index: u64) {
        self.dropped = self.dropped.max(index);
        self.applied.clear();
    }

    /// Moves the window so that it ends at a new checkpoint.
    fn checkpointed(&mut self, checkpoint: u64) {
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
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::fixture::Fixture;

    /// The last dropped entry after a checkpoint at entry 10, if each entry counts as 100 bytes.
    fn dropped(entries_max: u64, bytes_max: u64) -> u64 {
        let mut window = CatchUpWindow { entries_max, bytes_max, ..CatchUpWindow::default() };
        window.loaded(2);
        window.applied.extend((3..=12).map(|index| (index, 100)));
        window.checkpointed(10);
        window.dropped
    }

    #[test]
    fn window_is_limited_by_entries_bytes_and_the_loaded_state() {
        assert_eq!(dropped(3, 1000), 7);
        assert_eq!(dropped(100, 450), 6);
        assert_eq!(dropped(100, 1000), 2);
    }

    #[test]
    fn offer_is_rejected_only_if_the_window_reaches_the_follower() {
        let mut cluster = Fixture::healthy();
        cluster.report(1, Event::Applied { index: 7, term: 2, revision: 1, state_hash: 0 });
        let took = Default::default();
        let checkpointed =
            |index| Event::Checkpointed { index, revision: 1, state_hash: 0, files: 1, took };

        cluster.report(0, checkpointed(7));
        cluster.rejects_report(
            Guarantee::NoSpuriousSnapshot,
            1,
            Event::Transfer(Transfer::Offered),
        );
        cluster.report(0, checkpointed(8));
        cluster.report(1, Event::Transfer(Transfer::Offered));
    }

    #[test]
    fn snapshot_is_fetched_only_after_an_offer() {
        let mut cluster = Fixture::healthy();

        cluster.rejects_report(
            Guarantee::NoSpuriousSnapshot,
            1,
            Event::Transfer(Transfer::Accepted),
        );
        cluster.report(1, Event::Transfer(Transfer::Offered));
        cluster.report(1, Event::Transfer(Transfer::Accepted));
    }
}
