//! Injects a sequence of timed faults on behalf of a script.

use super::Faults;
use crate::{instances, ms, schedule};
use sim_cluster::members::cluster::Cluster;
use sim_cluster::owned::AbortOnDrop;
use sim_machine::timer;
use sim_plan::fault::Action;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

impl Faults {
    /// Starts each of the sorted `actions` at its `at_ms` from now, and ends the unfinished ones
    /// after `time`. Dropping the future also ends them.
    pub async fn run(&self, actions: impl Iterator<Item = Action>, time: Duration) {
        let start = Instant::now();
        let mut running = Vec::new();
        for action in actions.take_while(|action| ms(action.at_ms) < time) {
            let due = start + ms(action.at_ms);
            if Instant::now() < due {
                sleep_until(due).await;
            }

            // The end of this fault would undo the script's own.
            let members = self.members_of(&action.fault);
            if self.ongoing.borrow().values().any(|it| it.shares_setting(&action.fault, &members)) {
                continue;
            }

            running.retain(|task: &AbortOnDrop| !task.0.is_finished());
            let action = self.action(action.fault);
            let task = execute(self.cluster.clone(), action, self.overrides.clone());
            running.push(AbortOnDrop(tokio::spawn(task)));
        }
        timer::sleep(time.saturating_sub(start.elapsed())).await;

        // An aborted task drops its fault, which undoes it.
        for AbortOnDrop(task) in &mut running {
            task.abort();
            let _canceled = task.await;
        }
    }
}

/// Like `schedule::execute`, but it announces the end of the fault even if it is aborted.
async fn execute(cluster: Cluster, mut action: Action, overrides: schedule::Overrides) {
    let Ok(hit) = instances::aim(&cluster, &mut action.fault).await else { return };
    let number = cluster.add_scripted_fault(&action.fault);
    let class = action.fault.class();

    let if_aborted = cluster.undo(move |cluster| schedule::announce_end(cluster, number, class));
    schedule::inject_in_turn(cluster, number, action, overrides, hit).await;
    if_aborted.keep();
}
