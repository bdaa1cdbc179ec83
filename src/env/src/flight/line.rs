//! The flight recording format: one JSON object per line.
//!
//! A line contains states, counts and durations, but no keys or values. IDs are hexadecimal
//! strings, as everywhere else in detcd, because JSON numbers lose digits beyond 2^53.

use crate::recorder::{Integrity, RoleName};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

/// The format version. Readers reject newer versions.
pub const FORMAT: u32 = 1;

/// A name that releases up to 0.7.0 wrote, and its current name.
type Rename = (&'static str, &'static str);

/// The renamed kinds, each with its renamed field, if any.
const LEGACY_NAMES: [(Rename, Option<Rename>); 6] = [
    (("hand-over", "leader-transfer"), Some(("why", "reason"))),
    (("peer-gone", "peer-down"), None),
    (("standing", "integrity"), Some(("standing", "status"))),
    (("damaged", "file-corrupt"), Some(("run", "file"))),
    (("repaired", "file-repaired"), Some(("run", "file"))),
    (("not-written", "lines-dropped"), Some(("why", "reason"))),
];

/// One line of a recording.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Line {
    /// The wall clock, in microseconds since the Unix epoch.
    pub wall_us: u64,
    /// The monotonic clock, in microseconds since the start of the process.
    pub mono_us: u64,
    /// The event; its fields are flattened into the line.
    #[serde(flatten)]
    pub kind: LineKind,
}

/// The event recorded in a line. Durations (`_us`) are in microseconds.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
#[allow(missing_docs)] // The fields are the JSON keys, and mirror `recorder::Event`.
pub enum LineKind {
    /// The file header, which describes the recording member.
    Segment(Writer),
    /// The member list, written after each `Segment` line and whenever it changes.
    Members(Membership),
    /// The member has recovered its state from the disk.
    Start {
        member: String,
        term: u64,
        last_index: u64,
        commit: u64,
        applied: u64,
    },
    /// The role, the term or the known leader has changed. `leader` is empty if there is none.
    Role {
        role: String,
        term: u64,
        leader: String,
    },
    /// This leader is transferring leadership to the healthier member `to`.
    LeaderTransfer {
        to: String,
        reason: String,
    },
    /// A new term or vote is durable.
    Vote {
        term: u64,
        vote: String,
    },
    /// Counters since the previous summary, about a second earlier. Written even when idle, to show
    /// that the member was running.
    Summary(Summary),
    /// An fsync was slow.
    SlowSync {
        took_us: u64,
    },
    /// An fsync has not returned yet.
    SyncOutstanding {
        for_us: u64,
    },
    /// Messages to this peer are being lost, or it is not responding.
    PeerLost {
        peer: String,
    },
    /// Connections to this peer are refused, so its process has exited.
    PeerDown {
        peer: String,
    },
    /// This peer is reachable again.
    PeerBack {
        peer: String,
    },
    Alarm {
        member: String,
        alarm: String,
        raised: bool,
    },
    /// The disk has become too full for the WAL, or has space again.
    DiskFull {
        full: bool,
    },
    /// The wall clock has jumped relative to the monotonic clock.
    ClockJump {
        by_us: i64,
    },
    /// The process did not run for this long: it was paused, or got no CPU time.
    NotRunning {
        for_us: u64,
    },
    Checkpoint {
        index: u64,
        took_us: u64,
    },
    Installed {
        index: u64,
        term: u64,
    },
    /// The state's integrity status has changed to trusted, unverified or quarantined.
    Integrity {
        status: String,
        index: u64,
    },
    /// A data file is corrupt.
    FileCorrupt {
        file: String,
    },
    /// An intact data file has replaced the corrupt one.
    FileRepaired {
        file: String,
    },
    /// The recorder could not write for this long, and `lines` lines were lost.
    LinesDropped {
        for_us: u64,
        lines: u64,
        reason: String,
    },
    Stop {
        reason: String,
    },
}

/// The member that writes a recording.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Writer {
    /// The format version; see `FORMAT`.
    pub format: u32,
    /// The member's `--name`.
    pub name: String,
    /// The number of members in its initial cluster.
    pub members: usize,
    /// The member's `--heartbeat-interval`.
    pub heartbeat_ms: u64,
    /// The member's `--election-timeout`.
    pub election_ms: u64,
    /// The wall-clock start time, which identifies the process. 0 in detcd 0.4 and earlier.
    #[serde(default)]
    pub started_us: u64,
}

/// One member's view of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    /// The cluster ID.
    pub cluster: String,
    /// The recording member's ID.
    pub member: String,
    /// All members. Empty while the recording member has no state.
    pub members: Vec<ListedMember>,
}

/// An entry in the member list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedMember {
    /// The member ID.
    pub id: String,
    /// The member's name, which is empty until it first starts.
    pub name: String,
    /// Whether the member is a learner.
    pub is_learner: bool,
    /// The member's client URLs, which also serve its recording.
    pub client_urls: Vec<String>,
}

/// A snapshot of a running server's status. It is independent of earlier lines, so any excerpt of a
/// recording shows ongoing faults.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Vitals {
    /// The current Raft term.
    pub term: u64,
    /// The leader's ID, or empty if there is none.
    pub leader: String,
    /// The time since each peer's last message, or since this server learned of the peer, by peer
    /// ID. Even idle members exchange at least one message per election timeout.
    pub silent_ms: BTreeMap<String, u64>,
    /// Peers to which a connection attempt failed immediately, and that have been silent since.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub refused: Vec<String>,
    /// The error for each reachable peer where either side rejected the connection, such as a
    /// certificate error.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub rejections: BTreeMap<String, String>,
    /// Whether the disk is too full for the WAL.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub disk_full: bool,
    /// Why the member is not serving clients, if it is not, such as `waits to catch up with a
    /// leader`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub not_serving: Option<String>,
    /// The number of writes and linearizable reads that have timed out. Only detcd 0.5 records it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub given_up: Option<u64>,
}

/// The oldest pending disk operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskWait {
    /// The operation's name, such as `sync` or `read`.
    pub operation: String,
    /// How long the operation has been pending.
    pub for_us: u64,
}

/// Counters and latencies over an interval of about one second.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    /// Requests proposed by this member, directly or through the leader.
    pub proposals: u64,
    /// Client writes that timed out on either the member or the client. Absent before detcd 0.6.
    #[serde(default)]
    pub failed_writes: u64,
    /// The commit index at the end of this second.
    pub commit: u64,
    /// The applied index at the end of this second.
    pub applied: u64,
    /// The store's revision at the end of this second.
    pub revision: i64,
    /// The number of WAL fsyncs.
    pub syncs: u64,
    /// The mean fsync latency.
    pub sync_mean_us: u64,
    /// The maximum fsync latency.
    pub sync_max_us: u64,
    /// Round-trip statistics by peer ID.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub round_trips: BTreeMap<String, RoundTrips>,
    /// Present if an operation has waited for the disk for 100 ms or more.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_wait: Option<DiskWait>,
    /// Absent while the member is loading its data, and in detcd 0.4 and earlier.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vitals: Option<Box<Vitals>>,
}

/// Round-trip times of heartbeats and status requests to one peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoundTrips {
    /// The number of samples.
    pub count: u64,
    /// The mean round-trip time.
    pub mean_us: u64,
    /// The longest round-trip time.
    pub max_us: u64,
}

/// Formats an ID in hexadecimal. ID 0 means none and yields an empty string.
pub fn id_text(id: u64) -> String {
    if id == 0 { String::new() } else { format!("{id:x}") }
}

/// The inverse of [`id_text`]. Returns 0 for an invalid ID.
pub fn id_of(text: &str) -> u64 {
    u64::from_str_radix(text, 16).unwrap_or(0)
}

/// Returns the name of a role.
pub(crate) fn role_text(role: RoleName) -> &'static str {
    match role {
        RoleName::Follower => "follower",
        RoleName::PreCandidate => "pre-candidate",
        RoleName::Candidate => "candidate",
        RoleName::Leader => "leader",
    }
}

/// Returns the name of an integrity status.
pub fn integrity_text(integrity: Integrity) -> &'static str {
    match integrity {
        Integrity::Trusted => "trusted",
        Integrity::Unverified => "unverified",
        Integrity::Quarantined => "quarantined",
    }
}

/// The inverse of [`integrity_text`].
pub fn integrity_of(text: &str) -> Option<Integrity> {
    let all = [Integrity::Trusted, Integrity::Unverified, Integrity::Quarantined];
    all.into_iter().find(|integrity| integrity_text(*integrity) == text)
}

/// The inverse of `role_text`.
pub fn role_of(text: &str) -> Option<RoleName> {
    let roles = [RoleName::Follower, RoleName::PreCandidate, RoleName::Candidate, RoleName::Leader];
    roles.into_iter().find(|role| role_text(*role) == text)
}

impl Line {
    /// Serializes the line as JSON, with a trailing newline.
    pub fn to_text(&self) -> String {
        let mut text = serde_json::to_string(self).expect("line should serialize to JSON");
        text.push('\n');
        text
    }

    /// Parses a line; `None` if it is incomplete or of an unknown kind.
    pub fn from_text(text: &str) -> Option<Line> {
        if let Ok(line) = serde_json::from_str(text) {
            return Some(line);
        }

        // The line may come from an earlier release that used other names.
        let mut json = serde_json::from_str(text).ok()?;
        translate_legacy_names(&mut json);
        serde_json::from_value(json).ok()
    }
}

/// Replaces the names in a line from 0.7.0 or earlier with the current ones.
pub fn translate_legacy_names(line: &mut Value) {
    let Some(fields) = line.as_object_mut() else { return };
    for ((old_kind, new_kind), renamed_field) in LEGACY_NAMES {
        if fields.get("kind").and_then(Value::as_str) != Some(old_kind) {
            continue;
        }

        fields.insert("kind".to_string(), new_kind.into());
        if let Some((old_name, new_name)) = renamed_field
            && let Some(value) = fields.remove(old_name)
        {
            fields.insert(new_name.to_string(), value);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_round_trips_and_truncated_line_is_rejected() {
        let round_trips = BTreeMap::from([("8e9e".to_string(), RoundTrips::default())]);
        let summary = Summary { proposals: 3, round_trips, ..Summary::default() };
        for kind in [
            LineKind::Segment(Writer { format: FORMAT, name: "m0".into(), ..Writer::default() }),
            LineKind::Summary(summary),
            LineKind::Role { role: "leader".into(), term: 7, leader: id_text(u64::MAX) },
            LineKind::ClockJump { by_us: -5 },
        ] {
            let line = Line { wall_us: u64::MAX, mono_us: 1, kind };
            let text = line.to_text();
            assert_eq!(Line::from_text(&text), Some(line), "{text}");
            assert_eq!(Line::from_text(&text[..text.len() / 2]), None);
        }
        assert_eq!(id_of(&id_text(0x8e9e_05c5_2164_694d)), 0x8e9e_05c5_2164_694d);
        assert_eq!((id_of(""), id_text(0)), (0, String::new()));
    }

    #[test]
    fn kinds_and_fields_of_earlier_releases_are_translated() {
        let cases = [
            (
                r#""kind":"hand-over","to":"a","why":"slow disk""#,
                LineKind::LeaderTransfer { to: "a".into(), reason: "slow disk".into() },
            ),
            (r#""kind":"peer-gone","peer":"a""#, LineKind::PeerDown { peer: "a".into() }),
            (
                r#""kind":"standing","standing":"trusted","index":3"#,
                LineKind::Integrity { status: "trusted".into(), index: 3 },
            ),
            (r#""kind":"damaged","run":"f""#, LineKind::FileCorrupt { file: "f".into() }),
            (r#""kind":"repaired","run":"f""#, LineKind::FileRepaired { file: "f".into() }),
            (
                r#""kind":"not-written","for_us":9,"lines":2,"why":"full""#,
                LineKind::LinesDropped { for_us: 9, lines: 2, reason: "full".into() },
            ),
        ];

        for (old_fields, kind) in cases {
            let text = format!(r#"{{"wall_us":5,"mono_us":2,{old_fields}}}"#);
            assert_eq!(Line::from_text(&text), Some(Line { wall_us: 5, mono_us: 2, kind }));
        }
    }

    #[test]
    fn json_matches_documented_format() {
        let kind = LineKind::Role { role: "leader".into(), term: 7, leader: "8e9e".into() };
        let text = Line { wall_us: 5, mono_us: 2, kind }.to_text();
        let prefix = r#"{"wall_us":5,"mono_us":2,"kind":"role","role":"leader","term":7,"#;
        assert_eq!(text, format!("{prefix}\"leader\":\"8e9e\"}}\n"));
    }
}
