//! The lines of a flight recording. Each is a JSON object.
//!
//! A line contains states, counts and durations, but no keys or values. Ids are hexadecimal
//! strings, as everywhere else in detcd, because JSON numbers lose digits beyond 2^53.

use crate::recorder::{Integrity, RoleName};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The version of the format. A reader refuses newer versions.
pub const FORMAT: u32 = 1;

/// One line of a recording.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Line {
    /// The wall clock, in microseconds since the Unix epoch.
    pub wall_us: u64,
    /// The monotonic clock, in microseconds since the start of the process.
    pub mono_us: u64,
    /// The event; its fields are flattened into the line.
    #[serde(flatten)]
    pub what: What,
}

/// The event of a line. Durations (`_us`) are microseconds.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
#[allow(missing_docs)] // The fields are the JSON keys, and mirror `recorder::Event`.
pub enum What {
    /// The start of a file, with a description of the member that writes it.
    Segment(Writer),
    /// The list of members. It follows each `Segment` line, and each change.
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
    /// This leader transfers leadership, because it is less fit than the member `to`.
    HandOver {
        to: String,
        why: String,
    },
    /// A new term or vote is durable.
    Vote {
        term: u64,
        vote: String,
    },
    /// The counts since the last summary, about a second ago. It is written even if nothing has
    /// happened, and so shows that the member was running.
    Summary(Summary),
    /// An fsync took long.
    SlowSync {
        took_us: u64,
    },
    /// An fsync has not returned yet.
    SyncOutstanding {
        for_us: u64,
    },
    /// Messages to this peer are lost, or it does not respond.
    PeerLost {
        peer: String,
    },
    /// The address of this peer refuses connections, so its process has ended.
    PeerGone {
        peer: String,
    },
    /// This peer was heard from again.
    PeerBack {
        peer: String,
    },
    Alarm {
        member: String,
        alarm: String,
        raised: bool,
    },
    /// The disk has become too full for the log, or has space again.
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
    /// The new integrity of the state: trusted, unverified or quarantined.
    #[serde(rename = "standing")]
    Integrity {
        #[serde(rename = "standing")]
        integrity: String,
        index: u64,
    },
    /// A data file is corrupt.
    #[serde(rename = "damaged")]
    Corrupt {
        #[serde(rename = "run")]
        file: String,
    },
    /// An intact data file has replaced the corrupt one.
    Repaired {
        #[serde(rename = "run")]
        file: String,
    },
    /// The recorder could not write for this long, and `lines` lines were lost.
    NotWritten {
        for_us: u64,
        lines: u64,
        why: String,
    },
    Stop {
        reason: String,
    },
}

/// The member that writes a recording.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Writer {
    /// The version of the format; see `FORMAT`.
    pub format: u32,
    /// Its `--name`.
    pub name: String,
    /// The number of members in its initial cluster.
    pub members: usize,
    /// Its `--heartbeat-interval`.
    pub heartbeat_ms: u64,
    /// Its `--election-timeout`.
    pub election_ms: u64,
    /// The wall clock at the start of its process, which identifies that. 0 up to detcd 0.4.
    #[serde(default)]
    pub started_us: u64,
}

/// The cluster, as one member knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    /// The id of the cluster.
    pub cluster: String,
    /// The id of the member that writes the recording.
    pub member: String,
    /// All members. It is empty while this one has no state.
    pub members: Vec<ListedMember>,
}

/// One entry in the list of members.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedMember {
    /// Its id.
    pub id: String,
    /// Its name, which is empty until its first start.
    pub name: String,
    /// Whether it has no vote.
    pub is_learner: bool,
    /// Where it serves clients, and so its recording.
    pub client_urls: Vec<String>,
}

/// The state of a running server at one moment. It does not rely on earlier lines, so any part of a
/// recording shows the faults that last through it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Vitals {
    /// Its Raft term.
    pub term: u64,
    /// The id of its leader; empty if it has none.
    pub leader: String,
    /// For the id of each other member: the time since its last message, or since this server
    /// learned of it. Even idle members send each other one within every election timeout.
    pub silent_ms: BTreeMap<String, u64>,
    /// The members to which a connection has failed at once, and that have been silent since.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub refused: Vec<String>,
    /// For each member that was reached, but where one side rejected the other: the error, such as
    /// one about a certificate. Missing up to detcd 0.5.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub rejections: BTreeMap<String, String>,
    /// Whether its disk is too full for the log.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub disk_full: bool,
    /// If it serves no clients, the reason, such as `waits to catch up with a leader`. Missing up
    /// to detcd 0.5.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub not_serving: Option<String>,
}

/// The oldest operation that the disk has not finished.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskWait {
    /// What it does, such as `sync` or `read`.
    pub operation: String,
    /// Its age.
    pub for_us: u64,
}

/// The counts and durations of about one second.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    /// Requests that this member has proposed, itself or through the leader.
    pub proposals: u64,
    /// Writes of its clients that have timed out, at the member or at the client. Missing up to
    /// detcd 0.5.
    #[serde(default)]
    pub failed_writes: u64,
    /// The commit index at the end of this second.
    pub commit: u64,
    /// The applied index at the end of this second.
    pub applied: u64,
    /// The store's revision at the end of this second.
    pub revision: i64,
    /// Syncs of the WAL.
    pub syncs: u64,
    /// The mean duration of a sync.
    pub sync_mean_us: u64,
    /// The duration of the slowest sync.
    pub sync_max_us: u64,
    /// The round trips to other members, by their ids.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub round_trips: BTreeMap<String, RoundTrips>,
    /// Present if an operation has waited for the disk for 100 ms or more.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_wait: Option<DiskWait>,
    /// Missing while the member loads its data, and up to detcd 0.4.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vitals: Option<Box<Vitals>>,
}

/// The round trips of heartbeats and status requests to one peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoundTrips {
    /// How many were measured.
    pub count: u64,
    /// The mean round-trip time.
    pub mean_us: u64,
    /// The longest round-trip time.
    pub max_us: u64,
}

/// An id as text. The id 0 means none, and its text is empty.
pub fn id_text(id: u64) -> String {
    if id == 0 { String::new() } else { format!("{id:x}") }
}

/// The inverse of [`id_text`]; 0 for a text that is not an id.
pub fn id_of(text: &str) -> u64 {
    u64::from_str_radix(text, 16).unwrap_or(0)
}

/// A role as text.
pub(crate) fn role_text(role: RoleName) -> &'static str {
    match role {
        RoleName::Follower => "follower",
        RoleName::PreCandidate => "pre-candidate",
        RoleName::Candidate => "candidate",
        RoleName::Leader => "leader",
    }
}

/// An integrity as text.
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
    /// The line as text, with a newline.
    pub fn to_text(&self) -> String {
        let mut text = serde_json::to_string(self).expect("a line consists of what JSON has");
        text.push('\n');
        text
    }

    /// Parses a line; `None` if it is incomplete or of an unknown kind.
    pub fn from_text(text: &str) -> Option<Line> {
        serde_json::from_str(text).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_survives_its_text_and_a_torn_one_is_none() {
        let round_trips = BTreeMap::from([("8e9e".to_string(), RoundTrips::default())]);
        let summary = Summary { proposals: 3, round_trips, ..Summary::default() };
        for what in [
            What::Segment(Writer { format: FORMAT, name: "m0".into(), ..Writer::default() }),
            What::Summary(summary),
            What::Role { role: "leader".into(), term: 7, leader: id_text(u64::MAX) },
            What::ClockJump { by_us: -5 },
        ] {
            let line = Line { wall_us: u64::MAX, mono_us: 1, what };
            let text = line.to_text();
            assert_eq!(Line::from_text(&text), Some(line), "{text}");
            assert_eq!(Line::from_text(&text[..text.len() / 2]), None);
        }
        assert_eq!(id_of(&id_text(0x8e9e_05c5_2164_694d)), 0x8e9e_05c5_2164_694d);
        assert_eq!((id_of(""), id_text(0)), (0, String::new()));
    }

    #[test]
    fn the_text_is_what_the_documentation_shows() {
        let what = What::Role { role: "leader".into(), term: 7, leader: "8e9e".into() };
        let text = Line { wall_us: 5, mono_us: 2, what }.to_text();
        let shown = r#"{"wall_us":5,"mono_us":2,"kind":"role","role":"leader","term":7,"#;
        assert_eq!(text, format!("{shown}\"leader\":\"8e9e\"}}\n"));
    }
}
