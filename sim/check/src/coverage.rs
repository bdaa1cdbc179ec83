//! Coverage points: named states that a sweep should reach, and how often it did.
//!
//! If the simulator never reaches a state, it proves nothing about it. The default sweep must
//! reach everything in `REQUIRED`.

use crate::guarantee::Guarantee;
use Guarantee::*;
use std::collections::BTreeMap;

/// All coverage points, each with what it means.
pub const ALL: &[(&str, &str)] = &[
    ("stopped by a signal", "a daemon got a signal to stop, and exited"),
    ("upgrade rolled back", "members went back to the older build"),
    ("process with a wrong token started", "it had the name and the address of a member"),
    ("leader changed", "a second term had a leader"),
    ("two leaders at once", "a leader of an old term had not heard of the leader of a later one"),
    ("quorum lost", "a majority of the members was down at once"),
    ("all down", "every member was down at once"),
    ("leader crashed", "the power of a leader failed"),
    ("peer found gone", "a member found that nobody listens where another was"),
    ("crash soon after election", "a leader crashed within 100 ms of its election"),
    ("crash with a write in flight", "the power failed while the log was being written"),
    ("crash at a disk operation", "the power failed right after a chosen disk operation"),
    ("recovered with entries", "a member came up with a log that was not empty"),
    ("recovered uncommitted entries", "a member came up with entries that were not committed"),
    ("log truncated", "a member replaced entries that were durable on it"),
    ("stopped by its disk", "a member stopped because its disk failed"),
    (
        "went on behind a lost sync",
        "a process worked on a page cache that took lost pages for written",
    ),
    ("log replaced", "a member wrote a new log in place of a damaged one"),
    ("hole in the log", "a member had lost entries, and knew its last one"),
    ("end of the log or vote lost", "a member counted for no quorum"),
    ("recovered from a loss", "it took full part again"),
    ("loss without a trace taken back", "damage to the log looked like a torn write"),
    ("write of a user", "a user other than root has written a key"),
    ("permission denied", "a user asked for what they were not permitted to do"),
    ("revoked from a user who was signed in", "that user went on, mostly at a lagging member"),
    ("page read", "a probe or a scraper was told that all is well"),
    ("flight recording read", "the recording of a member could be read at the end"),
    ("fuzzed request taken", "a client sent boundary values, and got a response"),
    ("stood still for its work", "a member did nothing else for a while, because it worked"),
    ("slow sync reported", "a write to the log was outstanding for an election timeout"),
    ("elected while the leader's disk stalled", "leadership moved away from a stalled disk"),
    ("leader replaced while stale", "a leader that was cut off served on while another led"),
    (
        "leader replaced while its inbound links were cut",
        "a leader that had handed over heard late of its successor",
    ),
    ("stale serializable read", "a serializable read saw an older state than was acknowledged"),
    ("swap refused", "a compare-and-swap found that somebody else had been faster"),
    ("read of an old revision", "a read asked for a revision that was no longer the newest"),
    ("compacted", "a compaction was acknowledged"),
    ("refused as compacted", "a read asked for a revision that was compacted"),
    ("refused without a leader", "a request was refused because no leader was known"),
    ("refused without space", "a write was refused for a quota, an alarm or a full disk"),
    ("refused as too many", "a member had as many requests waiting as it takes"),
    ("connections reset", "connections between members, and with clients, were reset"),
    ("alarm raised", "a member raised its NOSPACE alarm"),
    ("alarm taken back", "a member took its alarm back because there was space again"),
    ("alarm taken back by hand", "the operator took an alarm back"),
    ("disk full", "a member saw that its disk was full"),
    ("space on a full disk again", "a member saw space on a disk that had been full"),
    ("automatic compaction", "a leader compacted without being asked"),
    ("member joined", "a member that was added at run time had applied its own addition"),
    ("learner promoted", "a learner became a voter"),
    (
        "member removed with its alarm",
        "the alarm of a member that had no space stood when an operator removed it",
    ),
    ("member updated", "a member got a second address"),
    ("member removed", "a voter was removed"),
    ("leader removed", "the member that led was removed"),
    ("member replaced", "a member was lost with its disk, and another one took its place"),
    ("removed member stopped", "a member that was removed heard of it and stopped"),
    ("member given up for its lost votes", "damage had left it no way to recover its promises"),
    ("pod replaced its former member", "it had lost its volume, and had that member removed"),
    ("pods scaled away", "a StatefulSet got fewer replicas"),
    ("removed pod joined again", "it moved its data aside, and got a new id"),
    ("watcher compacted", "a watcher was canceled because a compaction had overtaken it"),
    ("watcher canceled beside another", "one of two watchers of a stream was canceled"),
    ("lease expired", "a lease ended because its time was up"),
    ("lease revoked", "a lease ended because somebody revoked it"),
    ("lease granted again", "an id was granted again after its lease had ended"),
    ("lease carried over to another leader", "a lease expired under a later leader"),
    ("long lease ended under changing leaders", "each leader went on from its checkpoint"),
    ("short lease outlived many leaders", "each leader gave it its full TTL again"),
    ("lease kept without commits", "it was renewed while the disks of all followers hung"),
    ("lease gone under its holder", "a client was told that its lease was gone"),
    ("lock taken", "a client was told that it holds the lock"),
    (
        "lock taken by a call that was sent again",
        "a client gave up waiting for its turn, asked again with the same lease, and got it",
    ),
    ("election won", "a client was told that it leads"),
    ("segments rolled", "a disk held more than one segment of the log"),
    ("checkpoint taken", "a checkpoint was durable"),
    ("data file rewritten", "a data file that was mostly dead was written anew"),
    ("data files merged", "small data files were written as one"),
    ("recovered from a checkpoint", "a member came up with the state of a checkpoint"),
    ("snapshot installed", "a member took over the state of another"),
    (
        "install resumed after a break",
        "a state that was on its way went on where it had broken off",
    ),
    ("crash during an install", "a member ended while another's state was on its way to it"),
    ("second snapshot during an install", "a leader offered its state while one was on its way"),
    (
        "value corrupt before it was persisted",
        "a value in memory changed just before the checkpoint that would persist it",
    ),
    ("corruption found", "a member found that its state is corrupt"),
    ("corruption healed", "a member that was quarantined was trusted again"),
    ("corruption of a leader", "a member found that its state is corrupt while it led"),
    ("refused by a member that does not serve", "it was joining, catching up or quarantined"),
    ("log released", "a disk no longer held the first segment of the log"),
    ("cold value read", "a member read a value from a data file"),
    ("fell back", "a member started from an older checkpoint, for the newest was corrupted"),
    ("came up without a state", "a member started without a checkpoint that could be loaded"),
    (
        "checkpoints lost behind a release",
        "a member lost its checkpoints when its log had just been released to the last segment",
    ),
    (
        "data file corrupt before it was loaded",
        "a data file that another member had sent was corrupted before its state was loaded",
    ),
    (
        "data file corrupt as it was asked for",
        "a leader was asked for a state of which a data file was corrupted",
    ),
    ("data file corrupt", "a member met a part of a data file that does not verify"),
    ("scrub found corruption", "the scrub met a data file or a manifest that does not verify"),
    (
        "removal refused for the quorum",
        "an operator asked to remove a healthy member that the quorum needed",
    ),
    ("forced into a new cluster", "a member went on as a cluster of its own"),
    ("forced new cluster compared", "what it served was compared with what it had, to the end"),
    ("old member returned to a new cluster", "one that was left out for good came back"),
    (
        "frozen with a request in its inbox",
        "a member stood still for longer than a request may wait",
    ),
    ("recovered after a rollback", "a leader proved that a follower had lost entries"),
    ("backup restored on some members", "the others started empty, and in the end all served it"),
    ("empty member refused beside a restored member", "it would have founded an empty cluster"),
    ("restored member refused beside a cluster", "the empty members had elected a leader before"),
    ("write misdirected", "a write to a log or a checkpoint landed in another place"),
    ("value repaired", "a member got a value of a corrupt data file back from another"),
    ("data file repaired", "a whole data file took the place of a corrupt one"),
    ("backup taken", "a backup was read to its end"),
    ("compacted during a backup", "a value was replaced and compacted while a backup was read"),
    ("served through a pull", "a member took a write although its leader could not dial it"),
    ("files set aside beyond Raft", "a member repaired itself after a majority had lost data"),
    ("full disks healed", "deletes and a compaction made space on disks that stayed as small"),
    ("stepped aside", "a full follower left its clients to the others, and came back"),
    ("fault after an event", "a fault that waited for an event of a member has begun"),
    ("damage repaired", "no damaged file was left, and its member lost its excuse"),
    ("member moved", "a member left its first peer address"),
    ("progress request had to be answered", "all watchers of its stream had caught up"),
    ("archive has a gap", "the cluster had compacted what the archiver needed"),
    ("archive expired files", "retention deleted them"),
    ("archiver superseded", "a second one had started"),
    ("archive verified by a hash", "a trial restore had the hash of a compaction"),
    ("damaged archive refused", "a restore named a lost or corrupt file"),
    ("archive restored to a time", "the time was covered"),
    ("limit of memory", "a greedy client held all that it could get"),
    ("limit of pending writes", "a member held as many writes of clients as it may"),
    ("limit of backups", "it sent as many backups as it may"),
    ("limit of waiting reads", "it held as many reads as it may"),
    ("limit of unapplied entries", "it lagged as far behind its commits as it may"),
    ("limit of a watch queue", "a stream held as many revisions as it may"),
    ("put waited for a checkpoint", "its member was as far ahead of its checkpoint as it may be"),
    ("follower waited for a checkpoint", "it was twice as far ahead, and took no entries"),
    ("large keyspace", "a member got tens of thousands of keys to write and to delete"),
];

/// The coverage points that the default sweep must reach.
pub const REQUIRED: &[&str] = &[
    "write of a user",
    "permission denied",
    "revoked from a user who was signed in",
    "page read",
    "flight recording read",
    "stopped by a signal",
    "upgrade rolled back",
    "process with a wrong token started",
    "leader changed",
    "two leaders at once",
    "quorum lost",
    "all down",
    "leader crashed",
    "peer found gone",
    "crash soon after election",
    "recovered with entries",
    "recovered uncommitted entries",
    "log truncated",
    "stopped by its disk",
    "went on behind a lost sync",
    "leader replaced while stale",
    "stale serializable read",
    "swap refused",
    "refused as compacted",
    "refused without space",
    "refused as too many",
    "connections reset",
    "alarm raised",
    "alarm taken back",
    "disk full",
    "served through a pull",
    "files set aside beyond Raft",
    "full disks healed",
    "stepped aside",
    "automatic compaction",
    "pod replaced its former member",
    "pods scaled away",
    "removed pod joined again",
    "watcher compacted",
    "watcher canceled beside another",
    "lease expired",
    "lease revoked",
    "lease granted again",
    "lease carried over to another leader",
    "lease gone under its holder",
    "lock taken",
    "election won",
    "log released",
    "install resumed after a break",
    "forced into a new cluster",
    "forced new cluster compared",
    "old member returned to a new cluster",
    "frozen with a request in its inbox",
    "recovered after a rollback",
    "hole in the log",
    "end of the log or vote lost",
    "recovered from a loss",
    "write misdirected",
    "value corrupt before it was persisted",
    "checkpoints lost behind a release",
    "cold value read",
    "backup taken",
    "member joined",
    "fault after an event",
    "damage repaired",
    "member moved",
    "progress request had to be answered",
    "archive has a gap",
    "archive expired files",
    "archiver superseded",
    "archive verified by a hash",
    "damaged archive refused",
    "archive restored to a time",
    "limit of memory",
    "limit of backups",
    "limit of pending writes",
    "limit of waiting reads",
    "limit of unapplied entries",
    "put waited for a checkpoint",
    "follower waited for a checkpoint",
    "large keyspace",
    "limit of a watch queue",
];

/// The guarantees whose checkers report when a run gave them something to check. The default sweep
/// fails if one of them was idle in every seed.
pub const JUDGED: &[Guarantee] = {
    &[
        Linearizability,
        ApiModel,
        Authorized,
        Reliable,
        LeaseLower,
        LeaseUpper,
        LockFencing,
        BackupIsExact,
        ArchiveIsExact,
        ArchiveIsComplete,
        CheckpointIsExact,
        ReplicasAgree,
        CalmSucceeds,
        Balancing,
        CallsReturn,
        PromptWrites,
        PromptEvents,
        PromptFailover,
        StableLeadership,
        NoNeedlessRepair,
        NoNeedlessAlarm,
        NoNeedlessStop,
        ElectionSafety,
        MonotonicState,
        LogMatching,
        StateMachineSafety,
        CommittedIsDurable,
        MembershipSafety,
        OneCluster,
        SafeUpgrade,
        CorruptionContained,
        ValuesReachable,
        Liveness,
        Available,
        BoundedQueues,
        Observable,
        Responsive,
        OrderlyExit,
        SpaceComesBack,
        LostLogRecovers,
        RepairKeepsData,
    ]
};

/// For each coverage point, the number of runs that reached it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Coverage {
    points: BTreeMap<&'static str, u64>,
    judged: BTreeMap<Guarantee, u64>,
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
    pub fn judge(&mut self, guarantee: Guarantee) {
        self.judged.insert(guarantee, 1);
    }

    /// The number of runs that exercised a guarantee.
    pub fn judged(&self, guarantee: Guarantee) -> u64 {
        self.judged.get(&guarantee).copied().unwrap_or(0)
    }

    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Coverage) {
        for (guarantee, count) in &other.judged {
            *self.judged.entry(*guarantee).or_default() += count;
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
