//! Draws the faults of a plan, class by class, each class from a random stream of its own.
//!
//! No plan destroys more than the protocol promises to survive. A power failure loses only data
//! that was never reported as durable, so it may hit all members, even at once. Bit rot and
//! misdirected writes destroy durable data. They hit at most a minority of the members, always the
//! same ones in one run, and never a cluster of one member.

use crate::fault::trigger::Trigger;
use crate::fault::{Action, Damage, Direction, Fault, Shape, Target};
use crate::focus::Focus;
use crate::options::{Mode, Options, Size};
use crate::random::SimRng;

/// The parts of a plan that are known before its faults are drawn.
pub(crate) struct Frame<'a> {
    pub(crate) seed: u64,
    pub(crate) mode: Mode,
    pub(crate) size: Size,
    pub(crate) duration_ms: u64,
    pub(crate) options: &'a Options,
}

/// A class of faults, and the function that draws one of them.
struct Class {
    name: &'static str,
    draw: fn(&mut SimRng, &Frame) -> Fault,
    /// The highest number of these faults in a run of ten seconds.
    per_ten_seconds: u64,
}

const NETWORK: [Class; 13] = [
    Class { name: "isolate", draw: isolate, per_ten_seconds: 3 },
    Class { name: "cut-links", draw: cut_links, per_ten_seconds: 3 },
    Class { name: "flap", draw: flap, per_ten_seconds: 1 },
    Class { name: "delay", draw: delay, per_ten_seconds: 1 },
    Class { name: "loss", draw: loss, per_ten_seconds: 1 },
    Class { name: "cut-clients", draw: cut_clients, per_ten_seconds: 2 },
    Class { name: "reset-connections", draw: reset_connections, per_ten_seconds: 2 },
    Class { name: "stale-leader", draw: stale_leader, per_ten_seconds: 3 },
    Class { name: "lag", draw: lag, per_ten_seconds: 4 },
    Class { name: "late-responses", draw: late_responses, per_ten_seconds: 2 },
    Class { name: "isolate-after-transfer", draw: isolate_after_transfer, per_ten_seconds: 2 },
    Class { name: "break-install", draw: break_install, per_ten_seconds: 2 },
    Class { name: "stall-install", draw: stall_install, per_ten_seconds: 2 },
];

const CRASHES: [Class; 4] = [
    Class { name: "kill", draw: kill, per_ten_seconds: 4 },
    Class { name: "power-cut", draw: power_cut, per_ten_seconds: 4 },
    Class { name: "power-cut-all", draw: power_cut_all, per_ten_seconds: 2 },
    Class { name: "crash-at-disk-operation", draw: crash_at, per_ten_seconds: 4 },
];

const PROCESSES: [Class; 3] = [
    Class { name: "freeze", draw: freeze, per_ten_seconds: 1 },
    Class { name: "pause", draw: pause, per_ten_seconds: 3 },
    Class { name: "rolling-restart", draw: rolling_restart, per_ten_seconds: 1 },
];

const DAEMON: [Class; 2] = [
    Class { name: "terminate", draw: terminate, per_ten_seconds: 2 },
    Class { name: "log-outage", draw: log_outage, per_ten_seconds: 1 },
];

const ADDRESSES: [Class; 3] = [
    Class { name: "accept-error", draw: accept_error, per_ten_seconds: 1 },
    Class { name: "address-passes", draw: address_passes, per_ten_seconds: 1 },
    Class { name: "wrong-token", draw: wrong_token, per_ten_seconds: 1 },
];

const DISKS: [Class; 7] = [
    Class { name: "fsync-stall", draw: fsync_stall, per_ten_seconds: 2 },
    Class { name: "fsync-slow", draw: fsync_slow, per_ten_seconds: 2 },
    Class { name: "read-stall", draw: read_stall, per_ten_seconds: 2 },
    Class { name: "write-error", draw: write_error, per_ten_seconds: 2 },
    Class { name: "fsync-error", draw: fsync_error, per_ten_seconds: 2 },
    Class { name: "lost-sync", draw: lost_sync, per_ten_seconds: 2 },
    Class { name: "no-space", draw: no_space, per_ten_seconds: 1 },
];

const ROLLBACK: [Class; 1] = [Class { name: "rollback", draw: rollback, per_ten_seconds: 1 }];

const CLOCKS: [Class; 2] = [
    Class { name: "clock-rate", draw: clock_rate, per_ten_seconds: 2 },
    Class { name: "wall-jump", draw: wall_jump, per_ten_seconds: 2 },
];

const OPERATIONS: [Class; 1] =
    [Class { name: "transfer-leader", draw: transfer, per_ten_seconds: 3 }];

const CLIENTS: [Class; 1] = [Class { name: "burst", draw: burst, per_ten_seconds: 1 }];

const MEMBERS: [Class; 4] = [
    Class { name: "add-member", draw: add_member, per_ten_seconds: 2 },
    Class { name: "update-member", draw: update_member, per_ten_seconds: 2 },
    Class { name: "remove-member", draw: remove_member, per_ten_seconds: 2 },
    Class { name: "replace-member", draw: replace_member, per_ten_seconds: 1 },
];

/// How many of a thousand plans with a focus have each of its faults.
const IN_FOCUS_PER_MILLE: u64 = 600;

/// The highest number of members that a plan adds.
const ADDED_MEMBERS_MAX: usize = 4;

const CORRUPTION: [Class; 1] = [Class { name: "corrupt", draw: corrupt, per_ten_seconds: 1 }];

const ROT: [Class; 9] = [
    Class { name: "log-damage", draw: log_damage, per_ten_seconds: 3 },
    Class { name: "bit-rot", draw: bit_rot, per_ten_seconds: 1 },
    Class { name: "data-file-rot", draw: data_file_rot, per_ten_seconds: 2 },
    Class { name: "value-rot", draw: value_rot, per_ten_seconds: 2 },
    Class { name: "install-rot", draw: install_rot, per_ten_seconds: 2 },
    Class { name: "offer-rot", draw: offer_rot, per_ten_seconds: 2 },
    Class { name: "checkpoint-rot", draw: checkpoint_rot, per_ten_seconds: 1 },
    Class { name: "released-rot", draw: released_rot, per_ten_seconds: 2 },
    Class { name: "misdirected-write", draw: misdirected_write, per_ten_seconds: 1 },
];

/// The classes that are common in small plans too: partitions, crashes, slow syncs and clock skew.
const COMMON: [&str; 8] = [
    "isolate",
    "cut-links",
    "kill",
    "power-cut",
    "fsync-stall",
    "fsync-slow",
    "clock-rate",
    "wall-jump",
];

/// The classes that a cluster of one member does not get.
const NEED_SEVERAL_MEMBERS: [&str; 19] = [
    "isolate",
    "stale-leader",
    "lag",
    "late-responses",
    "isolate-after-transfer",
    "break-install",
    "stall-install",
    "cut-links",
    "transfer-leader",
    "log-damage",
    "bit-rot",
    "data-file-rot",
    "value-rot",
    "install-rot",
    "offer-rot",
    "checkpoint-rot",
    "released-rot",
    "misdirected-write",
    "address-passes",
];

/// Draws the actions of a plan, in the order of their times.
pub(crate) fn draw(frame: &Frame) -> Vec<Action> {
    let single = frame.options.members == 1;
    let classes: Vec<&Class> = match frame.mode {
        Mode::Lite => CRASHES.iter().chain(&DAEMON).chain(&ROT).chain(&ROLLBACK).collect(),
        Mode::Safety | Mode::Liveness => NETWORK
            .iter()
            .chain(&CRASHES)
            .chain(&PROCESSES)
            .chain(&DAEMON)
            .chain(&ADDRESSES)
            .chain(&DISKS)
            .chain(&CLOCKS)
            .chain(&OPERATIONS)
            .chain(&CLIENTS)
            .chain(&ROT)
            .chain(&ROLLBACK)
            .collect(),
        Mode::PartialCut => return partial_cut(frame),
        Mode::SlowDisk => return slow_disk(frame),
    };
    let mut actions = Vec::new();
    for class in classes {
        if !(single && NEED_SEVERAL_MEMBERS.contains(&class.name)) {
            draw_class(frame, class, &mut actions);
        }
    }
    if frame.options.old_members > 0 {
        let mut s = SimRng::new(frame.seed, "nemesis/upgrade");
        let fault = Fault::Upgrade { gap_ms: span(&mut s, frame) / 2, rolls_back: s.chance(400) };
        actions.push(Action::at(s.below(frame.duration_ms / 2), fault));
    }
    let faults_min = if frame.size == Size::Small { 3 } else { 5 };
    if actions.len() < faults_min {
        // Nearly all classes are off. A run without faults finds little, so add some power
        // failures.
        let mut s = SimRng::new(frame.seed, "swarm/filler");
        for _ in actions.len()..=faults_min {
            actions.push(at_some_time(&mut s, frame, power_cut));
        }
    }
    if frame.mode == Mode::Safety {
        // Corruption hits a minority of the initial members. If other members leave, the corrupt
        // ones may hold the last copies. So a plan has either corruption or changes of members.
        let before = actions.len();
        if !single {
            CORRUPTION.iter().for_each(|class| draw_class(frame, class, &mut actions));
        }
        if actions.len() == before {
            MEMBERS.iter().for_each(|class| draw_class(frame, class, &mut actions));
            if actions.len() > before {
                let rots = |action: &Action| {
                    let class = action.fault.class();
                    ROT.iter().any(|rot| rot.name == class)
                };
                actions.retain(|action| !rots(action));
            }
        }
    }

    // Among many faults nearly everything is excused. So some plans have only a few.
    let mut s = SimRng::new(frame.seed, "swarm/few");
    if s.chance(250) {
        s.shuffle(&mut actions);
        let dropped = actions.split_off(actions.len().min(s.between(1, 3) as usize));

        // A jump of a wall clock excuses nothing.
        actions.extend(dropped.into_iter().filter(|it| matches!(it.fault, Fault::WallJump { .. })));
    }
    draw_triggered(frame, &mut actions);

    actions.sort_by_key(|action| action.at_ms);
    assign_slots(frame, &mut actions);
    actions
}

/// Draws the faults that follow events.
fn draw_triggered(frame: &Frame, actions: &mut Vec<Action>) {
    let focus = Focus::draw(frame.seed, frame.mode);
    for (event, per_mille) in crate::fault::trigger::SHARES {
        let mut s = SimRng::new(frame.seed, &format!("nemesis/after {event:?}"));
        let is_in_focus = focus.is_some_and(|focus| focus.events().contains(event));
        if !s.chance(if is_in_focus { IN_FOCUS_PER_MILLE } else { *per_mille }) {
            continue;
        }

        let target = if s.chance(750) { Target::Trigger } else { Target::Leader };
        let ms = span(&mut s, frame);
        let weights = [5, 5, 2, 1, 1, 2, 1, 1, 1];
        let crashes = 5;
        let fault =
            match s.weighted(if frame.mode == Mode::Lite { &weights[..crashes] } else { &weights })
            {
                0 => Fault::PowerCut { target, down_ms: ms },
                1 => Fault::CrashAtDiskOperation { target, nth: s.log_between(1, 60), down_ms: ms },
                2 => Fault::Kill { target, down_ms: ms },
                3 => Fault::PowerCutAll { down_ms: ms },
                4 => Fault::Terminate { target, signals: 1, down_ms: ms },
                5 => Fault::Isolate { target, direction: Direction::Both, for_ms: ms },
                6 => Fault::FsyncStall { target, for_ms: ms },
                7 => Fault::Pause { target, for_ms: ms },
                _ => Fault::TransferLeader { to: Target::Trigger },
            };

        let after = Some(Trigger { event: *event, nth: 1 + s.weighted(&[6, 2, 1]) as u64 });
        actions.push(Action { at_ms: s.below(frame.duration_ms / 2), fault, after });
    }
}

/// Gives every added member a number of its own, in order. Additions beyond the limit are dropped.
fn assign_slots(frame: &Frame, actions: &mut Vec<Action>) {
    let mut next = frame.options.members;
    actions.retain_mut(|action| match &mut action.fault {
        Fault::AddMember { slot, .. } | Fault::ReplaceMember { slot, .. } => {
            *slot = next;
            next += 1;
            next <= frame.options.members + ADDED_MEMBERS_MAX
        }
        _ => true,
    });
}

/// The share of plans, in a thousand, in which a class is on.
fn share_per_mille(frame: &Frame, class: &Class) -> u64 {
    let focus = Focus::draw(frame.seed, frame.mode);
    if focus.is_some_and(|focus| focus.faults().contains(&class.name)) {
        return IN_FOCUS_PER_MILLE;
    }

    let usual = match class.name {
        "bit-rot" | "data-file-rot" | "value-rot" | "install-rot" | "offer-rot" => 150,
        "log-damage" => 300,
        "checkpoint-rot" | "released-rot" | "misdirected-write" | "corrupt" => 150,
        "freeze" => 150,
        "log-outage" | "accept-error" | "address-passes" | "wrong-token" => 150,
        _ => 500,
    };
    if frame.size == Size::Large || frame.mode == Mode::Lite {
        return usual;
    }

    // With half of all classes, a cluster would hardly work during the few seconds of a small plan.
    if COMMON.contains(&class.name) {
        400
    } else if focus.is_some() {
        40
    } else {
        (usual / 4).max(60)
    }
}

/// Swarm testing: each class is on in some of the runs, and then its number of faults is drawn.
fn draw_class(frame: &Frame, class: &Class, actions: &mut Vec<Action>) {
    let mut s = SimRng::new(frame.seed, &format!("nemesis/{}", class.name));
    if !s.chance(share_per_mille(frame, class)) {
        return;
    }
    let most = (class.per_ten_seconds * frame.duration_ms).div_ceil(10_000).max(1);
    for _ in 0..s.between(1, most) {
        actions.push(at_some_time(&mut s, frame, class.draw));
    }
}

fn at_some_time(s: &mut SimRng, frame: &Frame, fault: fn(&mut SimRng, &Frame) -> Fault) -> Action {
    // No fault comes before the first election, so that there is a leader to disturb.
    let first = (frame.options.election_ms * 2).min(frame.duration_ms / 3);
    Action::at(s.between(first, frame.duration_ms - 1), fault(s, frame))
}

fn target(s: &mut SimRng, frame: &Frame) -> Target {
    match s.weighted(&[40, 8, 6, 6, 40]) {
        0 => Target::Leader,
        1 => Target::OldLeader,
        2 => Target::LongestLog,
        3 => Target::ShortestLog,
        _ => Target::Member(s.below(frame.options.members as u64) as usize),
    }
}

/// Draws a duration, from one heartbeat interval to several election timeouts. It is shorter in
/// short runs, so that time is left for what comes after the fault.
fn span(s: &mut SimRng, frame: &Frame) -> u64 {
    let is_short = frame.size == Size::Small || frame.mode == Mode::Lite;
    let longest = if is_short { frame.duration_ms / 4 } else { u64::MAX };
    s.log_between(frame.options.heartbeat_ms, longest.min(frame.options.election_ms * 6))
}

fn isolate(s: &mut SimRng, frame: &Frame) -> Fault {
    let direction = *s.pick(&[Direction::Both, Direction::Both, Direction::In, Direction::Out]);
    Fault::Isolate { target: target(s, frame), direction, for_ms: span(s, frame) }
}

fn cut_links(s: &mut SimRng, frame: &Frame) -> Fault {
    let n = frame.options.members;
    let mut order: Vec<usize> = (0..n).collect();
    s.shuffle(&mut order);
    let shape = *s.pick(&[Shape::Halves, Shape::Bridge, Shape::Ring, Shape::Directed]);
    let side = s.between(1, n as u64 - 1) as usize;
    let place = |m: usize| order.iter().position(|o| *o == m).expect("all members are placed");
    let mut links = Vec::new();
    for from in 0..n {
        for to in (0..n).filter(|to| *to != from) {
            let (a, b) = (place(from), place(to));
            let cut = match shape {
                Shape::Halves => (a < side) != (b < side),
                // The first member reaches both halves.
                Shape::Bridge => a != 0 && b != 0 && (a <= n / 2) != (b <= n / 2),
                Shape::Ring => (a + 1) % n != b && (b + 1) % n != a,
                Shape::Directed => s.chance(300),
            };
            if cut {
                links.push((from, to));
            }
        }
    }
    Fault::CutLinks { shape, links, for_ms: span(s, frame) }
}

fn flap(s: &mut SimRng, frame: &Frame) -> Fault {
    let period_ms = s.log_between(frame.options.heartbeat_ms, frame.options.election_ms * 2);
    Fault::Flap { target: target(s, frame), period_ms, times: s.between(2, 8) }
}

fn delay(s: &mut SimRng, frame: &Frame) -> Fault {
    let from_ms = s.log_between(1, frame.options.heartbeat_ms);
    Fault::Delay { from_ms, to_ms: from_ms + s.log_between(1, 200), for_ms: span(s, frame) }
}

fn loss(s: &mut SimRng, frame: &Frame) -> Fault {
    Fault::Loss { per_mille: s.log_between(5, 300), for_ms: span(s, frame) }
}

fn cut_clients(s: &mut SimRng, frame: &Frame) -> Fault {
    Fault::CutClients { target: target(s, frame), for_ms: span(s, frame) }
}

fn reset_connections(s: &mut SimRng, frame: &Frame) -> Fault {
    let period_ms = s.log_between(frame.options.heartbeat_ms / 2, frame.options.election_ms);
    Fault::ResetConnections { target: target(s, frame), times: s.between(1, 6), period_ms }
}

fn stale_leader(s: &mut SimRng, frame: &Frame) -> Fault {
    let target = if s.chance(700) { Target::Leader } else { target(s, frame) };
    let election_ms = frame.options.election_ms;
    let per_mille = *s.pick(&[250, 500, 800, 1000]);
    Fault::StaleLeader { target, per_mille, for_ms: s.between(election_ms * 2, election_ms * 6) }
}

fn late_responses(s: &mut SimRng, frame: &Frame) -> Fault {
    let (heartbeat_ms, election_ms) = (frame.options.heartbeat_ms, frame.options.election_ms);
    Fault::LateResponses {
        target: Target::Leader,
        per_mille: *s.pick(&[250, 250, 500, 1000]),
        inbound_cut_ms: s.between(heartbeat_ms, heartbeat_ms * 3),
        late_ms: s.below(election_ms),
        for_ms: s.between(election_ms * 3, election_ms * 6),
    }
}

/// This lasts for less than an election timeout: after that the leader accepts proposals again.
fn isolate_after_transfer(s: &mut SimRng, frame: &Frame) -> Fault {
    let election_ms = frame.options.election_ms;
    Fault::IsolateAfterTransfer { inbound_cut_ms: s.between(election_ms / 8, election_ms * 4 / 10) }
}

fn break_install(s: &mut SimRng, _: &Frame) -> Fault {
    Fault::BreakInstall { pieces: s.log_between(1, 30), times: s.between(1, 3) }
}

fn stall_install(s: &mut SimRng, frame: &Frame) -> Fault {
    let (pieces, times) = (s.log_between(1, 30), s.between(1, 3));
    let for_ms = s.log_between(frame.options.election_ms, frame.options.election_ms * 40);
    Fault::StallInstall { pieces, times, for_ms }
}

/// Delays one link between the leader and another member. Mostly this is too short for the members
/// to notice that a stream is silent, and often it is long enough for a request to be repeated.
fn lag(s: &mut SimRng, frame: &Frame) -> Fault {
    let other = Target::Member(s.below(frame.options.members as u64) as usize);
    let for_ms = if s.chance(500) {
        s.log_between(frame.options.heartbeat_ms * 2, frame.options.election_ms * 2)
    } else {
        s.between(500, 500 + frame.options.election_ms)
    };
    match s.chance(700) {
        true => Fault::Lag { from: Target::Leader, to: other, for_ms },
        false => Fault::Lag { from: other, to: Target::Leader, for_ms },
    }
}

fn terminate(s: &mut SimRng, frame: &Frame) -> Fault {
    let signals = if s.chance(200) { 2 } else { 1 };
    Fault::Terminate { target: target(s, frame), signals, down_ms: span(s, frame) }
}

fn log_outage(s: &mut SimRng, frame: &Frame) -> Fault {
    Fault::LogOutage { target: target(s, frame), blocks: s.chance(500), for_ms: 3 * span(s, frame) }
}

fn accept_error(s: &mut SimRng, frame: &Frame) -> Fault {
    Fault::AcceptError { target: target(s, frame), for_ms: span(s, frame) }
}

fn address_passes(s: &mut SimRng, frame: &Frame) -> Fault {
    Fault::AddressPasses { target: target(s, frame), to: target(s, frame), for_ms: span(s, frame) }
}

fn wrong_token(s: &mut SimRng, frame: &Frame) -> Fault {
    Fault::WrongToken { target: target(s, frame), for_ms: 2 * span(s, frame) }
}

fn kill(s: &mut SimRng, frame: &Frame) -> Fault {
    Fault::Kill { target: target(s, frame), down_ms: span(s, frame) }
}

fn power_cut(s: &mut SimRng, frame: &Frame) -> Fault {
    Fault::PowerCut { target: target(s, frame), down_ms: span(s, frame) }
}

fn power_cut_all(s: &mut SimRng, frame: &Frame) -> Fault {
    Fault::PowerCutAll { down_ms: span(s, frame) }
}

fn pause(s: &mut SimRng, frame: &Frame) -> Fault {
    Fault::Pause { target: target(s, frame), for_ms: span(s, frame) }
}

/// A request may wait for five seconds and two election timeouts.
fn freeze(s: &mut SimRng, frame: &Frame) -> Fault {
    let for_ms = 5_000 + 2 * frame.options.election_ms + s.below(1_500);
    Fault::Freeze { target: target(s, frame), for_ms }
}

fn rollback(s: &mut SimRng, frame: &Frame) -> Fault {
    Fault::Rollback { target: target(s, frame) }
}

fn rolling_restart(s: &mut SimRng, frame: &Frame) -> Fault {
    Fault::RollingRestart { gap_ms: span(s, frame), power_cut: s.chance(500) }
}

fn crash_at(s: &mut SimRng, frame: &Frame) -> Fault {
    let target = target(s, frame);
    Fault::CrashAtDiskOperation { target, nth: s.log_between(1, 60), down_ms: span(s, frame) }
}

fn fsync_stall(s: &mut SimRng, frame: &Frame) -> Fault {
    let target = if s.chance(500) { Target::Leader } else { target(s, frame) };
    Fault::FsyncStall { target, for_ms: stall(s, frame) }
}

/// Draws how long a disk stalls.
fn stall(s: &mut SimRng, frame: &Frame) -> u64 {
    s.log_between(frame.options.heartbeat_ms, (frame.duration_ms / 2).min(6_000))
}

fn fsync_slow(s: &mut SimRng, frame: &Frame) -> Fault {
    let from_ms = s.log_between(1, 100);
    let to_ms = from_ms + s.log_between(1, 400);
    Fault::FsyncSlow { target: target(s, frame), from_ms, to_ms, for_ms: span(s, frame) * 2 }
}

fn read_stall(s: &mut SimRng, frame: &Frame) -> Fault {
    let target = if s.chance(500) { Target::Leader } else { target(s, frame) };
    Fault::ReadStall { target, for_ms: stall(s, frame) }
}

fn write_error(s: &mut SimRng, frame: &Frame) -> Fault {
    Fault::WriteError { target: target(s, frame), down_ms: span(s, frame) }
}

fn fsync_error(s: &mut SimRng, frame: &Frame) -> Fault {
    Fault::FsyncError { target: target(s, frame), down_ms: span(s, frame) }
}

fn lost_sync(s: &mut SimRng, frame: &Frame) -> Fault {
    let worked_ms = s.log_between(1, frame.options.election_ms * 2);
    Fault::LostSync { target: target(s, frame), worked_ms, down_ms: span(s, frame) }
}

fn no_space(s: &mut SimRng, frame: &Frame) -> Fault {
    let (target, for_ms) = (target(s, frame), span(s, frame));
    // The log can still use its preallocated segment, and then its reserve.
    let segments = frame.options.wal_segment_bytes * 4;
    let slack_bytes = if s.chance(500) { 0 } else { s.log_between(1, segments) };
    Fault::NoSpace { target, slack_bytes, for_ms }
}

fn bit_rot(s: &mut SimRng, frame: &Frame) -> Fault {
    Fault::BitRot { target: of_the_minority(s, frame), down_ms: span(s, frame) }
}

fn log_damage(s: &mut SimRng, frame: &Frame) -> Fault {
    let down_ms = s.chance(750).then(|| span(s, frame));
    Fault::LogDamage { target: of_the_minority(s, frame), down_ms }
}

fn data_file_rot(s: &mut SimRng, frame: &Frame) -> Fault {
    Fault::DataFileRot { target: of_the_minority(s, frame), damage: Damage::draw(s) }
}

fn value_rot(s: &mut SimRng, frame: &Frame) -> Fault {
    let within_ms = s.between(frame.duration_ms / 10, frame.duration_ms / 2);
    Fault::ValueRot { target: of_the_minority(s, frame), within_ms }
}

fn install_rot(s: &mut SimRng, frame: &Frame) -> Fault {
    let within_ms = s.between(frame.duration_ms / 10, frame.duration_ms / 2);
    let down_ms = s.chance(700).then(|| span(s, frame));
    Fault::InstallRot { target: of_the_minority(s, frame), within_ms, down_ms }
}

fn offer_rot(s: &mut SimRng, frame: &Frame) -> Fault {
    let within_ms = s.between(frame.duration_ms / 4, frame.duration_ms);
    Fault::OfferRot { target: of_the_minority(s, frame), within_ms }
}

fn checkpoint_rot(s: &mut SimRng, frame: &Frame) -> Fault {
    let (target, down_ms) = (of_the_minority(s, frame), span(s, frame));
    Fault::CheckpointRot { target, damage: Damage::draw(s), down_ms }
}

fn released_rot(s: &mut SimRng, frame: &Frame) -> Fault {
    let within_ms = s.between(frame.duration_ms / 20, frame.duration_ms / 4);
    Fault::ReleasedRot { target: of_the_minority(s, frame), within_ms, down_ms: span(s, frame) }
}

fn misdirected_write(s: &mut SimRng, frame: &Frame) -> Fault {
    Fault::MisdirectedWrite { target: of_the_minority(s, frame), down_ms: span(s, frame) }
}

/// Picks a member of a fixed minority. Corruption of a third member of five could destroy the last
/// intact copy.
fn of_the_minority(s: &mut SimRng, frame: &Frame) -> Target {
    let minority = (frame.options.members as u64 - 1) / 2;
    let first = SimRng::new(frame.seed, "nemesis/rotten").below(frame.options.members as u64);
    let member = (first + s.below(minority)) % frame.options.members as u64;
    Target::Member(member as usize)
}

fn corrupt(s: &mut SimRng, frame: &Frame) -> Fault {
    let nth = s.below(1_000) as usize;
    let (target, shows) = (of_the_minority(s, frame), s.chance(300));
    let unwritten = SimRng::new(frame.seed, &format!("nemesis/corrupt {nth}")).chance(500);
    Fault::Corrupt { target, nth, shows: shows && !unwritten, unwritten }
}

fn clock_rate(s: &mut SimRng, frame: &Frame) -> Fault {
    let per_mille = *s.pick(&[500, 800, 950, 1050, 1250, 2000]);
    Fault::ClockRate { target: target(s, frame), per_mille, for_ms: span(s, frame) * 2 }
}

fn wall_jump(s: &mut SimRng, frame: &Frame) -> Fault {
    let by_ms = s.log_between(100, 7_200_000) as i64;
    Fault::WallJump { target: target(s, frame), by_ms: if s.chance(500) { by_ms } else { -by_ms } }
}

fn transfer(s: &mut SimRng, frame: &Frame) -> Fault {
    Fault::TransferLeader { to: target(s, frame) }
}

fn burst(s: &mut SimRng, frame: &Frame) -> Fault {
    Fault::Burst { target: target(s, frame), requests: s.log_between(50, 400) }
}

fn add_member(s: &mut SimRng, _: &Frame) -> Fault {
    Fault::AddMember { slot: 0, learner: s.chance(500), promote: s.chance(800) }
}

fn update_member(s: &mut SimRng, frame: &Frame) -> Fault {
    Fault::UpdateMember { target: target(s, frame), moves: s.chance(500) }
}

fn remove_member(s: &mut SimRng, frame: &Frame) -> Fault {
    Fault::RemoveMember { target: target(s, frame), loses_disk: s.chance(400) }
}

fn replace_member(s: &mut SimRng, frame: &Frame) -> Fault {
    Fault::ReplaceMember { target: target(s, frame), slot: 0 }
}

/// One disk at a time is slow or stalls, mostly the leader's, with a pause in between. Leadership
/// may change once for each, and the other members go on.
fn slow_disk(frame: &Frame) -> Vec<Action> {
    let mut s = SimRng::new(frame.seed, "nemesis/slow-disk");
    let mut reads = SimRng::new(frame.seed, "nemesis/slow-disk/reads");
    let mut actions = Vec::new();
    let mut at_ms = frame.options.election_ms * 4;
    while at_ms < frame.duration_ms {
        let somebody = Target::Member(s.below(frame.options.members as u64) as usize);
        let target = if s.chance(700) { Target::Leader } else { somebody };
        let for_ms = s.log_between(frame.options.election_ms, 30_000);
        let fault = if s.chance(650) {
            Fault::FsyncStall { target, for_ms }
        } else {
            let from_ms = s.log_between(1, 1_000);
            Fault::FsyncSlow { target, from_ms, to_ms: from_ms + s.log_between(1, 2_000), for_ms }
        };
        let fault = if reads.chance(300) { Fault::ReadStall { target, for_ms } } else { fault };
        actions.push(Action::at(at_ms, fault));
        at_ms += for_ms + frame.options.election_ms * s.between(4, 8) + 2_000;
    }
    actions
}

/// Cuts links for the whole run but leaves one quorum fully connected. Other links, around that
/// quorum, come and go. The quorum must elect a leader and keep it.
///
/// Of the two links between a member of the quorum and one outside, at least one is cut. So no
/// leader outside of the quorum can have followers in it.
fn partial_cut(frame: &Frame) -> Vec<Action> {
    let n = frame.options.members;
    let quorum = n / 2 + 1;
    let mut s = SimRng::new(frame.seed, "nemesis/partial-cut");
    let mut order: Vec<usize> = (0..n).collect();
    s.shuffle(&mut order);
    let (core, others) = order.split_at(quorum);
    let begins = (frame.options.election_ms * 2).min(frame.duration_ms / 3);
    let mut actions = Vec::new();
    let mut lasting = Vec::new();
    let mut flapping = Vec::new();
    for outside in others {
        if s.chance(400) {
            // All links of this member come and go, in both directions.
            flapping_both_ways(&mut s, frame, *outside, core, &mut actions);
            continue;
        }
        for inside in core {
            let (out, back) = ((*inside, *outside), (*outside, *inside));
            match s.below(5) {
                0 => lasting.extend([out, back]),
                1 | 2 => {
                    lasting.push(out);
                    flapping.push(back);
                }
                _ => {
                    lasting.push(back);
                    flapping.push(out);
                }
            }
        }
        flapping.extend(others.iter().filter(|o| *o != outside).map(|o| (*outside, *o)));
    }
    for link in flapping {
        for _ in 0..s.below(3) {
            let at_ms = s.between(begins, frame.duration_ms - 1);
            let for_ms = span(&mut s, frame);
            let fault = Fault::CutLinks { shape: Shape::Directed, links: vec![link], for_ms };
            actions.push(Action::at(at_ms, fault));
        }
    }
    // This lasts beyond the end of the run, so it is not healed.
    let for_ms = frame.duration_ms * 10;
    let fault = Fault::CutLinks { shape: Shape::Directed, links: lasting, for_ms };
    actions.push(Action::at(begins, fault));
    actions.sort_by_key(|action| action.at_ms);
    actions
}

/// Cuts all links between one member and the quorum, again and again.
fn flapping_both_ways(
    s: &mut SimRng,
    frame: &Frame,
    outside: usize,
    core: &[usize],
    actions: &mut Vec<Action>,
) {
    let links: Vec<_> =
        core.iter().flat_map(|inside| [(*inside, outside), (outside, *inside)]).collect();
    let mut at_ms = (frame.options.election_ms * 2).min(frame.duration_ms / 3);
    while at_ms < frame.duration_ms {
        let for_ms = span(s, frame);
        let fault = Fault::CutLinks { shape: Shape::Directed, links: links.clone(), for_ms };
        actions.push(Action::at(at_ms, fault));
        at_ms += for_ms + span(s, frame);
    }
}
