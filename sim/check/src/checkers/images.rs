//! Checks that checkpoints and backups can be loaded. `api/images.rs` checks their contents.

use crate::checker::{Checked, Checker, Run};
use crate::guarantee::Guarantee;
use crate::member_set::has;
use crate::observation::Observation;

#[derive(Default)]
pub(super) struct Images;

impl Checker for Images {
    fn observe(&mut self, observation: &Observation<'_>, run: &mut Run<'_>) -> Checked {
        let Observation::ImageUnreadable { member, started_at, is_backup, error } = *observation
        else {
            return Ok(());
        };

        // A member must notice damaged files before it copies them into a backup.
        let has_damaged_files = !is_backup && has(run.view.condition().damaged, member);
        if has_damaged_files || run.view.corruption[member].taints(started_at) {
            return Ok(());
        }
        let text = format!("cannot load the state written by m{member}: {error}");
        run.fail(Guarantee::CheckpointIsExact, text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::causes::Cause;
    use crate::checkers::fixture::Fixture;

    #[test]
    fn damaged_files_explain_an_unreadable_checkpoint_but_not_an_unreadable_backup() {
        let mut cluster = Fixture::healthy();
        let unreadable = |is_backup| Observation::ImageUnreadable {
            member: 1,
            started_at: 0,
            is_backup,
            error: "bad",
        };

        cluster.rejects(Guarantee::CheckpointIsExact, unreadable(false));
        cluster.begin(Cause::Damage, 1);
        cluster.accepts(unreadable(false));
        cluster.rejects(Guarantee::CheckpointIsExact, unreadable(true));
    }
}
