//! Daemon-level faults: signals, upgrades, log output failures and misrouted addresses.

use detcd_env::MemDisk;
use detcd_env::ProcessSignal::{Hangup, Interrupt, Terminate};
use detcd_env::log::Condition;
use madsim::runtime::Handle;
use madsim::task::NodeId;
use sim_check::causes::Cause;
use sim_check::guarantee::Guarantee;
use sim_cluster::members::cluster::Cluster;
use sim_cluster::members::host::{Machine, spawn_on, unobserved};
use sim_cluster::network::addresses::{client_url, peer_address};
use sim_cluster::network::sockets;
use sim_machine::clock::SimClock;
use sim_machine::time::SECOND;
use sim_plan::fault::Fault;
use sim_settings::Start;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

/// The lowest address number of an `Impostor`. It is above those of all members.
const FIRST_IMPOSTOR: usize = 110;

async fn sleep_ms(ms: u64) {
    tokio::time::sleep(Duration::from_millis(ms)).await;
}

/// Injects a daemon fault. `number` is the position of its action in the plan.
pub(crate) async fn execute(cluster: &Cluster, number: usize, fault: &Fault) {
    match *fault {
        Fault::Terminate { target, signals, down_ms } => {
            let member = cluster.resolve(target);
            cluster.set_down_ms(member, down_ms);
            // The first signal begins a graceful shutdown, and a second one cuts it short.
            for signal in [Terminate, Interrupt].into_iter().take(signals as usize) {
                cluster.signal(member, signal);
                sleep_ms(down_ms / 20).await;
            }
        }
        Fault::LogOutage { target, blocks, for_ms } => {
            let member = cluster.resolve(target);
            let failing = Condition::Failing(ErrorKind::StorageFull);
            cluster.set_logs(member, if blocks { Condition::Stalled } else { failing });
            sleep_ms(for_ms).await;
            cluster.set_logs(member, Condition::Working);
            // SIGHUP makes the daemon reopen its log files.
            cluster.signal(member, Hangup);
        }
        Fault::Upgrade { gap_ms, rolls_back } => {
            change_build(cluster, /* is_old */ false, gap_ms).await;
            if rolls_back && may_roll_back(cluster) {
                cluster.event_log().reach("upgrade rolled back");
                change_build(cluster, /* is_old */ true, gap_ms).await;
            }
        }
        Fault::AcceptError { target, for_ms } => {
            let member = cluster.resolve(target);
            cluster.tolerate(Cause::BrokenConnections, 1 << member, for_ms);
            let _fails = sockets::fail_accepts(peer_address(member).ip());
            sleep_ms(for_ms).await;
        }
        Fault::AddressReuse { target, to, for_ms } => {
            let member = cluster.resolve(target);
            let other = cluster.resolve(to);

            // Peers that dial `member` reach a different member, as after an IP address is reused.
            let other = if other == member { (member + 1) % cluster.slot_count() } else { other };
            cluster.tolerate(Cause::BrokenConnections, 1 << member | 1 << other, for_ms);
            let _redirect = sockets::redirect(peer_address(member), peer_address(other));
            cluster.reset_connections(member);
            sleep_ms(for_ms).await;
        }
        Fault::WrongToken { target, for_ms } => {
            let member = cluster.resolve(target);
            cluster.kill_and_hold(member, /* power_cut */ false);
            let impostor = Impostor::start(cluster, member, FIRST_IMPOSTOR + number);
            let redirect =
                sockets::redirect(peer_address(member), peer_address(FIRST_IMPOSTOR + number));
            sleep_ms(for_ms).await;

            drop(impostor);
            drop(redirect);
            cluster.release(member);
        }
        ref other => unreachable!("{other:?} is of another kind"),
    }
}

/// Performs a rolling restart onto the old or current build.
async fn change_build(cluster: &Cluster, is_old: bool, gap_ms: u64) {
    for member in cluster.current() {
        if is_old && !may_roll_back(cluster) {
            return;
        }
        cluster.state(member).is_old = is_old;
        cluster.set_down_ms(member, 0);

        // A rollback kills the process. During an orderly shutdown, it could still report the new
        // feature version, and the cluster could adopt that.
        if is_old {
            cluster.kill_and_hold(member, /* power_cut */ false);
            cluster.release(member);
        } else {
            cluster.signal(member, Terminate);
        }
        sleep_ms(gap_ms).await;
    }
}

/// Whether a rollback is safe, which it is only until the cluster's feature version rises. A new
/// cluster or a fuzzed request can raise the version immediately. Otherwise it rises some seconds
/// after the last member was upgraded.
fn may_roll_back(cluster: &Cluster) -> bool {
    let plan = cluster.plan();
    let now = cluster.event_log().now();
    let event_log = cluster.event_log().lock();
    let is_recent = event_log.upgraded_at.is_none_or(|at| now - at < SECOND);
    let is_old = event_log.cluster_feature_version == Some(plan.options.old_feature_version);
    is_old && is_recent && plan.workload.fuzz_clients == 0 && !plan.changes_members()
}

/// A process with the name and the peer URLs of a member, an empty disk, and a wrong token. It is
/// killed when this is dropped.
struct Impostor(NodeId);

impl Impostor {
    /// Starts a process that poses as `member`, at the addresses that belong to `number`.
    fn start(cluster: &Cluster, member: usize, number: usize) -> Impostor {
        let plan = cluster.plan().clone();
        let event_log = cluster.event_log().clone();
        let start = Start {
            token: "another",
            client_url: client_url(number),
            joins: false,
            forces_new_cluster: false,
            ..cluster.start_of(member)
        };
        let is_alone = start.cluster.len() == 1;
        let clock = Arc::new(SimClock::new(Duration::from_secs(1_700_000_000)));
        let env = unobserved(clock, MemDisk::new(), plan.seed + number as u64);
        let mut machine = Machine::new(number, &plan.options, env, event_log.clone());

        // The impostor must stay at revision 1, unless it forms its own cluster.
        machine.on_start = Box::new(move |server| {
            let handle = server.handle();
            let event_log = event_log.clone();
            event_log.reach("process with a wrong token started");
            tokio::spawn(async move {
                while is_alone || handle.state.read().store.revision() == 1 {
                    sleep_ms(100).await;
                }
                let text = format!("a process with a wrong token got the data of m{member}");
                event_log.fail(Guarantee::MembershipSafety, text);
            });
        });

        let node = Handle::current().create_node().ip(peer_address(number).ip()).build();
        spawn_on(&node, move || machine.run(sim_settings::flags(&plan.options, &start)));
        Impostor(node.id())
    }
}

impl Drop for Impostor {
    fn drop(&mut self) {
        if let Ok(runtime) = Handle::try_current() {
            runtime.kill(self.0);
        }
    }
}
