//! `detcdctl` works when some of its endpoints are learners, which reject most requests.

use crate::binary;
use crate::support::timeouts::TIMEOUT;
use harness::{Cluster, Run, detcdctl, retry};
use std::io::{BufRead, BufReader};
use std::process::Stdio;

/// The client takes the endpoint that connects first, so one run may miss the learner.
const ROUNDS: usize = 3;
const LEARNER_ERROR: &str = "rpc not supported for learner";

/// Starts a voter and a learner. Returns their cluster and their client URLs.
fn start_voter_and_learner() -> (Cluster, String, String) {
    let mut cluster = Cluster::start(&binary(), 1, &[]).unwrap();
    let second = cluster.add().unwrap();
    let voter = cluster.members[0].client_url.clone();
    let learner = cluster.members[second].client_url.clone();
    let peer_url = cluster.members[second].peer_url.clone();

    let add = ["member", "add", "m1", "--learner", "--peer-urls", &peer_url];
    retry(TIMEOUT, || detcdctl(&voter).args(add).try_run_ok()).unwrap();
    cluster.join(second, &[0]).unwrap();
    let read = ["get", "key", "--consistency=s"];
    retry(TIMEOUT, || detcdctl(&learner).args(read).try_run_ok()).unwrap();
    (cluster, voter, learner)
}

#[test]
fn commands_for_the_whole_cluster_succeed_with_a_learner() {
    let (_cluster, voter, learner) = start_voter_and_learner();
    retry(TIMEOUT, || {
        let members = detcdctl(&voter).args(["member", "list"]).run_ok();
        if members.contains(&learner) { Ok(()) } else { Err(members) }
    })
    .unwrap();

    for line in ["defrag", "endpoint hashkv", "endpoint status"] {
        let output = detcdctl(&voter).args(line.split(' ')).arg("--cluster").run_ok();
        assert!(output.contains(&voter) && output.contains(&learner), "{line}: {output}");
    }

    // A learner serves no linearizable read and no login, so these commands skip it.
    for line in [
        "endpoint health",
        "--user=root:secret defrag",
        "--user=root:secret endpoint hashkv",
        "--user=root:secret endpoint status",
    ] {
        let output = detcdctl(&voter).args(line.split(' ')).arg("--cluster").run();
        assert!(output.status.success() && output.stdout.contains(&voter), "{line}: {output}");
        assert!(output.stderr.contains(&format!("Skipped endpoint {learner}")), "{line}: {output}");

        let named = detcdctl(&learner).args(line.split(' ')).run();
        assert!(!named.status.success(), "{line}: {named}");
    }
}

#[test]
fn commands_fail_over_from_a_learner_to_a_voter() {
    let (mut cluster, voter, learner) = start_voter_and_learner();

    // With no voter among the endpoints, the learner's error is returned.
    let rejected = detcdctl(&format!("{learner},{learner}")).args(["put", "key", "lost"]).run();
    assert!(rejected.combined().contains(LEARNER_ERROR), "{rejected}");

    check_each_command_succeeds(&format!("{learner},{learner},{voter}"), &voter);

    // If the only other endpoint is down, a timeout must not mask the learner's error.
    let absent = cluster.add().unwrap();
    let endpoints = format!("{learner},{}", cluster.members[absent].client_url);
    for line in ["get key --stream", "put key lost"] {
        let rejected = detcdctl(&endpoints).args(line.split(' ')).run();
        assert!(rejected.combined().contains(LEARNER_ERROR), "{rejected}");
    }

    // Learners cannot authenticate users, which does not warrant a warning.
    let report = detcdctl(&voter).args(["doctor", "--user=root:secret"]).run().stdout;
    let finding = report.lines().find(|line| line.contains("Cannot inspect"));
    assert!(finding.is_some_and(|line| line.starts_with("ADVICE")), "{report}");
}

/// Runs every kind of command against `endpoints`, which list the learner first.
fn check_each_command_succeeds(endpoints: &str, voter: &str) {
    let granted = detcdctl(voter).args(["lease", "grant", "600"]).run_ok();
    let lease = granted.split_whitespace().nth(1).unwrap();
    let renew = format!("lease keep-alive --once {lease}");
    for round in 0..ROUNDS {
        for line in ["put key value", "get key", "get key --stream", "user list", &renew] {
            detcdctl(endpoints).args(line.split(' ')).run_ok();
        }

        detcdctl(endpoints).args(["lock", "name", "true"]).run_ok();

        // The client logs in first, although authentication is off.
        detcdctl(endpoints).args(["--user=root:secret", "get", "key"]).run_ok();
        assert_eq!(first_line(endpoints, &["watch", "key", "--rev=1"]), "PUT");

        // A candidate that is killed stays the leader until its lease expires.
        let election = format!("election-{round}");
        let leader = first_line(endpoints, &["elect", &election, "candidate"]);
        assert!(leader.starts_with(&election), "{leader}");
        assert_eq!(first_line(endpoints, &["elect", "--listen", &election]), leader);
    }

    // No write was applied twice.
    let fields = detcdctl(voter).args(["get", "key", "--write-out=fields"]).run_ok();
    assert!(fields.contains(&format!("\"Version\" : {ROUNDS}\n")), "{fields}");
}

/// Runs a long-running command until it prints its first line.
fn first_line(endpoints: &str, args: &[&str]) -> String {
    let mut child = detcdctl(endpoints).args(args).stdout(Stdio::piped()).spawn().unwrap();
    let output = BufReader::new(child.stdout.take().unwrap());
    let line = output.lines().next();

    child.kill().unwrap();
    child.wait().unwrap();
    line.expect("command should print a line").unwrap()
}
