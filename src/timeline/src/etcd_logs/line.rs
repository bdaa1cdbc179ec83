//! Decides whether the etcd server wrote a line, and parses the event in it.

use super::fact::{LogEvent, MemberId, Timeouts};
use crate::recording::WallMicros;
use detcd_config::duration;
use detcd_env::flight::line::id_of;
use detcd_env::recorder::RoleName;
use serde_json::Value;
use time::{Date, Month, UtcOffset};

/// The Go packages that only the server runs. etcd's tools and client log in the same format.
const SERVER_PACKAGES: [&str; 7] =
    ["etcdmain", "embed", "etcdserver", "rafthttp", "etcdhttp", "v3rpc", "v3compactor"];
/// The packages whose fatal errors end the server. `etcdutl` runs them too.
const STORAGE_PACKAGES: [&str; 7] =
    ["raft", "wal", "backend", "mvcc", "snap", "membership", "schema"];
/// What a healthy server logs from other packages.
const ROUTINE_MESSAGES: [&str; 3] =
    ["compact tree index", "finished scheduled compaction", "trace["];
/// The first lines of a process, in order. Embedded etcd and etcd 3.4 omit the first.
const STARTUP_MESSAGES: [&str; 3] =
    ["Running: ", "configuring peer listeners", "starting an etcd server"];
/// Longer error texts are cut.
const ERROR_CHARS_MAX: usize = 300;

/// What a record contains.
pub(super) enum Line {
    Etcd(Entry),
    /// A line of `--log-format console`, which has no fixed structure.
    Console,
    /// A line of the default logger before etcd 3.5.
    Capnslog,
    /// detcd logs in etcd's format, but with other messages.
    Detcd,
    /// Looks like a JSON line of etcd, but is cut short or damaged.
    Damaged,
    /// Anything else, such as a message from systemd or etcdctl, or a Go stack trace.
    Other,
}

/// A JSON line from the etcd server.
#[derive(Clone)]
pub(super) struct Entry {
    pub(super) at: WallMicros,
    pub(super) is_info: bool,
    /// The member that wrote the line. Many lines do not say.
    pub(super) writer: Option<MemberId>,
    pub(super) cluster: Option<u64>,
    /// The position of the message among the first lines of a process.
    pub(super) startup_step: Option<usize>,
    pub(super) event: Option<LogEvent>,
}

/// Classifies a record, ignoring any timestamp or label in front of the JSON object.
pub(super) fn parse(text: &str) -> Line {
    // A plan file may quote a log in a comment.
    if text.trim_start().starts_with('#') {
        return Line::Other;
    }
    let (prefix, json) = text.split_at(text.find('{').unwrap_or(text.len()));
    if let Some(line) = text_format(prefix) {
        return line;
    }
    if !json.contains("\"level\"") {
        return Line::Other;
    }

    let Ok(fields) = serde_json::from_str::<Value>(json) else {
        return if may_be_from_etcd(json) { Line::Damaged } else { Line::Other };
    };
    let (Some(message), Some(caller)) = (fields["msg"].as_str(), fields["caller"].as_str()) else {
        return Line::Other;
    };
    if is_rust(caller) {
        return Line::Detcd;
    }
    // A named logger such as `etcd-client` belongs to a library that any program may use.
    if fields["logger"].as_str().is_some_and(|logger| logger != "raft") {
        return Line::Other;
    }
    server_line(message, caller, &fields)
}

/// Whether invalid JSON has etcd's timestamp field, and no source location of another program.
fn may_be_from_etcd(json: &str) -> bool {
    let location = json.split_once("\"caller\":\"").and_then(|(_, rest)| rest.split_once(':'));
    let is_known = |(file, _)| is_server(file) || is_in(file, &STORAGE_PACKAGES);
    json.contains("\"ts\"")
        && (location.is_none_or(is_known) || json.contains("\"logger\":\"raft\""))
}

fn server_line(message: &str, caller: &str, fields: &Value) -> Line {
    // etcd 3.4 does not name Raft's logger, so its lines are recognized by the leading member ID.
    let words: Vec<&str> = message.split_whitespace().collect();
    let (raft_writer, raft_event) = match words[..] {
        ["raft.node:", writer, ..] | [writer, ..] if id(writer).is_some() => {
            let event = raft_event(&words);
            let is_from_raft = event.is_some() || fields["logger"] == "raft";
            (if is_from_raft { id(writer) } else { None }, event)
        }
        _ => (None, None),
    };
    let local_id = fields["local-member-id"].as_str().and_then(id);
    let writer = raft_writer.or(local_id);
    let event = raft_event.or_else(|| server_event(message, caller, fields));

    // `etcdmain` also logs before the first of the startup messages, when no server runs yet.
    let is_routine = (is_server(caller) && !is_in(caller, &["etcdmain"]))
        || ROUTINE_MESSAGES.iter().any(|start| message.starts_with(start));
    let startup_step = STARTUP_MESSAGES.iter().position(|known| *known == message);
    if !is_routine && writer.is_none() && event.is_none() && startup_step.is_none() {
        return Line::Other;
    }

    let Some(at) = fields["ts"].as_str().and_then(timestamp) else { return Line::Damaged };
    Line::Etcd(Entry {
        at,
        is_info: fields["level"] == "info",
        writer,
        cluster: local_id.and(fields["cluster-id"].as_str()).and_then(id),
        startup_step,
        event,
    })
}

/// Whether a source location such as `rafthttp/stream.go:421` is in code that only a server runs.
fn is_server(caller: &str) -> bool {
    // The proxies share the server's binary, and settings are checked before the server starts.
    let others = ["/grpc_proxy.go", "/gateway.go", "/config.go"];
    is_in(caller, &SERVER_PACKAGES) && !others.iter().any(|file| caller.contains(file))
}

fn is_in(caller: &str, packages: &[&str]) -> bool {
    caller.rsplit('/').nth(1).is_some_and(|package| packages.contains(&package))
}

fn is_rust(caller: &str) -> bool {
    caller.contains(".rs:")
}

/// Recognizes the formats other than JSON.
fn text_format(text: &str) -> Option<Line> {
    // For example: `2020-03-01 14:30:00.123456 W | rafthttp: lost the TCP streaming connection`.
    let package = text.rsplit_once(" | ").and_then(|(_, rest)| rest.split_once(": "));
    if package.is_some_and(|(package, _)| SERVER_PACKAGES.contains(&package)) {
        return Some(Line::Capnslog);
    }

    // In a console line, the source location follows the level and the logger's name.
    let levels = ["debug", "info", "warn", "error"];
    let words = text.split_whitespace().take(12).skip_while(|word| !levels.contains(word));
    let caller = words.take(3).find(|word| word.contains(".go:") || is_rust(word))?;
    Some(match caller {
        _ if is_rust(caller) => Line::Detcd,
        _ if is_in(caller, &SERVER_PACKAGES) => Line::Console,
        _ => Line::Other,
    })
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

fn server_event(message: &str, caller: &str, fields: &Value) -> Option<LogEvent> {
    let text = |name: &str| {
        String::from_iter(fields[name].as_str().unwrap_or_default().chars().take(ERROR_CHARS_MAX))
    };
    let peer = |name: &str| id(fields[name].as_str()?);
    let is_fatal = fields["level"] == "fatal" || fields["level"] == "panic";
    // Since 3.6, Raft is a separate module, whose source locations begin with its version.
    let is_storage = is_in(caller, &STORAGE_PACKAGES) || fields["logger"] == "raft";

    let event = match message {
        "starting an etcd server" => {
            LogEvent::Configured { name: text("name"), timeouts: timeouts(fields) }
        }
        "received signal; shutting down" | "closing etcd server" => {
            LogEvent::Closing { name: text("name") }
        }
        "stopping remote peer" | "closed etcd server" => LogEvent::Disconnecting,
        "server error" if text("error").contains("permanently removed") => LogEvent::Removed,
        "peer became active" => LogEvent::PeerActive(peer("peer-id")?),
        "peer became inactive (message send to peer failed)" => {
            LogEvent::PeerInactive { peer: peer("peer-id")?, error: text("error") }
        }
        // Without an error, the first health check has not finished yet.
        "prober detected unhealthy status" if fields["error"].is_string() => {
            LogEvent::ProbeFailed { peer: peer("remote-peer-id")?, error: text("error") }
        }
        "rejected connection" | "rejected connection on peer endpoint"
            if text("error").contains("certificate") =>
        {
            LogEvent::HandshakeFailed { error: text("error") }
        }
        "slow fdatasync" => LogEvent::SlowFsync { took_us: micros(&fields["took"])? },
        "alarm raised" | "alarm disarmed" => LogEvent::Alarm {
            name: text("alarm"),
            member: text("from"),
            is_raised: message == "alarm raised",
        },
        "failed to apply request" => match fields["error"].as_str()? {
            "etcdserver: no space" => LogEvent::RejectedByAlarm("NOSPACE"),
            "etcdserver: corrupt cluster" => LogEvent::RejectedByAlarm("CORRUPT"),
            _ => return None,
        },
        _ if message.starts_with("leader failed to send out heartbeat on time") => {
            LogEvent::LateHeartbeat { by_us: micros(&fields["exceeded-duration"])? }
        }
        // This is only a warning, but the process exits.
        "failed to verify flags" => LogEvent::Fatal { error: text("error") },
        _ if is_fatal && (is_server(caller) || is_storage) => {
            let parts = [text("msg"), text("error")];
            LogEvent::Fatal { error: parts.join(": ").trim_end_matches(": ").to_string() }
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
        [_, "stepped", "down", "to", "follower", "since", "quorum", ..] => LogEvent::SteppedDown,
        [_, "no", "leader", "at", "term", ..] => LogEvent::NoLeader,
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
        | ["a", "MsgPreVote" | "MsgVote", "message", "with", _, "term", "from", peer, ..]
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
