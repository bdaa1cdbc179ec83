//! What operators and machines do to a daemon: signals, upgrades, logs that fail, and addresses
//! that lead to the wrong process.

use crate::causes::Cause;
use crate::checker::{Guarantee, Violation};
use crate::clock::SimClock;
use crate::fault::Fault;
use crate::settings;
use crate::settings::Start;
use crate::world::harness::addresses::{client_url, peer_address};
use crate::world::harness::cluster::Cluster;
use crate::world::harness::host::{Machine, spawn_on, unobserved};
use crate::world::harness::sockets;
use detcd_env::MemDisk;
use detcd_env::ProcessSignal::{Hangup, Interrupt, Terminate};
use detcd_env::log::Condition;
use madsim::runtime::Handle;
use madsim::task::NodeId;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

/// The numbers of processes with a wrong token come after those of all members.
const STRANGERS: usize = 110;

async fn pause(ms: u64) {
    tokio::time::sleep(Duration::from_millis(ms)).await;
}

/// Carries out the action with this number.
pub(super) async fn execute(cluster: &Cluster, number: usize, fault: &Fault) {
    match *fault {
        Fault::Terminate { target, signals, down_ms } => {
            let member = cluster.resolve(target);
            cluster.set_down_ms(member, down_ms);
            for signal in [Terminate, Interrupt].into_iter().take(signals as usize) {
                cluster.signal(member, signal);
                pause(down_ms / 20).await;
            }
        }
        Fault::LogOutage { target, blocks, for_ms } => {
            let member = cluster.resolve(target);
            let failing = Condition::Failing(ErrorKind::StorageFull);
            cluster.set_logs(member, if blocks { Condition::Stalled } else { failing });
            pause(for_ms).await;
            cluster.set_logs(member, Condition::Working);
            cluster.signal(member, Hangup);
        }
        Fault::Upgrade { gap_ms, rolls_back } => {
            change_build(cluster, false, gap_ms).await;
            if rolls_back && may_roll_back(cluster) {
                cluster.event_log().reach("upgrade rolled back");
                change_build(cluster, true, gap_ms).await;
            }
        }
        Fault::AcceptError { target, for_ms } => {
            let member = cluster.resolve(target);
            cluster.excuse(Cause::BrokenConnections, 1 << member, for_ms);
            let _fails = sockets::fail_accepts(peer_address(member).ip());
            pause(for_ms).await;
        }
        Fault::AddressPasses { target, to, for_ms } => {
            let (member, other) = (cluster.resolve(target), cluster.resolve(to));
            let other = if other == member { (member + 1) % cluster.members() } else { other };
            cluster.excuse(Cause::BrokenConnections, 1 << member | 1 << other, for_ms);
            let _passed = sockets::redirect(peer_address(member), peer_address(other));
            cluster.reset_connections(member);
            pause(for_ms).await;
        }
        Fault::WrongToken { target, for_ms } => {
            let member = cluster.resolve(target);
            cluster.hold_down(member, false);
            let stranger = Stranger::start(cluster, member, STRANGERS + number);
            let passed = sockets::redirect(peer_address(member), peer_address(STRANGERS + number));
            pause(for_ms).await;
            drop((stranger, passed));
            cluster.release(member);
        }
        ref other => unreachable!("{other:?} is of another kind"),
    }
}

/// Restarts one member after the other with the old build, or with the present one.
async fn change_build(cluster: &Cluster, is_old: bool, gap_ms: u64) {
    for member in cluster.current() {
        if is_old && !may_roll_back(cluster) {
            return;
        }
        cluster.state(member).is_old = is_old;
        cluster.set_down_ms(member, 0);
        // An operator who goes back is in a hurry, and the member must be gone before it is asked
        // for its version again.
        if is_old {
            cluster.hold_down(member, false);
            cluster.release(member);
        } else {
            cluster.signal(member, Terminate);
        }
        pause(gap_ms).await;
    }
}

/// The manual allows a rollback until the feature version rises. That may be under way at once in
/// a new cluster and with the first user, and otherwise some seconds after the last upgrade.
fn may_roll_back(cluster: &Cluster) -> bool {
    let (plan, now) = (cluster.plan(), cluster.event_log().now());
    let event_log = cluster.event_log().lock();
    let is_recent = event_log.upgraded_at.is_none_or(|at| now - at < 1_000_000_000);
    let is_old = event_log.cluster_feature_version == Some(plan.options.old_feature_version);
    is_old
        && is_recent
        && !plan.workload.users
        && plan.workload.fuzz_clients == 0
        && !plan.changes_members()
}

/// A process with the name and the peer URLs of a member, an empty disk, and a wrong token. It is
/// killed when this is dropped.
struct Stranger(NodeId);

impl Stranger {
    fn start(cluster: &Cluster, member: usize, number: usize) -> Stranger {
        let (plan, event_log) = (cluster.plan().clone(), cluster.event_log().clone());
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
        machine.on_start = Box::new(move |server| {
            let (handle, event_log) = (server.handle(), event_log.clone());
            event_log.reach("process with a wrong token started");
            tokio::spawn(async move {
                while is_alone || handle.state.read().store.revision() == 1 {
                    pause(100).await;
                }
                let text = format!("a process with a wrong token got the data of m{member}");
                let at = Some(event_log.now());
                event_log.violated(Violation::new(Guarantee::MembershipSafety, at, text));
            });
        });
        let node = Handle::current().create_node().ip(peer_address(number).ip()).build();
        spawn_on(&node, move || machine.run(settings::flags(&plan.options, &start)));
        Stranger(node.id())
    }
}

impl Drop for Stranger {
    fn drop(&mut self) {
        if let Ok(runtime) = Handle::try_current() {
            runtime.kill(self.0);
        }
    }
}
