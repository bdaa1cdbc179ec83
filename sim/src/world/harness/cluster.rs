//! The members of a simulated cluster: nodes of the simulated runtime that run the shipped server,
//! with all operations on them and on the links between them.

use super::addresses::peer_address;
use super::host_names::peer_urls;
use super::owned::Owned;
use super::process::{Slot, SlotState};
use super::resets::Breaks;
use super::{sockets, work};
use crate::causes::Cause;
use crate::checker::raft::MemberSet;
use crate::checker::responsive::Step;
use crate::checker::{Guarantee, responsive};
use crate::clock::{SimClock, TRUE_RATE};
use crate::disk::SimDisk;
use crate::disk::faults::{DiskCounters, DiskFaults};
use crate::fault::{Direction, Target};
use crate::options::Options;
use crate::plan::Plan;
use crate::random::SimRng;
use crate::settings::{Start, TOKEN};
use crate::time::{MILLISECOND, Nanos};
use crate::world::event_log::{EventLog, SharedEventLog};
use detcd_env::ProcessSignal;
use detcd_env::log::Condition;
use detcd_server::Handle as ServerHandle;
use detcd_state::membership::member_id;
use detcd_timeline::record::{Loss, Lost, What};
use futures::FutureExt;
use futures::future::BoxFuture;
use madsim::net::NetSim;
use madsim::runtime::{Handle, NodeHandle};
use madsim::task::NodeId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::Instant;

pub(crate) use super::process::Stop;

/// The wall-clock time at which every run begins.
pub(crate) const EPOCH: Duration = Duration::from_secs(1_700_000_000);

/// The id of a member, as the server computes it.
pub(crate) fn id_of(options: &Options, member: usize) -> u64 {
    member_id(&peer_urls(options, member), TOKEN, None)
}

/// The number of each member by its id.
pub(crate) fn ids(options: &Options) -> BTreeMap<u64, usize> {
    (0..options.members).map(|m| (id_of(options, m), m)).collect()
}

struct Member {
    node: NodeId,
    slot: Slot,
}

/// All members and links of a run.
#[derive(Clone)]
pub(crate) struct Cluster {
    inner: Arc<Inner>,
}

/// A directed link, and how many faults cut it.
type Cut = (NodeId, NodeId, u32);

struct Inner {
    runtime: Handle,
    /// The node of the tasks that resume members which stand still.
    devices: NodeHandle,
    net: Arc<NetSim>,
    pub(crate) plan: Plan,
    pub(crate) event_log: SharedEventLog,
    members: Vec<Member>,
    clients: Mutex<Vec<NodeId>>,
    /// The number of callers so far.
    callers: AtomicU64,
    /// The tasks of clients, for which the run waits before it ends.
    tasks: Mutex<Vec<JoinHandle<()>>>,
    /// How many faults cut each link.
    cuts: Mutex<BTreeMap<(u64, u64), Cut>>,
    /// The transfers of states that are to break off.
    breaks: Breaks,
    /// Held during a change of the members: operators make one at a time, as far as they know.
    pub(crate) changes: tokio::sync::Mutex<Changes>,
}

/// What the operators know about the results of their changes.
#[derive(Default)]
pub(crate) struct Changes {
    /// The result of a change is unknown: it may still be made.
    pub(crate) uncertain: bool,
    /// Slots whose addition got no response and may still be made. A member that is removed there
    /// may have to be added again, under another id.
    pub(crate) doubtful: BTreeSet<usize>,
}

impl Cluster {
    /// Makes the nodes and starts the members.
    pub(crate) fn start(
        plan: &Plan,
        event_log: &SharedEventLog,
    ) -> (Cluster, mpsc::UnboundedReceiver<Stop>) {
        let runtime = Handle::current();
        sockets::begin(plan.seed, plan.options.wire);
        event_log.prepare(plan);
        let (stops, stopped) = mpsc::unbounded_channel();
        let breaks = Breaks::default();
        let member = |member: usize| {
            let clock = SimClock::new(EPOCH);
            clock.set_rate(plan.options.clock_rate(member) * (TRUE_RATE / 1000));
            let rng = SimRng::new(plan.seed, &format!("interruptions/{member}"));
            clock.interrupt(rng, plan.options.interruptions_per_mille);
            let label = format!("disk/{member}");
            let disk = SimDisk::new(plan.seed, &label, usual_disk(&plan.options));
            let slot = Slot {
                member,
                plan: plan.clone(),
                event_log: event_log.clone(),
                disk,
                clock,
                state: Arc::default(),
                stops: stops.clone(),
                breaks: breaks.clone(),
                outputs: Default::default(),
            };
            slot.state().is_old = member < plan.options.old_members;
            slot.state().is_added = member < plan.options.members;
            slot.report_crashes();
            let process = slot.clone();
            let node = runtime
                .create_node()
                .name(format!("m{member}"))
                .ip(peer_address(member).ip())
                .init(move || process.clone().run())
                .build();
            Member { node: node.id(), slot }
        };
        let members: Vec<Member> = (0..plan.slots()).map(member).collect();
        event_log.set_clocks(members.iter().map(|member| member.slot.clock.clone()).collect());
        let devices = runtime.create_node().name("devices").build();
        let inner = Inner {
            runtime,
            devices,
            net: NetSim::current(),
            plan: plan.clone(),
            event_log: event_log.clone(),
            members,
            clients: Mutex::default(),
            callers: AtomicU64::new(0),
            tasks: Mutex::default(),
            cuts: Mutex::default(),
            breaks: breaks.clone(),
            changes: tokio::sync::Mutex::default(),
        };
        let cluster = Cluster { inner: Arc::new(inner) };
        cluster.block_for_work();
        (cluster, stopped)
    }

    /// Makes a member stand still for what blocks its thread: a read from the device, or long work.
    fn block_for_work(&self) {
        for member in 0..self.members() {
            let inner = Arc::downgrade(&self.inner);
            let cluster = move || inner.upgrade().map(|inner| Cluster { inner });
            let owner = cluster.clone();
            self.disk(member).on_hold(move |until| {
                owner().into_iter().for_each(|cluster| cluster.block_member(member, until));
            });
            self.clock(member).on_work(move |records| {
                cluster().map_or_else(Instant::now, |cluster| cluster.worked(member, records))
            });
        }
    }

    /// Stops all tasks of a member until then. (The simulated runtime first ends the present step.)
    pub(crate) fn block_member(&self, member: usize, until: Instant) {
        self.pause(member);
        // No task of this member runs meanwhile, so a task of another node has to resume it.
        let cluster = self.clone();
        self.inner.devices.spawn(async move {
            tokio::time::sleep_until(until).await;
            cluster.resume(member);
        });
    }

    /// Notes that a member's task has looked at so many records. Returns when that work is done.
    fn worked(&self, member: usize, records: u64) -> Instant {
        // The simulator itself reads the state of members too; that takes no time.
        if madsim::plugin::node() != self.inner.members[member].node {
            return Instant::now();
        }
        let options = &self.plan().options;
        let (done, until) = {
            let mut state = self.state(member);
            let time = Duration::from_nanos(options.record_ns * records);
            (state.worker.add(records), state.worker.busy(time))
        };
        if until - Instant::now() >= work::NOTICED {
            self.block_member(member, until);
            self.event_log().reach("stood still for its work");
        }
        self.event_log().judge(Guarantee::Responsive);
        let step = Step { at: self.event_log().now(), member, records: done };
        if let Err(violation) = responsive::check(&step, options.apply_step_keys as u64) {
            self.event_log().violated(violation);
        }
        until
    }

    pub(crate) fn plan(&self) -> &Plan {
        &self.inner.plan
    }

    pub(crate) fn event_log(&self) -> &SharedEventLog {
        &self.inner.event_log
    }

    /// The most members that this run may have (`Plan::slots`), including those that are not added
    /// yet or already removed. `current` has the present ones.
    pub(crate) fn members(&self) -> usize {
        self.inner.members.len()
    }

    /// The present members, by the newest configuration that any member has applied.
    pub(crate) fn current(&self) -> Vec<usize> {
        self.inner.event_log.lock().current()
    }

    pub(crate) fn breaks(&self) -> &Breaks {
        &self.inner.breaks
    }

    pub(crate) fn changes(&self) -> &tokio::sync::Mutex<Changes> {
        &self.inner.changes
    }

    /// Starts the process of a member that was added.
    pub(crate) fn start_added(&self, member: usize) {
        let mut state = self.state(member);
        if std::mem::replace(&mut state.is_added, true) || state.holds > 0 {
            return;
        }
        drop(state);
        let node = self.inner.members[member].node;
        self.inner.runtime.kill(node);
        self.inner.runtime.restart(node);
    }

    pub(crate) fn is_added_member(&self, member: usize) -> bool {
        member >= self.inner.plan.options.members
    }

    pub(crate) fn net(&self) -> &NetSim {
        &self.inner.net
    }

    /// Makes a node for a client.
    pub(crate) fn client_node(&self, client: u64) -> madsim::runtime::NodeHandle {
        let (net, host) = (client / 250, 1 + client % 250);
        let part = |n: u64| u8::try_from(n).expect("few clients");
        let ip = [10, 2, part(net), part(host)];
        let runtime = &self.inner.runtime;
        let node = runtime.create_node().name(format!("c{client}")).ip(ip.into()).build();
        self.inner.clients.lock().expect("not poisoned").push(node.id());
        node
    }

    pub(crate) fn next_client(&self) -> u64 {
        self.inner.callers.fetch_add(1, Ordering::Relaxed)
    }

    /// Notes a task of a client, for which the run waits before it ends.
    pub(crate) fn add_task(&self, task: JoinHandle<()>) {
        self.inner.tasks.lock().expect("not poisoned").push(task);
    }

    pub(crate) fn take_tasks(&self) -> Vec<JoinHandle<()>> {
        std::mem::take(&mut *self.inner.tasks.lock().expect("not poisoned"))
    }

    /// When the faults and the clients of the present phase end.
    pub(crate) fn phase_end(&self) -> Nanos {
        self.event_log().lock().phase_end
    }

    /// The members that clients call: all present ones, and after the healing the healed ones.
    pub(crate) fn endpoints(&self) -> Vec<usize> {
        let event_log = self.event_log().lock();
        if event_log.core.is_empty() { event_log.current() } else { event_log.core.clone() }
    }

    /// Restarts a member at its second peer address. Nobody listens at the first one any more.
    pub(crate) fn move_member(&self, member: usize) {
        self.state(member).has_moved = true;
        self.hold_down(member, false);
        self.release(member);
        self.event_log().reach("member moved");
    }

    /// Enters the cause of a fault that lasts for so long, or until the phase ends.
    pub(crate) fn excuse(&self, cause: Cause, members: MemberSet, for_ms: u64) {
        self.event_log().strike_for(cause, members, self.within_phase(for_ms));
    }

    /// So many milliseconds, or the rest of the phase if that is shorter.
    pub(crate) fn within_phase(&self, ms: u64) -> Duration {
        let left = self.phase_end().saturating_sub(self.event_log().now());
        Duration::from_nanos(left.min(ms * MILLISECOND))
    }

    /// Makes the syncs of a member wait for a time.
    pub(crate) fn stall_syncs(&self, member: usize, time: Duration) {
        self.disk(member).stall(time);
        self.event_log().strike_for(Cause::StalledSyncs, 1 << member, time);
    }

    pub(crate) fn disk(&self, member: usize) -> &SimDisk {
        &self.inner.members[member].slot.disk
    }

    pub(crate) fn clock(&self, member: usize) -> &SimClock {
        &self.inner.members[member].slot.clock
    }

    /// The server of a member, if it is up.
    pub(crate) fn server(&self, member: usize) -> Option<ServerHandle> {
        self.state(member).server.clone()
    }

    /// Runs some work in a member's process; nothing if that is down. The work ends with the
    /// process, or when its caller stops waiting.
    pub(crate) fn within<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
        &self,
        member: usize,
        work: impl FnOnce(ServerHandle) -> F,
    ) -> Option<BoxFuture<'static, Option<T>>> {
        let work = work(self.server(member)?);
        let node = self.inner.runtime.get_node(self.inner.members[member].node)?;
        let (reply, response) = oneshot::channel();
        let task = Owned(node.spawn(async move {
            let _gone = reply.send(work.await);
        }));
        let ended = async move {
            let _task = task;
            response.await.ok()
        };
        Some(ended.boxed())
    }

    pub(crate) fn state(&self, member: usize) -> MutexGuard<'_, SlotState> {
        self.inner.members[member].slot.state()
    }

    /// The member that a target means at this moment.
    pub(crate) fn resolve(&self, target: Target) -> usize {
        let event_log = self.inner.event_log.lock();
        let current = event_log.current();
        let by_log = |want_longest: bool| {
            let key = |m: &usize| {
                let persisted = event_log.members[*m].persisted;
                if want_longest { u64::MAX - persisted } else { persisted }
            };
            current.iter().copied().min_by_key(key).expect("a cluster has members")
        };
        match target {
            Target::Leader => event_log.leaders[1].unwrap_or(0),
            Target::OldLeader => {
                event_log.leaders[0].unwrap_or(*current.last().expect("a cluster has members"))
            }
            Target::Follower => {
                let mut voters = event_log.voters().into_iter();
                voters.find(|member| Some(*member) != event_log.leaders[1]).unwrap_or(current[0])
            }
            Target::Trigger => unreachable!("a trigger puts its member in this place"),
            Target::LongestLog => by_log(true),
            Target::ShortestLog => by_log(false),
            Target::Member(member) if current.contains(&member) => member,
            Target::Member(member) => current[member % current.len()],
        }
    }

    /// Ends the process. It stays down until `release` was called as often as this.
    pub(crate) fn hold_down(&self, member: usize, power_cut: bool) {
        let view = self.inner.event_log.lock().members[member].clone();
        self.state(member).holds += 1;
        if view.up && !self.state(member).has_exited {
            self.event_log().strike(Cause::Crash, 1 << member);
        }
        let disk = self.disk(member);
        if view.up && power_cut {
            let event_log = &self.inner.event_log;
            if view.leads {
                event_log.reach("leader crashed");
                if event_log.now() < view.elected_at + 100_000_000 {
                    event_log.reach("crash soon after election");
                }
            }
        }
        self.inner.runtime.kill(self.inner.members[member].node);
        let loss = if power_cut {
            let lost = cut_power(disk);
            if lost.torn > 0 {
                self.inner.event_log.reach("crash with a write in flight");
            }
            if self.state(member).came_up {
                crate::world::event_log::images::read_back(self.event_log(), member, disk);
            }
            Loss::PowerCut(lost)
        } else {
            disk.kill();
            Loss::Killed
        };
        let mut state = self.state(member);
        (state.server, state.kill, state.is_terminated) = (None, None, false);
        state.pauses = 0;
        drop(state);
        self.inner.event_log.went_down(member, loss);
    }

    /// Undoes one `hold_down`. After the last one the process starts again.
    pub(crate) fn release(&self, member: usize) {
        let mut state = self.state(member);
        assert!(state.holds > 0, "member {member} is not held down");
        state.holds -= 1;
        let start = state.holds == 0;
        drop(state);
        if start && !self.inner.event_log.lock().members[member].out {
            let node = self.inner.members[member].node;
            // A restart without a kill leaves the address in use.
            self.inner.runtime.kill(node);
            self.inner.runtime.restart(node);
        }
    }

    /// Sends a signal to the process of a member, if there is one.
    pub(crate) fn signal(&self, member: usize, signal: ProcessSignal) {
        let mut state = self.state(member);
        if state.kill.as_ref().is_some_and(|kill| kill.try_send(signal).is_ok()) {
            if signal == ProcessSignal::Hangup {
                return;
            }
            // A second signal ends the process at once.
            if std::mem::replace(&mut state.is_terminated, true) {
                self.event_log().strike(Cause::BrokenConnections, 1 << member);
            }
            self.event_log().begin(Cause::Stopping, 1 << member);
        }
    }

    /// Makes the outputs of a member's logs fail, block or work.
    pub(crate) fn set_logs(&self, member: usize, condition: Condition) {
        self.inner.members[member].slot.outputs.iter().for_each(|output| output.set(condition));
    }

    /// All that the processes of a member have written to the log, and to the audit log.
    pub(crate) fn logs(&self, member: usize) -> [String; 2] {
        self.inner.members[member].slot.outputs.each_ref().map(|output| output.text())
    }

    /// How the next process of a member is started.
    pub(crate) fn start_of(&self, member: usize) -> Start {
        self.inner.members[member].slot.start(self.boots(member) + 1)
    }

    /// Resets the connections that a member serves.
    pub(crate) fn reset_connections(&self, member: usize) {
        self.event_log().reset_connections(member);
        sockets::reset(peer_address(member).ip());
    }

    /// Sets whether the member is started with `--force-new-cluster` from now on.
    pub(crate) fn set_forced(&self, member: usize, forced: bool) {
        self.state(member).forced = forced;
    }

    pub(crate) fn is_held_down(&self, member: usize) -> bool {
        self.state(member).holds > 0
    }

    pub(crate) fn pause(&self, member: usize) {
        let mut state = self.state(member);
        state.pauses += 1;
        if state.pauses == 1 {
            self.inner.event_log.keep(Some(member), || What::Paused);
            self.inner.runtime.pause(self.inner.members[member].node);
        }
    }

    pub(crate) fn resume(&self, member: usize) {
        let mut state = self.state(member);
        // A process that died meanwhile is no longer paused.
        let Some(left) = state.pauses.checked_sub(1) else { return };
        state.pauses = left;
        if left == 0 {
            self.event_log().end(Cause::Paused, 1 << member);
            self.inner.event_log.keep(Some(member), || What::Resumed);
            self.inner.runtime.resume(self.inner.members[member].node);
        }
    }

    pub(crate) fn is_paused(&self, member: usize) -> bool {
        self.state(member).pauses > 0
    }

    /// Sets how long the member stays down if a disk fault stops it.
    pub(crate) fn set_down_ms(&self, member: usize, down_ms: u64) {
        self.state(member).down_ms = down_ms;
    }

    /// Sets whether only the member's process restarts after a disk fault, and not the whole
    /// machine.
    pub(crate) fn set_keeps_cache(&self, member: usize, keeps: bool) {
        self.state(member).keeps_cache = keeps;
    }

    pub(crate) fn keeps_cache(&self, member: usize) -> bool {
        self.state(member).keeps_cache
    }

    pub(crate) fn down_ms(&self, member: usize) -> u64 {
        self.state(member).down_ms
    }

    /// Removes all faults from a disk and gives it its usual speed.
    pub(crate) fn heal_disk(&self, member: usize) {
        let usual = usual_disk(&self.inner.plan.options);
        self.disk(member).set_faults(|faults| *faults = usual);
        self.event_log().end(Cause::BadDisk, 1 << member);
        self.event_log().end(Cause::FullDisk, 1 << member);
    }

    /// Whether a disk fault explains this stop. A full disk may keep a member from starting, but
    /// does not stop a running one. Neither does a failed read.
    pub(crate) fn is_excused(&self, stop: &Stop) -> bool {
        let member = stop.member;
        let disk = self.disk(member);
        let (now, then) = (disk.counters(), self.state(member).counters);
        let faults = |c: DiskCounters| {
            let full = if stop.at_start { c.full } else { 0 };
            c.failed_writes + c.failed_syncs + full + c.misdirected
        };
        disk.has_crashed() || faults(now) > faults(then)
    }

    pub(crate) fn boots(&self, member: usize) -> u64 {
        self.state(member).boots
    }

    /// The nodes of all clients.
    fn client_nodes(&self) -> Vec<NodeId> {
        self.inner.clients.lock().expect("not poisoned").clone()
    }

    pub(crate) fn member_links(&self, links: &[(usize, usize)]) -> Vec<(NodeId, NodeId)> {
        let node = |m: usize| self.inner.members[m].node;
        let known = |(a, b): &&(usize, usize)| *a < self.members() && *b < self.members();
        links.iter().filter(known).map(|(from, to)| (node(*from), node(*to))).collect()
    }

    /// The links between a member and all others, in one direction or both.
    pub(crate) fn links_around(
        &self,
        member: usize,
        direction: Direction,
    ) -> Vec<(NodeId, NodeId)> {
        let (outward, inward) = (direction != Direction::In, direction != Direction::Out);
        let mut links = Vec::new();
        for other in (0..self.members()).filter(|m| *m != member) {
            if outward {
                links.push((member, other));
            }
            if inward {
                links.push((other, member));
            }
        }
        self.member_links(&links)
    }

    /// The links between a member and all clients, both ways.
    pub(crate) fn client_links(&self, member: usize) -> Vec<(NodeId, NodeId)> {
        let node = self.inner.members[member].node;
        self.client_nodes().into_iter().flat_map(|c| [(c, node), (node, c)]).collect()
    }

    /// Cuts links. Each one stays cut until `join` was called as often as this.
    pub(crate) fn cut(&self, links: &[(NodeId, NodeId)]) {
        let mut cuts = self.inner.cuts.lock().expect("not poisoned");
        for (from, to) in links {
            let cut = cuts.entry((key(*from), key(*to))).or_insert((*from, *to, 0));
            cut.2 += 1;
            if cut.2 == 1 {
                self.inner.net.clog_link(*from, *to);
                if let Some((cause, member)) = self.cause_of_cut(*from, *to) {
                    self.event_log().begin(cause, 1 << member);
                }
            }
        }
    }

    pub(crate) fn join(&self, links: &[(NodeId, NodeId)]) {
        let mut cuts = self.inner.cuts.lock().expect("not poisoned");
        for (from, to) in links {
            let cut = cuts.entry((key(*from), key(*to))).or_insert((*from, *to, 0));
            cut.2 = cut.2.saturating_sub(1);
            if cut.2 == 0 {
                self.unclog(*from, *to);
            }
        }
    }

    fn unclog(&self, from: NodeId, to: NodeId) {
        self.inner.net.unclog_link(from, to);
        if let Some((cause, member)) = self.cause_of_cut(from, to) {
            self.event_log().end(cause, 1 << member);
        }
    }

    /// How the ledger knows a link between two members.
    fn cause_of_cut(&self, from: NodeId, to: NodeId) -> Option<(Cause, usize)> {
        let [from, to] =
            [from, to].map(|node| self.inner.members.iter().position(|it| it.node == node));
        Some((Cause::CutFrom(to?), from?))
    }

    /// Restores every link within `core` and between it and the clients, whatever cut it.
    pub(crate) fn heal_links(&self, core: &[usize]) {
        let mut healed: Vec<u64> = core.iter().map(|m| key(self.inner.members[*m].node)).collect();
        healed.extend(self.client_nodes().into_iter().map(key));
        let mut cuts = self.inner.cuts.lock().expect("not poisoned");
        for ((from, to), (a, b, count)) in cuts.iter_mut() {
            if healed.contains(from) && healed.contains(to) {
                *count = 0;
                self.unclog(*a, *b);
            }
        }
    }

    /// Ends all faults of a member: it runs, and its disk and its clock work as usual.
    pub(crate) fn heal_member(&self, member: usize) {
        self.heal_disk(member);
        self.disk(member).disarm_crash();
        self.clock(member).set_rate(TRUE_RATE);
        self.event_log().end(Cause::BadClock, 1 << member);
        while self.state(member).pauses > 0 {
            self.resume(member);
        }
        self.set_logs(member, Condition::Working);
        let reason = self.server(member).and_then(|server| server.lifecycle.stop_reason());
        if self.disk(member).has_crashed() {
            self.hold_down(member, true);
        } else if let Some(reason) = reason {
            // It may take seconds until its exit.
            let (boot, reason) = (self.boots(member), format!("{reason:?}"));
            self.set_down_ms(member, 0);
            let stops = &self.inner.members[member].slot.stops;
            let _over = stops.send(Stop { member, boot, reason, at_start: false });
        }
        let holds = std::mem::take(&mut self.state(member).holds);
        if holds > 0 {
            self.state(member).holds = 1;
            self.release(member);
        }
    }

    /// Ends all processes, so that nothing outlives the run.
    pub(crate) fn kill_all(&self) {
        for member in &self.inner.members {
            self.inner.runtime.kill(member.node);
            member.slot.state().server = None;
        }
        for client in self.client_nodes() {
            self.inner.runtime.kill(client);
        }
    }

    /// Makes the runtime forget finished tasks, and notes how many tasks each member has.
    pub(crate) fn prune(&self) {
        let tasks = self.inner.runtime.metrics().num_tasks_by_node();
        for (number, member) in self.inner.members.iter().enumerate() {
            let count = tasks.get(&format!("m{number}")).copied().unwrap_or(0);
            member.slot.state().tasks = count;
        }
    }

    /// The number of tasks of a member's process when they were last counted.
    pub(crate) fn tasks(&self, member: usize) -> usize {
        self.state(member).tasks
    }
}

/// A sortable key for a node, because node ids can't be compared.
fn key(node: NodeId) -> u64 {
    let text = node.to_string();
    text.parse().expect("a node's id is a number")
}

/// Cuts the power of a disk, and returns what was lost.
fn cut_power(disk: &SimDisk) -> Lost {
    let changes = disk.unsynced_changes();
    let before = disk.counters();
    disk.power_cut();
    let after = disk.counters();
    Lost {
        changes,
        torn: after.torn_writes - before.torn_writes,
        names: after.lost_name_changes - before.lost_name_changes,
    }
}

/// A healthy disk of the speed that the plan drew.
fn usual_disk(options: &Options) -> DiskFaults {
    let (low, high) = options.fsync_us;
    DiskFaults {
        sync_latency: Duration::from_micros(low)..Duration::from_micros(high),
        cold_reads_per_mille: options.cold_reads_per_mille,
        sector_bytes: options.disks.sector_bytes,
        copies_on_write: options.disks.copies_on_write,
        writes_whole_blocks: options.disks.writes_whole_blocks,
        freeing: Duration::from_millis(options.disks.freeing_ms),
        naming: Duration::from_micros(options.disks.naming_us),
        ..DiskFaults::none()
    }
}

/// Records that a member stopped without a fault, which is a violation.
pub(crate) fn needless(event_log: &SharedEventLog, stop: &Stop) {
    let at = event_log.now();
    event_log.violated(EventLog::needless_stop(at, stop.member, &stop.reason));
}
