//! Tracks injected faults to distinguish expected failures from bugs.
//!
//! Whenever the simulator disturbs the cluster, it enters a [`Cause`] into the [`ledger`]. One
//! table ([`Cause::tolerance`]) defines which failures each cause explains, and for how long after
//! its end. From that the ledger derives the [`conditions`] of each moment, and `api/failures.rs`
//! checks every slow or failed request against them.
//!
//! The members' own reports are used only to learn who is a voter, a candidate or the leader.
//!
//! A member is *fault-free* while no cause affects it and the leadership is steady.

pub mod conditions;
pub mod ledger;

use sim_machine::time::{MILLISECOND, Nanos, SECOND};
use sim_plan::Plan;

/// A disturbance injected into one member or all of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The member's process is not running.
    Down,
    /// The member starts for the first time, together with the others.
    Bootstrap,
    /// The member's process dies with calls in flight.
    Crash,
    /// The member has received SIGTERM.
    Stopping,
    Paused,
    /// Time passes between the steps of the member's tasks.
    SlowSteps,
    /// The member's connections are reset, or new ones fail.
    BrokenConnections,
    /// Calls between members fail, which must not disturb Raft.
    FailedPeerCalls,
    /// The member's messages to the given member are held back.
    CutFrom(usize),
    CutFromClients,
    /// Messages are lost or late, or names are not resolved.
    BadNetwork,
    /// Limited bandwidth delays entries, but must not delay heartbeats.
    SlowLinks,
    StalledSyncs,
    /// The member's syncs are slow, or fail.
    BadDisk,
    StalledReads,
    FullDisk,
    /// A file or a value in memory is damaged, and not repaired yet.
    Damage,
    /// The member's clock runs fast or slow.
    BadClock,
    /// The member has missed entries because of another cause.
    Behind,
    /// An operator moves the leadership.
    OperatorTransfer,
    /// A leader has just transferred leadership, as a consequence of another cause.
    RecentTransfer,
    /// A new leader has just been elected, as a consequence of another cause.
    Election,
    /// Some member may run a build that does not know the newest operations.
    OldBuild,
}

/// The failures that a cause makes acceptable, from the fewest to the most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tolerance {
    /// No general rule applies. The ledger handles each such cause separately.
    Special,
    /// Requests to the member may fail, but it still participates in Raft.
    Calls,
    /// The member does not count toward quorum, and direct requests may fail. Load-balanced
    /// requests must not, because the member must not appear ready.
    Absence,
    /// The member does not count toward quorum, and any request to it may fail.
    Everything,
}

impl Cause {
    /// Returns which failures a cause makes acceptable, and for how long they remain acceptable
    /// after it has ended (its grace period). `lasted` is the duration of the cause.
    pub fn tolerance(self, timing: &Timing, lasted: Nanos) -> (Tolerance, Nanos) {
        // A leader notices a lost quorum within two election timeouts, and a member that has missed
        // entries needs some round trips.
        let recovery = 2 * timing.election + timing.response;
        // The simulated network retries a blocked message with exponential backoff, up to 10 s.
        let backoff = lasted.min(10 * SECOND);

        match self {
            Cause::Down => (Tolerance::Absence, recovery + timing.start),
            Cause::Bootstrap => (Tolerance::Absence, timing.response + timing.start),
            Cause::Crash => (Tolerance::Everything, timing.write),
            Cause::Stopping => (Tolerance::Absence, 0),
            Cause::Paused | Cause::SlowSteps => (Tolerance::Everything, recovery),
            Cause::BrokenConnections => (Tolerance::Everything, recovery + timing.lookup),
            Cause::CutFrom(_) => (Tolerance::Special, backoff + timing.election + timing.lookup),
            Cause::CutFromClients => (Tolerance::Calls, backoff + timing.response),
            Cause::BadNetwork => (Tolerance::Everything, recovery + timing.lookup),
            Cause::SlowLinks | Cause::FailedPeerCalls => (Tolerance::Calls, recovery),
            Cause::StalledSyncs => (Tolerance::Everything, recovery),
            Cause::BadDisk => (Tolerance::Everything, recovery),
            Cause::StalledReads => (Tolerance::Calls, 0),
            // A member checks its free space, and retries a checkpoint, once a second.
            Cause::FullDisk => (Tolerance::Everything, recovery + 2 * SECOND),
            Cause::Damage => (Tolerance::Everything, recovery),
            Cause::BadClock => (Tolerance::Everything, timing.election),
            Cause::Behind => (Tolerance::Everything, recovery),
            Cause::OperatorTransfer => (Tolerance::Special, recovery),
            Cause::RecentTransfer => (Tolerance::Special, timing.election),
            Cause::Election => (Tolerance::Special, timing.election),
            Cause::OldBuild => (Tolerance::Special, timing.response),
        }
    }
}

/// Fault-free time limits derived from a plan's settings.
#[derive(Clone, Copy, Debug, Default)]
pub struct Timing {
    /// The election timeout.
    pub election: Nanos,
    /// The time for the messages and syncs of one write through a follower.
    pub write: Nanos,
    /// The time limit for any response, even on a new connection and with concurrent calls.
    pub response: Nanos,
    /// Time to replace a lost leader. `None` without pre-vote, where any member may depose the
    /// leader and votes may split repeatedly.
    pub(crate) takeover: Option<Nanos>,
    /// The time to resolve a peer's host name; 0 if the plan uses no host names.
    pub(crate) lookup: Nanos,
    /// The time that a starting member needs to find its peers and, if it must, to compare its
    /// state with theirs.
    pub start: Nanos,
    /// The server-side request timeout, on the slowest clock and without `short_timeouts`.
    pub request_timeout: Nanos,
}

impl Timing {
    /// Derives the time limits from a plan's timeouts and its worst network and disk latencies.
    pub fn of(plan: &Plan) -> Timing {
        let options = &plan.options;
        let election = options.election_ms * MILLISECOND;
        let heartbeat = options.heartbeat_ms * MILLISECOND;

        // The simulated timer rounds every wait up to a millisecond.
        let mut message = (options.latency_us.1.div_ceil(1_000) + 1) * MILLISECOND;
        if options.wire.stalls_per_mille > 0 {
            message += 10 * MILLISECOND;
        }
        let sync = options.fsync_us.1.div_ceil(1_000) * MILLISECOND;

        // A write goes from the client to a follower, the leader and another voter, and back. The
        // leader and that voter each sync it, perhaps after waiting for the previous sync.
        let write = 6 * message + 4 * sync + 5 * MILLISECOND;

        // Each key of a range may have to be read from the disk.
        let response = 150 * MILLISECOND + 4 * write + plan.workload.keys * sync;

        // The first follower campaigns after an election timeout without a heartbeat. The
        // others follow one by one, 1.5 heartbeat intervals apart. Clocks may run 10% slow.
        let stagger = heartbeat * (plan.slots() as u64 - 1) * 3 / 2;
        let takeover = (election + stagger) * 10 / 9 + 2 * write;

        let has_pre_vote = options.flags.get("pre-vote").is_none_or(|value| value == "true");

        let lookup =
            options.host_names.map_or(0, |names| 2 * names.lookup_ms * MILLISECOND + 2 * election);

        // With kubeadm's `InitialCorruptCheck`, a member compares its state hash with its peers
        // every 250 ms until the comparison succeeds. The first attempt may happen before the peers
        // have caught up.
        let comparison = if options.kubeadm { 2 * 250 * MILLISECOND * 10 / 9 } else { 0 };

        Timing {
            election,
            write,
            response,
            takeover: has_pre_vote.then_some(takeover),
            lookup,
            start: lookup + comparison,
            request_timeout: 2 * (5 * SECOND + 2 * election),
        }
    }
}
