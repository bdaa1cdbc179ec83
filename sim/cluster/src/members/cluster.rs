//! The members of a simulated cluster, each a runtime node running the production server, and the
//! operations on them and their links.

mod damage;
mod instances;
mod links;
mod scripted;

use super::kubernetes::ApiServer;
use super::process::{Slot, SlotState};
use super::work;
use crate::event_log::SharedEventLog;
use crate::launcher::Machine;
use crate::network::addresses::peer_address;
use crate::network::host_names::peer_urls;
use crate::network::instances::Instances;
use crate::network::resets::TrafficFaults;
use crate::network::sockets;
use crate::owned::{AbortOnDrop, Undo};
use detcd_env::ProcessSignal;
use detcd_env::locks::{Mutex, MutexGuard};
use detcd_server::Handle as ServerHandle;
use detcd_state::membership::member_id;
use detcd_timeline::record::{EventKind, ExitCause};
use futures::FutureExt;
use futures::future::BoxFuture;
use links::Cuts;
use madsim::net::NetSim;
use madsim::runtime::{Handle, NodeHandle};
use madsim::task::NodeId;
use sim_check::causes::Cause;
use sim_check::history::Token;
use sim_check::member_set::MemberSet;
use sim_check::observation::Observation;
use sim_machine::clock::{SimClock, TRUE_RATE};
use sim_machine::disk::faults::{DiskCounters, DiskFaults};
use sim_machine::disk::{SimDisk, Stalled};
use sim_machine::time::{MILLISECOND, Nanos};
use sim_plan::fault::{Fault, Target};
use sim_plan::options::Options;
use sim_plan::settings::TOKEN;
use sim_plan::{Plan, World};
use sim_settings::Start;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::Instant;

pub use super::process::{Stop, StopKind};
pub use instances::UnknownInstance;
pub use links::Link;

/// The number of the first machine that is not a member. No member has an address this high.
const FIRST_SPARE_MACHINE: usize = 100;

/// The ID of a member, as the server computes it.
pub fn id_of(options: &Options, member: usize) -> u64 {
    member_id(&peer_urls(options, member), TOKEN, None)
}

/// Maps the ID of each initial member to its slot, which is its index in the simulator. Pods get
/// their IDs only when they join.
pub fn ids(plan: &Plan) -> BTreeMap<u64, usize> {
    let known = if plan.world == World::StatefulSet { 0 } else { plan.options.members };
    (0..known).map(|member| (id_of(&plan.options, member), member)).collect()
}

/// Each client has its own IP address, with 250 clients in a subnet.
fn client_ip(client: u64) -> IpAddr {
    let subnet = u8::try_from(client / 250).expect("subnet should be in range");
    IpAddr::from([10, 2, subnet, 1 + (client % 250) as u8])
}

/// All members and links of a run. Clones refer to the same cluster.
#[derive(Clone)]
pub struct Cluster {
    inner: Arc<Inner>,
}

struct Inner {
    runtime: Handle,
    /// A node that is never paused. Its tasks resume blocked members.
    devices: NodeHandle,
    net: Arc<NetSim>,
    plan: Arc<Plan>,
    event_log: SharedEventLog,
    members: Vec<Slot>,
    run_state: Mutex<RunState>,
    clients: Mutex<Vec<NodeId>>,
    instances: Instances,
    /// The number of callers so far.
    callers: AtomicU64,
    spare_machines: AtomicUsize,
    /// The number of causes that `tolerate` has recorded.
    held_causes: AtomicU64,
    /// Set when the run ends. No fault is undone after that.
    is_over: AtomicBool,
    /// The tasks of clients, for which the run waits before it ends.
    tasks: Mutex<Vec<JoinHandle<()>>>,
    /// The faults that a scenario has injected so far.
    scripted_faults: Mutex<Vec<Fault>>,
    /// How many faults cut each link.
    cuts: Mutex<Cuts>,
    /// The stalls and connection resets that are queued for the next snapshot transfers.
    traffic_faults: TrafficFaults,
    /// Locked during a membership change, so that operators make one change at a time.
    changes: tokio::sync::Mutex<Changes>,
}

/// What the clients, faults and scripts of a run share.
#[derive(Default)]
pub struct RunState {
    /// When the faults and the clients of the current phase end.
    pub phase_end: Nanos,
    /// The healed members, which must work from then on. Empty until the first fault phase ends.
    pub healed_members: Vec<usize>,
    /// The token that all clients with `Login::Root` share.
    pub(crate) root_token: Option<Token>,
    /// Root's password, if a script has chosen it.
    pub root_password: Option<String>,
    /// The number of requests that a script has sent.
    pub(crate) scripted_requests: usize,
    /// The last backup that a client has taken, for faults to restore.
    pub backup: Option<Vec<u8>>,
}

/// What the operators know about the results of their changes.
#[derive(Default)]
pub(crate) struct Changes {
    /// Some membership change is not known to have succeeded, and may still take effect.
    pub(crate) has_unconfirmed_change: bool,
    /// Slots with an unanswered MemberAdd request that may still take effect. A member removed from
    /// such a slot could be added again under another ID.
    pub(crate) unconfirmed_adds: BTreeSet<usize>,
}

impl Cluster {
    /// Creates the nodes and starts the members. The receiver gets each process that ends by
    /// itself.
    pub fn start(
        plan: &Plan,
        event_log: &SharedEventLog,
    ) -> (Cluster, mpsc::UnboundedReceiver<Stop>) {
        let runtime = Handle::current();
        sockets::begin(plan.seed, &plan.options);
        if !plan.options.starts_together {
            for member in 0..plan.options.members {
                sockets::refuse_until_up(peer_address(member).ip());
            }
        }

        let (stops, stopped) = mpsc::unbounded_channel();
        let traffic_faults = TrafficFaults::default();
        let plan = Arc::new(plan.clone());
        let api_server = Arc::new(ApiServer::new(plan.options.members));
        let mut members = Vec::new();
        for member in 0..plan.replacement_slots().end {
            let machine = Machine::new(member, plan.seed, healthy_disk(&plan.options), event_log);
            machine.clock.set_rate(plan.options.clock_rate(member) * (TRUE_RATE / 1000));
            let slot = Slot {
                member,
                plan: plan.clone(),
                event_log: event_log.clone(),
                machine,
                state: Arc::default(),
                stops: stops.clone(),
                traffic_faults: traffic_faults.clone(),
                api_server: api_server.clone(),
            };

            // The lowest slots run the old build. Spare slots run no process until `start_added`.
            slot.state().is_old = member < plan.options.old_members;
            slot.state().is_added = member < plan.options.members;
            let options = Arc::new(plan.options_of(member));
            slot.state().options = options.clone();
            slot.state().next_options = options;
            slot.report_crashes();
            members.push(slot);
        }
        event_log.set_clocks(members.iter().map(|slot| slot.machine.clock.clone()).collect());

        let devices = runtime.create_node().name("devices").build();
        let inner = Inner {
            runtime,
            devices,
            net: NetSim::current(),
            plan: plan.clone(),
            event_log: event_log.clone(),
            members,
            run_state: Mutex::default(),
            clients: Mutex::default(),
            instances: Instances::default(),
            callers: AtomicU64::new(0),
            spare_machines: AtomicUsize::new(0),
            held_causes: AtomicU64::new(0),
            is_over: AtomicBool::new(false),
            tasks: Mutex::default(),
            scripted_faults: Mutex::default(),
            cuts: Mutex::default(),
            traffic_faults: traffic_faults.clone(),
            changes: tokio::sync::Mutex::default(),
        };
        let cluster = Cluster { inner: Arc::new(inner) };
        cluster.block_for_work();
        for slot in &cluster.inner.members {
            slot.launch();
        }
        (cluster, stopped)
    }

    /// Installs hooks that notice when a real thread would block: on the disk, which fails the run,
    /// and in long computations, which pause the member.
    fn block_for_work(&self) {
        for member in 0..self.slot_count() {
            // The cluster owns the disks and clocks, so a strong reference would be a cycle.
            let weak = Arc::downgrade(&self.inner);
            self.disk(member).on_blocked(move || {
                if let Some(inner) = weak.upgrade() {
                    Cluster { inner }.check_blocking_call(member);
                }
            });

            let weak = Arc::downgrade(&self.inner);
            self.clock(member).on_work(move |records| match weak.upgrade() {
                Some(inner) => Cluster { inner }.charge_work(member, records),
                None => Instant::now(),
            });
        }
    }

    /// Tells the oracle if the member, and not the simulator, blocks on the member's disk.
    fn check_blocking_call(&self, member: usize) {
        if madsim::plugin::node() == self.machine(member).node {
            self.event_log().observe(Observation::BlockedOnDisk { member });
        }
    }

    /// Pauses all tasks of a member until `until`. A running task continues until it yields.
    pub fn block_member(&self, member: usize, until: Instant) {
        self.pause(member);
        // No task of this member runs meanwhile, so a task of another node has to resume it.
        let cluster = self.clone();
        self.inner.devices.spawn(async move {
            tokio::time::sleep_until(until).await;
            cluster.resume(member);
        });
    }

    /// Charges a member the time for visiting `records` records. Returns when the work is done.
    fn charge_work(&self, member: usize, records: u64) -> Instant {
        // The simulator itself reads the state of members too; that takes no time.
        if madsim::plugin::node() != self.machine(member).node {
            return Instant::now();
        }

        let time = Duration::from_nanos(self.plan().options.record_ns * records);
        let records_in_step = self.state(member).worker.add(records);
        let until = self.state(member).worker.busy(time);
        if until - Instant::now() >= work::PAUSE_MIN {
            self.block_member(member, until);
            self.event_log().reach("event loop blocked by CPU work");
        }

        self.event_log().observe(Observation::Worked { member, records: records_in_step });
        until
    }

    pub fn plan(&self) -> &Plan {
        &self.inner.plan
    }

    pub fn event_log(&self) -> &SharedEventLog {
        &self.inner.event_log
    }

    pub fn run_state(&self) -> MutexGuard<'_, RunState> {
        self.inner.run_state.lock()
    }

    /// The maximum number of members in this run, including those that are not added yet or
    /// already removed. `current` returns the actual membership.
    pub fn slot_count(&self) -> usize {
        self.inner.members.len()
    }

    /// The current members, by the newest configuration that any member has applied.
    pub fn current(&self) -> Vec<usize> {
        self.inner.event_log.view().current()
    }

    pub fn traffic_faults(&self) -> &TrafficFaults {
        &self.inner.traffic_faults
    }

    pub fn api_server(&self) -> &ApiServer {
        &self.inner.members[0].api_server
    }

    pub(crate) fn changes(&self) -> &tokio::sync::Mutex<Changes> {
        &self.inner.changes
    }

    /// Starts the process of an added member, unless it was started before or a fault holds it
    /// down.
    pub fn start_added(&self, member: usize) {
        let is_up = self.event_log().view().members[member].up;
        let mut state = self.state(member);
        let was_added = std::mem::replace(&mut state.is_added, true);
        if was_added || is_up || state.holds > 0 {
            return;
        }
        drop(state);
        self.inner.members[member].launch();
    }

    /// Whether this slot is for a member that joins later, not for an initial member.
    pub(crate) fn is_added_member(&self, member: usize) -> bool {
        member >= self.inner.plan.options.members
    }

    pub fn net(&self) -> &NetSim {
        &self.inner.net
    }

    /// Makes a node for a client.
    pub fn client_node(&self, client: u64) -> madsim::runtime::NodeHandle {
        let runtime = &self.inner.runtime;
        let node = runtime.create_node().name(format!("c{client}")).ip(client_ip(client)).build();
        self.inner.clients.lock().push(node.id());
        node
    }

    /// Allocates the number of a new client.
    pub(crate) fn next_client(&self) -> u64 {
        self.inner.callers.fetch_add(1, Ordering::Relaxed)
    }

    /// A new machine with an empty disk, for a process that is not a member of this cluster.
    pub fn spare_machine(&self) -> Machine {
        let number =
            FIRST_SPARE_MACHINE + self.inner.spare_machines.fetch_add(1, Ordering::Relaxed);
        Machine::new(number, self.plan().seed, DiskFaults::none(), self.event_log())
    }

    /// Registers a task of a client, for which the run waits before it ends.
    pub(crate) fn add_task(&self, task: JoinHandle<()>) {
        self.inner.tasks.lock().push(task);
    }

    /// Removes and returns the client tasks that have been registered so far.
    pub fn take_tasks(&self) -> Vec<JoinHandle<()>> {
        std::mem::take(&mut *self.inner.tasks.lock())
    }

    /// When the faults and the clients of the current phase end.
    pub fn phase_end(&self) -> Nanos {
        self.run_state().phase_end
    }

    /// The members that clients call: all current members during the first fault phase, and
    /// afterwards only those whose faults have been ended.
    pub fn endpoints(&self) -> Vec<usize> {
        let healed = self.run_state().healed_members.clone();
        if healed.is_empty() { self.current() } else { healed }
    }

    /// Restarts a member on its second peer address, leaving the first unbound.
    pub fn move_member(&self, member: usize) {
        self.state(member).has_moved = true;
        self.kill_and_hold(member, /* power_cut */ false);
        self.release(member);
        self.event_log().reach("member moved");
    }

    /// An [`Undo`] that runs `undo`, unless the run has ended or a guarantee was violated.
    pub fn undo(&self, undo: impl FnOnce(&Cluster) + Send + 'static) -> Undo {
        let cluster = self.clone();
        Undo::new(move || {
            let is_over = cluster.inner.is_over.load(Ordering::Relaxed);
            if !is_over && !cluster.event_log().has_violation() {
                undo(&cluster);
            }
        })
    }

    /// Records a fault in the ledger of causes, so that the checkers accept its effects. The cause
    /// ends `in_flight` after it is undone, when the last affected packet or fsync has completed.
    pub fn tolerate(&self, cause: Cause, members: MemberSet, in_flight: Duration) -> Undo {
        let number = self.inner.held_causes.fetch_add(1, Ordering::Relaxed);
        self.event_log().observe(Observation::CauseHeld { number, cause, members });
        self.undo(move |cluster| {
            let lasts = in_flight.as_nanos() as Nanos;
            cluster.event_log().observe(Observation::CauseReleased { number, lasts });
        })
    }

    /// Makes some operations of a member's disk hang, even across its restarts.
    pub fn stall_disk(&self, member: usize, stalled: Stalled) -> Undo {
        let cause = match stalled {
            Stalled::Device | Stalled::Everything => Cause::StalledSyncs,
            Stalled::DataSyncs => Cause::BadDisk,
            Stalled::Reads => Cause::StalledReads,
        };
        let stall = self.disk(member).stall(stalled);
        Undo::new(move || drop(stall)).and(self.tolerate(cause, 1 << member, Duration::ZERO))
    }

    /// Ends a fault after `time`, in the background.
    pub fn undo_after(&self, time: Duration, undo: Undo) {
        self.inner.devices.spawn(async move {
            tokio::time::sleep(time).await;
            drop(undo);
        });
    }

    pub fn machine(&self, member: usize) -> &Machine {
        &self.inner.members[member].machine
    }

    pub fn disk(&self, member: usize) -> &SimDisk {
        &self.machine(member).disk
    }

    pub fn clock(&self, member: usize) -> &SimClock {
        &self.machine(member).clock
    }

    /// The server of a member, if it is up.
    pub fn server(&self, member: usize) -> Option<ServerHandle> {
        self.state(member).server.clone()
    }

    /// Spawns `work` in a member's process; `None` if the member is down.
    ///
    /// The returned future yields `None` if the process ends first. Dropping it cancels the work.
    pub fn spawn_in_process<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
        &self,
        member: usize,
        work: impl FnOnce(ServerHandle) -> F,
    ) -> Option<BoxFuture<'static, Option<T>>> {
        let work = work(self.server(member)?);
        let node = self.inner.runtime.get_node(self.machine(member).node)?;

        let (reply, response) = oneshot::channel();
        let task = AbortOnDrop(node.spawn(async move {
            let _gone = reply.send(work.await);
        }));
        let ended = async move {
            // The future owns the task, so that dropping it aborts the task.
            let _task = task;
            response.await.ok()
        };
        Some(ended.boxed())
    }

    /// Locks what the simulator tracks about a member across its restarts.
    pub fn state(&self, member: usize) -> MutexGuard<'_, SlotState> {
        self.inner.members[member].state()
    }

    /// Resolves a target to a member in the current cluster state.
    pub fn resolve(&self, target: Target) -> usize {
        let view = self.inner.event_log.view();
        let current = view.current();
        let [old_leader, leader] = view.leaders;

        match target {
            // This is the most recently elected member, even if it is down. Each target falls back
            // to some member if none fits, for example before the first election.
            Target::Leader => leader.unwrap_or(0),
            Target::OldLeader => {
                old_leader.unwrap_or(*current.last().expect("a cluster has members"))
            }
            Target::Follower => {
                let mut voters = view.voters().into_iter();
                voters.find(|member| Some(*member) != leader).unwrap_or(current[0])
            }
            Target::Trigger => unreachable!("a trigger puts its member in this place"),
            Target::LongestLog => current
                .into_iter()
                .min_by_key(|member| Reverse(view.members[*member].persisted))
                .expect("a cluster has members"),
            Target::ShortestLog => current
                .into_iter()
                .min_by_key(|member| view.members[*member].persisted)
                .expect("a cluster has members"),
            Target::Newcomer => {
                let voters = view.voters();
                let learner = current.iter().find(|member| !voters.contains(member));
                *learner.or(current.iter().max()).expect("a cluster has members")
            }
            Target::Any(number) => current[number % current.len()],
            // A script can also target a member that was removed, or has not been added yet. In
            // the other worlds, such a member may come back.
            Target::Member(member) if self.plan().is_scripted => member,
            Target::Member(member) if !self.plan().world.is_cluster() => member,
            Target::Member(member) if current.contains(&member) => member,
            // `current` lacks an initial member until some member has applied its bootstrap entry.
            Target::Member(member)
                if member < self.plan().options.members && !view.is_removed(member) =>
            {
                member
            }
            Target::Member(member) => current[member % current.len()],
        }
    }

    /// Kills a member's process. With `power_cut`, its unsynced writes may be lost too. It stays
    /// down until each `kill_and_hold` is matched by a `release`.
    pub fn kill_and_hold(&self, member: usize, power_cut: bool) {
        let view = self.inner.event_log.view().members[member].clone();
        self.state(member).holds += 1;
        // A process that has already exited by itself does not count as crashed.
        if view.up && self.machine(member).exit().is_none() {
            self.event_log().add_cause(Cause::Crash, 1 << member);
        }
        if view.up && view.is_leader && power_cut {
            self.event_log().reach("leader crashed");
            if self.event_log().now() < view.elected_at + 100 * MILLISECOND {
                self.event_log().reach("crash soon after election");
            }
        }

        let machine = self.machine(member);
        let loss = if power_cut {
            let lost = machine.cut_power();
            if lost.torn > 0 {
                self.inner.event_log.reach("crash with a write in flight");
            }
            // Check that the checkpoint which survives the power cut can be loaded.
            if self.state(member).has_started {
                crate::event_log::images::read_back(self.event_log(), member, &machine.disk);
            }
            ExitCause::PowerCut(lost)
        } else {
            machine.kill();
            ExitCause::Killed
        };

        let mut state = self.state(member);
        state.server = None;
        state.is_terminated = false;
        state.pauses = 0;
        drop(state);
        self.inner.event_log.record_exit(member, loss);
    }

    /// Like `kill_and_hold`, until the result is dropped.
    pub fn hold_down(&self, member: usize, power_cut: bool) -> Undo {
        self.kill_and_hold(member, power_cut);
        self.undo(move |cluster| cluster.release(member))
    }

    /// Undoes one `kill_and_hold`. After the last one the process starts again.
    pub fn release(&self, member: usize) {
        let mut state = self.state(member);
        assert!(state.holds > 0, "member {member} is not held down");
        state.holds -= 1;
        let was_last_hold = state.holds == 0;
        drop(state);

        if was_last_hold && !self.inner.event_log.view().members[member].is_retired {
            self.inner.members[member].launch();
        }
    }

    /// Sends a signal to the process of a member, if there is one. Any signal but SIGHUP begins a
    /// shutdown, which is recorded for the checkers.
    pub fn signal(&self, member: usize, signal: ProcessSignal) {
        let is_delivered = self.machine(member).signal(signal);
        if !is_delivered || signal == ProcessSignal::Hangup {
            return;
        }

        let mut state = self.state(member);
        // A second signal terminates the process immediately.
        if state.is_terminated {
            self.event_log().add_cause(Cause::BrokenConnections, 1 << member);
        }
        state.is_terminated = true;
        self.event_log().begin(Cause::Stopping, 1 << member);
    }

    /// Returns a member's log and audit log output across all restarts.
    pub fn logs(&self, member: usize) -> [String; 2] {
        self.machine(member).outputs.each_ref().map(|output| output.text())
    }

    /// How the next process of a member is started.
    pub fn start_of(&self, member: usize) -> Start {
        self.inner.members[member].start()
    }

    /// Resets the connections that a member serves.
    pub fn reset_connections(&self, member: usize) {
        self.event_log().reset_connections(member);
        sockets::reset(peer_address(member).ip());
    }

    /// Sets whether the member is started with `--force-new-cluster` from now on.
    pub fn set_forces_new_cluster(&self, member: usize, forces_new_cluster: bool) {
        self.state(member).forces_new_cluster = forces_new_cluster;
    }

    /// Whether a `kill_and_hold` has not been released yet.
    pub fn is_held_down(&self, member: usize) -> bool {
        self.state(member).holds > 0
    }

    /// Freezes a member's process until each `pause` is matched by a `resume`.
    pub fn pause(&self, member: usize) {
        let mut state = self.state(member);
        state.pauses += 1;
        if state.pauses == 1 {
            self.inner.event_log.add_to_timeline(Some(member), || EventKind::Paused);
            self.inner.runtime.pause(self.machine(member).node);
        }
    }

    /// Undoes one `pause`. After the last one the process runs again.
    pub fn resume(&self, member: usize) {
        let mut state = self.state(member);
        // A process that died meanwhile is no longer paused.
        let Some(left) = state.pauses.checked_sub(1) else { return };
        state.pauses = left;
        if left == 0 {
            self.event_log().end(Cause::Paused, 1 << member);
            self.inner.event_log.add_to_timeline(Some(member), || EventKind::Resumed);
            self.inner.runtime.resume(self.machine(member).node);
        }
    }

    pub fn is_paused(&self, member: usize) -> bool {
        self.state(member).pauses > 0
    }

    /// Sets how long the member stays down if a disk fault stops it.
    pub fn set_down_ms(&self, member: usize, down_ms: u64) {
        self.state(member).down_ms = down_ms;
    }

    /// Sets whether only the member's process restarts after a disk fault, and not the whole
    /// machine.
    pub fn set_keeps_page_cache(&self, member: usize, keeps: bool) {
        self.state(member).keeps_page_cache = keeps;
    }

    pub fn keeps_page_cache(&self, member: usize) -> bool {
        self.state(member).keeps_page_cache
    }

    pub fn down_ms(&self, member: usize) -> u64 {
        self.state(member).down_ms
    }

    /// Whether a disk fault since the start of the process explains why it stopped.
    pub fn is_tolerated(&self, stop: &Stop) -> bool {
        let member = stop.member;
        let disk = self.disk(member);
        let faults_now = fatal_faults(disk.counters(), stop.at_start);
        let faults_at_boot = fatal_faults(self.state(member).counters, stop.at_start);
        disk.has_crashed() || faults_now > faults_at_boot
    }

    /// How often the member's process has been started.
    pub fn boots(&self, member: usize) -> u64 {
        self.state(member).boot
    }

    /// The nodes of all clients.
    fn client_nodes(&self) -> Vec<NodeId> {
        self.inner.clients.lock().clone()
    }

    /// Ends the effects of faults that outlast the faults themselves, so that the member runs.
    pub fn heal_member(&self, member: usize) {
        self.disk(member).disarm_crash();
        self.clock(member).set_rate(TRUE_RATE);

        // A process that a disk fault has hit needs a restart. The hold is released below.
        let reason = self.server(member).and_then(|server| server.lifecycle.stop_reason());
        if self.disk(member).has_crashed() {
            self.kill_and_hold(member, /* power_cut */ true);
        } else if let Some(reason) = reason {
            // The process is stopping, but its exit may take seconds. Report the stop now, so that
            // it is restarted immediately.
            let boot = self.boots(member);
            let kind = StopKind::from(&reason);
            let reason = format!("{reason:?}");
            self.set_down_ms(member, 0);
            let stops = &self.inner.members[member].stops;
            let _over = stops.send(Stop { member, boot, kind, reason, at_start: false });
        }

        // Release all holds at once.
        if self.is_held_down(member) {
            self.state(member).holds = 1;
            self.release(member);
        }
    }

    /// Ends all processes, so that nothing outlives the run.
    pub fn kill_all(&self) {
        self.inner.is_over.store(true, Ordering::Relaxed);
        for member in &self.inner.members {
            member.machine.kill();
            member.state().server = None;
        }
        for client in self.client_nodes() {
            self.inner.runtime.kill(client);
        }
        self.inner.instances.clear();
    }

    /// Makes the runtime forget finished tasks, and records how many tasks each member has.
    pub fn prune(&self) {
        let tasks = self.inner.runtime.metrics().num_tasks_by_node();
        for (number, member) in self.inner.members.iter().enumerate() {
            let count = tasks.get(&format!("m{number}")).copied().unwrap_or(0);
            member.state().tasks = count;
        }
    }

    /// The number of tasks of a member's process when they were last counted.
    pub fn tasks(&self, member: usize) -> usize {
        self.state(member).tasks
    }
}

/// The number of disk faults that may cause a member to exit. A full disk, a temporary read error
/// or a lack of file descriptors may prevent startup, but none of them stops a running member.
fn fatal_faults(counters: DiskCounters, at_start: bool) -> u64 {
    let transient = counters.full + counters.temporary_read_errors + counters.descriptors_exhausted;
    let startup = if at_start { transient } else { 0 };
    counters.failed_writes + counters.failed_syncs + startup + counters.misdirected
}

/// A healthy disk with the plan's latency.
pub fn healthy_disk(options: &Options) -> DiskFaults {
    let (low, high) = options.fsync_us;
    DiskFaults {
        sync_latency: Duration::from_micros(low)..Duration::from_micros(high),
        cold_reads_per_mille: options.cold_reads_per_mille,
        sector_bytes: options.disks.sector_bytes,
        copy_on_write: options.disks.copy_on_write,
        writes_whole_blocks: options.disks.writes_whole_blocks,
        reclaim_delay: Duration::from_millis(options.disks.reclaim_delay_ms),
        metadata_latency: Duration::from_micros(options.disks.metadata_latency_us),
        ..DiskFaults::none()
    }
}
