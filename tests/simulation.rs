//! Runs the simulated build as part of `cargo test`: the trace hashes, the incidents, the default
//! sweep and the scenarios in `tests/scenarios/`.
//!
//! The simulator is a subprocess, because it is compiled with `--cfg madsim`.

#[path = "simulation/real_clients.rs"]
mod real_clients;

use harness::simulator::simulator;
use harness::{Run, test_run};
use std::io::{self, BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Output, Stdio};

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

/// The simulator's progress is visible, because writing to `stdout` bypasses output capture.
#[test]
fn the_default_sweep_holds_all_guarantees() {
    let mut sweep = simulator(root(), &["test"]).stdout(Stdio::piped()).spawn().unwrap();
    for line in BufReader::new(sweep.stdout.take().unwrap()).lines() {
        let line = line.unwrap();
        writeln!(io::stdout(), "{line}").unwrap();
        if let Some((_, seeds)) = line.split_once("every guarantee held in ") {
            test_run::record_simulated(seeds.trim_end_matches([' ', '=']));
        }
    }

    let status = sweep.wait().unwrap();
    assert!(status.success(), "simulation failed; the failing seeds are printed above");
}

#[test]
fn a_selected_seed_runs_alone() {
    let mut command = simulator(root(), &["test"]);
    command.env("MADSIM_TEST_SEED", "42").env_remove("MADSIM_TEST_NUM");

    let output = String::from_utf8(command.output().unwrap().stdout).unwrap();

    assert!(output.contains("1 seed passed (seeds 42 to 42)"), "{output}");
    assert!(!output.contains("fuzzing") && !output.contains("sim/incidents"), "{output}");
}

#[test]
fn all_scenarios_pass() {
    let output = simulator(root(), &["scenario"]).output().unwrap();
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{}{report}", String::from_utf8_lossy(&output.stderr));

    // Show only the totals. Unlike `println!`, writing to `stdout` bypasses output capture.
    let totals = report.lines().find(|line| line.starts_with("test result: ")).unwrap();
    writeln!(io::stdout(), "scenarios:\n{totals}").unwrap();

    // For example: "test result: ok. 244 passed; 0 failed".
    let passed = totals.split_whitespace().nth(3).unwrap();
    test_run::record_simulated(&format!("{passed} scenarios"));
}

/// Runs `from-recording` on the logs of a real etcd outage.
fn from_etcd_logs(case: &str, options: &[&str]) -> Output {
    let logs = format!("src/timeline/testdata/etcd/{case}");
    simulator(root(), &["from-recording", &logs]).args(options).output().unwrap()
}

fn drafted_plan(case: &str, options: &[&str]) -> String {
    let output = from_etcd_logs(case, options);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn plan_from_etcd_logs_uses_the_logged_timeouts() {
    let plan = drafted_plan("majority-killed-3.5", &[]);

    assert!(plan.starts_with("# What detcd would have done"), "{plan}");
    assert_eq!(plan.matches("fault = \"kill\"").count(), 2, "{plan}");
    assert!(plan.contains("[expect]") && !plan.contains("GUESS: election_ms"), "{plan}");
    assert!(!from_etcd_logs("majority-killed-3.5", &["--set=election_ms=3000"]).status.success());
}

#[test]
fn timeouts_that_etcd_did_not_log_are_set_or_marked_as_guesses() {
    let plan = drafted_plan("partition-3.7", &["--set=election_ms=1500"]);

    assert!(plan.contains("election_ms = 1500") && !plan.contains("GUESS: election_ms"), "{plan}");
    assert!(plan.contains("# GUESS: heartbeat_ms is etcd's default of 100"), "{plan}");
}

#[test]
fn fault_of_etcds_leader_is_replayed_on_the_leader() {
    for case in ["isolated-leader-3.5", "paused-leader-3.5"] {
        let plan = drafted_plan(case, &[]);

        let first_action = plan.split("[[actions]]").nth(1).unwrap();
        assert!(first_action.contains("\"transfer-leader\"\nto = \"m0\""), "{plan}");
    }
}

#[test]
fn log_of_one_isolated_etcd_member_is_replayed_as_its_isolation() {
    let plan = drafted_plan("isolated-leader-3.5/etcd-1.log", &[]);

    assert_eq!(plan.matches("fault = \"isolate\"").count(), 1, "{plan}");
    assert!(
        plan.contains("# GUESS: only etcd-1 is isolated") && !plan.contains("\"kill\""),
        "{plan}"
    );
}

#[test]
fn replay_with_much_less_downtime_than_etcd_had_is_flagged() {
    const WARNING: &str = "# WARNING: etcd was down for at least";

    // These logs show the partition only some seconds after it began.
    assert!(drafted_plan("partition-3.5", &[]).contains(WARNING));
    assert!(!drafted_plan("paused-followers-3.7", &[]).contains(WARNING));
}

/// The recordings are from `downtime_of_a_flapping_link_matches_the_clients`, whose proxy resets
/// the only remaining link eight times for 2 s. With a 3 s election timeout, its client measures
/// 17 s of downtime. If the link drops packets instead, retransmissions miss its 0.6 s of uptime.
#[test]
fn prediction_for_a_link_that_was_reset_includes_no_retransmission_backoff() {
    let arguments = ["replay", "sim/cli/testdata/flapping-proxy", "--set=election_ms=3000"];
    let output = simulator(root(), &arguments).run_ok();

    // The minimum, median and maximum of both plans, each with its unit.
    let row = output.lines().find_map(|line| line.strip_prefix("outage time")).unwrap();
    let predicted_secs: f64 = row.split_whitespace().nth(8).unwrap().parse().unwrap();
    assert!((15.0..19.0).contains(&predicted_secs), "{output}");
}

/// A proxy closed the leader's connections for 8 s, and a real client saw 3.0 s of downtime.
/// Members fail over sooner than their 3 s election timeout only if their connections are refused.
#[test]
fn replay_of_a_leader_behind_a_failing_proxy_waits_for_the_election_timeout() {
    let recordings = "sim/cli/testdata/leader-behind-failing-proxy";
    let plan = simulator(root(), &["from-recording", recordings]).run_ok();

    // For example: "# Total downtime: 3020 ms recorded, 3030 ms replayed."
    let line = plan.lines().find_map(|line| line.strip_prefix("# Total downtime:")).unwrap();
    let replayed_ms: u64 = line.split_whitespace().nth(3).unwrap().parse().unwrap();
    assert!(plan.contains("reset-links") && (2_500..4_000).contains(&replayed_ms), "{plan}");
}
