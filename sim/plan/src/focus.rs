//! The feature that a dense plan's workload focuses on.
//!
//! A lease bug may need several leases, a short checkpoint interval and a crash right after a
//! renewal. Independent choices rarely combine all three, so a dense plan picks a focus that
//! determines its clients, tightest settings and faults together.

use crate::clients::Workload;
use crate::fault::trigger::TriggerEvent;
use crate::options::Options;
use sim_machine::random::SimRng;

/// The feature that a plan concentrates on.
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
    pub(crate) fn generate(seed: u64) -> Focus {
        use Focus::*;
        const ALL: [Focus; 9] =
            [Transactions, Watches, Leases, Locks, Users, Members, Storage, Repair, Limits];
        *SimRng::new(seed, "subject").pick(&ALL)
    }

    /// How long a small plan lasts. Leases and tokens need some seconds to expire.
    pub(crate) fn duration_ms(self) -> u64 {
        if matches!(self, Focus::Leases | Focus::Locks | Focus::Users) { 4_000 } else { 2_500 }
    }

    /// Adds the clients of this feature, and leaves most others out.
    pub(crate) fn adjust_workload(self, workload: &mut Workload) {
        workload.watchers = workload.watchers.min(1);
        workload.lease_clients = workload.lease_clients.min(1);
        workload.lock_clients = 0;
        workload.lock_waiters = 0;
        workload.fuzz_clients = 0;
        workload.racing_clients = 0;
        workload.keys = workload.keys.min(40);

        let compactions = 3 + workload.weights.any / 8;
        match self {
            Focus::Transactions => {
                workload.keys = workload.keys.max(12);
                workload.weights.any = 100;
            }
            Focus::Watches => {
                workload.watchers = 4;
                workload.weights.compact = compactions / 2;
            }
            Focus::Leases => {
                workload.operations /= 4;
                workload.lease_clients = 12;
            }
            Focus::Locks => {
                workload.operations /= 4;
                workload.lock_clients = 6;
                workload.weights.compact = compactions;
            }
            Focus::Users => {
                workload.users = true;
                workload.operations /= 2;
                workload.weights.any = 60;
            }
            Focus::Members => workload.operations /= 2,
            Focus::Storage => {
                workload.backups = 1;
                workload.weights.compact = compactions;
            }
            Focus::Repair => workload.weights.any = 8,
            Focus::Limits => {
                workload.operations /= 4;
                workload.backups *= 10;
                // The archiver's snapshot requests are not recorded in the history, so the checker
                // could not explain the backup rejections that they cause.
                workload.archiver = false;
            }
        }
    }

    /// Lowers the limits and intervals that matter to this feature, so that its rare code paths run
    /// often.
    pub(crate) fn adjust_options(self, rng: &mut SimRng, options: &mut Options) {
        match self {
            Focus::Transactions => {
                options.apply_step_keys = rng.between(1, 3) as usize;
                options.checkpoints.resident_bytes = 0;
            }
            Focus::Watches | Focus::Locks => {
                options.watch_queue = rng.between(1, 4) as usize;
                options.catch_up_changes = rng.between(1, 4) as usize;
                options.checkpoints.keep_entries = 0;
            }
            Focus::Leases => options.lease_checkpoint_ms = rng.log_between(100, 1_500),
            Focus::Users => {
                options.flags.insert("auth-token-ttl".into(), "2".into());
                // With frequent checkpoints, a member that misses an auth change usually receives
                // it in a snapshot.
                options.checkpoint_entries = rng.between(8, 40);
                options.checkpoints.keep_entries = rng.below(5);
            }
            Focus::Members => options.checkpoints.keep_entries = rng.below(10),
            Focus::Storage | Focus::Repair => {
                options.checkpoint_entries = rng.between(8, 30);
                options.checkpoints.resident_bytes = 0;
                options.checkpoints.scrub_interval_ms = 500;
            }
            Focus::Limits => {
                options.pending_max = *rng.pick(&[16, 100]);
                options.limits.insert("max_waiting_reads".into(), 32);
                options.limits.insert("max_apply_lag".into(), 32);
            }
        }
    }

    /// The fault classes for this feature, of which a plan picks two.
    pub(crate) fn faults(self) -> &'static [&'static str] {
        match self {
            Focus::Transactions => &[
                "read-stall",
                "fsync-slow",
                "late-responses",
                "stale-leader",
                "transfer-leader",
                "power-cut-all",
                "lag",
            ],
            Focus::Watches | Focus::Locks => &[
                "cut-links",
                "power-cut",
                "pause",
                "fsync-stall",
                "terminate",
                "reset-connections",
            ],
            Focus::Leases => &[
                "transfer-leader",
                "isolate-after-transfer",
                "stale-leader",
                "lag",
                "clock-rate",
                "kill",
            ],
            Focus::Limits => &["burst", "fsync-stall", "terminate"],
            Focus::Users => &["kill", "lag", "fsync-stall", "isolate", "pause"],
            Focus::Members => &[
                "add-member",
                "remove-member",
                "replace-member",
                "update-member",
                "reset-connections",
                "cut-links",
                "power-cut",
                "isolate",
            ],
            Focus::Storage => &[
                "no-space",
                "fsync-data-loss",
                "disk-error",
                "disk-freeze",
                "crash-at-disk-operation",
                "isolate",
                "abort-snapshot-transfer",
                "stall-snapshot-transfer",
            ],
            Focus::Repair => &[
                "corrupt-wal",
                "failing-reads",
                "corrupt-data-file",
                "corrupt-stored-value",
                "corrupt-incoming-snapshot",
                "corrupt-outgoing-snapshot",
                "corrupt-after-wal-release",
                "isolate",
            ],
        }
    }

    /// The events that are more likely to trigger a fault with this feature.
    pub(crate) fn events(self) -> &'static [TriggerEvent] {
        use TriggerEvent::*;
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
