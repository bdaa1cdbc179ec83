//! The first login fails over, and its timeout is never reported as a response.

use crate::binary;
use crate::support::tools::ctl;
use harness::faulty_proxy::{FaultyProxy, RequestFault};
use harness::forwarder::Forwarder;
use harness::{Cluster, Run, detcdctl};
use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::time::Duration;

/// Starts a member that requires a password. Returns it with the ID of a lease.
fn start() -> (Cluster, String) {
    let cluster = Cluster::start(&binary(), 1, &["--bcrypt-cost=4"]).unwrap();
    let url = &cluster.endpoints()[0];
    let lease = ctl(url, "lease grant 600").split(' ').nth(1).unwrap().to_string();
    ctl(url, "user add root:pw");
    ctl(url, "auth enable");
    (cluster, lease)
}

fn first_line(endpoints: &str, line: &str) -> String {
    let mut command = detcdctl(endpoints);
    command.arg("--user=root:pw").args(line.split(' ')).stdout(Stdio::piped());
    let mut child = command.spawn().unwrap();

    let mut first = String::new();
    BufReader::new(child.stdout.take().unwrap()).read_line(&mut first).unwrap();
    child.kill().unwrap();
    child.wait().unwrap();
    first
}

#[test]
fn first_login_leaves_a_member_that_is_partitioned_or_silent() {
    let (cluster, lease) = start();
    let url = &cluster.endpoints()[0];
    let mut leaderless = Cluster::start(&binary(), 2, &[]).unwrap();
    leaderless.kill(1).unwrap();

    // The healthy endpoint is farther away, so that the client connects to the other one first.
    let healthy = Forwarder::start(url, Duration::from_millis(100)).unwrap();
    for (line, expected) in [
        (&format!("lease keep-alive {lease}")[..], "keepalived"),
        ("put key v", "OK"),
        ("lock --command-timeout=5s jobs echo entered", "entered"),
    ] {
        let silent = FaultyProxy::start(url, RequestFault::Cut).unwrap();
        let reset = FaultyProxy::start(url, RequestFault::LostResponse).unwrap();
        for faulty in [&leaderless.endpoints()[0], &silent.url, &reset.url] {
            // Each `lock` is killed, so it needs a name of its own.
            let line = line.replace("jobs", faulty);
            let printed = first_line(&format!("{faulty},{}", healthy.url), &line);
            assert!(printed.contains(expected), "{line}: {printed}");
        }
    }
}

#[test]
fn keep_alive_reports_a_timeout_as_an_error() {
    let (cluster, lease) = start();

    // With a user the login times out, and without one the first renewal does.
    for user in ["--user=root:pw", "--user="] {
        let proxy = FaultyProxy::start(&cluster.endpoints()[0], RequestFault::Cut).unwrap();
        let output = detcdctl(&proxy.url).args(["lease", "keep-alive", &lease, user]).run();
        assert_eq!((output.status.code(), &output.stdout[..]), (Some(2), ""), "{output}");
        assert!(output.stderr.contains("was not renewed in time"), "{output}");
    }
}
