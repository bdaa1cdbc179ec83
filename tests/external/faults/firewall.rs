//! Tests a follower behind a stateful firewall, which drops the connections that it tries to open.
//! The follower must get a snapshot, and then count toward the quorum.
//!
//! The tests need Linux, root, iproute2 and nftables.

use super::network;
use crate::support::settings;
use anyhow::{Context, Result, ensure};
use harness::http::Request;
use harness::{Cluster, Run, Wait, metrics, retry};
use rand::SeedableRng;
use rand::distr::{Alphanumeric, SampleString};
use rand::rngs::StdRng;
use serde_json::Value;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::time::Duration;

/// The environment variable that passes the test's name to the namespaced child process.
pub(crate) const INSIDE: &str = "DETCD_INSIDE_FIREWALL";
pub(crate) const NAMES: [&str; 2] = ["connected", "restarted"];

const SHORT_LOG: [&str; 2] = ["--snapshot-count=10", "--snapshot-catchup-entries=1"];
/// With these timeouts, a follower keeps its connections while it is suspended.
const LONG_TIMEOUTS: [&str; 3] =
    ["--election-timeout=20000", "--raft-read-timeout=60s", "--raft-write-timeout=60s"];
/// More writes than a leader sends to a follower that acknowledges none.
const WRITES: usize = 600;
const TIMEOUT: Duration = Duration::from_secs(60);

/// Runs one test, in a copy of this process that calls `run_inside`.
pub(crate) fn run(name: &str) -> Result<()> {
    let status = network::in_namespaces()?.env(INSIDE, name).status()?;
    ensure!(status.success(), "{status}; see the output above");
    Ok(())
}

/// Runs one test and prints its failure.
pub(crate) fn run_inside(name: &str) -> ExitCode {
    let tested = network::build().and_then(|()| match name {
        "connected" => connected_follower(),
        _ => restarted_follower(),
    });

    let Err(error) = tested else { return ExitCode::SUCCESS };
    println!("FAILED: {name}: {error:#}");
    ExitCode::FAILURE
}

/// The follower's existing connections keep working.
fn connected_follower() -> Result<()> {
    let mut cluster = start(&settings::server(), &[&SHORT_LOG[..], &LONG_TIMEOUTS].concat())?;
    let leader = find_leader(&cluster)?;
    let follower = (leader + 1) % 3;

    retry(TIMEOUT, || check_connected(follower, leader))?;
    block_new_connections(follower)?;
    cluster.freeze(follower)?;
    (0..WRITES).try_for_each(|_| put(&cluster, leader, "dg=="))?;
    cluster.signal(follower, "-CONT")?;

    check_catches_up(&mut cluster, leader, follower)
}

/// The follower has no connection of its own, and needs a snapshot of several HTTP/2 windows.
fn restarted_follower() -> Result<()> {
    let mut cluster = start(&settings::server(), &SHORT_LOG)?;
    let leader = find_leader(&cluster)?;
    let follower = (leader + 1) % 3;

    cluster.kill(follower)?;
    let mut rng = StdRng::seed_from_u64(1);
    for _ in 0..40 {
        let value = Alphanumeric.sample_string(&mut rng, 400_000);
        retry(TIMEOUT, || put(&cluster, leader, &value))?;
    }
    block_new_connections(follower)?;
    cluster.spawn(follower)?;

    check_catches_up(&mut cluster, leader, follower)
}

/// Starts three members, each in its own network namespace.
pub(super) fn start(binary: &Path, flags: &[&str]) -> Result<Cluster> {
    let mut cluster = Cluster::prepare(binary, 3, flags)?;
    for (index, member) in cluster.members.iter_mut().enumerate() {
        member.client_url = format!("http://{}:2379", network::address(index));
        member.peer_url = format!("http://{}:2380", network::address(index));
        member.launcher = network::launcher(index);
    }

    (0..3).try_for_each(|index| cluster.spawn(index))?;
    (0..3).try_for_each(|index| cluster.wait_ready(index, TIMEOUT))?;
    Ok(cluster)
}

/// Checks that a member has opened both of its connections to a peer.
fn check_connected(member: usize, peer: usize) -> Result<()> {
    let line = format!("-N m{member} -Htn state established dst {}:2380", network::address(peer));
    let connections = Command::new("ss").args(line.split(' ')).run().stdout;
    ensure!(connections.lines().count() >= 2, "m{member} is not connected: {connections}");
    Ok(())
}

fn block_new_connections(member: usize) -> Result<()> {
    let nft = |rule: &str| network::run(&format!("ip netns exec m{member} nft {rule}"));
    nft("add table inet firewall")?;
    nft("add chain inet firewall output { type filter hook output priority 0 ; }")?;
    // Match the first packet, because connection tracking starts only with the first rule that uses
    // it, and would take an existing connection for a new one.
    nft("add rule inet firewall output tcp flags & (syn|ack) == syn drop")
}

/// Checks that the follower installs a snapshot, and that writes survive the other one's failure.
fn check_catches_up(cluster: &mut Cluster, leader: usize, follower: usize) -> Result<()> {
    let wait = Wait::up_to(TIMEOUT).pause_ms(100);
    let revision =
        |member| -> Result<Value> { Ok(status(cluster, member)?["header"]["revision"].take()) };
    retry(wait, || {
        ensure!(revision(follower)? == revision(leader)?, "the follower has not caught up");
        Ok(())
    })
    .with_context(|| cluster.log(follower).unwrap_or_default())?;

    metrics::value(&cluster.members[follower].client_url, "etcd_network_snapshot_receive_success")
        .context("the follower should have needed a snapshot")?;

    let other = 3 - leader - follower;
    cluster.kill(other)?;
    retry(wait, || put(cluster, leader, "dg=="))
}

pub(super) fn find_leader(cluster: &Cluster) -> Result<usize> {
    let is_leader = |member: &usize| {
        status(cluster, *member)
            .is_ok_and(|status| status["leader"] == status["header"]["member_id"])
    };
    retry(TIMEOUT, || (0..3).find(is_leader).context("there is no leader"))
}

fn status(cluster: &Cluster, member: usize) -> Result<Value> {
    post(cluster, member, "/v3/maintenance/status", "{}")
}

pub(super) fn put(cluster: &Cluster, member: usize, base64_value: &str) -> Result<()> {
    let request = format!(r#"{{"key":"aw==","value":"{base64_value}"}}"#);
    post(cluster, member, "/v3/kv/put", &request).map(drop)
}

fn post(cluster: &Cluster, member: usize, path: &str, body: &str) -> Result<Value> {
    let response = Request::post(&cluster.members[member].client_url, path).body(body).send()?;
    ensure!(response.status == 200, "{path}: {response:?}");
    Ok(serde_json::from_str(&response.body)?)
}
