//! Everything bad needs a cause that the simulator knows.
//!
//! Whenever the simulator disturbs the cluster, it enters a [`Cause`] into the [`ledger`]. One
//! table ([`Cause::excuse`]) says what each excuses, and for how long after its end. From that the
//! ledger derives the [`conditions`] of each moment, and `api/failures.rs` judges every slow or
//! failed call by them.
//!
//! The ledger takes from the members only who votes, campaigns and leads.

pub(crate) mod conditions;
pub(crate) mod ledger;

use crate::plan::Plan;
use crate::time::{MILLISECOND, Nanos, SECOND};

/// Something that the simulator does to a member, or to all.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// It has no process.
    Down,
    /// Its process ends in the middle of its calls.
    Crash,
    /// It has got SIGTERM.
    Stopping,
    Paused,
    /// Its connections are reset, or new ones fail.
    BrokenConnections,
    /// Its messages to this member wait.
    CutFrom(usize),
    CutFromClients,
    /// Messages are lost or late, or names are not resolved.
    BadNetwork,
    StalledSyncs,
    /// Its syncs are slow, or fail.
    BadDisk,
    StalledReads,
    FullDisk,
    /// A file or a value in memory is damaged, and not repaired yet.
    Damage,
    /// Its clock is fast or slow.
    BadClock,
    /// It has missed entries because of another cause, or is no voter.
    Behind,
    /// An operator moves the leadership.
    Transfer,
    /// A leader has just handed over, for a known cause.
    Handover,
    /// A leader has just been replaced, for a known cause.
    Election,
    /// Not every member knows the present operations.
    OldBuild,
}

/// What a cause excuses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Excuse {
    /// Only what the documentation of [`conditions::Condition`] names for this cause.
    Special,
    /// Calls to the member may fail. It still does its part in Raft.
    Calls,
    /// The member counts for no quorum, and calls to it may fail. But it must not let a client that
    /// balances its calls send it one in vain.
    Absence,
    /// The member counts for no quorum, and any call to it may fail.
    Everything,
}

impl Cause {
    /// The table: what a cause excuses, and for how long after its end. `lasted` is its own length.
    pub(crate) fn excuse(self, timing: &Timing, lasted: Nanos) -> (Excuse, Nanos) {
        // A leader notices a lost quorum within two election timeouts, and a member that has missed
        // entries needs some round trips.
        let recovery = 2 * timing.election + timing.response;
        // The simulated network doubles its pause after each attempt, up to ten seconds.
        let backoff = lasted.min(10 * SECOND);

        match self {
            Cause::Down => (Excuse::Absence, recovery + timing.lookup),
            Cause::Crash => (Excuse::Everything, timing.write),
            Cause::Stopping => (Excuse::Absence, 0),
            Cause::Paused => (Excuse::Everything, recovery),
            Cause::BrokenConnections => (Excuse::Everything, recovery + timing.lookup),
            Cause::CutFrom(_) => (Excuse::Special, backoff + timing.election + timing.lookup),
            Cause::CutFromClients => (Excuse::Calls, backoff + timing.response),
            Cause::BadNetwork => (Excuse::Everything, recovery + timing.lookup),
            Cause::StalledSyncs => (Excuse::Everything, recovery),
            Cause::BadDisk => (Excuse::Everything, recovery),
            Cause::StalledReads => (Excuse::Calls, timing.response),
            // A member measures its disk, and repeats a checkpoint, once a second.
            Cause::FullDisk => (Excuse::Everything, recovery + 2 * SECOND),
            Cause::Damage => (Excuse::Everything, recovery),
            Cause::BadClock => (Excuse::Everything, timing.election),
            Cause::Behind => (Excuse::Everything, recovery),
            Cause::Transfer => (Excuse::Special, recovery),
            Cause::Handover => (Excuse::Special, timing.election),
            Cause::Election => (Excuse::Special, timing.election),
            Cause::OldBuild => (Excuse::Special, recovery),
        }
    }
}

/// How long things may take while nothing is wrong, by the settings of a plan.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Timing {
    pub(crate) election: Nanos,
    /// The messages and syncs of one write through a follower.
    pub(crate) write: Nanos,
    /// Any response, over a new connection and beside other calls.
    pub(crate) response: Nanos,
    /// The time until a leader that is gone is replaced. `None` without a pre-vote: then any member
    /// may depose the leader, and votes may be split again and again.
    pub(crate) takeover: Option<Nanos>,
    /// Finding a peer by its host name.
    pub(crate) lookup: Nanos,
    /// The time after which a member gives up a request, by the slowest clock.
    pub(crate) request_timeout: Nanos,
}

impl Timing {
    pub(crate) fn of(plan: &Plan) -> Timing {
        let options = &plan.options;
        let election = options.election_ms * MILLISECOND;
        let heartbeat = options.heartbeat_ms * MILLISECOND;

        // The simulated timer rounds every wait up to a millisecond.
        let mut message = (options.latency_us.1.div_ceil(1_000) + 1) * MILLISECOND;
        if options.wire.is_some_and(|wire| wire.stalls_per_mille > 0) {
            message += 10 * MILLISECOND;
        }
        let sync = options.fsync_us.1.div_ceil(1_000) * MILLISECOND;

        // It goes from the client to a follower, the leader and a voter, and back. On both voters
        // it may wait for the sync of the previous batch.
        let write = 6 * message + 4 * sync + 5 * MILLISECOND;

        // Each key of a range may have to be read from the disk.
        let response = 150 * MILLISECOND + 4 * write + plan.workload.keys * sync;

        // A follower waits for three fifths of an election timeout. The others wait for their turn,
        // one and a half heartbeat intervals apart. The clocks may be a tenth slow.
        let silence = (election * 3 / 5).max(3 * heartbeat);
        let turns = heartbeat * (plan.slots() as u64 - 1) * 3 / 2;
        let takeover = (silence + turns) * 10 / 9 + 2 * write;
        let has_pre_vote = !options.flags.contains_key("pre-vote");

        Timing {
            election,
            write,
            response,
            takeover: has_pre_vote.then_some(takeover),
            lookup: options
                .host_names
                .map_or(0, |it| 2 * it.lookup_ms * MILLISECOND + 2 * election),
            request_timeout: 2 * (5 * SECOND + 2 * election),
        }
    }
}
