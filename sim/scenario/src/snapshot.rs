//! Saving a snapshot, and restoring the whole cluster from it.

use crate::client::{Client, Error};
use crate::cluster::Cluster;
use crate::script;
use sim_check::history::History;
use sim_cluster::clients::backups;
use sim_cluster::event_log::images;
use sim_cluster::members::restore::replace_data;
use std::sync::Arc;

/// A snapshot file, as written by `etcdctl snapshot save`.
pub struct Snapshot {
    file: Vec<u8>,
    /// The log up to the snapshot, from which the model derives the restored state.
    history: Arc<History>,
    root_password: Option<String>,
}

impl Snapshot {
    /// The contents of the file.
    pub fn bytes(&self) -> &[u8] {
        &self.file
    }
}

impl std::fmt::Debug for Snapshot {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "Snapshot({} bytes)", self.file.len())
    }
}

/// # Backup
impl Client {
    /// Downloads a snapshot. The checkers compare its contents with the model.
    pub async fn save_snapshot(&self) -> Result<Snapshot, Error> {
        let event_log = self.cluster.sim.event_log();
        let started_at = event_log.now();
        let (mut caller, member) = self.stream_caller().await?;
        let download = async move { backups::save(&mut caller, member).await };
        let file = self.machine.run(download).await?;

        let image = images::of_backup(file.clone()).await;
        let index = image.iter().flatten().next().map_or(0, |image| image.index);
        images::record(event_log, member, started_at, image);

        let history = Arc::new(event_log.view().history.log_up_to(index));
        let root_password = self.cluster.sim.run_state().root_password.clone();
        Ok(Snapshot { file, history, root_password })
    }
}

/// # Disaster recovery
impl Cluster {
    /// Stops all members, replaces each voter's data as `etcdutl snapshot restore` does, starts the
    /// voters, and waits until they serve. All faults, tasks and streams end first, and
    /// applications restart afterwards.
    ///
    /// Writes after the snapshot are lost by design. The checkers therefore verify the history so
    /// far, and continue with a new one that starts from the snapshot.
    pub async fn restore(&self, snapshot: &Snapshot) {
        let sim = &self.sim;
        let _apps_down = self.hold_apps_down();
        self.disconnect().await;
        script::stop_load(sim).await;
        self.end_faults().await;

        let voters = sim.event_log().view().voters();
        for member in self.members() {
            self.crash(member);
            sim.event_log().set_retired(member, true);
        }
        script::check_history(sim).await;

        let restored = replace_data(sim, &voters, &snapshot.file, snapshot.history.clone()).await;
        restored.expect("restore failed");
        sim.run_state().root_password.clone_from(&snapshot.root_password);

        for voter in voters {
            self.restart(voter);
        }
        self.heal().await;
        script::start_load(sim);
    }
}
