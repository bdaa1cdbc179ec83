//! Parses one line of an etcd log.

use crate::recording::WallMicros;
use detcd_config::duration;
use detcd_env::flight::line::id_of;
use detcd_env::recorder::RoleName;
use serde_json::Value;
use time::{Date, Month, UtcOffset};

/// A Raft member ID, which is never 0.
pub(super) type MemberId = u64;

/// What a line of a file contains.
pub(super) enum Line {
    Etcd(Entry),
    /// A line of `--log-format console`, which has no fixed structure.
    Console,
    /// detcd logs in etcd's format, but with other messages.
    Detcd,
    /// Starts like a JSON log line, but is cut short or damaged.
    Damaged,
    /// Anything else, such as a message from systemd or a Go stack trace.
    Other,
}

/// A JSON line from etcd.
pub(super) struct Entry {
    /// The pod or container that `kubectl logs --prefix` or `docker compose logs` names.
    pub(super) label: Option<String>,
    pub(super) at: WallMicros,
    pub(super) is_info: bool,
    /// The member that wrote the line. Many lines do not say.
    pub(super) writer: Option<MemberId>,
    pub(super) cluster: Option<u64>,
    pub(super) event: Option<LogEvent>,
}

/// The messages that a timeline uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum LogEvent {
    Starting {
        name: String,
        timeouts: Option<Timeouts>,
    },
    /// A graceful shutdown begins. Raft keeps running while client requests drain.
    Closing {
        name: String,
    },
    /// The member closes its connection to a peer, at shutdown or after the peer's removal.
    Disconnecting,
    Fatal {
        message: String,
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
    /// The member asked this peer for a vote or pre-vote.
    VoteRequested(MemberId),
    /// A request for a vote or pre-vote, or the response to one, arrived from this peer.
    VoteMessage(MemberId),
    PeerInactive {
        peer: MemberId,
        is_closed: bool,
    },
    PeerActive(MemberId),
    SlowFsync {
        took_us: u64,
    },
    LateHeartbeat {
        by_us: u64,
    },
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

/// Classifies a line, ignoring whatever the tool that saved it put in front of the JSON object.
pub(super) fn parse(text: &str) -> Line {
    // A plan file may quote a log in a comment.
    if text.trim_start().starts_with('#') {
        return Line::Other;
    }
    let (prefix, json) = text.split_at(text.find('{').unwrap_or(text.len()));
    if let Some(caller) = console_caller(prefix) {
        return if is_rust(caller) { Line::Detcd } else { Line::Console };
    }
    if !json.contains("\"level\"") {
        return Line::Other;
    }

    let Ok(fields) = serde_json::from_str::<Value>(json) else { return Line::Damaged };
    let (Some(message), Some(caller)) = (fields["msg"].as_str(), fields["caller"].as_str()) else {
        return Line::Other;
    };
    if is_rust(caller) {
        return Line::Detcd;
    }
    let Some(at) = fields["ts"].as_str().and_then(timestamp) else { return Line::Damaged };

    let local_id = fields["local-member-id"].as_str().and_then(id);
    let words: Vec<&str> = message.split_whitespace().collect();
    let raft_writer = match words[..] {
        ["raft.node:" | "newRaft", writer, ..] | [writer, ..] if is_raft(&fields) => id(writer),
        _ => None,
    };
    Line::Etcd(Entry {
        label: label(prefix),
        at,
        is_info: fields["level"] == "info",
        writer: raft_writer.or(local_id),
        cluster: local_id.and(fields["cluster-id"].as_str()).and_then(id),
        event: if is_raft(&fields) { raft_event(&words) } else { server_event(message, &fields) },
    })
}

fn is_raft(fields: &Value) -> bool {
    fields["logger"] == "raft"
}

fn is_rust(caller: &str) -> bool {
    caller.contains(".rs:")
}

/// Returns the source location in a console line, which follows the level and the logger's name.
fn console_caller(text: &str) -> Option<&str> {
    let levels = ["debug", "info", "warn", "error"];
    let words = text.split_whitespace().take(12).skip_while(|word| !levels.contains(word));
    words.take(3).find(|word| word.contains(".go:") || is_rust(word))
}

/// Extracts `NAME` from `[pod/NAME/CONTAINER] ` or `NAME | `.
fn label(prefix: &str) -> Option<String> {
    let name = match prefix.strip_prefix("[pod/") {
        Some(rest) => rest.split_once('/')?.0,
        None => prefix.split_once(" | ")?.0,
    };
    Some(name.trim().to_string())
}

/// Parses `2026-03-01T14:30:00.123456Z`, or a local time that ends like `+0800`. That mix of the
/// basic and the extended format is neither RFC 3339 nor ISO 8601.
fn timestamp(text: &str) -> Option<WallMicros> {
    let (date, rest) = text.split_once('T')?;
    let (time, zone) = rest.split_at(rest.find(['Z', '+', '-'])?);
    let (time, fraction) = time.split_once('.').unwrap_or((time, ""));
    let numbers = date.split('-').chain(time.split(':')).skip(1).map(|part| part.parse().ok());
    let [month, day, hour, minute, second] = numbers.collect::<Option<Vec<u8>>>()?[..] else {
        return None;
    };
    let year = date.split('-').next()?.parse().ok()?;
    let micros = format!("{fraction:0<6.6}").parse().ok()?;

    let hours_and_minutes: i16 =
        if zone == "Z" { 0 } else { zone.replace(':', "").parse().ok()? };
    let hours = i8::try_from(hours_and_minutes / 100).ok()?;
    let offset = UtcOffset::from_hms(hours, (hours_and_minutes % 100) as i8, 0).ok()?;

    let date = Date::from_calendar_date(year, Month::try_from(month).ok()?, day).ok()?;
    let time = date.with_hms_micro(hour, minute, second, micros).ok()?.assume_offset(offset);
    u64::try_from(time.unix_timestamp_nanos() / 1_000).ok()
}

fn id(hex: &str) -> Option<MemberId> {
    Some(id_of(hex)).filter(|id| *id != 0)
}

fn micros(field: &Value) -> Option<u64> {
    u64::try_from(duration::parse(field.as_str()?)?.as_micros()).ok()
}

fn server_event(message: &str, fields: &Value) -> Option<LogEvent> {
    let name = || fields["name"].as_str().unwrap_or_default().to_string();
    let event = match message {
        "starting an etcd server" => {
            LogEvent::Starting { name: name(), timeouts: timeouts(fields) }
        }
        "closing etcd server" => LogEvent::Closing { name: name() },
        "stopping remote peer" | "closed etcd server" => LogEvent::Disconnecting,
        "peer became active" => LogEvent::PeerActive(id(fields["peer-id"].as_str()?)?),
        "peer became inactive (message send to peer failed)" => {
            let error = fields["error"].as_str().unwrap_or_default();
            let signs = ["EOF", "connection refused", "connection reset", "failed to find local"];
            let is_closed = signs.iter().any(|sign| error.contains(sign));
            LogEvent::PeerInactive { peer: id(fields["peer-id"].as_str()?)?, is_closed }
        }
        "slow fdatasync" => LogEvent::SlowFsync { took_us: micros(&fields["took"])? },
        _ if message.starts_with("leader failed to send out heartbeat on time") => {
            LogEvent::LateHeartbeat { by_us: micros(&fields["exceeded-duration"])? }
        }
        _ if fields["level"] == "fatal" || fields["level"] == "panic" => {
            LogEvent::Fatal { message: message.to_string() }
        }
        _ => return None,
    };
    Some(event)
}

fn timeouts(fields: &Value) -> Option<Timeouts> {
    Some(Timeouts {
        heartbeat_ms: micros(&fields["heartbeat-interval"])? / 1_000,
        election_ms: micros(&fields["election-timeout"])? / 1_000,
    })
}

/// The Raft library logs sentences rather than fields.
fn raft_event(words: &[&str]) -> Option<LogEvent> {
    let event = match *words {
        [_, "became", role, "at", "term", term] => {
            let role = match role {
                "follower" => RoleName::Follower,
                "pre-candidate" => RoleName::PreCandidate,
                "candidate" => RoleName::Candidate,
                "leader" => RoleName::Leader,
                _ => return None,
            };
            LogEvent::Role { role, term: term.parse().ok()? }
        }
        [_, "is", "starting", "a", "new", "election", "at", "term", term]
        | [_, "[term:", term, "received", ..] => {
            LogEvent::Term(term.trim_end_matches(']').parse().ok()?)
        }
        ["raft.node:", _, ref change @ .., "at", "term", term] => {
            let (old, new) = match *change {
                ["elected", "leader", new] => (None, id(new)),
                ["lost", "leader", old] => (id(old), None),
                ["changed", "leader", "from", old, "to", new] => (id(old), id(new)),
                _ => return None,
            };
            LogEvent::Leader { old, new, term: term.parse().ok()? }
        }
        [.., "sent", "MsgPreVote" | "MsgVote", "request", "to", peer, "at", "term", _] => {
            LogEvent::VoteRequested(id(peer)?)
        }
        [_, "switched", "to", "configuration", ref lists @ ..] => {
            let lists = lists.join(" ");
            let voters = listed_ids(&lists, "voters=(");
            LogEvent::Membership { voters, learners: listed_ids(&lists, "learners=(") }
        }
        _ => LogEvent::VoteMessage(vote_sender(words)?),
    };
    Some(event)
}

/// A member logs every vote message that it receives, even one that it ignores.
fn vote_sender(words: &[&str]) -> Option<MemberId> {
    let verb =
        words.iter().position(|word| ["cast", "rejected", "ignored", "received"].contains(word));
    match words[verb? + 1..] {
        ["MsgPreVote" | "MsgVote", "for" | "from", peer, ..]
        | ["MsgPreVoteResp" | "MsgVoteResp", "from", peer, ..]
        | ["MsgPreVoteResp" | "MsgVoteResp", "rejection", "from", peer, ..] => id(peer),
        _ => None,
    }
}

/// Parses the IDs between `opening` and the next closing parenthesis. They are decimal before etcd
/// 3.7, and hexadecimal since.
fn listed_ids(text: &str, opening: &str) -> Vec<MemberId> {
    let Some((_, rest)) = text.split_once(opening) else { return Vec::new() };
    let list = rest.split(')').next().unwrap_or_default();
    let mut all = text.split(['(', ')']).skip(1).step_by(2).flat_map(str::split_whitespace);
    let radix = if all.all(|id| id.parse::<u64>().is_ok()) { 10 } else { 16 };
    list.split(' ').filter_map(|id| u64::from_str_radix(id, radix).ok()).collect()
}
