//! The simulated cluster: its members, their disks and the links between them.

pub(crate) mod addresses;
pub(crate) mod cluster;
pub(crate) mod gateway;
pub(crate) mod host;
pub(crate) mod host_names;
pub(crate) mod http;
pub(crate) mod owned;
pub(crate) mod process;
pub(crate) mod resets;
pub(crate) mod sockets;

pub(crate) mod waiting;
pub(crate) mod work;

use crate::options::Thresholds;
use crate::plan::Plan;
use crate::settings;
use detcd_env::Threshold;
use madsim::Config;
use madsim::runtime::Runtime;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Once;
use std::time::Duration;

/// The simulated runtime for a plan. It panics once `limit` of simulated time has passed.
pub(crate) fn runtime(plan: &Plan, limit: Duration) -> Runtime {
    static PREPARED: Once = Once::new();
    PREPARED.call_once(|| {
        // One-time initialization runs on a thread of its own. On this thread it would consume
        // random numbers of the first run, which would then differ from a repetition.
        let prepared = std::thread::Builder::new().spawn(gateway::prepare);
        prepared.expect("the system has a thread left").join().expect("the descriptors are valid");

        tracing::subscriber::set_global_default(host::ProcessLogs).expect("there is no other");
    });

    let mut config = Config::default();
    let (low, high) = plan.options.latency_us;
    config.net.send_latency = Duration::from_micros(low)..Duration::from_micros(high);

    let mut runtime = Runtime::with_seed_and_config(plan.seed, config);
    runtime.set_time_limit(limit);
    runtime
}

/// Lowers random thresholds of all servers on this thread. Each lowered value is added to the
/// returned map, by name, when a server first reads it.
pub(crate) fn lower_thresholds(
    thresholds: Thresholds,
) -> Rc<RefCell<BTreeMap<&'static str, usize>>> {
    let lowered = Rc::<RefCell<BTreeMap<_, _>>>::default();
    if thresholds.lowered_per_mille == 0 {
        return lowered;
    }

    // Thresholds are read often, so each value is cached under the address of its name.
    let mut cache = BTreeMap::new();
    let reported = lowered.clone();
    Threshold::choose_with(move |threshold| {
        *cache.entry(threshold.name.as_ptr()).or_insert_with(|| {
            let value = settings::threshold(thresholds, threshold);
            if value != threshold.shipped {
                reported.borrow_mut().insert(threshold.name, value);
            }
            value
        })
    });
    lowered
}
