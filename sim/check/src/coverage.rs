//! Coverage points: named states that a sweep should reach, and how often it did.
//!
//! If the simulator never reaches a state, it proves nothing about it. The default sweep must
//! reach everything in `REQUIRED`.

use crate::errors::{Moment, label, required};
use crate::guarantee::Guarantee;
use Guarantee::*;
use serde::{Deserialize, Deserializer, Serialize};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use strum::IntoEnumIterator;

/// All coverage points, each with what it means.
pub const ALL: &[(&str, &str)] = &[
    ("stopped by a signal", "a daemon shut down gracefully on a signal"),
    ("upgrade rolled back", "members were rolled back to the older build"),
    ("process with a wrong token started", "a process impersonated a member's name and address"),
    ("leader changed", "a leader was elected in a second term"),
    ("two concurrent leaders", "a stale leader was unaware of its successor"),
    ("quorum lost", "a majority of the members was down simultaneously"),
    ("all down", "every member was down simultaneously"),
    ("leader crashed", "a leader lost power"),
    ("peer exit detected", "a member detected that a peer's port was closed"),
    ("crash soon after election", "a leader crashed within 100 ms of its election"),
    ("crash with a write in flight", "power failed during a WAL write"),
    ("crash at a disk operation", "the power failed right after a chosen disk operation"),
    ("recovered with entries", "a member restarted with a non-empty log"),
    ("recovered uncommitted entries", "a member restarted with uncommitted entries"),
    ("log truncated", "a member overwrote entries that it had persisted"),
    ("stopped by a disk failure", "a member stopped because its disk failed"),
    (
        "restarted with lost writes in the page cache",
        "a process ran on a page cache that had marked unwritten pages clean",
    ),
    ("file descriptors exhausted", "opening a file or a directory returned EMFILE"),
    ("file creation failed", "creating a file, link or directory returned EIO or ENOSPC"),
    ("rename failed", "a rename returned EIO or ENOSPC"),
    ("unlink failed", "an unlink returned EIO or ENOSPC"),
    ("chosen write failed", "a write that a `disk-error` fault had chosen returned EIO or ENOSPC"),
    ("chosen fsync failed", "an fsync that a `disk-error` fault had chosen returned EIO"),
    ("fsync ran out of space", "an fsync returned ENOSPC after the writes had succeeded"),
    ("directory fsync failed", "a directory fsync returned EIO or ENOSPC"),
    ("read failed on a running member", "a read of an intact file returned EIO"),
    ("WAL rewritten", "a member rewrote its corrupt WAL"),
    ("hole in the log", "a member had lost entries but still knew its last index"),
    ("log tail or vote lost", "a member halted or could not start, and had to be replaced"),
    ("start failed on a read error", "a member with intact files had to be started again"),
    ("recovered from data loss", "a member with a hole in its log got the lost entries back"),
    ("undetectable WAL corruption reverted", "damage to the log looked like a torn write"),
    ("non-root write", "a user other than root wrote a key"),
    ("permission denied", "a user made an unauthorized request"),
    ("user with many roles denied", "the user had enough roles for the permission cache"),
    ("user name reused during a login", "the user was deleted and added again meanwhile"),
    (
        "access revoked from an authenticated user",
        "the user kept sending requests, mostly to a lagging member",
    ),
    ("lagging member queried", "a member that had missed changes was sent every RPC"),
    ("HTTP status page served", "a health probe or metrics scrape succeeded"),
    ("flight recording read", "the recording of a member could be read at the end"),
    ("fuzzed request accepted", "a request with boundary values succeeded"),
    ("event loop blocked by CPU work", "CPU-bound work blocked a member's event loop"),
    ("slow fsync reported", "a write to the log was outstanding for an election timeout"),
    ("elected while the leader's disk stalled", "leadership moved away from a stalled disk"),
    (
        "leader replaced while stale",
        "an isolated leader kept serving after its successor was elected",
    ),
    (
        "leader replaced while its inbound links were cut",
        "a leader that had transferred leadership learned of its successor late",
    ),
    ("stale serializable read", "a serializable read saw an older state than was acknowledged"),
    ("compare-and-swap failed", "a compare-and-swap lost a race"),
    ("read of an old revision", "a read asked for a revision that was no longer the newest"),
    ("compacted", "a compaction was acknowledged"),
    ("rejected: revision compacted", "a read asked for a revision that was compacted"),
    ("rejected: no leader", "a request was rejected because no leader was known"),
    ("timed out on the server", "a client outwaited the request timeout"),
    ("rejected: no space", "a write was rejected for a quota, an alarm or a full disk"),
    ("rejected: too many requests", "a member's request queue was full"),
    ("connections reset", "peer and client connections were reset"),
    ("alarm raised", "a member raised its NOSPACE alarm"),
    ("alarm cleared automatically", "a member disarmed its alarm after space was freed"),
    ("alarm cleared by the operator", "the operator disarmed an alarm"),
    ("disk full", "a member saw that its disk was full"),
    ("full disk regained space", "a member detected free space on a previously full disk"),
    ("automatic compaction", "a leader ran an auto-compaction"),
    ("member joined", "a member that was added at run time had applied its own addition"),
    ("learner promoted", "a learner became a voter"),
    ("member removed with its alarm", "a member was removed while its NOSPACE alarm was active"),
    ("member updated", "a member got a second address"),
    ("member removed", "a voter was removed"),
    ("leader removed", "the leader was removed from the cluster"),
    ("member replaced", "a member that had lost its disk was replaced"),
    ("removed member stopped", "a member learned of its removal and exited"),
    ("halted member replaced", "a member that had lost its log was replaced under a new ID"),
    ("pod replaced its former member", "a pod that had lost its volume removed its former member"),
    ("StatefulSet scaled down", "a StatefulSet was scaled down"),
    ("removed pod rejoined", "a removed pod set its data aside and rejoined with a new ID"),
    ("watcher compacted", "a watcher was canceled because a compaction had overtaken it"),
    ("watcher canceled on a shared stream", "one of two watchers of a stream was canceled"),
    ("watch ID reused", "a new watcher got the ID of one that had just been canceled"),
    ("lease expired", "a lease's TTL ran out"),
    ("lease revoked", "a client revoked a lease"),
    ("lease ID reused", "the ID of an expired or revoked lease was reused"),
    ("lease ID reused during an expiry", "the expiry of the old lease followed the new grant"),
    ("lease carried over to another leader", "a lease expired under a later leader"),
    (
        "long lease expired despite leader changes",
        "each leader resumed from the lease's checkpoint",
    ),
    ("short lease outlived many leaders", "each new leader reset the lease's TTL"),
    (
        "lease renewed without commits",
        "a lease was renewed while all followers' disks were stalled",
    ),
    ("holder lost its lease", "a client was told that its lease was gone"),
    ("lock acquired", "a client acquired a lock"),
    (
        "lock acquired on a retry",
        "a client timed out waiting for a lock, then acquired it on a retry with the same lease",
    ),
    ("lock key reused during a wait", "the key of a waiting call was deleted and created again"),
    ("election won", "a client won a campaign"),
    ("real client resumed a watch", "a watch of detcd-client had events and several streams"),
    ("real client waited for a lock", "detcd-client acquired a lock after watching its holder"),
    (
        "real client reported a lost lock before its lease expired",
        "detcd-client could not renew a lease while it held a lock",
    ),
    ("downgrade started", "an operator enabled a downgrade to the previous minor version"),
    ("WAL segment rotated", "a disk held more than one segment of the log"),
    ("checkpoint taken", "a checkpoint was durable"),
    ("data file rewritten", "a data file with mostly dead records was rewritten"),
    ("data files merged", "small data files were merged into one"),
    ("recovered from a checkpoint", "a member restarted from a checkpoint"),
    ("snapshot installed", "a member installed a peer's snapshot"),
    ("snapshot transfer resumed", "an interrupted snapshot transfer resumed where it left off"),
    ("crash during a snapshot transfer", "a member crashed while receiving a snapshot"),
    ("snapshot offered during a transfer", "a leader offered a snapshot during another transfer"),
    (
        "value corrupt before it was persisted",
        "a value in memory changed just before the checkpoint that would persist it",
    ),
    ("corruption detected", "a member found that its state was corrupt"),
    ("quarantine lifted", "a member that was quarantined was trusted again"),
    ("leader detected its own corruption", "a leader found that its state was corrupt"),
    ("rejected: member not serving", "the member was joining, catching up or quarantined"),
    ("WAL segment deleted", "a disk no longer held the first segment of the log"),
    ("cold value read", "a member read a value from a data file"),
    (
        "fell back to an older checkpoint",
        "a member started from an older checkpoint because the newest was corrupt",
    ),
    (
        "started without a usable checkpoint",
        "a member started without a checkpoint that could be loaded",
    ),
    (
        "checkpoints lost after WAL segment deletion",
        "a member lost its checkpoints when its log had just been released to the last segment",
    ),
    (
        "incoming snapshot corrupted",
        "a data file that another member had sent was corrupted before its state was loaded",
    ),
    (
        "outgoing snapshot corrupted",
        "a follower requested a snapshot that contained a corrupt data file",
    ),
    ("data file corrupt", "a member read a data file block that failed verification"),
    ("scrub found corruption", "the scrub found a corrupt data file or manifest"),
    (
        "removal rejected to protect the quorum",
        "an operator asked to remove a healthy member that the quorum needed",
    ),
    ("forced into a new cluster", "a member restarted with --force-new-cluster"),
    ("paused with a pending request", "a member was paused for longer than the request timeout"),
    ("halted after a rollback", "a leader proved that a follower had lost entries"),
    ("backup restored on some members", "the others started empty, yet all ended up with the data"),
    ("history forked", "two members committed different entries at one index"),
    ("halted after a fork", "a member halted or refused to start after the history had forked"),
    ("write misdirected", "a WAL or checkpoint write landed in the wrong place"),
    ("value repaired", "a member fetched a corrupt value from a peer"),
    ("data file repaired", "an intact data file replaced a corrupt one"),
    ("backup taken", "a backup was downloaded completely"),
    ("compacted during a backup", "a value was replaced and compacted while a backup was read"),
    (
        "served over a reverse peer connection",
        "a member served a write although its leader could not dial it",
    ),
    ("new leader caught up a follower", "the follower had missed most of the retained entries"),
    ("clone exited", "a process on a copy of a running member's disk stopped itself"),
    ("old directory exited", "a process at the old address of a moved member stopped itself"),
    (
        "files set aside after majority data loss",
        "a member repaired itself after a majority had lost data",
    ),
    (
        "space reclaimed on full disks",
        "deletes and a compaction freed space without enlarging the disks",
    ),
    (
        "full follower stopped serving",
        "a follower with a full disk stopped serving clients and later resumed",
    ),
    ("event-triggered fault", "a member's event triggered a fault"),
    ("corrupt files repaired", "all of a member's corrupt files were repaired"),
    ("member moved", "a member's peer address changed"),
    ("progress response required", "all watchers of its stream had caught up"),
    ("archive has a gap", "the cluster had compacted what the archiver needed"),
    ("archive expired files", "the retention policy deleted archive files"),
    ("archiver superseded", "a second archiver took over"),
    ("archive verified by a hash", "a trial restore had the hash of a compaction"),
    ("corrupt archive rejected", "a restore named a lost or corrupt file"),
    ("point-in-time restore", "a point-in-time restore succeeded"),
    ("memory limit reached", "a greedy client exhausted its memory budget"),
    ("pending write limit reached", "a member reached its limit on pending writes"),
    ("backup limit reached", "a member reached its limit on concurrent backups"),
    ("queued read limit reached", "a member reached its limit on queued reads"),
    ("apply lag limit reached", "a member reached its limit on committed but unapplied entries"),
    ("watch queue full", "a watch stream's queue was full"),
    ("put waited for a checkpoint", "a member throttled a put because its checkpoint was overdue"),
    (
        "follower waited for a checkpoint",
        "a follower at twice that backlog stopped accepting entries",
    ),
    ("large keyspace", "tens of thousands of keys were written and deleted"),
];

/// The coverage points that the default sweep must reach.
pub const REQUIRED: &[&str] = &[
    "non-root write",
    "permission denied",
    "user with many roles denied",
    "user name reused during a login",
    "access revoked from an authenticated user",
    "lagging member queried",
    "HTTP status page served",
    "flight recording read",
    "stopped by a signal",
    "upgrade rolled back",
    "process with a wrong token started",
    "leader changed",
    "two concurrent leaders",
    "quorum lost",
    "all down",
    "leader crashed",
    "peer exit detected",
    "crash soon after election",
    "recovered with entries",
    "recovered uncommitted entries",
    "log truncated",
    "stopped by a disk failure",
    "file descriptors exhausted",
    "file creation failed",
    "rename failed",
    "unlink failed",
    "chosen write failed",
    "chosen fsync failed",
    "fsync ran out of space",
    "directory fsync failed",
    "read failed on a running member",
    "restarted with lost writes in the page cache",
    "leader replaced while stale",
    "stale serializable read",
    "compare-and-swap failed",
    "rejected: revision compacted",
    "timed out on the server",
    "rejected: no space",
    "rejected: too many requests",
    "connections reset",
    "alarm raised",
    "alarm cleared automatically",
    "disk full",
    "served over a reverse peer connection",
    "files set aside after majority data loss",
    "halted after a fork",
    "backup restored on some members",
    "space reclaimed on full disks",
    "full follower stopped serving",
    "automatic compaction",
    "pod replaced its former member",
    "StatefulSet scaled down",
    "removed pod rejoined",
    "watcher compacted",
    "watcher canceled on a shared stream",
    "watch ID reused",
    "lease expired",
    "lease revoked",
    "lease ID reused",
    "lease ID reused during an expiry",
    "lease carried over to another leader",
    "holder lost its lease",
    "lock acquired",
    "lock key reused during a wait",
    "election won",
    "real client resumed a watch",
    "real client waited for a lock",
    "real client reported a lost lock before its lease expired",
    "downgrade started",
    "WAL segment deleted",
    "snapshot transfer resumed",
    "forced into a new cluster",
    "paused with a pending request",
    "halted after a rollback",
    "hole in the log",
    "log tail or vote lost",
    "halted member replaced",
    "start failed on a read error",
    "recovered from data loss",
    "write misdirected",
    "value corrupt before it was persisted",
    "checkpoints lost after WAL segment deletion",
    "cold value read",
    "backup taken",
    "member joined",
    "event-triggered fault",
    "corrupt files repaired",
    "member moved",
    "progress response required",
    "archive has a gap",
    "archive expired files",
    "archiver superseded",
    "archive verified by a hash",
    "corrupt archive rejected",
    "point-in-time restore",
    "memory limit reached",
    "backup limit reached",
    "pending write limit reached",
    "queued read limit reached",
    "apply lag limit reached",
    "put waited for a checkpoint",
    "follower waited for a checkpoint",
    "large keyspace",
    "watch queue full",
];

/// The guarantees whose checkers report when a run gave them something to check. The default sweep
/// fails if one of them was idle in every seed.
pub fn must_be_exercised() -> impl Iterator<Item = Guarantee> {
    // These are checked together with `Reliable` or `ApiModel`, or need nothing to check.
    const IMPLIED: [Guarantee; 7] =
        [Unique, Bookmarkable, PrevKv, NoSpuriousDenial, RejectedIsNotApplied, NoPanic, Assertion];
    Guarantee::iter().filter(|guarantee| !IMPLIED.contains(guarantee))
}

/// For each coverage point, the number of runs that reached it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Coverage {
    #[serde(deserialize_with = "deserialize_counts")]
    points: BTreeMap<&'static str, u64>,
    exercised: BTreeMap<Guarantee, u64>,
    /// By RPC, error and moment, as in `Put: Timeout after its effect`.
    errors: BTreeMap<String, u64>,
}

impl Coverage {
    /// Records that `point` was reached. Within a run each coverage point counts once.
    pub fn reach(&mut self, point: &'static str) {
        assert!(ALL.iter().any(|(name, _)| *name == point), "no such coverage point: {point}");
        self.points.insert(point, 1);
    }

    pub fn count(&self, point: &str) -> u64 {
        self.points.get(point).copied().unwrap_or(0)
    }

    /// Records that this run exercised a guarantee: its checker had at least one case to check.
    pub fn mark_exercised(&mut self, guarantee: Guarantee) {
        self.exercised.insert(guarantee, 1);
    }

    /// The number of runs that exercised a guarantee.
    pub fn exercised(&self, guarantee: Guarantee) -> u64 {
        self.exercised.get(&guarantee).copied().unwrap_or(0)
    }

    /// Records that a call of `rpc` has failed with `error`.
    pub(crate) fn record_error(&mut self, rpc: &str, error: &str, moment: Moment) {
        self.errors.insert(label(rpc, error, moment), 1);
    }

    /// The number of runs in which each RPC has failed with each error.
    pub fn errors(&self) -> &BTreeMap<String, u64> {
        &self.errors
    }

    /// The errors that the default sweep must produce, and that no run did.
    pub fn missing_errors(&self) -> Vec<String> {
        required().filter(|it| !self.errors.keys().any(|label| label.ends_with(it))).collect()
    }

    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Coverage) {
        for (label, count) in &other.errors {
            *self.errors.entry(label.clone()).or_default() += count;
        }
        for (guarantee, count) in &other.exercised {
            *self.exercised.entry(*guarantee).or_default() += count;
        }
        for (point, count) in &other.points {
            *self.points.entry(point).or_default() += count;
        }
    }

    /// Returns the coverage points in `wanted` that were not reached.
    pub fn missing<'a>(&self, wanted: &[&'a str]) -> Vec<&'a str> {
        wanted.iter().copied().filter(|point| self.count(point) == 0).collect()
    }
}

/// Reads counts by name. Runs use static names, so each distinct name is leaked once.
pub(crate) fn deserialize_counts<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<BTreeMap<&'static str, u64>, D::Error> {
    thread_local! {
        static NAMES: RefCell<BTreeSet<&'static str>> = RefCell::default();
    }

    let mut counts = BTreeMap::new();
    for (name, count) in BTreeMap::<String, u64>::deserialize(deserializer)? {
        let name =
            NAMES.with_borrow(|names| names.get(&*name).copied()).unwrap_or_else(|| name.leak());
        NAMES.with_borrow_mut(|names| names.insert(name));
        counts.insert(name, count);
    }
    Ok(counts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn coverage_counts_runs_and_lists_unreached_points() {
        let mut run = Coverage::default();
        run.reach("all down");
        run.reach("all down");
        let mut total = Coverage::default();
        total.add(&run);
        total.add(&run);
        assert_eq!(total.count("all down"), 2);
        assert_eq!(total.missing(&["all down", "compacted"]), ["compacted"]);
    }

    #[test]
    fn the_required_coverage_points_exist() {
        assert!(REQUIRED.iter().all(|point| ALL.iter().any(|(name, _)| name == point)));
    }
}
