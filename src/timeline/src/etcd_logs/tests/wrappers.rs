//! Checks that neither the way in which logs are stored nor other programs' lines change a report.

use super::corpus;
use crate::etcd_logs::EtcdLogs;
use crate::etcd_logs::file::{self, Contents};
use flate2::Compression;
use flate2::write::GzEncoder;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::json;
use std::io::Write;
use std::path::Path;

const TIME: &str = "2027-01-09T16:00:00.123456789Z";

/// Each returns the lines that hold one line of a log.
const WRAPPERS: [fn(&str) -> String; 8] = [
    |line| format!("{line}\r\n"),
    |line| format!("Jan 09 16:00:00 node etcd[7]: {line}\n"),
    |line| format!("[pod/etcd/etcd] {TIME} {line}\n"),
    |line| format!("etcd  | {line}\n"),
    |line| {
        let (first, rest) = line.split_at(line.len() / 2);
        format!("{TIME} stderr P {first}\n{TIME} stderr F {rest}\n")
    },
    |line| {
        let (first, rest) = line.split_at(line.len() / 2);
        let part = |text: &str| json!({"log": text, "stream": "stderr", "time": TIME});
        format!("{}\n{}\n", part(first), part(&format!("{rest}\n")))
    },
    |line| format!("{}\n", json!({"_HOSTNAME": "node", "MESSAGE": line, "PRIORITY": "6"})),
    |line| format!("{}\n", json!({"MESSAGE": line.as_bytes()})),
];

/// The level, logger, caller and message of other programs' lines in etcd's format.
const FOREIGN_ENTRIES: [[&str; 4]; 6] = [
    ["fatal", "", "flags/flag.go:85", "conflicting environment variable is shadowed"],
    [
        "warn",
        "etcd-client",
        "v3@v3.6.0/retry_interceptor.go:65",
        "retrying of unary invoker failed",
    ],
    ["info", "", "snapshot/v3_snapshot.go:65", "created temporary db file"],
    ["fatal", "", "etcdmain/grpc_proxy.go:291", "failed to listen"],
    ["panic", "", "controller/main.go:12", "lost the leader election"],
    ["error", "", "src/main.rs:3", "backup failed"],
];
const FOREIGN_TEXT: [&str; 3] =
    ["etcd.service: Consumed 1s CPU time.", "goroutine 1 [running]:", "{\"status\": \"ok\"}"];

/// A line of another program, dated anywhere from before the logs to after them.
fn foreign_line(rng: &mut StdRng, start_us: u64) -> String {
    if rng.random_bool(0.3) {
        return FOREIGN_TEXT.choose(rng).unwrap().to_string();
    }
    let [level, logger, caller, message] = *FOREIGN_ENTRIES.choose(rng).unwrap();
    let ts = detcd_env::utc(start_us - 20_000_000 + rng.random_range(0..100_000_000));
    let logger = Some(logger).filter(|logger| !logger.is_empty());
    json!({"level": level, "ts": ts, "logger": logger, "caller": caller, "msg": message})
        .to_string()
}

pub(super) fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

/// Everything that a report states, apart from its citations.
fn statements(clusters: &[EtcdLogs]) -> Vec<String> {
    let mut statements = Vec::new();
    for EtcdLogs { findings, timeline, .. } in clusters {
        statements.extend(findings.iter().map(|one| {
            format!("{:?} {:?} {} {}", one.fault, one.period, one.is_over, one.evidence)
        }));
        statements.extend(timeline.outages.iter().map(|one| format!("{}..{}", one.from, one.to)));
        statements.push(format!("{:?} until {}", timeline.leaderships, timeline.end));
    }
    statements
}

#[test]
fn wrappers_and_foreign_lines_change_no_statement() {
    for (case, seed) in corpus::all().iter().zip(0..) {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut excerpts = Vec::new();
        for (member, text) in case.texts.iter().enumerate() {
            let wrap = WRAPPERS.choose(&mut rng).unwrap();
            let mut wrapped = String::new();
            for line in text.lines() {
                if rng.random_bool(0.2) {
                    wrapped += &wrap(&foreign_line(&mut rng, case.truth.at(0)));
                }
                wrapped += &wrap(line);
            }

            let bytes =
                if rng.random_bool(0.2) { gzip(wrapped.as_bytes()) } else { wrapped.into() };
            let contents = file::read(Path::new(&format!("etcd-{}.log", member + 1)), &bytes[..]);
            let Ok(Contents::Log(found, None)) = contents else { panic!("{}: unread", case.name) };
            excerpts.extend(found);
        }

        let wrapped = EtcdLogs::of_clusters(excerpts, &[], &mut |_| {}).unwrap();
        assert_eq!(statements(&wrapped), statements(&case.analyze(|_, _| true)), "{}", case.name);
    }
}
