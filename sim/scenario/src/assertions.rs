//! The assertions of scripts. The cluster and the faults have none: they only report observations.

use sim_check::guarantee::Guarantee;
use sim_check::observation::Observation;
use sim_cluster::event_log::SharedEventLog;

/// Reports the results of a script's own checks to the oracle.
pub trait Assertions {
    /// Fails the run, because the script has found that `guarantee` is violated.
    fn fail(&self, guarantee: Guarantee, text: String);

    /// Records that the script has verified `guarantee`.
    fn mark_exercised(&self, guarantee: Guarantee);
}

impl Assertions for SharedEventLog {
    fn fail(&self, guarantee: Guarantee, text: String) {
        self.observe(Observation::Asserted { guarantee, failure: Some(text) });
    }

    fn mark_exercised(&self, guarantee: Guarantee) {
        self.observe(Observation::Asserted { guarantee, failure: None });
    }
}
