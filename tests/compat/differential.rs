//! Sends the same random requests to detcd and to a real etcd, and compares the responses.

use crate::generate::{Call, Generator};
use crate::settings::{self, tool, value};
use crate::side::{Reply, Side};
use crate::{Outcome, no_faults, users, watches};
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Instant;

/// After this many differences the two states are so different that more differences mean nothing.
const DIFFERENCES_MAX: usize = 5;
/// Longer requests and responses are cut when they are printed.
const TEXT_MAX: usize = 1500;

/// Compares the responses to requests, and then watches of the history that they have made.
pub(crate) async fn run() -> Outcome {
    let mut etcd = Side::start("etcd", &tool("DETCD_ETCD")?).await?;
    let mut other = Side::start("detcd", &settings::server()).await?;
    let (seed, rounds) = (value("DETCD_SEED", 1), value("DETCD_WATCH_ROUNDS", 5));
    no_faults(requests(seed, &mut etcd, &mut other).await as u64)?;
    no_faults(watches::rounds(seed, rounds, &mut etcd, &mut other).await as u64)
}

/// Compares users, roles and permissions with responses that were recorded from etcd.
pub(crate) async fn users() -> Outcome {
    let side = Side::start("detcd", &settings::server()).await?;
    no_faults(users::compare(&side, Path::new("tests/compat/testdata/users.txt")).await? as u64)
}

/// Sends all requests one after the other to both servers. Returns the number of differences.
async fn requests(seed: u64, etcd: &mut Side, other: &mut Side) -> usize {
    let mut generator = Generator::new(seed, value("DETCD_LEASES", true));
    let mut responses: BTreeMap<String, u64> = BTreeMap::new();
    let mut differences = 0;
    let begin = Instant::now();
    let (mut sent, requests) = (0, value("DETCD_REQUESTS", 20_000));
    while sent < requests && differences < DIFFERENCES_MAX {
        let call = generator.call();
        sent += 1;
        if generator.chance(1) {
            differences += unknown_enum(&mut generator, call.clone(), other).await;
        }
        let (theirs, ours) = futures::join!(etcd.send(&call), other.send(&call));
        generator.revision = generator.revision.max(theirs.revision);
        *responses.entry(label(&call, &theirs)).or_default() += 1;
        if theirs != ours {
            differences += 1;
            print_difference(sent, &call, (&etcd.name, &theirs), (&other.name, &ours));
        }
    }
    for (label, count) in responses {
        println!("{count:>8} {label}");
    }
    let took = begin.elapsed().as_secs_f64();
    println!("seed {seed}: {sent} requests in {took:.1} s, {differences} differences");
    differences
}

/// Sends a call with an invalid enum number to detcd only. Returns 1 if it is accepted.
///
/// etcd 3.5 ignores some of these numbers, and one combination (a sort order with a sort target
/// that does not exist) ends its process. detcd refuses all of them.
async fn unknown_enum(generator: &mut Generator, call: Call, other: &mut Side) -> usize {
    let Some(call) = generator.with_unknown_enum(call) else { return 0 };
    let ours = other.send(&call).await;
    if ours.code == "InvalidArgument" {
        return 0;
    }
    println!("an unknown enum was let through: {}", cut(&format!("{call:?}")));
    println!("  {}: {} {}", other.name, ours.code, cut(&ours.text));
    1
}

/// The kind of call and the kind of response, for the summary table.
fn label(call: &Call, response: &Reply) -> String {
    let kind = match call {
        Call::Range(_) => "Range",
        Call::Put(_) => "Put",
        Call::DeleteRange(_) => "DeleteRange",
        Call::Txn(_) => "Txn",
        Call::Compact(_) => "Compact",
        Call::LeaseGrant(_) => "LeaseGrant",
        Call::LeaseRevoke(_) => "LeaseRevoke",
        Call::LeaseTimeToLive(_) => "LeaseTimeToLive",
    };
    if response.code == "Ok" {
        return format!("{kind}: Ok");
    }
    format!("{kind}: {} {}", response.code, response.text)
}

fn print_difference(number: u64, call: &Call, theirs: (&str, &Reply), ours: (&str, &Reply)) {
    println!("request {number}: {}", cut(&format!("{call:?}")));
    for (name, response) in [theirs, ours] {
        println!("  {name}: {} {}", response.code, cut(&response.text));
    }
}

fn cut(text: &str) -> String {
    if text.len() <= TEXT_MAX {
        return text.to_string();
    }
    let head: String = text.chars().take(TEXT_MAX).collect();
    format!("{head}... ({} bytes)", text.len())
}
