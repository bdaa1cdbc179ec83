//! Collects the members' logs, audit logs and flight recordings.

use crate::directories::DATA_DIR;
use crate::members::cluster::Cluster;
use detcd_timeline::recording;
use futures::executor::block_on;
use sim_check::observation::Observation;
use sim_check::observation::samples::Logs;

/// Has the oracle check the logs of all members at the end of a run.
pub fn check(cluster: &Cluster) {
    for member in 0..cluster.slot_count() {
        let options = &*cluster.options(member);
        let [log, audit_log] = &cluster.logs(member);
        let is_healed = cluster.endpoints().contains(&member) && cluster.server(member).is_some();

        let mut recording_error = None;
        if is_healed && options.flags.contains_key("flight-recorder-bytes") {
            match block_on(recording::read(cluster.disk(member), &[DATA_DIR.into()], |_| {})) {
                Ok(_) => cluster.event_log().reach("flight recording read"),
                Err(error) => recording_error = Some(error.to_string()),
            }
        }
        let logs = Logs { member, options, log, audit_log, is_healed, recording_error };
        cluster.event_log().observe(Observation::Logs(logs));
    }
}
