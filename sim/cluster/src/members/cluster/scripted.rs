//! Run-time changes made by a scenario script, which the plan does not list.

use super::Cluster;
use detcd_env::locks::MutexGuard;
use sim_plan::fault::Fault;
use sim_plan::options::Options;
use std::sync::Arc;

impl Cluster {
    /// Records a fault that a script injects, and returns its number in the timeline.
    pub fn add_scripted_fault(&self, fault: &Fault) -> usize {
        let mut faults = self.scripted_faults();
        faults.push(fault.clone());
        self.plan().all_actions().count() + faults.len() - 1
    }

    /// The faults that a script has injected so far.
    pub(crate) fn scripted_faults(&self) -> MutexGuard<'_, Vec<Fault>> {
        self.inner.scripted_faults.lock()
    }

    /// Whether `predicate` holds for a fault in the plan, or one that a script has injected.
    pub fn has_fault(&self, predicate: impl Fn(&Fault) -> bool) -> bool {
        self.plan().has_fault(&predicate) || self.scripted_faults().iter().any(predicate)
    }

    /// The options with which a member was last started.
    pub fn options(&self, member: usize) -> Arc<Options> {
        self.state(member).options.clone()
    }

    /// The options for a member's next start.
    pub fn next_options(&self, member: usize) -> Options {
        Options::clone(&self.state(member).next_options)
    }

    /// Sets the options for a member's next start.
    pub fn set_options(&self, member: usize, options: Options) {
        self.state(member).next_options = Arc::new(options);
    }
}
