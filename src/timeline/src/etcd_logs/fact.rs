//! What a line says about the etcd process that wrote it, and where that line is.

use crate::recording::WallMicros;
use detcd_env::recorder::RoleName;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

/// A Raft member ID, which is never 0.
pub(super) type MemberId = u64;

/// An event and the line that states it.
#[derive(Clone, Debug)]
pub(super) struct Fact {
    pub(super) at: WallMicros,
    pub(super) event: LogEvent,
    pub(super) source: Source,
}

/// A line of a file, counted from 1 after decompression.
#[derive(Clone, Debug)]
pub(super) struct Source {
    pub(super) path: Arc<Path>,
    pub(super) line: usize,
}

/// The messages that a timeline uses. Each `error` is etcd's own text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum LogEvent {
    /// The first line of a process, which may fail before it logs its configuration.
    Launched,
    Configured {
        name: String,
        timeouts: Option<Timeouts>,
    },
    /// A shutdown begins. Raft keeps running while client requests drain.
    Closing {
        name: String,
    },
    /// The member closes its connection to a peer, at shutdown or after the peer's removal.
    Disconnecting,
    /// The member stops, because it was removed from the cluster.
    Removed,
    Fatal {
        error: String,
    },
    Role {
        role: RoleName,
        term: u64,
    },
    /// The member was in this term just before the message.
    Term(u64),
    /// The member's known leader changed.
    Leader {
        old: Option<MemberId>,
        new: Option<MemberId>,
        term: u64,
    },
    /// The leader stepped down, because a majority did not respond.
    SteppedDown,
    /// The member dropped a request, because it had no leader.
    NoLeader,
    /// The member asked this peer for a vote or pre-vote.
    VoteRequested(MemberId),
    /// A request for a vote or pre-vote, or the response to one, arrived from this peer.
    VoteMessage(MemberId),
    /// A connection to the peer failed. This is logged once, until `PeerActive`.
    PeerInactive {
        peer: MemberId,
        error: String,
    },
    PeerActive(MemberId),
    /// The last health check of the peer failed. This is repeated every 5 s.
    ProbeFailed {
        peer: MemberId,
        error: String,
    },
    /// A TLS handshake failed, and etcd does not say with which member or client.
    HandshakeFailed {
        error: String,
    },
    SlowFsync {
        took_us: u64,
    },
    LateHeartbeat {
        by_us: u64,
    },
    Alarm {
        name: String,
        /// The member that the alarm is about, as etcd logs it.
        member: String,
        is_raised: bool,
    },
    /// A write failed because of this alarm. Since 3.6, nothing else shows an alarm.
    RejectedByAlarm(&'static str),
    Membership {
        voters: Vec<MemberId>,
        learners: Vec<MemberId>,
    },
}

/// A member's `--heartbeat-interval` and `--election-timeout`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timeouts {
    /// The heartbeat interval.
    pub heartbeat_ms: u64,
    /// The election timeout.
    pub election_ms: u64,
}

impl Timeouts {
    /// etcd's defaults.
    pub const DEFAULT: Timeouts = Timeouts { heartbeat_ms: 100, election_ms: 1_000 };
}

/// Names the first and last of the lines in each file, relative to `root`: `[a.log:7,41 b.log:3]`.
pub(super) fn cite<'a>(facts: impl IntoIterator<Item = &'a Fact>, root: &Path) -> String {
    let mut files: BTreeMap<&Path, BTreeSet<usize>> = BTreeMap::new();
    for Fact { source, .. } in facts {
        files.entry(&source.path).or_default().insert(source.line);
    }

    let mut parts = Vec::new();
    for (path, mut lines) in files {
        let ends = [lines.pop_first(), lines.pop_last()].into_iter().flatten();
        let numbers = Vec::from_iter(ends.map(|line| line.to_string()));
        let path = path.strip_prefix(root).unwrap_or(path);
        parts.push(format!("{}:{}", path.display(), numbers.join(",")));
    }
    format!("[{}]", parts.join(" "))
}
