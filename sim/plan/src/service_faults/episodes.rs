//! The classes of faults for a service. Each comment names the client bugs that the class exposes.

use super::Setup;
use crate::fault::instance::{InstanceFault, Rpc};
use crate::fault::{Action, Direction, Fault, Shape, Target};
use sim_machine::random::SimRng;

/// Generates an episode. Its first fault gives the class its name.
pub(super) type Class = fn(&mut Dice) -> Episode;

pub(super) const CLIENT_CLASSES: &[Class] = &[
    delay_request,
    delay_response,
    lose_response,
    break_watch,
    withhold_renewals,
    pause_instance,
    kill_instance,
    partition_instance,
    lag_member,
    |_| Episode::of(Fault::Compact {}, 0),
];

pub(super) const MEMBER_CLASSES: &[Class] = &[
    |dice| dice.on_member(|target, down_ms| Fault::Kill { target, down_ms }),
    |dice| dice.on_member(|target, down_ms| Fault::PowerCut { target, down_ms }),
    |dice| dice.on_member(|target, down_ms| Fault::Terminate { target, signals: 1, down_ms }),
    |dice| dice.on_member(|target, for_ms| Fault::Pause { target, for_ms }),
    |dice| dice.on_member(|target, for_ms| Fault::CutClients { target, for_ms }),
    |dice| dice.on_member(|target, for_ms| Fault::FsyncStall { target, for_ms }),
    |dice| Episode::of(Fault::TransferLeader { to: dice.target() }, 0),
    isolate,
    cut_link,
    slow_links,
    slow_fsync,
    clock_rate,
    clock_jump,
];

/// A typical lease TTL. The real one is known only when a fault begins.
const TTL_MS: u64 = 6_000;

pub(super) struct Episode {
    /// Their times count from the start of the episode.
    pub(super) actions: Vec<Action>,
    pub(super) duration_ms: u64,
}

impl Episode {
    fn of(fault: Fault, duration_ms: u64) -> Episode {
        Episode { actions: vec![Action::at(0, fault)], duration_ms }
    }

    fn on_instance(class: fn(InstanceFault) -> Fault, settings: InstanceFault) -> Episode {
        let duration_ms = settings.for_ms + if settings.until_expiry { TTL_MS } else { 0 };
        Episode::of(class(settings), duration_ms)
    }
}

/// Picks the targets and the durations of faults.
pub(super) struct Dice {
    pub(super) rng: SimRng,
    setup: Setup,
}

impl Dice {
    pub(super) fn new(seed: u64, setup: &Setup) -> Dice {
        Dice { rng: SimRng::new(seed, "episodes"), setup: setup.clone() }
    }

    /// Delays the first watch of each instance, because many services list their keys only then.
    pub(super) fn slow_first_watches(&mut self) -> Vec<Action> {
        let names = self.setup.instances.clone();
        names.into_iter().map(|name| Action::at(0, self.slow_watch(Some(name)))).collect()
    }

    fn slow_watch(&mut self, instance: Option<String>) -> Fault {
        let for_ms = self.rng.log_between(200, 3_000);
        let rpc = Some(Rpc::Watch);
        Fault::DelayRequest(InstanceFault { instance, rpc, for_ms, ..InstanceFault::default() })
    }

    fn duration_ms(&mut self) -> u64 {
        self.rng.between(200, 15_000)
    }

    fn member(&mut self) -> usize {
        self.rng.index(self.setup.members)
    }

    /// Two different members.
    fn link(&mut self) -> (usize, usize) {
        let from = self.member();
        (from, (from + 1 + self.rng.index(self.setup.members - 1)) % self.setup.members)
    }

    /// Prefers the leader, whose faults affect all clients.
    fn target(&mut self) -> Target {
        if self.rng.chance(300) { Target::Leader } else { Target::Any(self.member()) }
    }

    fn on_member(&mut self, fault: impl FnOnce(Target, u64) -> Fault) -> Episode {
        let for_ms = self.duration_ms();
        Episode::of(fault(self.target(), for_ms), for_ms)
    }

    fn instance(&mut self) -> Option<String> {
        Some(self.rng.pick(&self.setup.instances).clone())
    }

    /// Aims at one of `rpcs`, or at a random moment if it picks `None`.
    fn aim(&mut self, rpcs: &[Option<Rpc>], expiry_per_mille: u64) -> InstanceFault {
        let rpc = *self.rng.pick(rpcs);
        // Without a name the fault finds the active instance, such as the holder of a lock.
        let instance = if rpc.is_some() && self.rng.chance(750) { None } else { self.instance() };
        let until_expiry = self.rng.chance(expiry_per_mille);
        let for_ms = if until_expiry {
            self.rng.between(1_000, 4_000)
        } else {
            self.rng.log_between(100, 12_000)
        };
        InstanceFault { instance, rpc, within_ms: None, for_ms, until_expiry }
    }
}

const ANY: Option<Rpc> = Some(Rpc::Any);
const READ: Option<Rpc> = Some(Rpc::Read);
const WRITE: Option<Rpc> = Some(Rpc::Write);
const WATCH: Option<Rpc> = Some(Rpc::Watch);
const RENEWAL: Option<Rpc> = Some(Rpc::Renewal);
const LOCK: Option<Rpc> = Some(Rpc::Lock);

/// Unfenced writes, lost updates, and requests that take effect after their timeout.
fn delay_request(dice: &mut Dice) -> Episode {
    let settings = dice.aim(&[WRITE, WRITE, WRITE, WRITE, WRITE, READ, RENEWAL, ANY], 500);
    Episode::on_instance(Fault::DelayRequest, settings)
}

/// Acting on an outdated response, and retrying a write after a timeout.
fn delay_response(dice: &mut Dice) -> Episode {
    let settings = dice.aim(&[READ, READ, WRITE, WRITE, WRITE, WATCH, RENEWAL, LOCK], 300);
    Episode::on_instance(Fault::DelayResponse, settings)
}

/// Retrying a write that is not idempotent, and streams that are never reopened.
fn lose_response(dice: &mut Dice) -> Episode {
    let mut episode = Episode { actions: Vec::new(), duration_ms: 0 };
    for _ in 0..dice.rng.between(1, 3) {
        let settings = dice.aim(&[WRITE, WRITE, WRITE, WRITE, WRITE, RENEWAL, LOCK, ANY], 0);
        let fault = Fault::LoseResponse(InstanceFault { for_ms: 0, ..settings });
        episode.actions.push(Action::at(episode.duration_ms, fault));
        episode.duration_ms += dice.rng.log_between(50, 2_000);
    }
    episode
}

/// Resuming a watch at the wrong revision, or at one that has been compacted.
fn break_watch(dice: &mut Dice) -> Episode {
    let for_ms = dice.rng.between(500, 6_000);
    let instance = if dice.rng.chance(500) { None } else { dice.instance() };
    let settings = InstanceFault { instance, for_ms, ..InstanceFault::default() };

    let mut episode = Episode::on_instance(Fault::BreakWatch, settings);
    if dice.rng.chance(600) {
        episode.actions.push(Action::at(for_ms - 100, Fault::Compact {}));
    }
    episode
}

/// Working on after the lease has expired.
fn withhold_renewals(dice: &mut Dice) -> Episode {
    let settings = dice.aim(&[WRITE, WRITE, None], 1_000);
    Episode::on_instance(Fault::WithholdRenewals, settings)
}

/// Acting on what was true before a garbage collection pause.
fn pause_instance(dice: &mut Dice) -> Episode {
    let settings = dice.aim(&[READ, READ, WRITE, WRITE, LOCK, RENEWAL, WATCH, None], 500);
    Episode::on_instance(Fault::PauseInstance, settings)
}

/// Work that is left half done, and a gap between a list and its watch at the next start.
fn kill_instance(dice: &mut Dice) -> Episode {
    let instance = dice.instance();
    let rpc = *dice.rng.pick(&[WRITE, WRITE, None, None]);
    let for_ms = dice.rng.log_between(100, 10_000);
    let settings = InstanceFault { instance, rpc, for_ms, ..InstanceFault::default() };

    let mut episode = Episode::on_instance(Fault::KillInstance, settings.clone());
    if dice.rng.chance(600) {
        episode.actions.push(Action::at(for_ms - 1, dice.slow_watch(settings.instance)));
    }
    episode
}

/// Waiting for the cluster to report that the lease has expired.
fn partition_instance(dice: &mut Dice) -> Episode {
    let settings = dice.aim(&[WRITE, LOCK, None, None], 500);
    Episode::on_instance(Fault::PartitionInstance, settings)
}

/// Trusting a serializable read, and revisions that seem to go backward.
fn lag_member(dice: &mut Dice) -> Episode {
    let lag_ms = dice.rng.log_between(200, 3_000);
    let target = if dice.rng.chance(500) { Target::Follower } else { Target::Any(dice.member()) };
    let for_ms = dice.rng.between(2_000, 10_000);
    Episode::of(Fault::LagMember { target, lag_ms, for_ms }, for_ms)
}

fn isolate(dice: &mut Dice) -> Episode {
    dice.on_member(|target, for_ms| Fault::Isolate { target, direction: Direction::Both, for_ms })
}

fn cut_link(dice: &mut Dice) -> Episode {
    let links = vec![dice.link()];
    dice.on_member(|_, for_ms| Fault::CutLinks { shape: Shape::Directed, links, for_ms })
}

fn slow_links(dice: &mut Dice) -> Episode {
    let member = dice.member();
    let others = (0..dice.setup.members).filter(|other| *other != member);
    let links = others.flat_map(|other| [(member, other), (other, member)]).collect();
    let from_ms = dice.rng.log_between(20, 1_000);
    dice.on_member(|_, for_ms| Fault::Delay { links, from_ms, to_ms: from_ms + 1, for_ms })
}

fn slow_fsync(dice: &mut Dice) -> Episode {
    let from_ms = dice.rng.log_between(20, 2_000);
    dice.on_member(|target, for_ms| Fault::FsyncSlow {
        target,
        from_ms,
        to_ms: from_ms + 1,
        for_ms,
    })
}

fn clock_rate(dice: &mut Dice) -> Episode {
    let per_mille = *dice.rng.pick(&[750, 1_250]);
    dice.on_member(|target, for_ms| Fault::ClockRate { target, per_mille, for_ms })
}

fn clock_jump(dice: &mut Dice) -> Episode {
    let by_ms = dice.rng.log_between(1_000, 3_600_000) as i64 * *dice.rng.pick(&[1, -1]);
    Episode::of(Fault::ClockJump { target: dice.target(), by_ms }, 0)
}
