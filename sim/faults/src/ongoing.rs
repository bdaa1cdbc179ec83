//! The faults of a script. Unlike those of a plan, most last until the script ends them.

use crate::controlled::ControlledFaults;
use crate::{Effect, partitions, schedule};
use futures::FutureExt;
use madsim::task::NodeId;
use sim_cluster::members::cluster::Cluster;
use sim_cluster::owned::{AbortOnDrop, Undo};
use sim_machine::time::MILLISECOND;
use sim_machine::timer;
use sim_plan::fault::{Action, Fault, Target, describe};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

/// How often `end_all` checks whether the timed faults are over.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

const OVERLAP: &str = "a named fault and an injected one cannot control the same setting";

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
        let is_member_setting = schedule::overrides_setting(fault) && members.len() == 1;
        is_member_setting && self.fault.class() == fault.class() && self.members == members
    }
}

/// Injects the faults of one script, and tracks those that have not ended.
pub struct Faults {
    cluster: Cluster,
    /// By the fault's number in the timeline.
    ongoing: RefCell<BTreeMap<usize, Ongoing>>,
    /// The tasks of faults that end on their own.
    timed: RefCell<Vec<AbortOnDrop>>,
    overrides: schedule::Overrides,
}

impl Faults {
    /// Creates a tracker without faults.
    pub fn new(cluster: Cluster) -> Faults {
        Faults {
            cluster,
            ongoing: RefCell::default(),
            timed: RefCell::default(),
            overrides: schedule::Overrides::default(),
        }
    }

    /// Starts a fault that ends on its own, exactly as in a plan.
    ///
    /// # Panics
    /// If its end would also undo an ongoing fault.
    #[track_caller]
    pub fn inject(&self, fault: Fault) {
        assert!(!self.conflicts(&fault), "{OVERLAP}");

        let cluster = self.cluster.clone();
        let number = cluster.add_scripted_fault(&fault);
        let action = self.action(fault);

        // Poll once, so that the fault is in effect at the script's next statement.
        let mut task = schedule::execute(cluster, number, action, self.overrides.clone()).boxed();
        if (&mut task).now_or_never().is_none() {
            self.timed.borrow_mut().push(AbortOnDrop(tokio::spawn(task)));
        }
    }

    /// Starts each of the sorted `actions` at its `at_ms` from now, and ends the unfinished ones
    /// after `time`. It skips those whose end would undo an ongoing fault.
    pub async fn run(&self, actions: Vec<Action>, time: Duration) {
        let end = timer::sleep(time);
        let actions = actions.into_iter().filter(|action| !self.conflicts(&action.fault));

        let faults = ControlledFaults::new(self.cluster.clone());
        faults.schedule(actions, /* held_from */ None).await;
        end.await;
        faults.end_scheduled().await;
    }

    fn conflicts(&self, fault: &Fault) -> bool {
        let members = self.members_of(fault);
        self.ongoing.borrow().values().any(|it| it.shares_setting(fault, &members))
    }

    /// Starts a fault, ignoring its duration, and returns its number for [`end`](Self::end).
    ///
    /// # Panics
    /// If the fault is not reversible, or if the end of a timed fault would undo it.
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

        let action = self.action(fault.clone());
        self.start(fault, words, |cluster| match crate::start(cluster, &action) {
            Effect::Reversible { undo, .. } | Effect::Lasting(undo) => undo,
            Effect::Steps(_) => panic!("{:?} ends by itself: use `inject`", action.fault),
        })
    }

    /// Partitions the client `name`, which runs on `node`, from one member. Returns the fault's
    /// number for [`end`](Self::end).
    pub fn partition_client(&self, name: &str, node: NodeId, member: usize) -> usize {
        let fault = Fault::CutClients { target: Target::Member(member), for_ms: 0 };
        self.start(fault, format!("partition client {name} from m{member}"), |cluster| {
            partitions::cut_clients(cluster, member, cluster.links_to_client(member, node).into())
        })
    }

    /// Tracks a fault on a machine that is not a member. `like` gives it its class, and `apply`
    /// puts it into effect. Returns its number for [`end`](Self::end).
    pub fn begin_outside(&self, like: Fault, words: String, apply: impl FnOnce() -> Undo) -> usize {
        self.start_on(Vec::new(), like, words, |_| apply())
    }

    /// Announces a fault, puts it into effect with `apply`, and returns its number.
    fn start(&self, fault: Fault, words: String, apply: impl FnOnce(&Cluster) -> Undo) -> usize {
        self.start_on(self.members_of(&fault), fault, words, apply)
    }

    fn start_on(
        &self,
        members: Vec<usize>,
        fault: Fault,
        words: String,
        apply: impl FnOnce(&Cluster) -> Undo,
    ) -> usize {
        let number = self.cluster.add_scripted_fault(&fault);
        self.cluster.event_log().line(format_args!("nemesis {words}"));
        schedule::announce(&self.cluster, number, &fault, words.clone(), members.clone());

        let undo = apply(&self.cluster);
        self.ongoing.borrow_mut().insert(number, Ongoing { fault, members, words, undo });
        number
    }

    /// Ends a fault. Does nothing if it has already ended.
    pub fn end(&self, number: usize) {
        let Some(Ongoing { words, undo, .. }) = self.ongoing.borrow_mut().remove(&number) else {
            return;
        };
        schedule::announce_end(&self.cluster, number, &words);
        drop(undo);
    }

    /// Ends all ongoing faults, and waits for the timed ones.
    pub async fn end_all(&self) {
        self.end_if(|_| true);
        while self.timed.borrow().iter().any(|task| !task.0.is_finished()) {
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
        self.cluster.event_log().set_retired(member, false);
        self.cluster.state(member).exit_reason = None;

        let fault = Fault::Terminate { target: Target::Member(member), signals: 1, down_ms: 0 };
        let words = describe::describe(&fault, &[member]);
        self.start(fault, words, |cluster| cluster.undo(move |cluster| cluster.release(member)));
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
        cluster.event_log().set_retired(member, false);
        let has_exited = cluster.state(member).exit_reason.take().is_some();
        if has_exited {
            cluster.release(member);
        }

        self.end_if(|Ongoing { fault, members, .. }| {
            matches!(fault, Fault::Kill { .. } | Fault::PowerCut { .. } | Fault::Terminate { .. })
                && *members == [member]
        });
    }

    fn action(&self, fault: Fault) -> Action {
        Action::at(self.cluster.event_log().now() / MILLISECOND, fault)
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
