//! Fault types and rates for a run.

use sim_machine::random::SimRng;

/// The faults enabled in a run. Each class is on or off for the whole run, so some runs combine
/// many kinds of faults while others explore a few in depth.
pub(crate) struct FaultProfile {
    /// The number of initial voters.
    pub(crate) initial_members: u64,
    /// Whether the group starts with a learner, whose ID follows those of the voters.
    pub(crate) has_learner: bool,
    /// Whether each start of a member may run a version without stamps.
    pub(crate) mixes_versions: bool,
    pub(crate) pre_vote: bool,
    pub(crate) check_quorum: bool,
    pub(crate) drop_per_mille: u64,
    pub(crate) duplicate_per_mille: u64,
    pub(crate) reorder: bool,
    /// The probability of deferring `Ready` processing after an input, to batch inputs.
    pub(crate) batch_per_mille: u64,
    pub(crate) crashes: bool,
    pub(crate) conf_changes: bool,
    pub(crate) checkpoints: bool,
    pub(crate) transfers: bool,
    pub(crate) cuts: bool,
    pub(crate) reads: bool,
    /// The probability that a step syncs a disk.
    pub(crate) sync_per_mille: u64,
    /// The probability that a step applies entries.
    pub(crate) apply_per_mille: u64,
    /// The probability that a step is a tick.
    pub(crate) tick_per_mille: u64,
    /// The probability that a message on a partitioned link is dropped.
    pub(crate) cut_loses_per_mille: u64,
    /// The length of the run, as a multiple of the usual number of steps.
    pub(crate) length: usize,
    /// Whether only a bare majority is running after healing.
    pub(crate) loses_a_minority: bool,
    /// Whether to transfer leadership after healing.
    pub(crate) transfers_after_healing: bool,
}

impl FaultProfile {
    /// Generates a random profile. Probabilities are per mille.
    pub(crate) fn generate(rng: &mut SimRng) -> FaultProfile {
        FaultProfile {
            initial_members: *rng.pick(&[1, 2, 3, 3, 3, 4, 5]),
            has_learner: false,
            mixes_versions: false,
            pre_vote: rng.chance(700),
            check_quorum: rng.chance(700),
            drop_per_mille: *rng.pick(&[0, 0, 20, 200]),
            duplicate_per_mille: *rng.pick(&[0, 20, 200]),
            reorder: rng.chance(500),
            batch_per_mille: *rng.pick(&[0, 100, 500]),
            crashes: rng.chance(500),
            conf_changes: rng.chance(500),
            checkpoints: rng.chance(500),
            transfers: rng.chance(300),
            cuts: rng.chance(500),
            reads: rng.chance(500),
            sync_per_mille: *rng.pick(&[60, 200, 300]),
            apply_per_mille: *rng.pick(&[30, 100]),
            tick_per_mille: *rng.pick(&[50, 150, 300]),
            cut_loses_per_mille: *rng.pick(&[500, 500, 50, 0]),
            length: *rng.pick(&[1, 1, 1, 1, 6]),
            loses_a_minority: rng.chance(300),
            transfers_after_healing: rng.chance(500),
        }
    }
}

/// What happens in one step.
#[derive(Clone, Copy)]
pub(crate) enum Step {
    Tick,
    Sync,
    Apply,
    Propose,
    Read,
    RareEvent,
    Deliver,
}

impl Step {
    /// Picks a step by its per-mille weight. The remaining weight goes to message delivery.
    pub(crate) fn pick(profile: &FaultProfile, rng: &mut SimRng) -> Step {
        let shares = [
            (Step::Tick, profile.tick_per_mille),
            (Step::Sync, profile.sync_per_mille),
            (Step::Apply, profile.apply_per_mille),
            (Step::Propose, 60),
            (Step::Read, 40),
            (Step::RareEvent, 40),
        ];

        let mut roll = rng.below(1000);
        for (step, share) in shares {
            if roll < share {
                return step;
            }
            roll -= share;
        }
        Step::Deliver
    }
}

/// Decides when a disk loses durable data. The `losses` module injects the loss.
pub(crate) struct Losses {
    pub(crate) rng: SimRng,
    /// The probability that a step damages a disk; 0 in most runs.
    pub(crate) per_mille: u64,
}

impl Losses {
    /// Enables disk losses in half of the runs with at least three initial voters. A smaller group
    /// needs every voter.
    pub(crate) fn generate(mut rng: SimRng, initial_members: u64) -> Losses {
        let per_mille = if initial_members >= 3 { *rng.pick(&[0, 0, 5, 20]) } else { 0 };
        Losses { rng, per_mille }
    }

    pub(crate) fn are_enabled(&self) -> bool {
        self.per_mille > 0
    }
}
