//! Checks that an overdue checkpoint applies backpressure to writes.
//!
//! Values stay in memory until they are checkpointed, so a member too far ahead of its checkpoint
//! must stop accepting client puts. At twice that backlog, a follower must also stop accepting
//! entries from the leader.

use crate::checker::{Checked, Checker, Run};
use crate::guarantee::Guarantee;
use crate::history::calls::Response;
use crate::member_set::has;
use crate::observation::Observation;
use crate::observation::samples::Backlog;
use crate::view::View;

#[derive(Default)]
pub(super) struct Backpressure;

impl Checker for Backpressure {
    fn observe(&mut self, observation: &Observation<'_>, run: &mut Run<'_>) -> Checked {
        match *observation {
            Observation::Answered {
                response: Response::Put(_),
                backlogs: [Some(earlier), later],
                ..
            } => {
                run.coverage.reach("put waited for a checkpoint");
                if later.is_some_and(|later| has_skipped_checkpoint(run.view, &earlier, &later)) {
                    let text = format!("a put did not wait for a checkpoint: {earlier:?}");
                    return run.fail(Guarantee::BoundedQueues, text);
                }
                Ok(())
            }
            Observation::Backlog { earlier, later } => check_log(&earlier, later, run),
            _ => Ok(()),
        }
    }
}

/// Checks that a follower's log has not grown since its checkpoint was overdue.
fn check_log(earlier: &Backlog, later: Option<Backlog>, run: &mut Run<'_>) -> Checked {
    let member = &run.view.members[earlier.member];
    let has_followed = !member.is_leader && member.role_since < earlier.at;
    if !has_followed || earlier.unwritten_bytes <= 2 * earlier.unwritten_bytes_max {
        return Ok(());
    }

    run.coverage.reach("follower waited for a checkpoint");
    if let Some(later) = later
        && later.last_index > earlier.last_index
        && has_skipped_checkpoint(run.view, earlier, &later)
    {
        let text = format!("a follower accepted entries without a checkpoint: {earlier:?}");
        return run.fail(Guarantee::BoundedQueues, text);
    }
    Ok(())
}

/// Whether the same process could have written a checkpoint between two samples but has not. A
/// member with a full disk or corrupt state cannot write checkpoints, so it does not wait for one.
fn has_skipped_checkpoint(view: &View, earlier: &Backlog, later: &Backlog) -> bool {
    let is_same_state = view.members[earlier.member].loaded_at < earlier.at;
    let mut conditions = view.conditions().during(earlier.at..later.at);
    let was_able = conditions.all(|it| !has(it.full | it.damaged, earlier.member));
    is_same_state && was_able && later.checkpoint_index == earlier.checkpoint_index
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::causes::Cause;
    use crate::checkers::fixture::Fixture;
    use crate::history::requests;

    fn overdue(at: u64) -> Backlog {
        Backlog {
            member: 1,
            at,
            unwritten_bytes: 300,
            unwritten_bytes_max: 100,
            ..Backlog::default()
        }
    }

    #[test]
    fn put_must_wait_for_an_overdue_checkpoint() {
        let mut cluster = Fixture::healthy();
        let number = cluster.call(1, requests::put("a", "b".into()));
        let earlier = overdue(cluster.now());
        let response = &Response::Put(Default::default());
        let answered =
            |later| Observation::Answered { number, response, backlogs: [Some(earlier), later] };

        cluster.accepts(answered(None));
        cluster.accepts(answered(Some(Backlog { checkpoint_index: 5, ..earlier })));
        cluster.rejects(Guarantee::BoundedQueues, answered(Some(earlier)));
    }

    #[test]
    fn follower_must_not_grow_its_log_unless_its_disk_is_full() {
        let mut cluster = Fixture::healthy();
        let earlier = overdue(cluster.now());
        let later = Some(Backlog { last_index: 9, ..earlier });

        cluster.accepts(Observation::Backlog { earlier, later: Some(earlier) });
        cluster.rejects(Guarantee::BoundedQueues, Observation::Backlog { earlier, later });
        cluster.begin(Cause::FullDisk, 1);
        cluster.accepts(Observation::Backlog { earlier, later });
    }
}
