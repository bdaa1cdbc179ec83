//! The faults of the modes `slow-disk` and `partial-cut`. These modes demand progress while faults
//! last, so their faults follow a schedule instead of being drawn independently.

use super::frame::{Frame, any_member, duration_ms};
use crate::fault::{Action, Fault, Shape, Target};
use sim_machine::random::SimRng;

/// Makes one disk at a time slow or stalled, mostly the leader's. Between two faults the cluster
/// has time to settle.
pub(super) fn slow_disk(frame: &Frame) -> Vec<Action> {
    let mut rng = SimRng::new(frame.seed, "nemesis/slow-disk");
    let mut reads_rng = SimRng::new(frame.seed, "nemesis/slow-disk/reads");

    let mut actions = Vec::new();
    let mut at_ms = frame.options.election_ms * 4;
    while at_ms < frame.duration_ms {
        let member = any_member(&mut rng);
        let target = if rng.chance(700) { Target::Leader } else { member };
        let for_ms = rng.log_between(frame.options.election_ms, 30_000);

        let sync_fault = if rng.chance(650) {
            Fault::FsyncStall { target, for_ms }
        } else {
            let from_ms = rng.log_between(1, 1_000);
            Fault::FsyncSlow { target, from_ms, to_ms: from_ms + rng.log_between(1, 2_000), for_ms }
        };
        let fault =
            if reads_rng.chance(300) { Fault::ReadStall { target, for_ms } } else { sync_fault };
        actions.push(Action::at(at_ms, fault));

        let pause_ms = frame.options.election_ms * rng.between(4, 8) + 2_000;
        at_ms += for_ms + pause_ms;
    }
    actions
}

/// Cuts links for the whole run but leaves one quorum fully connected. Other links, around that
/// quorum, come and go. The quorum must elect a leader and keep it.
///
/// A member outside of the quorum either loses all links to it again and again, or has one or both
/// directions of each link cut for good.
pub(super) fn partial_cut(frame: &Frame) -> Vec<Action> {
    let mut rng = SimRng::new(frame.seed, "nemesis/partial-cut");
    let mut members: Vec<usize> = (0..frame.options.members).collect();
    rng.shuffle(&mut members);
    let (quorum, outsiders) = members.split_at(members.len() / 2 + 1);

    let mut actions = Vec::new();
    let mut dead_links = Vec::new();
    let mut flapping_links = Vec::new();
    for &outsider in outsiders {
        if rng.chance(400) {
            cut_off_repeatedly(&mut rng, frame, outsider, quorum, &mut actions);
            continue;
        }

        for &insider in quorum {
            let outbound = (insider, outsider);
            let inbound = (outsider, insider);
            match rng.below(5) {
                0 => dead_links.extend([outbound, inbound]),
                1 | 2 => {
                    dead_links.push(outbound);
                    flapping_links.push(inbound);
                }
                _ => {
                    dead_links.push(inbound);
                    flapping_links.push(outbound);
                }
            }
        }
        for &other in outsiders {
            if other != outsider {
                flapping_links.push((outsider, other));
            }
        }
    }

    for link in flapping_links {
        for _ in 0..rng.below(3) {
            let at_ms = rng.between(frame.first_fault_ms(), frame.duration_ms - 1);
            actions.push(Action::at(at_ms, cut(vec![link], duration_ms(&mut rng, frame))));
        }
    }

    // This cut outlasts the run, so it is never healed.
    actions.push(Action::at(frame.first_fault_ms(), cut(dead_links, frame.duration_ms * 10)));
    actions.sort_by_key(|action| action.at_ms);
    actions
}

/// Cuts all links between one member and the quorum, again and again.
fn cut_off_repeatedly(
    rng: &mut SimRng,
    frame: &Frame,
    outsider: usize,
    quorum: &[usize],
    actions: &mut Vec<Action>,
) {
    let links: Vec<_> =
        quorum.iter().flat_map(|&insider| [(insider, outsider), (outsider, insider)]).collect();

    let mut at_ms = frame.first_fault_ms();
    while at_ms < frame.duration_ms {
        let for_ms = duration_ms(rng, frame);
        actions.push(Action::at(at_ms, cut(links.clone(), for_ms)));
        at_ms += for_ms + duration_ms(rng, frame);
    }
}

/// The fault that cuts `links`, each of which is `(from, to)`.
fn cut(links: Vec<(usize, usize)>, for_ms: u64) -> Fault {
    Fault::CutLinks { shape: Shape::Directed, links, for_ms }
}
