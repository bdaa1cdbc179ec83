//! Tells the operator of a migration whether the last step has taken effect, and what comes next.

use detcd_proto::raftpb::MigrationPhase::{
    Closing, Finished, Following, Retired, Returning, Serving,
};
use detcd_proto::raftpb::{MigrateResponse, MigrationCommand, MigrationState};

const RUNBOOK: &str = "see docs/runbooks/switch.md";
/// Follows each step that moves the clients, in either direction.
pub(crate) const ARCHIVER_STEP: &str = "A continuous backup exits when the cluster id changes. If \
    you run one, start it once with --allow-new-cluster \
    (docs/tutorials/switch.md#a-continuous-backup).";

/// Two lines of `migrate status`.
pub(crate) struct Steps {
    pub(crate) last: String,
    pub(crate) next: String,
}

fn steps(last: impl Into<String>, next: impl Into<String>) -> Steps {
    Steps { last: last.into(), next: next.into() }
}

/// Derives the operator's last and next step (`docs/tutorials/switch.md`) from the status of the
/// migration.
pub(crate) fn of(status: &MigrateResponse) -> Steps {
    let state = status.state.clone().unwrap_or_default();
    if state.command() != MigrationCommand::NoCommand {
        let command = state.command().as_str_name().to_lowercase();
        return steps(format!("{command}: under way"), "wait for it");
    }

    let mut steps = match state.phase() {
        Following => while_following(&state, status),
        Closing | Returning => steps(
            "an unfinished `migrate switch` or `migrate back` is being rolled back",
            "wait for the leader",
        ),
        Serving if state.divergence.is_empty() => {
            steps("switch: done", "`migrate finish` to stay, or `migrate back` to return")
        }
        Serving => steps(
            "switch: done, but the write-back has ended",
            "`migrate finish` to stay, or `migrate back --snapshot FILE` to return with a pause",
        ),
        Finished if state.is_fenced => steps(
            "finish: done",
            "final, on one node after the other: remove the source, and drop --follow",
        ),
        Finished => steps(
            "finish: done, but the source is not stopped yet",
            "stop all members of the source. Then final, on one node after the other",
        ),
        Retired => steps(
            "back, the slow way: this cluster has stopped serving",
            "restore the source, unless that is done (`migrate back --snapshot FILE` says how)",
        ),
    };

    if state.phase() != Following && !state.problem.is_empty() {
        steps.next = format!("first read the problem above; then {}", steps.next);
    }
    if let Some(result) = state.result.filter(|result| result.has_failed) {
        steps.last += &format!("; the last command has failed: {}", result.text);
    }
    steps
}

/// The last and next step while the source cluster still serves. The steps are `follow` (copy its
/// data), `front` (proxy its client ports, node by node) and `switch` (serve its clients).
fn while_following(state: &MigrationState, status: &MigrateResponse) -> Steps {
    if !state.divergence.is_empty() || state.comparison.is_some_and(|last| !last.is_equal) {
        return steps("follow: the copy differs from the source", RUNBOOK);
    }
    if !state.problem.is_empty() || !status.source_error.is_empty() {
        return steps("follow: held up", format!("fix the problem above; {RUNBOOK}"));
    }
    if state.is_importing || status.source_members.is_empty() {
        return steps("follow: under way", "wait until the copy is complete");
    }

    let members = &status.source_members;
    let left = members.iter().filter(|member| !member.is_behind_front);
    let left: Vec<&str> = left.map(|member| member.name.as_str()).collect();
    let last = match members.len() - left.len() {
        0 => "follow: done".to_string(),
        _ if left.is_empty() && state.switched_at > 0 => "back: done".to_string(),
        done => format!("front: done on {done} of {} nodes", members.len()),
    };

    if left.is_empty() {
        return steps(last, "`migrate switch`");
    }
    steps(
        last,
        format!("front, on one node after the other: {} (`migrate files`)", left.join(", ")),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use detcd_proto::raftpb::SourceMember;

    #[test]
    fn the_nodes_that_are_not_in_front_yet_are_named() {
        let members = [("a", true), ("b", false)].map(|(name, is_behind_front)| SourceMember {
            name: name.into(),
            is_behind_front,
            ..Default::default()
        });
        let mut status = MigrateResponse { source_members: members.into(), ..Default::default() };
        assert_eq!(of(&status).last, "front: done on 1 of 2 nodes");
        assert!(of(&status).next.contains("other: b ("));

        status.source_members[1].is_behind_front = true;
        assert_eq!(of(&status).next, "`migrate switch`");

        status.source_error = "--forward-url: refused".into();
        assert!(of(&status).next.starts_with("fix the problem"));
    }
}
