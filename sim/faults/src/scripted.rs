//! The faults of a script. Unlike those of a plan, most last until the script ends them.

use crate::tasks;
use futures::FutureExt;
use madsim::task::NodeId;
use sim_check::causes::Cause;
use sim_check::invariants::raft::MemberSet;
use sim_cluster::members::cluster::{Cluster, healthy_disk};
use sim_cluster::network::sockets::{self, Impairment};
use sim_cluster::owned::AbortOnDrop;
use sim_cluster::probes::durable_images;
use sim_machine::disk::SimDisk;
use sim_machine::time::MILLISECOND;
use sim_machine::timer;
use sim_plan::fault::{Action, Fault, Target, describe};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::task::JoinHandle;

/// How often a disk stall is extended, and timed faults are polled.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

const OVERLAP: &str = "a named fault and an injected one cannot control the same setting";

/// Reverses the effect of a fault.
type Undo = Box<dyn FnOnce(&Cluster)>;

/// A fault that lasts until the script ends it.
struct Ongoing {
    fault: Fault,
    members: Vec<usize>,
    /// How the trace and the timeline describe it.
    words: String,
    undo: Undo,
}

impl Ongoing {
    /// Whether both faults set the fsync latency, disk capacity or clock rate of the same member.
    fn shares_setting(&self, fault: &Fault, members: &[usize]) -> bool {
        let is_member_setting = tasks::overrides_setting(fault) && members.len() == 1;
        is_member_setting && self.fault.class() == fault.class() && self.members == members
    }
}

/// Injects the faults of one script, and tracks those that have not ended.
pub struct Faults {
    cluster: Cluster,
    /// By the fault's number in the timeline.
    ongoing: RefCell<BTreeMap<usize, Ongoing>>,
    /// The tasks of faults that end on their own.
    timed: RefCell<Vec<JoinHandle<()>>>,
    overrides: tasks::Overrides,
}

impl Faults {
    /// Creates a tracker without faults.
    pub fn new(cluster: Cluster) -> Faults {
        Faults {
            cluster,
            ongoing: RefCell::default(),
            timed: RefCell::default(),
            overrides: tasks::Overrides::default(),
        }
    }

    /// Starts a fault that ends on its own, exactly as in a plan.
    ///
    /// # Panics
    /// If its end would also undo an ongoing fault.
    #[track_caller]
    pub fn inject(&self, fault: Fault) {
        let members = self.members_of(&fault);
        let conflicts =
            self.ongoing.borrow().values().any(|it| it.shares_setting(&fault, &members));
        assert!(!conflicts, "{OVERLAP}");

        let cluster = self.cluster.clone();
        let number = cluster.add_scripted_fault(&fault);
        let action = Action::at(cluster.event_log().now() / MILLISECOND, fault);

        // Poll once, so that the fault is in effect at the script's next statement.
        let mut task = tasks::execute(cluster, number, action, self.overrides.clone()).boxed();
        if (&mut task).now_or_never().is_none() {
            self.timed.borrow_mut().push(tokio::spawn(task));
        }
    }

    /// Starts a fault, ignoring its duration, and returns its number for [`end`](Self::end).
    ///
    /// # Panics
    /// If the fault is not one that the scenario API offers without a duration, or if the end of a
    /// timed fault would undo it.
    #[track_caller]
    pub fn begin(&self, fault: Fault) -> usize {
        let words = describe::describe(&fault, &self.members_of(&fault));
        self.begin_as(fault, words)
    }

    /// Like [`begin`](Self::begin), with a description for the trace and the timeline.
    ///
    /// # Panics
    /// Under the same conditions as `begin`.
    #[track_caller]
    pub fn begin_as(&self, fault: Fault, words: String) -> usize {
        let members = self.members_of(&fault);
        let setting = (fault.class(), members.clone());
        let conflicts = self.overrides.lock().contains(&setting);
        assert!(!conflicts, "{OVERLAP}");

        // A new fault replaces an ongoing one that controls the same setting.
        self.end_if(|other| other.shares_setting(&fault, &members));

        let member = members[0];
        self.start(fault, words, |cluster, fault| apply(cluster, fault, member))
    }

    /// Partitions the client `name`, which runs on `node`, from one member. Returns the fault's
    /// number for [`end`](Self::end).
    pub fn partition_client(&self, name: &str, node: NodeId, member: usize) -> usize {
        let fault = Fault::CutClients { target: Target::Member(member), for_ms: 0 };
        self.start(fault, format!("partition client {name} from m{member}"), |cluster, _| {
            let links = cluster.links_to_client(member, node);
            cluster.cut(&links);
            let end_cause =
                begin_cause(cluster, Cause::CutFromClients, 1 << member, Duration::ZERO);
            Box::new(move |cluster| {
                cluster.reconnect(&links);
                end_cause(cluster);
            })
        })
    }

    /// Announces a fault, puts it into effect with `apply`, and returns its number.
    fn start(
        &self,
        fault: Fault,
        words: String,
        apply: impl FnOnce(&Cluster, &Fault) -> Undo,
    ) -> usize {
        let members = self.members_of(&fault);
        let number = self.cluster.add_scripted_fault(&fault);
        tasks::announce_as(&self.cluster, number, &fault, words.clone(), members.clone());

        let undo = apply(&self.cluster, &fault);
        self.ongoing.borrow_mut().insert(number, Ongoing { fault, members, words, undo });
        number
    }

    /// Ends a fault. Does nothing if it has already ended.
    pub fn end(&self, number: usize) {
        let Some(Ongoing { words, undo, .. }) = self.ongoing.borrow_mut().remove(&number) else {
            return;
        };
        tasks::announce_end(&self.cluster, number, &words);
        undo(&self.cluster);
    }

    /// Ends all ongoing faults, and waits for the timed ones.
    pub async fn end_all(&self) {
        self.end_if(|_| true);
        while self.timed.borrow().iter().any(|task| !task.is_finished()) {
            timer::sleep(POLL_INTERVAL).await;
        }

        // Some timed faults are only queued for a future event, which may not have occurred.
        self.cluster.traffic_faults().clear();
        for member in 0..self.cluster.slot_count() {
            self.cluster.disk(member).disarm_crash();
        }
    }

    /// Turns the permanent downtime of a member that has exited into a fault that can end.
    pub fn restart_when_healed(&self, member: usize) {
        self.cluster.event_log().lock().members[member].is_retired = false;
        self.cluster.state(member).exit_reason = None;

        let fault = Fault::Terminate { target: Target::Member(member), signals: 1, down_ms: 0 };
        let words = describe::describe(&fault, &[member]);
        self.start(fault, words, |_, _| Box::new(move |cluster| cluster.release(member)));
    }

    /// Kills a member if it is running, and starts it again.
    pub fn restart(&self, member: usize) {
        let cluster = &self.cluster;
        // A running member gets a kill fault, which is ended below with all others that keep it
        // down.
        if !cluster.is_held_down(member) {
            self.begin(Fault::Kill { target: Target::Member(member), down_ms: 0 });
        }

        // The supervisor holds down a member that has exited.
        cluster.event_log().lock().members[member].is_retired = false;
        let has_exited = cluster.state(member).exit_reason.take().is_some();
        if has_exited {
            cluster.release(member);
        }

        self.end_if(|Ongoing { fault, members, .. }| {
            matches!(fault, Fault::Kill { .. } | Fault::PowerCut { .. } | Fault::Terminate { .. })
                && *members == [member]
        });
    }

    fn members_of(&self, fault: &Fault) -> Vec<usize> {
        describe::affected_members(fault, |target| self.cluster.resolve(target))
    }

    /// Ends each ongoing fault that matches `predicate`.
    fn end_if(&self, predicate: impl Fn(&Ongoing) -> bool) {
        let ongoing = self.ongoing.borrow();
        let matching = ongoing.iter().filter(|(_, fault)| predicate(fault));
        let numbers: Vec<usize> = matching.map(|(number, _)| *number).collect();
        drop(ongoing);

        for number in numbers {
            self.end(number);
        }
    }
}

/// Puts a fault into effect. `member` is its target, if it has one.
fn apply(cluster: &Cluster, fault: &Fault, member: usize) -> Undo {
    let ms = Duration::from_millis;
    match *fault {
        Fault::Isolate { direction, .. } => {
            let links = cluster.links_around(member, direction);
            cluster.cut(&links);
            Box::new(move |cluster| cluster.reconnect(&links))
        }
        Fault::CutLinks { ref links, .. } => {
            let links = cluster.member_links(links);
            cluster.cut(&links);
            Box::new(move |cluster| cluster.reconnect(&links))
        }
        Fault::Delay { ref links, from_ms, to_ms, .. } => {
            impair(cluster, links, Impairment::Latency(ms(from_ms)..ms(to_ms)), ms(to_ms))
        }
        Fault::Loss { ref links, per_mille, .. } => {
            impair(cluster, links, Impairment::Loss { per_mille }, sockets::RETRANSMISSION_MAX)
        }
        Fault::Kill { .. } | Fault::PowerCut { .. } => {
            cluster.kill_and_hold(member, matches!(fault, Fault::PowerCut { .. }));
            durable_images::check(cluster);
            Box::new(move |cluster| cluster.release(member))
        }
        Fault::Pause { .. } => {
            cluster.event_log().begin(Cause::Paused, 1 << member);
            cluster.pause(member);
            Box::new(move |cluster| cluster.resume(member))
        }
        Fault::FsyncSlow { from_ms, to_ms, .. } => {
            cluster.disk(member).set_faults(|disk| disk.sync_latency = ms(from_ms)..ms(to_ms));
            let end_cause = begin_cause(cluster, Cause::BadDisk, 1 << member, ms(to_ms));
            Box::new(move |cluster| {
                let usual = healthy_disk(&cluster.plan().options);
                cluster.disk(member).set_faults(|disk| disk.sync_latency = usual.sync_latency);
                end_cause(cluster);
            })
        }
        Fault::FsyncStall { .. } => stall(cluster, member, SimDisk::stall),
        Fault::DiskFreeze { .. } => stall(cluster, member, SimDisk::freeze),
        Fault::NoSpace { slack_bytes, .. } => {
            tasks::fill_disk(cluster, member, slack_bytes);
            Box::new(move |cluster| tasks::free_disk(cluster, member))
        }
        Fault::ClockRate { per_mille, .. } => {
            tasks::set_clock_rate(cluster, member, per_mille);
            Box::new(move |cluster| tasks::restore_clock_rate(cluster, member))
        }
        Fault::ClockJump { by_ms, .. } => {
            tasks::jump_clock(cluster, member, by_ms);
            Box::new(move |cluster| tasks::jump_clock(cluster, member, -by_ms))
        }
        _ => unreachable!("{fault:?} needs a duration"),
    }
}

/// Records a cause that ends `in_flight` after its fault, when the last affected packet or fsync
/// has completed.
fn begin_cause(cluster: &Cluster, cause: Cause, members: MemberSet, in_flight: Duration) -> Undo {
    cluster.event_log().lock_ledger().ledger.hold(cause, members);
    Box::new(move |cluster| {
        let in_flight = in_flight.as_nanos() as u64;
        cluster.event_log().lock_ledger().ledger.release(cause, members, in_flight);
    })
}

/// Delays or drops packets on `links` until it is undone. `in_flight` is the longest time for which
/// a packet can still be affected after that.
fn impair(
    cluster: &Cluster,
    links: &[(usize, usize)],
    impairment: Impairment,
    in_flight: Duration,
) -> Undo {
    let end_cause = begin_cause(cluster, Cause::BadNetwork, tasks::ends(links), in_flight);
    let impaired = sockets::impair(tasks::addresses(links), impairment);
    Box::new(move |cluster| {
        drop(impaired);
        end_cause(cluster);
    })
}

/// Stalls a disk indefinitely. A stall cannot be shortened, so a task extends it in small steps.
fn stall(cluster: &Cluster, member: usize, extend: fn(&SimDisk, Duration)) -> Undo {
    let step = 2 * POLL_INTERVAL;
    let end_cause = begin_cause(cluster, Cause::StalledSyncs, 1 << member, step);

    let disk = cluster.disk(member).clone();
    extend(&disk, step);
    let task = AbortOnDrop(tokio::spawn(async move {
        loop {
            timer::sleep(POLL_INTERVAL).await;
            extend(&disk, step);
        }
    }));

    Box::new(move |cluster| {
        drop(task);
        end_cause(cluster);
    })
}
