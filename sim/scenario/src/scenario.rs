//! The builder that configures a cluster and runs a script on it.

use crate::cluster::{Cluster, Member};
use crate::machine::DEFAULT_MACHINE;
use crate::run::{Script, run};
use crate::script;
use crate::time::timeout;
use futures::FutureExt;
use sim_cluster::members::restore::start_from_backup;
use sim_cluster::owned::Undo;
use sim_plan::Plan;
use sim_plan::options::Options;
use sim_plan::script::DURATION_MAX;
use sim_report::scenario::run_test;
use std::panic::Location;
use std::path::Path;

/// The configuration of a scenario. The default is three members and no background load.
///
/// Members use the server's defaults, including a 100 ms heartbeat interval and a 1 s election
/// timeout. A message takes 0.2 to 2 ms, and an fsync 0.1 to 3 ms.
#[must_use = "a scenario does nothing until `run` is called"]
pub struct Scenario {
    plan: Plan,
    member_flags: Vec<(Member, String, String)>,
    backup: Option<Vec<u8>>,
}

impl Default for Scenario {
    fn default() -> Scenario {
        Scenario::new()
    }
}

impl Scenario {
    /// Creates the default configuration.
    pub fn new() -> Scenario {
        Scenario { plan: Plan::scripted(), member_flags: Vec::new(), backup: None }
    }

    /// Sets the number of initial members. They are numbered from 0.
    pub fn members(mut self, count: usize) -> Scenario {
        self.plan.options.set_members(count);
        self
    }

    /// Reserves machines for members that the script adds later. They are numbered after the
    /// initial members.
    pub fn spare_members(mut self, count: usize) -> Scenario {
        self.plan.spare_members = count;
        self
    }

    /// Sets a server flag on all members, as in `.flag("snapshot-count", 50)`.
    ///
    /// # Panics
    /// If the simulator does not support the flag. Other invalid flags fail the run with the
    /// server's error message.
    #[track_caller]
    pub fn flag(mut self, name: &str, value: impl ToString) -> Scenario {
        if let Err(error) = self.plan.options.set_flag(name, &value.to_string()) {
            panic!("{error}");
        }
        self
    }

    /// Sets a server flag on one member, overriding [`flag`](Self::flag).
    pub fn member_flag(mut self, member: Member, name: &str, value: impl ToString) -> Scenario {
        self.member_flags.push((member, name.to_string(), value.to_string()));
        self
    }

    /// Runs a watcher and three clients alongside the script, at about this total request rate.
    ///
    /// The clients send puts, reads, deletes and transactions to random members, and write only
    /// keys below `a/`, `b/` and `c/`. A failed or slow request fails the scenario unless an
    /// injected fault explains it.
    pub fn background_load(mut self, requests_per_second: u64) -> Scenario {
        self.plan.workload.clients = 3;
        self.plan.workload.watchers = 1;
        self.plan.workload.operations = requests_per_second * DURATION_MAX.as_secs();
        self
    }

    /// Starts the members with the data of a file from `etcdctl snapshot save`. The checkers do not
    /// know that data, so they check only the members, and no responses.
    ///
    /// # Panics
    /// If the file cannot be read. An invalid backup fails the run.
    #[track_caller]
    pub fn backup(mut self, path: impl AsRef<Path>) -> Scenario {
        match std::fs::read(&path) {
            Ok(backup) => self.backup = Some(backup),
            Err(error) => panic!("cannot read the backup {}: {error}", path.as_ref().display()),
        }
        self
    }

    /// Edits the `options` and `workload` of the underlying plan, for settings that have no flag:
    /// `.configure(|plan| plan.workload.lease_clients = 2)`.
    pub fn configure(mut self, edit: impl FnOnce(&mut Plan)) -> Scenario {
        edit(&mut self.plan);
        self
    }

    /// Starts the cluster, waits until all members serve, and runs `script`. Afterward it heals
    /// all faults, requires the cluster to recover, and checks the history.
    ///
    /// The run uses seed 0. `MADSIM_TEST_SEED` selects another seed, and `MADSIM_TEST_NUM` runs
    /// that many consecutive seeds, concurrently on all cores or on `MADSIM_TEST_JOBS` threads. A
    /// script may take up to two simulated hours.
    ///
    /// # Panics
    /// If the script panics or a checker finds a violation. The message includes the seed, the
    /// command that repeats the run, and the path of its timeline.
    #[track_caller]
    pub fn run(self, script: impl AsyncFn(Cluster) + Sync) {
        self.run_body(&|cluster| script(cluster).boxed_local());
    }

    #[track_caller]
    fn run_body(mut self, body: &Script<'_>) {
        let member_options = self.member_options();
        for options in &member_options {
            self.plan.options.relax_for(options);
        }
        if let Err(error) = self.plan.validate_for_script() {
            panic!("invalid scenario: {error}");
        }
        self.plan.member_options = member_options;

        let backup = self.backup.as_deref();
        let result =
            run_test(Location::caller().file(), &self.plan, &|plan, keep_trace, faults| {
                run(plan, keep_trace, &|cluster| {
                    cluster.fault_selection.get_or_init(|| faults.clone());
                    execute(cluster, backup, body).boxed_local()
                })
            });
        if let Err(failure) = result {
            panic!("{failure:#}");
        }
    }

    /// The options of each member, including the spare ones.
    #[track_caller]
    fn member_options(&self) -> Vec<Options> {
        let mut all = vec![self.plan.options.clone(); self.plan.slots()];
        for (member, name, value) in &self.member_flags {
            assert!(*member < all.len(), "`member_flag`: there is no member {member}");
            if let Err(error) = all[*member].set_flag(name, value) {
                panic!("{error}");
            }
        }
        all
    }
}

/// Runs the script once, between startup and the final recovery.
async fn execute(cluster: Cluster, backup: Option<&[u8]>, body: &Script<'_>) {
    let sim = &cluster.sim;
    if let Some(backup) = backup
        && let Err(error) = start_from_backup(sim, backup).await
    {
        panic!("invalid backup: {error}");
    }

    // Created before the background load, so that it is `c0` in every trace.
    cluster.machine(DEFAULT_MACHINE);
    cluster.heal().await;
    script::start_load(sim);
    sim.event_log().line(format_args!("script starts"));

    let finished = timeout(DURATION_MAX, body(cluster.clone())).await;
    assert!(finished.is_some(), "the script is still running after {DURATION_MAX:?}");

    cluster.join_tasks().await;
    sim.event_log().line(format_args!("script ends"));
    cluster.hold_apps_down().into_iter().for_each(Undo::keep);
    cluster.disconnect().await;
    cluster.end_faults().await;
    script::finish(&cluster).await;
}
