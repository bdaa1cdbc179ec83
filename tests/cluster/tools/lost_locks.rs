//! The job of `lock NAME COMMAND` stops when the lock is lost.

use crate::binary;
use crate::support::tools::ctl;
use harness::faulty_proxy::{FaultyProxy, RequestFault};
use harness::{Cluster, Run, detcdctl};
use std::io::{BufRead, BufReader, read_to_string};
use std::process::Stdio;

/// Runs a job that prints a line when it is ready for `lose`, which receives that line. Returns the
/// exit code of `lock`, and all further output of the job and its descendants.
fn run_job(url: &str, flag: &str, script: &str, lose: impl FnOnce(&str)) -> (Option<i32>, String) {
    let mut command = detcdctl(url);
    command.args(["lock", flag, "jobs", "--", "sh", "-c", script]).stdout(Stdio::piped());
    let mut lock = command.spawn().unwrap();
    let mut stdout = BufReader::new(lock.stdout.take().unwrap());

    let mut line = String::new();
    stdout.read_line(&mut line).unwrap();
    lose(line.trim());

    let rest = read_to_string(stdout).unwrap();
    (lock.wait().unwrap().code(), rest)
}

#[test]
fn job_is_terminated_before_the_next_holder_starts() {
    let cluster = Cluster::start(&binary(), 1, &[]).unwrap();
    let url = &cluster.endpoints()[0];
    let proxy = FaultyProxy::start(url, RequestFault::None).unwrap();
    let marker = cluster.members[0].dir.with_file_name("terminated");

    let script = format!("trap ': > {}; exit 0' TERM; echo; sleep 30 & wait", marker.display());
    let (code, _) = run_job(&proxy.url, "--ttl=10", &script, |_| {
        proxy.cut();
        detcdctl(url).args(["lock", "jobs", "--", "test", "-e"]).arg(&marker).run_ok();
    });
    assert_eq!(code, Some(1));
}

#[test]
fn descendants_are_killed_even_if_they_ignore_sigterm() {
    if detcd_env::platform::is_portable() {
        return harness::skip("descendants are found only on Linux");
    }
    let cluster = Cluster::start(&binary(), 1, &[]).unwrap();
    let url = &cluster.endpoints()[0];

    // The next renewal is minutes away, so only the deletion of the key reveals the loss.
    let script = "(trap '' TERM; echo ${ETCD_LOCK_KEY#jobs/}; sleep 30; echo survived); true";
    let revoke = |lease: &str| drop(ctl(url, &format!("lease revoke {lease}")));
    assert_eq!(run_job(url, "--ttl=600", script, revoke), (Some(1), String::new()));
}

#[test]
fn keep_running_lets_the_job_finish() {
    let cluster = Cluster::start(&binary(), 1, &[]).unwrap();
    let url = &cluster.endpoints()[0];

    let script = "echo ${ETCD_LOCK_KEY#jobs/}; sleep 5; echo finished";
    let revoke = |lease: &str| drop(ctl(url, &format!("lease revoke {lease}")));
    assert_eq!(run_job(url, "--keep-running", script, revoke), (Some(1), "finished\n".into()));
}
