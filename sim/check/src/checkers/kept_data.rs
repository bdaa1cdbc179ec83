//! Checks that data which is readable on some disk after a majority has lost data is still on some
//! disk after the repairs.
//!
//! One client writes random values, so the check searches the raw bytes of all files for them, and
//! uses no code of the server.

use crate::checker::{Checked, Checker, Run};
use crate::guarantee::Guarantee;
use crate::history::calls::Request;
use crate::member_set::{MemberSet, has};
use crate::observation::Observation;
use crate::observation::samples::File;
use crate::view::View;
use detcd_env::recorder::{Event, Integrity};
use std::collections::{BTreeMap, BTreeSet};

/// The prefix of the keys whose values are random.
pub const KEPT_PREFIX: &str = "kept/";

#[derive(Default)]
pub(super) struct KeptData {
    /// The numbers of the committed puts on each member's disk after the loss.
    readable: Vec<BTreeSet<usize>>,
    /// The members that have noticed a problem with their state.
    quarantined: MemberSet,
    /// The members that installed a snapshot before noticing any, and so replaced their files like
    /// any lagging follower. The guarantee does not cover that.
    replaced: MemberSet,
}

impl Checker for KeptData {
    fn observe(&mut self, observation: &Observation<'_>, run: &mut Run<'_>) -> Checked {
        match *observation {
            Observation::FilesAfterLoss(disks) => {
                let puts = Puts::acknowledged(run.view);
                let readable = disks.iter().map(|files| puts.committed_in(files)).collect();
                *self = KeptData { readable, ..KeptData::default() };
            }
            Observation::Reported {
                member,
                event: Event::Integrity { integrity: Integrity::Quarantined, .. },
            } => {
                self.quarantined |= 1 << member;
            }
            Observation::Reported { member, event: Event::Installed { .. } } => {
                self.replaced |= 1 << member & !self.quarantined;
            }
            Observation::FilesAfterRepairs(disks) => return self.check(&disks.concat(), run),
            _ => {}
        }
        Ok(())
    }
}

impl KeptData {
    fn check(&self, files: &[File], run: &mut Run<'_>) -> Checked {
        if self.readable.iter().all(BTreeSet::is_empty) {
            return Ok(());
        }
        if files.iter().any(|file| file.path.iter().any(|name| name == "set-aside")) {
            run.coverage.mark_exercised(Guarantee::RepairKeepsData);
            run.coverage.reach("files set aside after majority data loss");
        }

        let puts = Puts::acknowledged(run.view);
        let left = &puts.found_in(files, "wal") | &puts.found_in(files, "run");
        for (member, readable) in self.readable.iter().enumerate() {
            let lost = readable - &left;
            if !lost.is_empty() && !has(self.replaced, member) {
                let text = format!("m{member} had the puts {lost:?}, and now no disk has them");
                return run.fail(Guarantee::RepairKeepsData, text);
            }
        }
        Ok(())
    }
}

/// Maps the second eight bytes of each acknowledged value to the number of its call. These bytes
/// are random, so they appear unchanged even in a compressed data file.
struct Puts<'a>(BTreeMap<&'a [u8], usize>);

impl Puts<'_> {
    fn acknowledged(view: &View) -> Puts<'_> {
        let mut puts = BTreeMap::new();
        for (number, call) in view.history.calls.iter().enumerate() {
            if let Request::Put(put) = &call.request
                && put.key.starts_with(KEPT_PREFIX.as_bytes())
                && let Some(word) = put.value.get(8..16)
                && call.response().is_some()
            {
                puts.insert(word, number);
            }
        }
        Puts(puts)
    }

    /// The puts that a member stores and knows to be committed. Raft may overwrite the last two
    /// puts in its WAL: the final batch may be torn, and only that batch records that the previous
    /// put is committed.
    fn committed_in(&self, files: &[File]) -> BTreeSet<usize> {
        let mut logged = self.found_in(files, "wal");
        logged.pop_last();
        logged.pop_last();
        &logged | &self.found_in(files, "run")
    }

    /// The puts whose values are in the files with this extension.
    fn found_in(&self, files: &[File], extension: &str) -> BTreeSet<usize> {
        let chosen =
            files.iter().filter(|file| file.path.extension().is_some_and(|it| it == extension));
        let words = chosen.flat_map(|file| file.bytes.windows(8));
        words.filter_map(|word| self.0.get(word)).copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::fixture::Fixture;
    use crate::history::calls::Response;
    use crate::history::{Call, requests};
    use sim_plan::{Plan, World};

    #[test]
    fn readable_put_must_stay_on_some_disk_unless_an_ordinary_snapshot_replaces_it() {
        const VALUE: &str = "0123456789abcdef";
        let mut cluster =
            Fixture::stopped(Plan { world: World::MajorityDataLoss, ..Plan::default() });
        let request = requests::put("kept/a", VALUE.into());
        let outcome = Some(Ok(Response::Put(Default::default())));
        cluster.accepts(Observation::Called(Call {
            context: Default::default(),
            request,
            outcome,
        }));
        let disk = |path: &str| vec![File { path: path.into(), bytes: VALUE.into() }];

        cluster.accepts(Observation::FilesAfterLoss(&[disk("1.run"), vec![]]));
        cluster.accepts(Observation::FilesAfterRepairs(&[vec![], disk("set-aside/1.wal")]));
        cluster
            .rejects(Guarantee::RepairKeepsData, Observation::FilesAfterRepairs(&[disk("1.tmp")]));

        cluster.report(0, Event::Installed { index: 0, term: 0, revision: 1, state_hash: 0 });
        cluster.accepts(Observation::FilesAfterRepairs(&[]));
    }
}
