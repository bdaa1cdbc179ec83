//! Generates a plan's faults, using a separate random stream for each class.
//!
//! No plan destroys more than the protocol promises to survive. A power failure loses only data
//! that was never reported as durable, so it may hit all members simultaneously. Bit rot and
//! misdirected writes destroy durable data. They hit at most a minority of the members, always the
//! same ones in one run, and never a cluster of fewer than three members.

mod chosen;
mod context;
mod disk_errors;
mod partitions;

pub(crate) use chosen::GROUPS;
pub use chosen::{FaultChoice, InvalidFaultName};
pub use context::PlanContext;

use crate::fault::trigger::{Trigger, TriggerEvent};
use crate::fault::{Action, Damage, Direction, Fault, Shape, Target};
use crate::focus::Focus;
use crate::options::{Mode, Size};
use context::{any_member, duration_ms};
use sim_machine::random::SimRng;

/// A fault class and its generator.
struct Class {
    name: &'static str,
    generate: fn(&mut SimRng, &PlanContext) -> Fault,
    /// Maximum number of these faults per ten seconds.
    per_ten_seconds: u64,
}

impl Class {
    /// The label of this class's random stream. Changing a label would change the plan of every
    /// seed, so some labels differ from the name of their class.
    fn rng_label(&self) -> &'static str {
        match self.name {
            "abort-snapshot-transfer" => "break-install",
            "address-reuse" => "address-passes",
            "clock-jump" => "wall-jump",
            "corrupt-after-wal-release" => "released-rot",
            "corrupt-checkpoints" => "checkpoint-rot",
            "corrupt-data-file" => "data-file-rot",
            "corrupt-incoming-snapshot" => "install-rot",
            "corrupt-memory" => "corrupt",
            "corrupt-outgoing-snapshot" => "offer-rot",
            "corrupt-stored-value" => "value-rot",
            "corrupt-wal" => "log-damage",
            "fsync-data-loss" => "lost-sync",
            "stall-snapshot-transfer" => "stall-install",
            name => name,
        }
    }
}

const NETWORK: [Class; 16] = [
    Class { name: "isolate", generate: isolate, per_ten_seconds: 3 },
    Class { name: "cut-links", generate: cut_links, per_ten_seconds: 3 },
    Class { name: "flap", generate: flap, per_ten_seconds: 1 },
    Class { name: "delay", generate: delay, per_ten_seconds: 1 },
    Class { name: "loss", generate: loss, per_ten_seconds: 1 },
    Class { name: "cut-clients", generate: cut_clients, per_ten_seconds: 2 },
    Class { name: "reset-connections", generate: reset_connections, per_ten_seconds: 2 },
    Class { name: "stale-leader", generate: stale_leader, per_ten_seconds: 3 },
    Class { name: "lag", generate: lag, per_ten_seconds: 4 },
    Class { name: "late-responses", generate: late_responses, per_ten_seconds: 2 },
    Class { name: "isolate-after-transfer", generate: isolate_after_transfer, per_ten_seconds: 2 },
    Class {
        name: "abort-snapshot-transfer",
        generate: abort_snapshot_transfer,
        per_ten_seconds: 2,
    },
    Class {
        name: "stall-snapshot-transfer",
        generate: stall_snapshot_transfer,
        per_ten_seconds: 2,
    },
    Class { name: "slow-links", generate: slow_links, per_ten_seconds: 1 },
    Class { name: "flip-in-transit", generate: flip_in_transit, per_ten_seconds: 2 },
    Class { name: "fail-peer-calls", generate: fail_peer_calls, per_ten_seconds: 1 },
];

const CRASHES: [Class; 4] = [
    Class { name: "kill", generate: kill, per_ten_seconds: 4 },
    Class { name: "power-cut", generate: power_cut, per_ten_seconds: 4 },
    Class { name: "power-cut-all", generate: power_cut_all, per_ten_seconds: 2 },
    Class { name: "crash-at-disk-operation", generate: crash_at, per_ten_seconds: 4 },
];

const PROCESSES: [Class; 3] = [
    Class { name: "freeze", generate: freeze, per_ten_seconds: 1 },
    Class { name: "pause", generate: pause, per_ten_seconds: 3 },
    Class { name: "rolling-restart", generate: rolling_restart, per_ten_seconds: 1 },
];

const DAEMON: [Class; 2] = [
    Class { name: "terminate", generate: terminate, per_ten_seconds: 2 },
    Class { name: "log-outage", generate: log_outage, per_ten_seconds: 1 },
];

const ADDRESSES: [Class; 3] = [
    Class { name: "accept-error", generate: accept_error, per_ten_seconds: 1 },
    Class { name: "address-reuse", generate: address_reuse, per_ten_seconds: 1 },
    Class { name: "wrong-token", generate: wrong_token, per_ten_seconds: 1 },
];

const DISKS: [Class; 9] = [
    Class { name: "fsync-stall", generate: fsync_stall, per_ten_seconds: 2 },
    Class { name: "fsync-slow", generate: fsync_slow, per_ten_seconds: 2 },
    Class { name: "read-stall", generate: read_stall, per_ten_seconds: 2 },
    Class { name: "disk-freeze", generate: disk_freeze, per_ten_seconds: 2 },
    Class { name: "write-error", generate: write_error, per_ten_seconds: 2 },
    Class { name: "fsync-error", generate: fsync_error, per_ten_seconds: 2 },
    Class { name: "fsync-data-loss", generate: fsync_data_loss, per_ten_seconds: 2 },
    Class { name: "disk-error", generate: disk_error, per_ten_seconds: 6 },
    Class { name: "no-space", generate: no_space, per_ten_seconds: 1 },
];

const ROLLBACK: [Class; 1] = [Class { name: "rollback", generate: rollback, per_ten_seconds: 1 }];

const CLOCKS: [Class; 2] = [
    Class { name: "clock-rate", generate: clock_rate, per_ten_seconds: 2 },
    Class { name: "clock-jump", generate: clock_jump, per_ten_seconds: 2 },
];

const OPERATIONS: [Class; 1] =
    [Class { name: "transfer-leader", generate: transfer, per_ten_seconds: 3 }];

const CLIENTS: [Class; 1] = [Class { name: "burst", generate: burst, per_ten_seconds: 1 }];

const MEMBERS: [Class; 4] = [
    Class { name: "add-member", generate: add_member, per_ten_seconds: 2 },
    Class { name: "update-member", generate: update_member, per_ten_seconds: 2 },
    Class { name: "remove-member", generate: remove_member, per_ten_seconds: 2 },
    Class { name: "replace-member", generate: replace_member, per_ten_seconds: 1 },
];

/// The probability that a dense plan triggers a fault on an event related to its `Focus`.
const FOCUS_EVENT_PER_MILLE: u64 = 600;

/// Maximum number of members that a plan adds.
const ADDED_MEMBERS_MAX: usize = 4;

const MEMORY_CORRUPTION: [Class; 1] =
    [Class { name: "corrupt-memory", generate: corrupt_memory, per_ten_seconds: 1 }];

const DISK_CORRUPTION: [Class; 11] = [
    Class { name: "corrupt-wal", generate: corrupt_wal, per_ten_seconds: 3 },
    Class { name: "bit-rot", generate: bit_rot, per_ten_seconds: 1 },
    Class { name: "read-error", generate: read_error, per_ten_seconds: 2 },
    Class { name: "failing-reads", generate: failing_reads, per_ten_seconds: 3 },
    Class { name: "corrupt-data-file", generate: corrupt_data_file, per_ten_seconds: 2 },
    Class { name: "corrupt-stored-value", generate: corrupt_stored_value, per_ten_seconds: 2 },
    Class {
        name: "corrupt-incoming-snapshot",
        generate: corrupt_incoming_snapshot,
        per_ten_seconds: 2,
    },
    Class {
        name: "corrupt-outgoing-snapshot",
        generate: corrupt_outgoing_snapshot,
        per_ten_seconds: 2,
    },
    Class { name: "corrupt-checkpoints", generate: corrupt_checkpoints, per_ten_seconds: 1 },
    Class {
        name: "corrupt-after-wal-release",
        generate: corrupt_after_wal_release,
        per_ten_seconds: 2,
    },
    Class { name: "misdirected-write", generate: misdirected_write, per_ten_seconds: 1 },
];

/// Classes that are common even in small plans: partitions, crashes, slow fsyncs and clock skew.
const COMMON: [&str; 8] = [
    "isolate",
    "cut-links",
    "kill",
    "power-cut",
    "fsync-stall",
    "fsync-slow",
    "clock-rate",
    "clock-jump",
];

/// Classes excluded from single-member clusters, besides corruption.
const NEED_SEVERAL_MEMBERS: [&str; 13] = [
    "fail-peer-calls",
    "slow-links",
    "flip-in-transit",
    "isolate",
    "stale-leader",
    "lag",
    "late-responses",
    "isolate-after-transfer",
    "abort-snapshot-transfer",
    "stall-snapshot-transfer",
    "cut-links",
    "transfer-leader",
    "address-reuse",
];

/// The classes of the `safety` and `liveness` modes that may be combined freely.
fn general_classes() -> impl Iterator<Item = &'static Class> {
    NETWORK
        .iter()
        .chain(&CRASHES)
        .chain(&PROCESSES)
        .chain(&DAEMON)
        .chain(&ADDRESSES)
        .chain(&DISKS)
        .chain(&CLOCKS)
        .chain(&OPERATIONS)
        .chain(&CLIENTS)
        .chain(&DISK_CORRUPTION)
        .chain(&ROLLBACK)
}

/// The smallest cluster in which a class is generated. Corruption needs a minority to hit.
fn members_min(class: &Class) -> usize {
    if DISK_CORRUPTION.iter().chain(&MEMORY_CORRUPTION).any(|other| other.name == class.name) {
        3
    } else if NEED_SEVERAL_MEMBERS.contains(&class.name) {
        2
    } else {
        1
    }
}

/// Generates a plan's actions in chronological order.
pub fn generate(context: &PlanContext) -> Vec<Action> {
    let classes: Vec<&Class> = match context.mode {
        Mode::CrashAndCorrupt => {
            CRASHES.iter().chain(&DAEMON).chain(&DISK_CORRUPTION).chain(&ROLLBACK).collect()
        }
        Mode::Safety | Mode::Liveness => general_classes().collect(),
        Mode::Availability => unreachable!("its faults follow from a persistent degradation"),
    };

    let mut actions = Vec::new();
    for class in classes {
        generate_class(context, class, &mut actions);
    }
    if context.options.old_members > 0 {
        actions.push(generate_upgrade(context));
    }
    fill_with_power_cuts(context, &mut actions);
    if context.mode == Mode::Safety {
        generate_corruption_or_membership(context, &mut actions);
    }
    maybe_drop_most_faults(context, &mut actions);
    generate_triggered(context, &[], &mut actions);

    actions.sort_by_key(|action| action.at_ms);
    assign_slots(context, &mut actions);
    actions
}

/// Generates a dense plan's actions: slow steps throughout, plus about one fault per election
/// timeout from three classes.
pub(crate) fn generate_dense(context: &PlanContext, focus: Focus) -> Vec<Action> {
    let mut rng = SimRng::new(context.seed, "nemesis/dense");
    let first = class_named(rng.pick::<&str>(focus.faults()));
    let second = class_named(rng.pick::<&str>(focus.faults()));
    let weights = [rng.between(1, 3), 1, 1];

    let up_to_ms = *rng.pick(&[2, 8, 16, 64]);
    let mut actions =
        vec![Action::at(0, Fault::SlowSteps { up_to_ms, for_ms: context.duration_ms })];
    // These features call other members, and short faults rarely hit such a call.
    let share = match focus {
        Focus::Leases => 250,
        Focus::Members | Focus::Repair => 600,
        _ => 0,
    };
    if SimRng::new(context.seed, "nemesis/peer calls").chance(share) {
        let fault = Fault::FailPeerCalls { per_mille: 300, for_ms: context.duration_ms };
        actions.push(Action::at(0, fault));
    }

    let election_ms = context.options.election_ms;
    let mut at_ms = context.first_fault_ms();
    while at_ms < context.duration_ms {
        let generate = [depose_leader, first.generate, second.generate][rng.weighted(&weights)];
        actions.push(Action::at(at_ms, generate(&mut rng, context)));
        at_ms += rng.between(election_ms / 2, election_ms * 2);
    }
    generate_triggered(context, focus.events(), &mut actions);

    actions.sort_by_key(|action| action.at_ms);
    assign_slots(context, &mut actions);
    actions
}

/// Generates a few ordinary faults, for a plan whose world has faults of its own.
pub(crate) fn generate_background(context: &PlanContext) -> Vec<Action> {
    const CLASSES: [&str; 8] = [
        "isolate",
        "cut-links",
        "kill",
        "power-cut",
        "crash-at-disk-operation",
        "terminate",
        "fsync-stall",
        "reset-connections",
    ];
    let PlanContext { seed, duration_ms, .. } = *context;

    let mut actions = Vec::new();
    let mut rng = SimRng::new(seed, "nemesis/background");
    for _ in 0..rng.below(duration_ms / 2_000) {
        let class = class_named(rng.pick::<&str>(&CLASSES));
        let fault = (class.generate)(&mut rng, context);
        actions.push(Action::at(rng.below(duration_ms), fault));
    }
    actions
}

/// Isolates the leader for about as long as the others need to replace it. It keeps appending
/// entries meanwhile, which its successor has to overwrite.
fn depose_leader(rng: &mut SimRng, context: &PlanContext) -> Fault {
    let election_ms = context.options.election_ms;
    let direction = *rng.pick(&[Direction::Both, Direction::Out]);
    let for_ms = rng.between(election_ms, 2 * election_ms);
    Fault::Isolate { target: Target::Leader, direction, for_ms }
}

/// The class for a name in `Focus::faults`. Panics for classes that dense plans do not use.
fn class_named(name: &str) -> &'static Class {
    let groups: [&[Class]; _] = [
        &NETWORK,
        &CRASHES,
        &PROCESSES,
        &DAEMON,
        &DISKS,
        &CLOCKS,
        &OPERATIONS,
        &CLIENTS,
        &MEMBERS,
        &DISK_CORRUPTION,
    ];
    groups.into_iter().flatten().find(|class| class.name == name).expect("fault class should exist")
}

/// Generates a rolling upgrade that begins in the first half of the run.
fn generate_upgrade(context: &PlanContext) -> Action {
    let mut rng = SimRng::new(context.seed, "nemesis/upgrade");
    let fault = upgrade(&mut rng, context);
    Action::at(rng.below(context.duration_ms / 2), fault)
}

fn upgrade(rng: &mut SimRng, context: &PlanContext) -> Fault {
    Fault::Upgrade { gap_ms: duration_ms(rng, context) / 2, rolls_back: rng.chance(400) }
}

/// Adds power cuts if hardly any fault was generated, because such a run would find little. A plan
/// that is filled ends up with one fault more than `faults_min`.
fn fill_with_power_cuts(context: &PlanContext, actions: &mut Vec<Action>) {
    let faults_min = if context.size == Size::Small { 3 } else { 5 };
    if actions.len() >= faults_min {
        return;
    }

    let mut rng = SimRng::new(context.seed, "swarm/filler");
    while actions.len() <= faults_min {
        actions.push(at_random_time(&mut rng, context, power_cut));
    }
}

/// Generates memory corruption or membership changes, and makes sure that no plan combines
/// membership changes with any corruption. Corruption hits a minority of the initial members. If
/// the healthy members left, the corrupt ones could hold the last copies.
fn generate_corruption_or_membership(context: &PlanContext, actions: &mut Vec<Action>) {
    let count_before = actions.len();
    for class in &MEMORY_CORRUPTION {
        generate_class(context, class, actions);
    }
    let corrupts_memory = actions.len() > count_before;
    if corrupts_memory {
        return;
    }

    for class in &MEMBERS {
        generate_class(context, class, actions);
    }
    let changes_members = actions.len() > count_before;
    if changes_members {
        actions.retain(|action| {
            DISK_CORRUPTION.iter().all(|class| class.name != action.fault.class())
        });
    }
}

/// In a quarter of the plans, drops all but one to three faults. The checkers tolerate failed calls
/// and elections that a fault explains, so they are stricter when faults are few.
fn maybe_drop_most_faults(context: &PlanContext, actions: &mut Vec<Action>) {
    let mut rng = SimRng::new(context.seed, "swarm/few");
    if !rng.chance(250) {
        return;
    }

    rng.shuffle(actions);
    let kept_count = actions.len().min(rng.between(1, 3) as usize);
    let mut others = actions.split_off(kept_count);

    // Keep wall-clock jumps, since no checker accepts them as the cause of a failure.
    others.retain(|action| matches!(action.fault, Fault::ClockJump { .. }));
    actions.extend(others);
}

/// Generates the faults that wait for an event, such as an election: at most one for each kind of
/// event. Those after the `favored` events are more likely.
fn generate_triggered(context: &PlanContext, favored: &[TriggerEvent], actions: &mut Vec<Action>) {
    for (event, per_mille) in crate::fault::trigger::SHARES {
        let mut rng = SimRng::new(context.seed, &format!("nemesis/after {event:?}"));
        if !rng.chance(if favored.contains(event) { FOCUS_EVENT_PER_MILLE } else { *per_mille }) {
            continue;
        }

        let fault = triggered_fault(&mut rng, context);
        let after = Some(Trigger { event: *event, nth: 1 + rng.weighted(&[6, 2, 1]) as u64 });
        actions.push(Action { at_ms: rng.below(context.duration_ms / 2), fault, after });
    }
}

/// Generates the fault that follows an event. It mostly hits the member on which the event
/// happened.
fn triggered_fault(rng: &mut SimRng, context: &PlanContext) -> Fault {
    let target = if rng.chance(750) { Target::Trigger } else { Target::Leader };
    let ms = duration_ms(rng, context);

    // The first five choices stop a process, and are the only ones in `crash-and-corrupt` mode.
    let weights = [5, 5, 2, 1, 1, 2, 1, 1, 3, 1];
    let choices = if context.mode == Mode::CrashAndCorrupt { 5 } else { weights.len() };
    match rng.weighted(&weights[..choices]) {
        0 => Fault::PowerCut { target, down_ms: ms },
        1 => Fault::CrashAtDiskOperation { target, nth: rng.log_between(1, 60), down_ms: ms },
        2 => Fault::Kill { target, down_ms: ms },
        3 => Fault::PowerCutAll { down_ms: ms },
        4 => Fault::Terminate { target, signals: 1, down_ms: ms },
        5 => Fault::Isolate { target, direction: Direction::Both, for_ms: ms },
        6 => Fault::FsyncStall { target, for_ms: ms },
        7 => Fault::Pause { target, for_ms: ms },
        8 => disk_errors::generate(rng, context, target),
        _ => Fault::TransferLeader { to: Target::Trigger },
    }
}

/// Assigns sequential slots to added members, dropping additions beyond the limit.
fn assign_slots(context: &PlanContext, actions: &mut Vec<Action>) {
    let mut next = context.options.members;
    actions.retain_mut(|action| match &mut action.fault {
        Fault::AddMember { slot, .. } | Fault::ReplaceMember { slot, .. } => {
            *slot = next;
            next += 1;
            // `next` is already one past this action's slot.
            next <= context.options.members + ADDED_MEMBERS_MAX
        }
        _ => true,
    });

    let initial = context.options.members;
    partitions::include_added_members(actions, initial, next.min(initial + ADDED_MEMBERS_MAX));
}

/// Returns the per-mille probability that a plan enables this class.
fn share_per_mille(context: &PlanContext, class: &Class) -> u64 {
    let usual = match class.name {
        "bit-rot"
        | "read-error"
        | "corrupt-data-file"
        | "corrupt-stored-value"
        | "corrupt-incoming-snapshot"
        | "corrupt-outgoing-snapshot" => 150,
        "corrupt-wal" | "failing-reads" => 300,
        "corrupt-checkpoints" | "corrupt-after-wal-release" | "misdirected-write" => 150,
        "freeze" => 150,
        // Only a few of these bit flips hit a value just before it is checkpointed.
        "corrupt-memory"
            if context.size == Size::Small && context.mode != Mode::CrashAndCorrupt =>
        {
            600
        }
        "corrupt-memory" => 150,
        "log-outage" | "accept-error" | "address-reuse" | "wrong-token" => 150,
        _ => 500,
    };
    if context.size == Size::Large || context.mode == Mode::CrashAndCorrupt {
        return usual;
    }

    // If half of all fault classes were enabled, the cluster would make little progress during a
    // small plan's few seconds.
    if COMMON.contains(&class.name) { 400 } else { (usual / 4).max(60) }
}

/// Decides whether this plan has faults of `class` (swarm testing), and if so, adds some.
fn generate_class(context: &PlanContext, class: &Class, actions: &mut Vec<Action>) {
    let mut rng = SimRng::new(context.seed, &format!("nemesis/{}", class.rng_label()));
    if context.options.members >= members_min(class) && rng.chance(share_per_mille(context, class))
    {
        add_faults(&mut rng, context, class, actions);
    }
}

/// Adds one or more faults of `class`.
fn add_faults(rng: &mut SimRng, context: &PlanContext, class: &Class, actions: &mut Vec<Action>) {
    let count_max = (class.per_ten_seconds * context.duration_ms).div_ceil(10_000).max(1);
    for _ in 0..rng.between(1, count_max) {
        actions.push(at_random_time(rng, context, class.generate));
    }
}

fn at_random_time(
    rng: &mut SimRng,
    context: &PlanContext,
    fault: fn(&mut SimRng, &PlanContext) -> Fault,
) -> Action {
    let at_ms = rng.between(context.first_fault_ms(), context.duration_ms - 1);
    Action::at(at_ms, fault(rng, context))
}

/// Picks the target of a fault: mostly the leader or a random member.
fn target(rng: &mut SimRng) -> Target {
    match rng.weighted(&[40, 8, 6, 6, 10, 30]) {
        0 => Target::Leader,
        1 => Target::OldLeader,
        2 => Target::LongestLog,
        3 => Target::ShortestLog,
        4 => Target::Newcomer,
        _ => any_member(rng),
    }
}

fn isolate(rng: &mut SimRng, context: &PlanContext) -> Fault {
    let direction = *rng.pick(&[Direction::Both, Direction::Both, Direction::In, Direction::Out]);
    Fault::Isolate { target: target(rng), direction, for_ms: duration_ms(rng, context) }
}

/// Generates a network partition of a random `Shape`, as a list of one-way links to cut.
fn cut_links(rng: &mut SimRng, context: &PlanContext) -> Fault {
    // The members are lined up in a random order. A shape is defined on their positions.
    let members = context.options.members;
    let mut order: Vec<usize> = (0..members).collect();
    rng.shuffle(&mut order);
    let mut positions = vec![0; members];
    for (position, member) in order.into_iter().enumerate() {
        positions[member] = position;
    }

    let shape = *rng.pick(&[Shape::Halves, Shape::Bridge, Shape::Ring, Shape::Directed]);
    let split = rng.between(1, members as u64 - 1) as usize;

    let mut links = Vec::new();
    for from in 0..members {
        for to in (0..members).filter(|to| *to != from) {
            let i = positions[from];
            let j = positions[to];
            let is_cut = match shape {
                Shape::Halves => (i < split) != (j < split),
                // The member at position 0 reaches both halves.
                Shape::Bridge => i != 0 && j != 0 && (i <= members / 2) != (j <= members / 2),
                Shape::Ring => (i + 1) % members != j && (j + 1) % members != i,
                Shape::Directed => rng.chance(300),
            };
            if is_cut {
                links.push((from, to));
            }
        }
    }
    Fault::CutLinks { shape, links, for_ms: duration_ms(rng, context) }
}

/// Picks a member whose links go down and up two to eight times.
fn flap(rng: &mut SimRng, context: &PlanContext) -> Fault {
    let period_ms = rng.log_between(context.options.heartbeat_ms, context.options.election_ms * 2);
    Fault::Flap { target: target(rng), period_ms, times: rng.between(2, 8) }
}

fn delay(rng: &mut SimRng, context: &PlanContext) -> Fault {
    let from_ms = rng.log_between(1, context.options.heartbeat_ms);
    Fault::Delay {
        links: maybe_one_link(rng, context),
        from_ms,
        to_ms: from_ms + rng.log_between(1, 200),
        for_ms: duration_ms(rng, context),
    }
}

fn loss(rng: &mut SimRng, context: &PlanContext) -> Fault {
    let links = maybe_one_link(rng, context);
    Fault::Loss { links, per_mille: rng.log_between(5, 300), for_ms: duration_ms(rng, context) }
}

/// If members communicate over TCP, this often picks one direction of one link. Otherwise the list
/// is empty, which stands for the whole network.
fn maybe_one_link(rng: &mut SimRng, context: &PlanContext) -> Vec<(usize, usize)> {
    let members = context.options.members;
    if !context.options.uses_tcp() || members == 1 || rng.chance(400) {
        return Vec::new();
    }

    let from = rng.index(members);
    // Any member other than `from`.
    let to = (from + 1 + rng.index(members - 1)) % members;
    vec![(from, to)]
}

fn cut_clients(rng: &mut SimRng, context: &PlanContext) -> Fault {
    Fault::CutClients { target: target(rng), for_ms: duration_ms(rng, context) }
}

fn reset_connections(rng: &mut SimRng, context: &PlanContext) -> Fault {
    let period_ms = rng.log_between(context.options.heartbeat_ms / 2, context.options.election_ms);
    Fault::ResetConnections { target: target(rng), times: rng.between(1, 6), period_ms }
}

/// Generates a fault that isolates a member, mostly the leader, and slows its clock to `per_mille`
/// of the true rate. It lasts long enough for the others to elect a new leader.
fn stale_leader(rng: &mut SimRng, context: &PlanContext) -> Fault {
    let target = if rng.chance(700) { Target::Leader } else { target(rng) };
    let election_ms = context.options.election_ms;
    let per_mille = *rng.pick(&[250, 500, 800, 1000]);
    Fault::StaleLeader { target, per_mille, for_ms: rng.between(election_ms * 2, election_ms * 6) }
}

/// Generates a fault that delays the followers' responses to the leader until it is replaced.
/// `per_mille` is the rate of its clock meanwhile.
fn late_responses(rng: &mut SimRng, context: &PlanContext) -> Fault {
    let heartbeat_ms = context.options.heartbeat_ms;
    let election_ms = context.options.election_ms;
    Fault::LateResponses {
        target: Target::Leader,
        per_mille: *rng.pick(&[250, 250, 500, 1000]),
        inbound_cut_ms: rng.between(heartbeat_ms, heartbeat_ms * 3),
        late_ms: rng.below(election_ms),
        for_ms: rng.between(election_ms * 3, election_ms * 6),
    }
}

/// The cut is shorter than an election timeout, because after that the old leader would abort the
/// transfer and accept proposals again.
fn isolate_after_transfer(rng: &mut SimRng, context: &PlanContext) -> Fault {
    let election_ms = context.options.election_ms;
    Fault::IsolateAfterTransfer {
        inbound_cut_ms: rng.between(election_ms / 8, election_ms * 4 / 10),
    }
}

/// Generates a fault that aborts the next snapshot transfers after `after_chunks` chunks.
fn abort_snapshot_transfer(rng: &mut SimRng, _: &PlanContext) -> Fault {
    Fault::AbortSnapshotTransfer { after_chunks: rng.log_between(1, 30), times: rng.between(1, 3) }
}

/// Generates a fault that stalls the next snapshot transfers after `after_chunks` chunks.
fn stall_snapshot_transfer(rng: &mut SimRng, context: &PlanContext) -> Fault {
    let after_chunks = rng.log_between(1, 30);
    let times = rng.between(1, 3);
    let for_ms = rng.log_between(context.options.election_ms, context.options.election_ms * 40);
    Fault::StallSnapshotTransfer { after_chunks, times, for_ms }
}

fn slow_links(_: &mut SimRng, context: &PlanContext) -> Fault {
    Fault::slow_links(context.options.election_ms)
}

fn fail_peer_calls(rng: &mut SimRng, context: &PlanContext) -> Fault {
    Fault::FailPeerCalls { per_mille: rng.between(200, 800), for_ms: duration_ms(rng, context) }
}

fn flip_in_transit(rng: &mut SimRng, _: &PlanContext) -> Fault {
    Fault::FlipInTransit { bit: rng.log_between(1, 1_000) as usize }
}

/// Delays one link between the leader and another member. The delay is usually too short for a
/// stream to time out, but often long enough for a request to be retried.
fn lag(rng: &mut SimRng, context: &PlanContext) -> Fault {
    let other = any_member(rng);
    let for_ms = if rng.chance(500) {
        rng.log_between(context.options.heartbeat_ms * 2, context.options.election_ms * 2)
    } else {
        rng.between(500, 500 + context.options.election_ms)
    };

    if rng.chance(700) {
        Fault::Lag { from: Target::Leader, to: other, for_ms }
    } else {
        Fault::Lag { from: other, to: Target::Leader, for_ms }
    }
}

/// Generates a shutdown signal, followed by a second signal 20% of the time.
fn terminate(rng: &mut SimRng, context: &PlanContext) -> Fault {
    let signals = if rng.chance(200) { 2 } else { 1 };
    Fault::Terminate { target: target(rng), signals, down_ms: duration_ms(rng, context) }
}

fn log_outage(rng: &mut SimRng, context: &PlanContext) -> Fault {
    Fault::LogOutage {
        target: target(rng),
        blocks: rng.chance(500),
        for_ms: 3 * duration_ms(rng, context),
    }
}

fn accept_error(rng: &mut SimRng, context: &PlanContext) -> Fault {
    Fault::AcceptError { target: target(rng), for_ms: duration_ms(rng, context) }
}

/// Generates a fault in which one member's peer address leads to another member.
fn address_reuse(rng: &mut SimRng, context: &PlanContext) -> Fault {
    Fault::AddressReuse { target: target(rng), to: target(rng), for_ms: duration_ms(rng, context) }
}

/// Generates a fault that replaces a member by a process with another cluster token.
fn wrong_token(rng: &mut SimRng, context: &PlanContext) -> Fault {
    Fault::WrongToken { target: target(rng), for_ms: 2 * duration_ms(rng, context) }
}

fn kill(rng: &mut SimRng, context: &PlanContext) -> Fault {
    Fault::Kill { target: target(rng), down_ms: duration_ms(rng, context) }
}

fn power_cut(rng: &mut SimRng, context: &PlanContext) -> Fault {
    Fault::PowerCut { target: target(rng), down_ms: duration_ms(rng, context) }
}

fn power_cut_all(rng: &mut SimRng, context: &PlanContext) -> Fault {
    Fault::PowerCutAll { down_ms: duration_ms(rng, context) }
}

fn pause(rng: &mut SimRng, context: &PlanContext) -> Fault {
    Fault::Pause { target: target(rng), for_ms: duration_ms(rng, context) }
}

/// The freeze outlasts the request timeout, which is five seconds plus two election timeouts.
fn freeze(rng: &mut SimRng, context: &PlanContext) -> Fault {
    let for_ms = 5_000 + 2 * context.options.election_ms + rng.below(1_500);
    Fault::Freeze { target: target(rng), for_ms }
}

fn rollback(rng: &mut SimRng, _: &PlanContext) -> Fault {
    Fault::Rollback { target: target(rng) }
}

fn rolling_restart(rng: &mut SimRng, context: &PlanContext) -> Fault {
    Fault::RollingRestart { gap_ms: duration_ms(rng, context), power_cut: rng.chance(500) }
}

/// Generates a power cut at one of a member's next 60 disk operations.
fn crash_at(rng: &mut SimRng, context: &PlanContext) -> Fault {
    let target = target(rng);
    Fault::CrashAtDiskOperation {
        target,
        nth: rng.log_between(1, 60),
        down_ms: duration_ms(rng, context),
    }
}

fn fsync_stall(rng: &mut SimRng, context: &PlanContext) -> Fault {
    let target = if rng.chance(500) { Target::Leader } else { target(rng) };
    Fault::FsyncStall { target, for_ms: stall_ms(rng, context) }
}

/// Picks the duration of a disk stall.
fn stall_ms(rng: &mut SimRng, context: &PlanContext) -> u64 {
    if context.is_dense {
        return duration_ms(rng, context);
    }
    rng.log_between(context.options.heartbeat_ms, (context.duration_ms / 2).min(6_000))
}

fn fsync_slow(rng: &mut SimRng, context: &PlanContext) -> Fault {
    let from_ms = rng.log_between(1, 100);
    let to_ms = from_ms + rng.log_between(1, 400);
    Fault::FsyncSlow { target: target(rng), from_ms, to_ms, for_ms: duration_ms(rng, context) * 2 }
}

fn read_stall(rng: &mut SimRng, context: &PlanContext) -> Fault {
    let target = if rng.chance(500) { Target::Leader } else { target(rng) };
    Fault::ReadStall { target, for_ms: stall_ms(rng, context) }
}

fn disk_freeze(rng: &mut SimRng, context: &PlanContext) -> Fault {
    Fault::DiskFreeze { target: target(rng), for_ms: stall_ms(rng, context) }
}

fn write_error(rng: &mut SimRng, context: &PlanContext) -> Fault {
    Fault::WriteError { target: target(rng), down_ms: duration_ms(rng, context) }
}

fn fsync_error(rng: &mut SimRng, context: &PlanContext) -> Fault {
    Fault::FsyncError { target: target(rng), down_ms: duration_ms(rng, context) }
}

/// Generates a failed sync, followed by a restart of the process and, `uptime_ms` later, a power
/// cut.
fn fsync_data_loss(rng: &mut SimRng, context: &PlanContext) -> Fault {
    let uptime_ms = rng.log_between(1, context.options.election_ms * 2);
    Fault::FsyncDataLoss { target: target(rng), uptime_ms, down_ms: duration_ms(rng, context) }
}

fn disk_error(rng: &mut SimRng, context: &PlanContext) -> Fault {
    let target = target(rng);
    disk_errors::generate(rng, context, target)
}

/// Generates a disk-full fault that takes effect immediately or after `slack_bytes` more bytes.
fn no_space(rng: &mut SimRng, context: &PlanContext) -> Fault {
    let target = target(rng);
    let for_ms = duration_ms(rng, context);

    // Even without slack, the WAL can still fill its preallocated segment and its reserve.
    let slack_bytes_max = context.options.wal_segment_bytes * 4;
    let slack_bytes = if rng.chance(500) { 0 } else { rng.log_between(1, slack_bytes_max) };
    Fault::NoSpace { target, slack_bytes, for_ms }
}

fn bit_rot(rng: &mut SimRng, context: &PlanContext) -> Fault {
    Fault::BitRot { target: minority_member(rng, context), down_ms: duration_ms(rng, context) }
}

fn read_error(rng: &mut SimRng, context: &PlanContext) -> Fault {
    let target = minority_member(rng, context);
    let per_mille = rng.log_between(20, 1000);
    Fault::ReadError { target, per_mille, down_ms: duration_ms(rng, context) }
}

fn failing_reads(rng: &mut SimRng, context: &PlanContext) -> Fault {
    let target = minority_member(rng, context);
    disk_errors::generate_for_reads(rng, context, target)
}

/// Generates damage to a member's WAL or vote file. In 75% of cases the member is also stopped.
fn corrupt_wal(rng: &mut SimRng, context: &PlanContext) -> Fault {
    let down_ms = if rng.chance(750) { Some(duration_ms(rng, context)) } else { None };
    Fault::CorruptWal { target: minority_member(rng, context), down_ms }
}

fn corrupt_data_file(rng: &mut SimRng, context: &PlanContext) -> Fault {
    Fault::CorruptDataFile { target: minority_member(rng, context), damage: Damage::generate(rng) }
}

/// Generates a bit flip in a value that is stored only in a data file.
fn corrupt_stored_value(rng: &mut SimRng, context: &PlanContext) -> Fault {
    let within_ms = rng.between(context.duration_ms / 10, context.duration_ms / 2);
    Fault::CorruptStoredValue { target: minority_member(rng, context), within_ms }
}

/// Generates a bit flip in a snapshot that a member has received but not yet loaded.
fn corrupt_incoming_snapshot(rng: &mut SimRng, context: &PlanContext) -> Fault {
    let within_ms = rng.between(context.duration_ms / 10, context.duration_ms / 2);
    let down_ms = if rng.chance(700) { Some(duration_ms(rng, context)) } else { None };
    Fault::CorruptIncomingSnapshot { target: minority_member(rng, context), within_ms, down_ms }
}

/// Generates a bit flip in a snapshot that a leader is about to send.
fn corrupt_outgoing_snapshot(rng: &mut SimRng, context: &PlanContext) -> Fault {
    let within_ms = rng.between(context.duration_ms / 4, context.duration_ms);
    Fault::CorruptOutgoingSnapshot { target: minority_member(rng, context), within_ms }
}

/// Generates damage to all checkpoints of a member while it is down.
fn corrupt_checkpoints(rng: &mut SimRng, context: &PlanContext) -> Fault {
    let target = minority_member(rng, context);
    let down_ms = duration_ms(rng, context);
    Fault::CorruptCheckpoints { target, damage: Damage::generate(rng), down_ms }
}

/// Generates damage to a member's checkpoints just after it has deleted its old WAL segments.
fn corrupt_after_wal_release(rng: &mut SimRng, context: &PlanContext) -> Fault {
    let within_ms = rng.between(context.duration_ms / 20, context.duration_ms / 4);
    Fault::CorruptAfterWalRelease {
        target: minority_member(rng, context),
        within_ms,
        down_ms: duration_ms(rng, context),
    }
}

fn misdirected_write(rng: &mut SimRng, context: &PlanContext) -> Fault {
    Fault::MisdirectedWrite {
        target: minority_member(rng, context),
        down_ms: duration_ms(rng, context),
    }
}

/// Picks a member whose data may be corrupted. All picks of a plan come from the same minority,
/// because corrupting a majority could destroy the last intact copy.
fn minority_member(rng: &mut SimRng, context: &PlanContext) -> Target {
    let minority = (context.options.members as u64 - 1) / 2;
    // The minority is a run of consecutive members. Its start depends only on the seed.
    let first = SimRng::new(context.seed, "nemesis/rotten").below(context.options.members as u64);
    let member = (first + rng.below(minority)) % context.options.members as u64;
    Target::Member(member as usize)
}

/// Generates a bit flip in the `nth` value in a member's memory. With `changes_hash`, the state
/// hash changes too. With `unwritten`, the value is one that is not on disk yet.
fn corrupt_memory(rng: &mut SimRng, context: &PlanContext) -> Fault {
    let nth = rng.below(1_000) as usize;
    let target = minority_member(rng, context);
    let changes_hash = rng.chance(300);
    let unwritten = SimRng::new(context.seed, &format!("nemesis/corrupt {nth}")).chance(500);
    Fault::CorruptMemory { target, nth, changes_hash: changes_hash && !unwritten, unwritten }
}

/// Generates a clock that runs at between half and twice the true rate.
fn clock_rate(rng: &mut SimRng, context: &PlanContext) -> Fault {
    let per_mille = *rng.pick(&[500, 800, 950, 1050, 1250, 2000]);
    Fault::ClockRate { target: target(rng), per_mille, for_ms: duration_ms(rng, context) * 2 }
}

/// Generates a jump of a wall clock, forward or back, by up to two hours.
fn clock_jump(rng: &mut SimRng, _: &PlanContext) -> Fault {
    let by_ms = rng.log_between(100, 7_200_000) as i64;
    Fault::ClockJump { target: target(rng), by_ms: if rng.chance(500) { by_ms } else { -by_ms } }
}

fn transfer(rng: &mut SimRng, _: &PlanContext) -> Fault {
    Fault::TransferLeader { to: target(rng) }
}

/// Generates a burst of 50 to 400 concurrent requests to one member.
fn burst(rng: &mut SimRng, _: &PlanContext) -> Fault {
    Fault::Burst { target: target(rng), requests: rng.log_between(50, 400) }
}

/// Generates the addition of a member. Its number (`slot`) is filled in later, by [`assign_slots`].
fn add_member(rng: &mut SimRng, _: &PlanContext) -> Fault {
    Fault::AddMember { slot: 0, learner: rng.chance(500), promote: rng.chance(800) }
}

fn update_member(rng: &mut SimRng, _: &PlanContext) -> Fault {
    Fault::UpdateMember { target: target(rng), moves: rng.chance(500) }
}

fn remove_member(rng: &mut SimRng, _: &PlanContext) -> Fault {
    Fault::RemoveMember { target: target(rng), loses_disk: rng.chance(400) }
}

fn replace_member(rng: &mut SimRng, _: &PlanContext) -> Fault {
    Fault::ReplaceMember { target: target(rng), slot: 0 }
}
