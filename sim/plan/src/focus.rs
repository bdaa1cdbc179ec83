//! Lets a plan concentrate on one subject.
//!
//! A bug in leases may need several leases, a short interval of their checkpoints, and a crash
//! right after a renewal. If each of these is drawn by itself, few plans have all. So many plans
//! draw a subject, and get its clients, its narrowest settings and its faults together.

use crate::clients::Workload;
use crate::fault::trigger::Moment;
use crate::options::{Mode, Options};
use sim_machine::random::SimRng;

/// The subject that a plan concentrates on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Focus {
    Transactions,
    Watches,
    Leases,
    Locks,
    Users,
    Members,
    Storage,
    Repair,
    Limits,
}

impl Focus {
    /// Draws a focus for 65% of the plans in the mode `safety`.
    pub(crate) fn draw(seed: u64, mode: Mode) -> Option<Focus> {
        use Focus::*;
        const ALL: [Focus; 9] =
            [Transactions, Watches, Leases, Locks, Users, Members, Storage, Repair, Limits];

        // A focus may ask for any class of fault, and only the mode `safety` has them all.
        let mut rng = SimRng::new(seed, "focus");
        if mode == Mode::Safety && rng.chance(650) { Some(*rng.pick(&ALL)) } else { None }
    }

    /// Adds the clients of this subject, and leaves most others out.
    pub(crate) fn fit_workload(self, workload: &mut Workload) {
        workload.watchers = workload.watchers.min(1);
        workload.lease_clients = workload.lease_clients.min(1);
        workload.lock_clients = 0;
        workload.lock_waiters = 0;
        workload.fuzz_clients = 0;

        let compactions = 3 + workload.weights.any / 8;
        match self {
            Focus::Transactions => {
                workload.operations *= 2;
                workload.keys = workload.keys.max(12);
                workload.weights.any = 100;
            }
            Focus::Watches => {
                workload.watchers = 4;
                workload.weights.compact = compactions / 2;
            }
            Focus::Leases => workload.lease_clients = 8,
            Focus::Locks => {
                workload.lock_clients = 5;
                workload.weights.compact = compactions;
            }
            Focus::Users => {
                workload.users = true;
                workload.clients = 4;
                workload.weights.any = 60;
            }
            Focus::Members => workload.operations /= 2,
            Focus::Storage => {
                workload.backups = 1;
                workload.weights.compact = compactions;
            }
            Focus::Repair => workload.weights.any = 8,
            Focus::Limits => {
                workload.rushing_clients = 6;
                workload.backups *= 6;
                // Its snapshots are not in the history, which must explain each refused backup.
                workload.archiver = false;
            }
        }
    }

    /// Lowers the limits and intervals that matter to this subject, so that its rare code paths run
    /// often.
    pub(crate) fn fit_options(self, seed: u64, options: &mut Options) {
        let mut rng = SimRng::new(seed, "focus/options");
        options.thresholds.lowered_per_mille = 700;
        options.thresholds.spread = 4;

        match self {
            Focus::Transactions => {
                options.apply_step_keys = rng.between(1, 3) as usize;
                options.interruptions_per_mille = 500;
                options.checkpoint_entries = rng.between(10, 60);
                options.checkpoints.resident_bytes = 0;
            }
            Focus::Watches | Focus::Locks => {
                options.watch_queue = rng.between(1, 4) as usize;
                options.catch_up_changes = rng.between(1, 4) as usize;
                options.checkpoint_entries = rng.between(10, 60);
                options.checkpoints.keep_entries = 0;
            }
            Focus::Leases => options.lease_checkpoint_ms = rng.between(300, 1_500),
            Focus::Users => {
                options.flags.insert("auth-token-ttl".into(), "2".into());
            }
            Focus::Members => options.checkpoints.keep_entries = rng.below(10),
            Focus::Storage | Focus::Repair => {
                options.checkpoint_entries = rng.between(8, 30);
                options.checkpoints.keep_entries = rng.log_between(1, 100) - 1;
                options.checkpoints.resident_bytes = 0;
                options.checkpoints.scrub_interval_ms = 500;
            }
            Focus::Limits => {
                options.pending_max = 16;
                options.limits.insert("max_waiting_reads".into(), 32);
                options.limits.insert("max_apply_lag".into(), 32);
            }
        }
    }

    /// The classes of faults that are more likely with this focus.
    pub(crate) fn faults(self) -> &'static [&'static str] {
        match self {
            Focus::Transactions => &["read-stall", "fsync-slow"],
            Focus::Watches | Focus::Locks => &["isolate", "pause", "fsync-stall"],
            Focus::Leases => &["transfer-leader", "isolate-after-transfer", "stale-leader", "lag"],
            Focus::Users => &["kill", "lag"],
            Focus::Members => &[
                "add-member",
                "remove-member",
                "replace-member",
                "update-member",
                "reset-connections",
            ],
            Focus::Storage => &[
                "no-space",
                "disk-freeze",
                "crash-at-disk-operation",
                "isolate",
                "break-install",
                "stall-install",
            ],
            Focus::Repair => {
                &["log-damage", "data-file-rot", "value-rot", "install-rot", "offer-rot", "isolate"]
            }
            Focus::Limits => &["burst", "fsync-stall", "terminate"],
        }
    }

    /// The events that are more likely to trigger a fault with this focus.
    pub(crate) fn events(self) -> &'static [Moment] {
        use Moment::*;
        match self {
            Focus::Transactions | Focus::Limits => &[],
            Focus::Watches | Focus::Locks => &[Compacted],
            Focus::Leases => &[LeaseGranted, LeaseRenewed, LeaseEnded],
            Focus::Users => &[UsersChanged],
            Focus::Members => &[ChangeProposed, MembersChanged],
            Focus::Storage => &[Checkpointed, Rewritten, Installed, DiskFull],
            Focus::Repair => &[DamageFound, Repaired, Recovered],
        }
    }
}
