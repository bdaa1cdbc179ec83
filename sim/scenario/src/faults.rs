//! Fault injection, and healing.

use crate::client::Client;
use crate::cluster::{Cluster, Member};
use crate::time::poll;
use sim_cluster::members::waiting::agreed_leader;
use sim_faults::ongoing::Faults;
use sim_plan::fault::describe::names;
use sim_plan::fault::{Direction, Fault, Shape, Target};
use std::rc::Rc;
use std::time::Duration;

/// A fault that lasts until [`end`](Self::end) or [`Cluster::heal`] is called. Dropping the handle
/// does not end it.
pub struct ActiveFault {
    pub(crate) faults: Rc<Faults>,
    pub(crate) number: usize,
}

impl ActiveFault {
    /// Ends this fault immediately, without waiting for the cluster to recover.
    pub fn end(self) {
        self.faults.end(self.number);
    }
}

/// How a member's clock deviates from true time.
#[derive(Clone, Copy, Debug)]
pub enum Skew {
    /// The wall clock jumps forward. The monotonic clock is unaffected.
    Ahead(Duration),
    /// The wall clock jumps backward. The monotonic clock is unaffected.
    Behind(Duration),
    /// Both clocks run at this multiple of the true rate, from 0.5 to 2.0.
    Rate(f64),
}

/// # Faults
///
/// A fault takes effect immediately, and the checkers account for it. Except for
/// [`Cluster::partition_client`], network faults affect only traffic between members. As on a real
/// network, TCP delivers what was sent during a short partition once it ends; see
/// [`Cluster::isolate`].
impl Cluster {
    /// Blocks all traffic between two groups of members. A member in neither group reaches both.
    #[track_caller]
    pub fn partition(&self, one_side: &[Member], other_side: &[Member]) -> ActiveFault {
        let links = links_between(one_side, other_side);
        let fault = Fault::CutLinks { shape: Shape::Halves, links, for_ms: 0 };
        self.validate(&fault);

        let words = format!("partition {} from {}", names(one_side), names(other_side));
        ActiveFault { faults: self.faults.clone(), number: self.faults.begin_as(fault, words) }
    }

    /// Partitions one member from all the others.
    ///
    /// Connections survive a partition of up to about five seconds, which therefore only delays
    /// messages. To make the member miss entries, wait that long before writing them.
    #[track_caller]
    pub fn isolate(&self, member: Member) -> ActiveFault {
        let target = Target::Member(member);
        self.begin(Fault::Isolate { target, direction: Direction::Both, for_ms: 0 })
    }

    /// Blocks all traffic between a client's machine and one member. Give the client a
    /// [name](Client::named), or the fault affects all clients that have none.
    #[track_caller]
    pub fn partition_client(&self, client: &Client, member: Member) -> ActiveFault {
        self.check_member(member);
        let machine = &client.machine;
        let number = self.faults.partition_client(&machine.name, machine.node.id(), member);
        ActiveFault { faults: self.faults.clone(), number }
    }

    /// Blocks traffic from one member to another, but not in the opposite direction.
    #[track_caller]
    pub fn block_link(&self, from: Member, to: Member) -> ActiveFault {
        self.begin(Fault::CutLinks { shape: Shape::Directed, links: vec![(from, to)], for_ms: 0 })
    }

    /// Drops the connections that a member tries to open, as a stateful firewall does. Existing and
    /// inbound connections keep working. Unlike other faults, this one ends when the returned guard
    /// is dropped, and the checkers tolerate no failure because of it.
    #[track_caller]
    #[must_use = "dropping the guard ends the fault"]
    pub fn block_dialing(&self, member: Member) -> impl Drop + use<> {
        self.check_member(member);
        self.note(format_args!("m{member} can open no connections"));
        self.sim.block_dialing(member)
    }

    /// Sets the one-way latency between a member and all the others.
    #[track_caller]
    pub fn delay(&self, member: Member, latency: Duration) -> ActiveFault {
        let links = self.links_of(member);
        let from_ms = latency.as_millis() as u64;
        self.begin(Fault::Delay { links, from_ms, to_ms: from_ms + 1, for_ms: 0 })
    }

    /// Drops `percent` of the packets between a member and all the others. TCP retransmits them.
    #[track_caller]
    pub fn packet_loss(&self, member: Member, percent: u64) -> ActiveFault {
        assert!(percent <= 100, "`percent` must be at most 100");
        self.begin(Fault::Loss { links: self.links_of(member), per_mille: 10 * percent, for_ms: 0 })
    }

    /// Kills a member's process, as with SIGKILL. The member restarts when the fault ends.
    #[track_caller]
    pub fn crash(&self, member: Member) -> ActiveFault {
        self.begin(Fault::Kill { target: Target::Member(member), down_ms: 0 })
    }

    /// Like [`crash`](Self::crash), but writes that were not fsynced may be lost or torn.
    #[track_caller]
    pub fn power_cut(&self, member: Member) -> ActiveFault {
        self.begin(Fault::PowerCut { target: Target::Member(member), down_ms: 0 })
    }

    /// Suspends a member's process, as with SIGSTOP. A restart ends the pause.
    #[track_caller]
    pub fn pause(&self, member: Member) -> ActiveFault {
        assert!(self.is_running(member), "cannot pause m{member}, which is not running");
        self.begin(Fault::Pause { target: Target::Member(member), for_ms: 0 })
    }

    /// Makes each fsync on a member take `latency`, replacing an earlier setting.
    #[track_caller]
    pub fn slow_fsync(&self, member: Member, latency: Duration) -> ActiveFault {
        let target = Target::Member(member);
        let from_ms = latency.as_millis() as u64;
        self.begin(Fault::FsyncSlow { target, from_ms, to_ms: from_ms + 1, for_ms: 0 })
    }

    /// Makes each fsync on a member hang until the fault ends.
    #[track_caller]
    pub fn stall_fsync(&self, member: Member) -> ActiveFault {
        self.begin(Fault::FsyncStall { target: Target::Member(member), for_ms: 0 })
    }

    /// Makes every disk operation on a member hang, as on a frozen volume.
    #[track_caller]
    pub fn freeze_disk(&self, member: Member) -> ActiveFault {
        self.begin(Fault::DiskFreeze { target: Target::Member(member), for_ms: 0 })
    }

    /// Uses up all free space on a member's disk.
    #[track_caller]
    pub fn fill_disk(&self, member: Member) -> ActiveFault {
        self.begin(Fault::NoSpace { target: Target::Member(member), slack_bytes: 0, for_ms: 0 })
    }

    /// Skews a member's clock. When the fault ends, a jump is reversed and the rate is restored.
    #[track_caller]
    pub fn clock_skew(&self, member: Member, skew: Skew) -> ActiveFault {
        let target = Target::Member(member);
        self.begin(match skew {
            Skew::Ahead(by) => Fault::ClockJump { target, by_ms: by.as_millis() as i64 },
            Skew::Behind(by) => Fault::ClockJump { target, by_ms: -(by.as_millis() as i64) },
            Skew::Rate(rate) => {
                assert!((0.5..=2.0).contains(&rate), "the checkers support rates from 0.5 to 2.0");
                Fault::ClockRate { target, per_mille: (rate * 1000.0).round() as u64, for_ms: 0 }
            }
        })
    }

    /// Starts any reversible fault that a plan file can contain, and ignores its duration.
    ///
    /// # Panics
    /// If a field is out of range, or the fault is a sequence of steps, such as `Fault::Flap`.
    #[track_caller]
    pub fn begin(&self, fault: Fault) -> ActiveFault {
        self.validate(&fault);
        ActiveFault { faults: self.faults.clone(), number: self.faults.begin(fault) }
    }

    /// Starts any fault that a plan file can contain. It runs in the background for the duration
    /// given in its fields, and cannot be ended early.
    ///
    /// # Panics
    /// If a field is out of range, or a named fault already controls the same setting.
    #[track_caller]
    pub fn inject(&self, fault: Fault) {
        self.validate(&fault);
        self.faults.inject(fault);
    }

    /// Ends all faults and restarts crashed members, without waiting for the cluster to recover.
    /// Faults started with [`inject`](Self::inject) are awaited until their duration is over.
    pub async fn end_faults(&self) {
        self.faults.end_all().await;
    }

    /// [Ends all faults](Self::end_faults), and waits until all members follow one leader and have
    /// had time to reconnect and catch up. That takes 3 to 15 seconds after a fault.
    #[track_caller]
    pub fn heal(&self) -> impl Future<Output = ()> {
        let recovered = poll("the cluster to recover", || self.has_recovered().then_some(()));
        async {
            self.end_faults().await;
            recovered.await;
        }
    }

    fn has_recovered(&self) -> bool {
        let condition = self.sim.event_log().condition();
        let mut members = self.members();
        members.retain(|member| !self.sim.event_log().view().members[*member].is_retired);
        if members.is_empty() || !agreed_leader(&self.sim, &members) {
            return false;
        }

        let view = self.sim.event_log().view();
        let committed = view.log.commit_index;
        members.iter().all(|member| {
            // The ledger never considers a learner healthy, nor a member with latent corruption.
            if condition.damaged != 0 || !view.voters().contains(member) {
                return view.members[*member].applied == committed;
            }
            condition.is_fault_free(*member)
        })
    }

    #[track_caller]
    fn validate(&self, fault: &Fault) {
        if let Err(error) = self.sim.plan().validate_scripted_fault(fault) {
            panic!("invalid fault {fault:?}: {error}");
        }
        if let Err(error) = self.sim.check_instance(fault) {
            panic!("{error}");
        }
    }

    #[track_caller]
    fn links_of(&self, member: Member) -> Vec<(Member, Member)> {
        let others = Vec::from_iter((0..self.sim.slot_count()).filter(|other| *other != member));
        links_between(&[member], &others)
    }
}

/// The links in both directions between two groups.
#[track_caller]
fn links_between(one_side: &[Member], other_side: &[Member]) -> Vec<(Member, Member)> {
    let mut links = Vec::new();
    for &one in one_side {
        for &other in other_side {
            assert_ne!(one, other, "a member cannot be on both sides");
            links.extend([(one, other), (other, one)]);
        }
    }
    assert!(!links.is_empty(), "a network fault needs a member on each side");
    links
}
