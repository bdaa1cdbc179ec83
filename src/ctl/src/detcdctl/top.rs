//! `top`: a cluster as it works, drawn again each second.

use crate::args::exactly;
use crate::backups::table::size;
use crate::connect_failure::ConnectFailure;
use crate::failure::{Failure, Result};
use crate::metrics::{Histogram, Metrics};
use crate::options::Options;
use crate::output::{Format, print};
use crate::probe::{Seen, Unreached, look};
use bytes::Bytes;
use clap::Args;
use detcd_proto::etcdserverpb::WatchCreateRequest;
use detcd_proto::mvccpb::KeyValue;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::io::IsTerminal;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

const PREFIXES: usize = 8;
const BAR: usize = 20;
/// Parts of a name that are told apart: `/registry/pods/` has three.
const PARTS: usize = 3;

/// Shows members, load, latencies and the busiest keys, each second.
#[derive(Args)]
#[command(
    after_help = "To see the busiest keys it watches all of them, so it needs permission to \
                  read them."
)]
pub(crate) struct Top {
    #[arg(hide = true)]
    words: Vec<String>,
    /// Seconds between two samples.
    #[arg(long, default_value_t = 1)]
    interval: i64,
    /// Print a single interval, without colours.
    #[arg(long)]
    once: bool,
}

/// The counters of one member at one moment.
#[derive(Default)]
struct Counted {
    at: Option<Instant>,
    puts: f64,
    reads: f64,
    calls: f64,
    cpu: f64,
    syncs: Histogram,
    trips: Histogram,
}

impl Counted {
    fn of(metrics: &Metrics) -> Counted {
        let value = |name| metrics.value(name).unwrap_or(0.0);
        Counted {
            at: Some(Instant::now()),
            puts: value("etcd_mvcc_put_total") + value("etcd_mvcc_delete_total"),
            reads: value("etcd_mvcc_range_total"),
            calls: value("grpc_server_handled_total"),
            cpu: value("process_cpu_seconds_total"),
            syncs: metrics.histogram("etcd_disk_wal_fsync_duration_seconds"),
            trips: metrics.histogram("etcd_network_peer_round_trip_time_seconds"),
        }
    }

    /// The seconds since an earlier look; `None` if this is the first.
    fn seconds_since(&self, earlier: &Counted) -> Option<f64> {
        Some((self.at? - earlier.at?).as_secs_f64())
    }
}

/// Changes of keys since the last look, by the beginning of their names.
type Changes = Arc<Mutex<BTreeMap<Vec<u8>, u64>>>;

pub(crate) async fn top(args: Top, options: &Options) -> Result<()> {
    let [] = exactly(args.words, "top takes no arguments: name the members with --endpoints")?;
    let forms = [Format::Json, Format::Table, Format::Fields, Format::Protobuf];
    options.output.refuse(&forms)?;
    let pause = Duration::from_secs(u64::try_from(args.interval).unwrap_or(0).max(1));
    let once = args.once || !std::io::stdout().is_terminal();
    let changes = Changes::default();
    let refusal = Arc::new(Mutex::new(String::new()));
    tokio::spawn(count_changes(options.clone(), changes.clone(), refusal.clone()));
    let mut before: BTreeMap<u64, Counted> = BTreeMap::new();
    if !once {
        // Another screen, without a cursor, so that the old one comes back at the end.
        print(b"\x1b[?1049h\x1b[?25l");
    }
    let drawing = async {
        let mut is_first = true;
        loop {
            let seen = look(options).await?;
            check_login(&seen)?;
            let changed = std::mem::take(&mut *changes.lock().expect(EXPECTATION));
            let mut now = BTreeMap::new();
            for one in &seen {
                now.extend(one.metrics.as_ref().map(|metrics| (one.id(), Counted::of(metrics))));
            }
            if !is_first || !once {
                let reason = refusal.lock().expect(EXPECTATION).clone();
                let text = screen(&seen, &before, &now, &changed, &reason, !once);
                let text = if once {
                    text
                } else {
                    format!("\x1b[H{}\x1b[J", text.replace('\n', "\x1b[K\n"))
                };
                print(text.as_bytes());
                if once {
                    return Ok(());
                }
            }
            (before, is_first) = (now, false);
            tokio::time::sleep(pause).await;
        }
    };
    let ended = tokio::select! {
        biased;
        _ = tokio::signal::ctrl_c() => Ok(()),
        ended = drawing => ended,
    };
    if !once {
        print(b"\x1b[?25h\x1b[?1049l");
    }
    ended
}

/// A member that refuses this user is not down.
fn check_login(seen: &[Seen]) -> Result<()> {
    for one in seen {
        if let Err(Unreached {
            failure: ConnectFailure::Login | ConnectFailure::Permission,
            text,
        }) = &one.responses
        {
            return Err(Failure::of(format!("{}: {text}; log in with --user", one.address)));
        }
    }
    Ok(())
}

const EXPECTATION: &str = "no holder panics and goes on";

/// Watches all keys, and counts their changes.
async fn count_changes(options: Options, changes: Changes, refusal: Arc<Mutex<String>>) {
    let counted = async {
        let client = options.connect().await?;
        let all = Bytes::from_static(b"\0");
        let (key, range_end) = (all.clone(), all);
        let create = WatchCreateRequest { key, range_end, ..WatchCreateRequest::default() };
        let mut responses = client.watch(create).await?;
        while let Some(response) = responses.message().await? {
            if response.canceled {
                return Err(Failure::of(response.cancel_reason));
            }
            let mut changes = changes.lock().expect(EXPECTATION);
            for KeyValue { key, .. } in response.events.into_iter().filter_map(|event| event.kv) {
                *changes.entry(beginning(&key).to_vec()).or_default() += 1;
            }
        }
        Ok(())
    };
    let ended: Result<()> = counted.await;
    let reason = ended.err().map_or("the watch has ended".to_string(), |failure| failure.text);
    *refusal.lock().expect(EXPECTATION) = reason;
}

fn beginning(key: &[u8]) -> &[u8] {
    let slashes = key.iter().enumerate().filter(|(_, byte)| **byte == b'/');
    let end = slashes.map(|(at, _)| at + 1).take(PARTS).last();
    end.map_or(key, |end| &key[..end])
}

fn screen(
    seen: &[Seen],
    before: &BTreeMap<u64, Counted>,
    now: &BTreeMap<u64, Counted>,
    changed: &BTreeMap<Vec<u8>, u64>,
    refusal: &str,
    colours: bool,
) -> String {
    let paint = |code: &str, text: String| match colours {
        true => format!("\x1b[{code}m{text}\x1b[0m"),
        false => text,
    };
    let mut text = String::new();
    let statuses =
        || seen.iter().filter_map(|one| Some((one, &one.responses.as_ref().ok()?.status)));
    let leader = statuses().map(|(_, status)| status.leader).find(|leader| *leader != 0);
    let led_by = leader.and_then(|id| seen.iter().find(|one| one.id() == id));
    let says_none = seen.iter().any(|one| one.has_leader() == Some(false));
    let unled = if says_none { "no leader" } else { "leader unknown" };
    let led_by = led_by.map_or(paint("1;31", unled.into()), |one| format!("led by {}", one.name()));
    let newest = statuses().map(|(_, status)| status.raft_index).max().unwrap_or(0);
    let revision = statuses().filter_map(|(_, s)| Some(s.header?.revision)).max().unwrap_or(0);
    let (responding, all) = (statuses().count(), seen.len());
    write!(text, "{responding} of {all} members, {led_by}, revision {revision}\n\n").expect(STRING);
    let head = format!(
        "{:<14}{:<9}{:>7}{:>8}{:>8}{:>8}{:>9}{:>14}{:>10}{:>10}{:>6}{:>9}",
        "MEMBER",
        "",
        "LAG",
        "WRITE/s",
        "READ/s",
        "CALL/s",
        "WATCHES",
        "SIZE",
        "SYNC p99",
        "PEER p99",
        "CPU",
        "MEMORY"
    );
    writeln!(text, "{}", paint("7", head)).expect(STRING);
    for one in seen {
        let name: String = one.name().chars().take(13).collect();
        let responses = match &one.responses {
            Ok(responses) => responses,
            Err(reason) => {
                let line = format!("{name:<14}{}", reason.text.lines().next().unwrap_or_default());
                writeln!(text, "{}", paint("31", line)).expect(STRING);
                continue;
            }
        };
        let status = &responses.status;
        let role = match (status.leader == one.id(), status.is_learner) {
            (true, _) => "leader",
            (_, true) => "learner",
            _ => "",
        };
        let lag = newest.saturating_sub(status.raft_applied_index);
        let used = status.db_size as f64 * 100.0 / status.db_size_quota.max(1) as f64;
        let bytes = size(u64::try_from(status.db_size).unwrap_or(0));
        let (id, size_text) = (one.id(), format!("{bytes} {used:>3.0}%"));
        let rates = rates(before.get(&id), now.get(&id), one.metrics.as_ref(), &size_text);
        writeln!(text, "{name:<14}{role:<9}{lag:>7}{rates}").expect(STRING);
    }
    busiest(&mut text, changed, refusal, &paint);
    text
}

const STRING: &str = "a string takes all";

/// The columns that come from the difference of two looks.
fn rates(
    before: Option<&Counted>,
    now: Option<&Counted>,
    metrics: Option<&Metrics>,
    size_text: &str,
) -> String {
    let first = Counted::default();
    let before = before.unwrap_or(&first);
    let seconds = now.and_then(|now| now.seconds_since(before));
    let value = |name| metrics.and_then(|metrics| metrics.value(name)).unwrap_or(0.0);
    let watches = value("etcd_debugging_mvcc_watcher_total");
    let memory = size(value("process_resident_memory_bytes") as u64);
    let (Some(now), Some(seconds)) = (now, seconds) else {
        return format!(
            "{:>8}{:>8}{:>8}{watches:>9}{size_text:>14}{:>10}{:>10}{:>6}{memory:>9}",
            "", "", "", "", "", ""
        );
    };
    let rate = |now: f64, before: f64| ((now - before) / seconds).round();
    let ms = |times: &Histogram, before: &Histogram| match times.since(before).quantile(0.99) {
        Some(seconds) if seconds.is_finite() => format!("{:.1} ms", seconds * 1000.0),
        Some(_) => "slow".to_string(),
        None => String::new(),
    };
    format!(
        "{:>8}{:>8}{:>8}{watches:>9}{size_text:>14}{:>10}{:>10}{:>5.0}%{memory:>9}",
        rate(now.puts, before.puts),
        rate(now.reads, before.reads),
        rate(now.calls, before.calls),
        ms(&now.syncs, &before.syncs),
        ms(&now.trips, &before.trips),
        (now.cpu - before.cpu) * 100.0 / seconds,
    )
}

fn busiest(
    text: &mut String,
    changed: &BTreeMap<Vec<u8>, u64>,
    refusal: &str,
    paint: &dyn Fn(&str, String) -> String,
) {
    let mut rows: Vec<(&Vec<u8>, u64)> =
        changed.iter().map(|(name, count)| (name, *count)).collect();
    rows.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
    writeln!(text, "\n{}", paint("7", format!("{:<40}{:>8}  ", "BUSIEST KEYS", "CHANGES")))
        .expect(STRING);
    if !refusal.is_empty() {
        writeln!(text, "not known: {refusal}").expect(STRING);
    }
    let most = rows.first().map_or(1, |(_, count)| *count);
    for (name, count) in rows.into_iter().take(PREFIXES) {
        let name: String = String::from_utf8_lossy(name).escape_debug().take(39).collect();
        let bar = "#".repeat((count as usize * BAR).div_ceil(most as usize));
        writeln!(text, "{name:<40}{count:>8}  {}", paint("36", bar)).expect(STRING);
    }
}
