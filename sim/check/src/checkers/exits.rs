//! Checks that a process exits only for a reason, and tells its supervisor which kind it was.

use crate::checker::{Checked, Checker, Run};
use crate::guarantee::Guarantee;
use crate::observation::{ExitKind, Goal, Observation};

#[derive(Default)]
pub(super) struct Exits;

impl Checker for Exits {
    fn observe(&mut self, observation: &Observation<'_>, run: &mut Run<'_>) -> Checked {
        match *observation {
            Observation::Exited { member, code, message, kind, reason } => {
                run.coverage.mark_exercised(Guarantee::CleanExit);
                let is_correct = match kind {
                    ExitKind::Orderly => code == 0 && message.is_empty(),
                    ExitKind::Halt => code == 6 && !message.is_empty(),
                    ExitKind::Failure => code == 1 && !message.is_empty(),
                };
                if !is_correct {
                    let text =
                        format!("m{member} exits with {code} and {message:?} after {reason}");
                    return run.fail(Guarantee::CleanExit, text);
                }
            }
            Observation::TimedOut { goal: Goal::Shutdown, .. } => {
                return run.fail(Guarantee::CleanExit, "a member did not exit after SIGTERM");
            }
            Observation::Supervised { is_explained: true, .. } => {
                run.coverage.mark_exercised(Guarantee::NoSpuriousExit);
            }
            Observation::Supervised { member, reason, is_explained: false } => {
                let mut text = format!("member {member} stopped without a fault: {reason}");
                if run.view.plan.is_scripted {
                    text += "\n    hint: if the script expects this exit, call `wait_for_exit`";
                }
                return run.fail(Guarantee::NoSpuriousExit, text);
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::fixture::Fixture;
    use crate::scope::RunKind;

    #[test]
    fn exit_code_and_message_must_match_the_reason() {
        let mut cluster = Fixture::healthy();
        let exited = |kind, code, message| Observation::Exited {
            member: 0,
            code,
            message,
            kind,
            reason: "",
        };

        for (kind, code, message) in
            [(ExitKind::Orderly, 0, ""), (ExitKind::Halt, 6, "lost"), (ExitKind::Failure, 1, "EIO")]
        {
            cluster.accepts(exited(kind, code, message));
            cluster.rejects(Guarantee::CleanExit, exited(kind, code + 1, message));
        }
        cluster.rejects(Guarantee::CleanExit, exited(ExitKind::Failure, 1, ""));
        cluster.rejects(
            Guarantee::CleanExit,
            Observation::TimedOut { goal: Goal::Shutdown, since: 0 },
        );
    }

    #[test]
    fn exit_needs_an_explanation_even_with_an_application() {
        let mut cluster = Fixture::healthy();
        let supervised =
            |is_explained| Observation::Supervised { member: 0, reason: "EIO", is_explained };
        cluster.accepts(Observation::KindChanged(RunKind::Application));

        cluster.accepts(supervised(true));
        cluster.rejects(Guarantee::NoSpuriousExit, supervised(false));
    }
}
