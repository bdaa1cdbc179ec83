//! Tests what happens to the job of `lock NAME COMMAND` when `detcdctl` itself is signaled.

#![cfg(target_os = "linux")]

use crate::start;
use harness::{Run, binary, signal};
use std::io::{BufRead, BufReader, read_to_string};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

/// Options of `env`. The test itself may run with SIGHUP ignored.
const DEFAULT: &str = "--default-signal=HUP";
const IGNORED: &str = "--ignore-signal=HUP";

/// Runs `script` under a lock, and calls `kill` with the ID of `detcdctl` and of its process group
/// once the script has printed a line. Returns all further output of the script's processes.
fn run_job(hangup: &str, flag: &str, script: &str, kill: impl FnOnce(u32)) -> String {
    let cluster = start(1, &[]);
    let mut command = Command::new("env");
    command.args([hangup, binary("detcdctl"), "--endpoints", &cluster.endpoints()[0]]);
    command.args(["--command-timeout=60s", "lock", flag, "jobs", "--", "sh", "-c", script]);
    let mut lock = command.process_group(0).stdout(Stdio::piped()).spawn().unwrap();

    let mut stdout = BufReader::new(lock.stdout.take().unwrap());
    assert_eq!(stdout.skip_until(b'\n').unwrap(), 1);
    kill(lock.id());

    let rest = read_to_string(stdout).unwrap();
    lock.wait().unwrap();
    rest
}

#[test]
fn job_is_terminated_when_lock_dies() {
    let script = "trap 'echo terminated; exit' TERM; echo; for _ in $(seq 100); do sleep 0.1; done";
    for name in ["-HUP", "-KILL"] {
        assert_eq!(run_job(DEFAULT, "--ttl=10", script, |id| signal(id, name)), "terminated\n");
    }
}

#[test]
fn orphans_that_ignore_signals_are_killed_after_a_hangup_of_the_group() {
    if detcd_env::platform::is_portable() {
        return harness::skip("descendants are found only on Linux");
    }
    let script = "( (trap '' HUP TERM; echo; sleep 10; echo survived) & ); sleep 10";
    let hang_up = |id| drop(Command::new("kill").args(["-HUP", "--", &format!("-{id}")]).run_ok());
    assert_eq!(run_job(DEFAULT, "--ttl=4", script, hang_up), "");
}

#[test]
fn job_continues_with_keep_running_or_an_ignored_hangup() {
    let script = "echo; sleep 2; echo finished";
    assert_eq!(run_job(DEFAULT, "--keep-running", script, |id| signal(id, "-KILL")), "finished\n");
    assert_eq!(run_job(IGNORED, "--ttl=60", script, |id| signal(id, "-HUP")), "finished\n");
}

#[test]
fn daemon_of_a_completed_job_keeps_running() {
    assert_eq!(
        run_job(DEFAULT, "--ttl=60", "echo; (sleep 2; echo finished) &", drop),
        "finished\n"
    );
}
