//! Prepares the simulated runtime for a run.

use crate::launcher::logs;
use crate::network::gateway;
use detcd_env::Threshold;
use madsim::Config;
use madsim::runtime::Runtime;
use sim_check::outcome::Outcome;
use sim_plan::Plan;
use sim_plan::options::Thresholds;
use sim_plan::settings;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Once;
use std::time::Duration;

/// A run that takes this much more simulated time than its plan is stuck.
const OVERRUN_MAX: Duration = Duration::from_secs(600);

/// Runs `simulation` in a new runtime, with the plan's thresholds.
pub fn run(plan: &Plan, simulation: impl Future<Output = Outcome>) -> Outcome {
    let thresholds = lower_thresholds(plan.options.thresholds);
    let planned = Duration::from_millis(plan.duration_ms);
    let limit = if plan.is_endless { Duration::MAX } else { planned + OVERRUN_MAX };
    let mut outcome = block_on(plan, limit, simulation);

    // List the lowered thresholds after the trace. They are known only once servers have read them.
    let lowered = thresholds.take().into_iter();
    outcome.trace.extend(lowered.map(|(name, value)| format!("threshold {name} = {value}\n")));
    outcome
}

/// Runs `simulation` in a new runtime, which panics once `limit` of simulated time has passed.
pub fn block_on<T>(plan: &Plan, limit: Duration, simulation: impl Future<Output = T>) -> T {
    static PREPARED: Once = Once::new();
    PREPARED.call_once(|| {
        // One-time initialization runs on its own thread. On this thread it would consume random
        // numbers of the first run, which would then differ from a repetition.
        let prepared = std::thread::Builder::new().spawn(gateway::prepare);
        prepared.expect("failed to spawn a thread").join().expect("the descriptors are valid");
    });

    let mut config = Config::default();
    let (low, high) = plan.options.latency_us;
    config.net.send_latency = Duration::from_micros(low)..Duration::from_micros(high);

    let mut runtime = Runtime::with_seed_and_config(plan.seed, config);
    runtime.set_time_limit(limit);
    let _subscribed = logs::subscribe();
    runtime.block_on(simulation)
}

/// Lowers random thresholds of all servers on this thread. Each lowered value is added to the
/// returned map, by name, when a server first reads it.
pub fn lower_thresholds(thresholds: Thresholds) -> Rc<RefCell<BTreeMap<&'static str, usize>>> {
    let lowered = Rc::<RefCell<BTreeMap<_, _>>>::default();
    if thresholds.lowered_per_mille == 0 && !thresholds.short_timeouts {
        return lowered;
    }

    // Thresholds are read often, so each value is cached under the address of its name.
    let mut cache = BTreeMap::new();
    let reported = lowered.clone();
    Threshold::choose_with(move |threshold| {
        *cache.entry(threshold.name.as_ptr()).or_insert_with(|| {
            let value = settings::threshold(thresholds, threshold);
            if value != threshold.production {
                reported.borrow_mut().insert(threshold.name, value);
            }
            value
        })
    });
    lowered
}
