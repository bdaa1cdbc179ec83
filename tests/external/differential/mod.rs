//! Sends the same random requests to detcd and to a real etcd, and compares the responses.
//!
//! Debian's etcd lacks some RPCs and prioritizes some errors differently, so `users` and
//! `idempotence` compare against recorded responses. `REWRITE=1` re-records them from
//! `DETCD_PROGRAM`.

mod calls;
mod headers;
mod idempotence;
mod requests;
mod server;
mod users;
mod watch_stream;
mod watches;

use crate::support::grpc::block_on;
use crate::support::{no_failures, settings};
use anyhow::{Context, Result};
use server::{Server, Servers};
use std::fs;

const WATCH_ROUNDS: u64 = 5;

/// Compares responses to random requests, then compares watches over the resulting history.
pub(crate) fn requests_and_watches() -> Result<()> {
    block_on(async {
        let etcd = Server::start(&settings::tool("DETCD_ETCD")?).await?;
        let detcd = Server::start(&settings::server()).await?;
        let servers = Servers { etcd, detcd };

        let seed = settings::value("DETCD_SEED", 1);
        no_failures(requests::compare(seed, &servers).await)?;
        no_failures(watches::compare(seed, WATCH_ROUNDS, &servers).await)
    })
}

/// Compares the raw headers and trailers of successful and failing requests.
pub(crate) fn headers() -> Result<()> {
    block_on(async {
        let etcd = Server::start(&settings::tool("DETCD_ETCD")?).await?;
        let detcd = Server::start(&settings::server()).await?;
        no_failures(headers::compare(&Servers { etcd, detcd }).await?)
    })
}

/// Compares users, roles and permissions with responses that were recorded from etcd.
pub(crate) fn users() -> Result<()> {
    block_on(async {
        let server = Server::start(&settings::server()).await?;
        compare_with_file(&users::record(&server).await?, "tests/external/testdata/users.txt")
    })
}

/// Compares the responses to repeated administrative calls with those recorded from etcd 3.7.5.
pub(crate) fn idempotence() -> Result<()> {
    let lines = block_on(idempotence::record(&settings::server()))?;
    compare_with_file(&lines, "tests/external/testdata/idempotence.txt")
}

/// Prints the lines that differ from those in the file, and fails if there are any.
fn compare_with_file(found: &[String], file: &str) -> Result<()> {
    if settings::should_rewrite() {
        harness::assert_is_etcd(&settings::server());
        return fs::write(file, found.concat()).with_context(|| format!("writing {file}"));
    }

    let text = fs::read_to_string(file).with_context(|| format!("reading {file}"))?;
    let expected: Vec<&str> = text.split_inclusive('\n').collect();

    let mut differences = found.len().abs_diff(expected.len());
    for (found, expected) in found.iter().zip(expected) {
        if found != expected {
            differences += 1;
            print!("etcd:  {expected}detcd: {found}");
        }
    }
    println!("{file}: {} lines, {differences} differences", found.len());
    no_failures(differences)
}
