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
        // What is done only by the first run must not use its thread, and so its random numbers.
        let prepared = std::thread::Builder::new().spawn(gateway::prepare);
        prepared.expect("the system has a thread left").join().expect("the descriptors are valid");
        // A service in the simulator may have a subscriber of its own.
        let _taken = tracing::subscriber::set_global_default(host::ProcessLogs);
    });
    let mut config = Config::default();
    let (low, high) = plan.options.latency_us;
    config.net.send_latency = Duration::from_micros(low)..Duration::from_micros(high);
    let mut runtime = Runtime::with_seed_and_config(plan.seed, config);
    runtime.set_time_limit(limit);
    runtime
}

/// Lowers the thresholds of all servers on this thread. The result fills with the lowered values.
pub(crate) fn lower_thresholds(
    thresholds: Thresholds,
) -> Rc<RefCell<BTreeMap<&'static str, usize>>> {
    let lowered = Rc::<RefCell<BTreeMap<_, _>>>::default();
    let (noted, mut known) = (lowered.clone(), BTreeMap::new());
    if thresholds.lowered_per_mille > 0 {
        Threshold::choose_with(move |threshold| {
            *known.entry(threshold.name.as_ptr()).or_insert_with(|| {
                let value = settings::threshold(thresholds, threshold);
                noted
                    .borrow_mut()
                    .extend((value != threshold.shipped).then_some((threshold.name, value)));
                value
            })
        });
    }
    lowered
}
