//! Fault definitions and targets. The "nemesis" is the simulator component that injects them.

pub mod describe;
mod disk_error;
pub mod instance;
mod kind;
pub mod trigger;

pub use disk_error::DiskError;
pub use kind::FaultKind;

use instance::InstanceFault;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sim_machine::random::SimRng;
use strum::IntoStaticStr;

/// One fault, with the time at which it begins. The fault itself says how long it lasts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Action {
    pub at_ms: u64,
    #[serde(flatten)]
    pub fault: Fault,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<trigger::Trigger>,
}

impl Action {
    pub fn at(at_ms: u64, fault: Fault) -> Action {
        Action { at_ms, fault, after: None }
    }
}

/// The member that a fault hits. It is determined when the fault begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self", rename_all = "kebab-case")]
pub enum Target {
    Leader,
    /// The previous leader.
    OldLeader,
    /// The first voter that does not lead.
    Follower,
    /// The member on which the triggering event occurred.
    Trigger,
    LongestLog,
    ShortestLog,
    /// A learner if there is one, and otherwise the member that was added last.
    Newcomer,
    /// The member at this position in the current list of members. The count wraps around.
    Any(usize),
    /// A specific member, written as `"m1"` or `{ member = 1 }`.
    Member(usize),
}

// `remote = "Self"` turns the derived code into inherent functions, which these impls wrap.
impl Serialize for Target {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Target::Member(member) => serializer.serialize_str(&format!("m{member}")),
            other => Target::serialize(other, serializer),
        }
    }
}

impl<'de> Deserialize<'de> for Target {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Target, D::Error> {
        let value = serde_json::Value::deserialize(deserializer)?;
        match value.as_str().and_then(parse_member) {
            Some(member) => Ok(Target::Member(member)),
            None => Target::deserialize(value).map_err(serde::de::Error::custom),
        }
    }
}

/// Parses a member name as it appears in traces: `m1` is member 1.
pub fn parse_member(name: &str) -> Option<usize> {
    name.strip_prefix('m')?.parse().ok()
}

/// Which messages of the target are cut off.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Direction {
    In,
    Out,
    #[default]
    Both,
}

/// How a file is damaged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Damage {
    #[default]
    FlippedBit,
    /// Reads of a sector fail with `EIO`.
    BadSector,
    ZeroedBlock,
    Truncated,
    Deleted,
    /// The file gets the contents of the oldest file of the same kind.
    Replaced,
}

impl Damage {
    pub fn generate(rng: &mut SimRng) -> Damage {
        use Damage::{BadSector, Deleted, FlippedBit, Replaced, Truncated, ZeroedBlock};
        *rng.pick(&[
            FlippedBit,
            FlippedBit,
            BadSector,
            BadSector,
            ZeroedBlock,
            Truncated,
            Deleted,
            Replaced,
        ])
    }
}

/// One fault. All times are simulated time, and `sim/faults` implements them.
///
/// A generated plan never destroys more than the cluster can tolerate. Keep a handwritten one
/// within the same limits, or it may fail although the server is correct:
///
/// - Corruption and read errors hit the same minority of the members throughout a run, so never a
///   single-member cluster. Such a member must repair itself or fetch a new copy. If it has lost
///   its vote or the end of its log, it must halt, and is replaced after healing.
/// - With membership changes, a quorum always keeps its disks, and nothing is corrupted.
/// - `rollback` needs `checks = ["rollback"]`, and `greedy` needs a low memory limit.
/// - Power failures lose only unsynced data, so they may hit all members together.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, IntoStaticStr)]
#[serde(tag = "fault", rename_all = "kebab-case", deny_unknown_fields)]
#[strum(serialize_all = "kebab-case")]
pub enum Fault {
    // --- network ---
    /// Cuts the links between the target and all other members.
    #[serde(alias = "partition")]
    Isolate {
        target: Target,
        #[serde(default)]
        direction: Direction,
        for_ms: u64,
    },
    /// Cuts these links, each in one direction. Partitions, bridges and rings are sets of links.
    CutLinks {
        #[serde(default)]
        shape: Shape,
        links: Vec<(usize, usize)>,
        for_ms: u64,
    },
    /// Resets the connections between these pairs of members, and each new one as soon as it is
    /// opened, as a failing proxy does. Unlike with `cut-links`, both members notice immediately,
    /// and no retransmission backoff outlasts the fault. Members must communicate over TCP.
    ResetLinks { links: Vec<(usize, usize)>, for_ms: u64 },
    /// Isolates the target for `period_ms` and reconnects it for as long, `times` times.
    Flap { target: Target, period_ms: u64, times: u64 },
    /// Messages take this long, on the whole network or only on `links`. Single links need a plan
    /// whose members communicate over TCP.
    Delay {
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        links: Vec<(usize, usize)>,
        from_ms: u64,
        to_ms: u64,
        for_ms: u64,
    },
    /// Packets are lost and sent again, on the whole network or only on `links`, as for `delay`.
    Loss {
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        links: Vec<(usize, usize)>,
        per_mille: u64,
        for_ms: u64,
    },
    /// Cuts the links between the target and all clients.
    CutClients { target: Target, for_ms: u64 },
    /// Resets all peer and client connections served by the target, `times` times. In-flight
    /// requests are lost, and both ends see the reset.
    ResetConnections { target: Target, times: u64, period_ms: u64 },
    /// Messages from one member to another arrive late. No other link is affected.
    Lag { from: Target, to: Target, for_ms: u64 },
    /// Partitions the target from its peers, but not from clients, and slows its clock, so a leader
    /// is late to notice that it was deposed.
    StaleLeader { target: Target, per_mille: u64, for_ms: u64 },
    /// The clock of the target is slow. First it receives no messages from other members, then it
    /// can't send any either. Responses that were sent before it lost its followers arrive only
    /// after the next leader has committed a write.
    LateResponses {
        target: Target,
        per_mille: u64,
        /// How long the target can still send while it receives nothing.
        inbound_cut_ms: u64,
        /// The time from the next leader's first write until the responses arrive.
        late_ms: u64,
        /// Maximum total duration.
        for_ms: u64,
    },
    /// The leader transfers leadership to the member with the longest log, and then receives no
    /// messages for a while. Proposals that it gets meanwhile wait, and go to the next leader.
    IsolateAfterTransfer { inbound_cut_ms: u64 },
    /// The next `times` snapshot transfers abort after `after_chunks` chunks.
    AbortSnapshotTransfer { after_chunks: u64, times: u64 },
    /// Limits each member's outbound peer bandwidth while a client puts one value of `value_bytes`.
    /// The leader must not change. The limit requires peer connections over TCP.
    SlowLinks { bytes_per_second: u64, value_bytes: usize, for_ms: u64 },
    /// Flips a bit in the next peer message that carries log entries.
    FlipInTransit {
        /// Counts from the end of the message, and wraps around.
        bit: usize,
    },
    /// This share of the calls between members fails, half of them after they have taken effect.
    /// Raft messages and snapshots, which are streamed, are not affected.
    FailPeerCalls { per_mille: u64, for_ms: u64 },
    /// In the next `times` snapshot transfers, the receiver stops reading for `for_ms` after
    /// `after_chunks` chunks.
    StallSnapshotTransfer { after_chunks: u64, times: u64, for_ms: u64 },

    /// The target can't accept connections, as if it had no file descriptor left.
    AcceptError { target: Target, for_ms: u64 },
    /// The target's peer address routes to another member, as when an address is reused.
    AddressReuse { target: Target, to: Target, for_ms: u64 },
    // --- processes ---
    /// The target receives `signals` shutdown signals and restarts after exiting.
    Terminate { target: Target, signals: u64, down_ms: u64 },
    /// Writes to the target's log outputs fail or block. The target then receives SIGHUP.
    LogOutage { target: Target, blocks: bool, for_ms: u64 },
    /// A rolling upgrade from the old build to the current one. With `rolls_back`, the members then
    /// go back to the old build, if the documented rules allow that. The old build is the current
    /// code with a lower feature version.
    Upgrade { gap_ms: u64, rolls_back: bool },
    /// Replaces the target with a process that has an empty disk and a different token.
    WrongToken { target: Target, for_ms: u64 },
    /// Kills the target's process, as with SIGKILL. The page cache survives.
    Kill {
        target: Target,
        #[serde(alias = "for_ms")]
        down_ms: u64,
    },
    /// The target loses power, so its unsynced writes may be lost or torn.
    #[serde(alias = "crash")]
    PowerCut {
        target: Target,
        #[serde(alias = "for_ms")]
        down_ms: u64,
    },
    /// All members lose power at the same moment.
    PowerCutAll { down_ms: u64 },
    /// Suspends the target's process, as with SIGSTOP.
    Pause { target: Target, for_ms: u64 },
    /// On all members, tasks sometimes wait for up to `up_to_ms` where they yield, where they use
    /// the blocking pool, and where a call may be preempted.
    SlowSteps { up_to_ms: u64, for_ms: u64 },
    /// The target's process is paused just after it has accepted a put, for longer than the request
    /// timeout.
    Freeze { target: Target, for_ms: u64 },
    /// Crashes and restarts the members one at a time, `gap_ms` apart.
    RollingRestart { gap_ms: u64, power_cut: bool },
    /// The target loses power right after its n-th subsequent disk operation.
    CrashAtDiskOperation { target: Target, nth: u64, down_ms: u64 },
    // --- disks ---
    /// Fsyncs, and reads that miss the page cache, hang.
    FsyncStall { target: Target, for_ms: u64 },
    /// Each fsync takes from `from_ms` to `to_ms`.
    #[serde(alias = "slow-fsync")]
    FsyncSlow { target: Target, from_ms: u64, to_ms: u64, for_ms: u64 },
    /// Reads that miss the page cache block. Syncs are not affected.
    ReadStall { target: Target, for_ms: u64 },
    /// Fsyncs in the data directory stall, but a WAL in a separate directory is unaffected. A
    /// client writes `written_bytes` during the stall to force a checkpoint on the target.
    DataStall { target: Target, written_bytes: usize, for_ms: u64 },
    /// Every disk operation blocks, as on a frozen file system or a dead volume. One that is
    /// canceled meanwhile never takes effect, although a real one might.
    DiskFreeze { target: Target, for_ms: u64 },
    /// Every write fails for `down_ms`. The target must exit.
    WriteError { target: Target, down_ms: u64 },
    /// Every fsync fails for `down_ms`. The target must exit.
    FsyncError { target: Target, down_ms: u64 },
    /// An fsync fails and the target's process exits. It restarts with the page cache intact and
    /// runs for `uptime_ms`, after which the power fails.
    FsyncDataLoss { target: Target, uptime_ms: u64, down_ms: u64 },
    /// Chosen disk operations fail, such as the next rename of a manifest.
    DiskError(DiskError),
    /// The disk accepts only `slack_bytes` more bytes, and is then full.
    NoSpace {
        target: Target,
        #[serde(default)]
        slack_bytes: u64,
        for_ms: u64,
    },
    /// A bit of the log flips while the target is down.
    BitRot { target: Target, down_ms: u64 },
    /// The power fails, and `per_mille` of the target's reads fail during its next start. Its files
    /// are intact, so it must work after another start.
    ReadError { target: Target, per_mille: u64, down_ms: u64 },
    /// For `for_ms`, reads of the running target's files whose path contains `path` fail with
    /// `EIO`, although the files are intact. The first `skip` succeed, and the next `count` fail.
    FailingReads {
        target: Target,
        #[serde(default)]
        path: String,
        #[serde(default)]
        skip: u64,
        count: u64,
        for_ms: u64,
    },
    /// Corrupts a WAL segment or vote file with a bit flip, a bad sector or a zeroed block, or
    /// truncates or deletes it. Without `down_ms`, the target keeps running.
    CorruptWal {
        target: Target,
        #[serde(default)]
        down_ms: Option<u64>,
    },

    /// A write to the target's WAL or checkpoint lands at the wrong offset or in the wrong file.
    /// The target encounters the corruption when it starts.
    MisdirectedWrite { target: Target, down_ms: u64 },

    /// Copies the target's disk, like a VM snapshot. At the end of the run, the disk is rolled back
    /// to that copy (`sim/scenario/src/rollback.rs`).
    Rollback { target: Target },

    // --- memory ---
    /// A bit of a value in the target's memory flips.
    CorruptMemory {
        target: Target,
        /// The index of the value, modulo the number of values in memory.
        nth: usize,
        /// Whether the state hash changes too, as if the member had applied a different entry. If
        /// not, the member can find the corruption only by checking its values.
        changes_hash: bool,
        /// The fault waits until a checkpoint is nearly due, and hits a value that is not on disk
        /// yet.
        #[serde(default)]
        unwritten: bool,
    },
    /// Corrupts one of the target's data files or manifests, usually while the target is running.
    CorruptDataFile {
        target: Target,
        #[serde(default)]
        damage: Damage,
    },
    /// A bit flips in a value that only a new data file of the target holds. Then a client
    /// overwrites that value and asks for the old one. Nothing happens if there is no such data
    /// file within `within_ms`.
    CorruptStoredValue { target: Target, within_ms: u64 },
    /// A bit flips in a snapshot file that the target has just received, before it loads the file.
    /// Nothing happens if none arrives within `within_ms`. With `down_ms`, the target is first
    /// stopped and its checkpoints are corrupted, so that it needs a snapshot.
    CorruptIncomingSnapshot { target: Target, within_ms: u64, down_ms: Option<u64> },
    /// Flips a bit at the end of a data file when the target is the leader and a peer requests a
    /// snapshot from it. Does nothing if no peer does so within `within_ms`.
    CorruptOutgoingSnapshot { target: Target, within_ms: u64 },
    /// Every manifest or every data file of the target is damaged while it is down.
    CorruptCheckpoints {
        target: Target,
        #[serde(default)]
        damage: Damage,
        down_ms: u64,
    },
    /// Like `corrupt-checkpoints`, but it first waits up to `within_ms` until the target has
    /// deleted all WAL segments but the last. The target then has almost no record of its progress.
    CorruptAfterWalRelease { target: Target, within_ms: u64, down_ms: u64 },

    // --- clocks ---
    /// The target's clock runs at `per_mille` thousandths of the true rate.
    #[serde(alias = "clock-skew")]
    ClockRate { target: Target, per_mille: u64, for_ms: u64 },
    /// The target's wall clock jumps by `by_ms`. Its monotonic clock is not affected.
    ClockJump { target: Target, by_ms: i64 },

    // --- operations ---
    /// An operator asks the leader to transfer leadership.
    TransferLeader { to: Target },

    // --- clients ---
    /// A burst of requests, as after an outage.
    Burst { target: Target, requests: u64 },

    /// One client consumes as much of the target's memory as it can.
    Greedy { target: Target, for_ms: u64 },

    // --- a user's service ---
    /// Holds back a request of an instance, and all that follows it on its connection.
    DelayRequest(InstanceFault),
    /// Holds back a response to an instance, and all that follows it on its connection.
    DelayResponse(InstanceFault),
    /// Like `delay-response`, but then resets the connection. By default it hits the response to a
    /// write, which has been committed.
    LoseResponse(InstanceFault),
    /// Resets an instance's connections that carry a watch. New watches begin only after `for_ms`.
    BreakWatch(InstanceFault),
    /// Holds back an instance's lease renewals, while its other RPCs work.
    WithholdRenewals(InstanceFault),
    /// Suspends an instance, as with SIGSTOP.
    PauseInstance(InstanceFault),
    /// Kills an instance, and starts it again after `for_ms`.
    KillInstance(InstanceFault),
    /// Cuts the links between an instance and all members.
    PartitionInstance(InstanceFault),
    /// Messages from its peers reach the target `lag_ms` late, so that its serializable reads and
    /// its watches lag. Members must communicate over TCP.
    LagMember { target: Target, lag_ms: u64, for_ms: u64 },
    /// The leader compacts up to its current revision.
    Compact {},

    // --- members ---
    /// An operator adds a member and starts it. With `promote`, a learner is promoted as soon as
    /// the server allows it.
    AddMember { slot: usize, learner: bool, promote: bool },
    /// An operator gives the target a second peer URL. With `moves`, the new URL replaces the
    /// original one.
    UpdateMember {
        target: Target,
        #[serde(default)]
        moves: bool,
    },
    /// An operator removes the target, and may destroy it as soon as that is acknowledged.
    RemoveMember {
        target: Target,
        #[serde(default)]
        loses_disk: bool,
    },
    /// The target and its disk are lost. An operator removes it and adds a new member.
    ReplaceMember { target: Target, slot: usize },

    // --- only in the world `majority-data-loss` ---
    /// The target loses power, and its disk loses data.
    LoseDisk { target: Target, loss: DiskLoss, down_ms: u64 },
    /// The target is killed, and then started once with `--force-new-cluster`.
    ForceNewCluster { target: Target, down_ms: u64 },

    // --- only in the world `statefulset` ---
    /// The target pod gets an empty volume, within the documented limits: one pod at a time, out of
    /// at least three. While another pod is being replaced, that one loses its volume again.
    ReplaceVolume { target: Target, down_ms: u64 },
    /// Sets the number of pods. Like the chart, it scales down only if all pods are voters.
    Scale { replicas: usize },
    /// The API server rejects all requests.
    ApiServerOutage { for_ms: u64 },
}

/// What is left on a disk after `lose-disk`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DiskLoss {
    Wiped,
    /// The copy that the last `rollback` made, if there is one.
    Reverted,
    /// A restore of the last backup that a client took, if there is one.
    Restored,
    /// Up to three files have a flipped bit, are truncated, or are deleted.
    Damaged,
}

/// The topology of a partition. Informational only.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Shape {
    Halves,
    /// Two halves, with one member that reaches both.
    Bridge,
    /// Every member reaches only its two neighbors.
    Ring,
    /// Single links, each in one direction.
    #[default]
    Directed,
}

impl Fault {
    /// Links on which one put takes more than two election timeouts to reach two followers.
    pub(crate) fn slow_links(election_ms: u64) -> Fault {
        Fault::SlowLinks {
            bytes_per_second: 30_000 * 1_000 / election_ms,
            value_bytes: 40_000,
            for_ms: 3 * election_ms,
        }
    }

    /// The name of the fault's class. Faults are switched on, counted and printed by class.
    pub fn class(&self) -> &'static str {
        self.into()
    }
}
