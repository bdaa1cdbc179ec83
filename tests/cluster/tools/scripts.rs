//! What a shell script observes of `detcdctl` when something fails, with default TTLs and timeouts.

use crate::binary;
use crate::support::tools::ctl;
use harness::faulty_proxy::{FaultyProxy, RequestFault};
use harness::{Cluster, Run, detcdctl, eventually, pipes, wait_or_kill};
use scopeguard::ScopeGuard;
use std::fs::File;
use std::io::Write;
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// The default TTL of `lock`.
const TTL: Duration = Duration::from_secs(10);
/// Allows for a busy machine, but is shorter than the command timeout.
const SLACK: Duration = Duration::from_secs(3);
const TIMEOUT: Duration = Duration::from_secs(50);

/// A process that is killed on drop.
type Running = ScopeGuard<Child, fn(Child)>;

fn spawn(command: &mut Command) -> Running {
    scopeguard::guard(command.spawn().unwrap(), |mut child| {
        // The process may already have exited.
        drop(child.kill());
        drop(child.wait());
    })
}

fn command(url: &str, line: &str) -> Command {
    let mut command = detcdctl(url);
    command.args(line.split(' ')).stdout(Stdio::null());
    command
}

fn start(flags: &[&str]) -> (Cluster, String) {
    let cluster = Cluster::start(&binary(), 1, &[flags, &["--bcrypt-cost=4"]].concat()).unwrap();
    let url = cluster.endpoints().remove(0);
    (cluster, url)
}

/// Grants a lease for one [`TTL`], attaches `key` to it, and returns its ID.
fn grant(url: &str, key: &str) -> String {
    let lease = ctl(url, "lease grant 10").split(' ').nth(1).unwrap().to_string();
    ctl(url, &format!("put {key} v --lease={lease}"));
    lease
}

/// Counts the keys with a prefix. The user is ignored while authentication is disabled.
fn count_keys(url: &str, prefix: &str) -> usize {
    ctl(url, &format!("get {prefix} --prefix --keys-only --user=root:pw"))
        .split_whitespace()
        .count()
}

#[track_caller]
fn wait_for_keys(url: &str, prefix: &str, count: usize) {
    eventually(TIMEOUT, prefix, || count_keys(url, prefix) == count);
}

/// The exit code, or `None` if the process is still running after `limit`.
fn exit_code(process: &mut Running, limit: Duration) -> Option<i32> {
    wait_or_kill(process, limit).unwrap().code()
}

#[test]
fn partitioned_holders_exit_within_one_ttl() {
    let (_cluster, url) = start(&[]);
    let proxy = FaultyProxy::start(&url, RequestFault::None).unwrap();
    let lease = grant(&url, "master");
    let mut keep_alive = spawn(&mut command(&proxy.url, &format!("lease keep-alive {lease}")));
    let mut lock = spawn(&mut command(&proxy.url, "lock a"));

    // Not even a blocked stderr may delay the exit.
    let (stderr, _reader) = pipes::full().unwrap();
    let mut blocked_lock = spawn(command(&proxy.url, "lock b").stderr(stderr));
    wait_for_keys(&url, "a/", 1);
    wait_for_keys(&url, "b/", 1);
    sleep(SLACK);

    proxy.cut();
    sleep(TTL + SLACK);
    assert_eq!(exit_code(&mut keep_alive, Duration::ZERO), Some(2));
    assert_eq!(exit_code(&mut lock, Duration::ZERO), Some(1));
    assert_eq!(exit_code(&mut blocked_lock, Duration::ZERO), Some(1));
}

#[test]
fn blocked_output_does_not_delay_the_exit_after_a_lost_lease() {
    let (_cluster, url) = start(&[]);

    // The lease is lost 2.97 s after the process starts, at the earliest. A busy machine can make
    // an attempt late, but waiting 250 ms for the output would make every attempt late.
    let exits_in_time = |line: &str, code| {
        let proxy = FaultyProxy::start(&url, RequestFault::None).unwrap();
        let (stdout, _stdout_reader) = pipes::full().unwrap();
        let (stderr, _stderr_reader) = pipes::full().unwrap();
        let deadline = Instant::now() + Duration::from_millis(3150);
        let mut holder = spawn(command(&proxy.url, line).stdout(stdout).stderr(stderr));

        // Cut the link after the lease was granted or renewed, and before the next renewal.
        sleep(Duration::from_millis(700));
        proxy.cut();
        sleep(deadline.saturating_duration_since(Instant::now()));
        exit_code(&mut holder, Duration::ZERO) == Some(code)
    };

    eventually(TIMEOUT, "lock exits in time", || exits_in_time("lock --ttl=3 a", 1));
    eventually(TIMEOUT, "keep-alive exits in time", || {
        let granted = ctl(&url, "lease grant 3");
        exits_in_time(&format!("lease keep-alive {}", granted.split(' ').nth(1).unwrap()), 2)
    });
}

#[test]
fn lock_fails_if_its_permission_is_revoked_while_the_job_runs() {
    let (_cluster, url) = start(&[]);
    for line in [
        "user add root:pw",
        "user add app:pw",
        "role add app",
        "role grant-permission app readwrite jobs --prefix",
        "user grant-role app app",
        "auth enable",
    ] {
        ctl(&url, line);
    }

    let mut lock = command(&url, "lock --user=app:pw jobs --");
    lock.args([harness::binary("detcdctl"), "--endpoints", &url, "--user=root:pw"]);
    let output = lock.args(["user", "revoke-role", "app", "app"]).run();
    assert_eq!(output.status.code(), Some(1), "{output}");
    assert!(output.stderr.contains("Error: etcdserver: permission denied"), "{output}");
}

#[test]
fn unusable_output_does_not_stop_renewals() {
    let (_cluster, url) = start(&[]);
    let keep_alive = |key| command(&url, &format!("lease keep-alive {}", grant(&url, key)));

    let (full_pipe, _reader) = pipes::full().unwrap();
    let _blocked = spawn(keep_alive("held/pipe").stdout(full_pipe));
    // macOS has no `/dev/full`, but writing to a read-only file fails too.
    let full_disk = File::options().write(true).open("/dev/full").or(File::open("/dev/null"));
    let _failing = spawn(keep_alive("held/disk").stdout(full_disk.unwrap()));

    // The reset makes `lock` print a warning.
    let proxy = FaultyProxy::start(&url, RequestFault::Reset).unwrap();
    let _lock = spawn(command(&proxy.url, "lock held sleep 30").stderr(pipes::closed().unwrap()));
    wait_for_keys(&url, "held/", 3);

    sleep(TTL + SLACK);
    assert_eq!(count_keys(&url, "held/"), 3);
}

#[test]
fn lock_logs_in_when_authentication_is_enabled() {
    let (_cluster, url) = start(&[]);
    ctl(&url, "user add root:pw");
    let _lock = spawn(&mut command(&url, "lock --user=root:pw jobs"));
    wait_for_keys(&url, "jobs/", 1);

    ctl(&url, "auth enable");
    sleep(TTL + SLACK);
    assert_eq!(count_keys(&url, "jobs/"), 1);
}

#[test]
fn write_is_resent_only_if_it_was_not_processed() {
    let (_cluster, url) = start(&[]);
    for (fault, line, succeeds) in [
        (RequestFault::GoAway, "put a v", true),
        (RequestFault::GoAway, "put b v --user=root:pw", true),
        (RequestFault::LostResponse, "put c v", false),
    ] {
        let proxy = FaultyProxy::start(&url, fault).unwrap();
        let output = command(&proxy.url, line).run();
        assert_eq!(output.status.success(), succeeds, "{line}: {output}");
    }

    let fields = ctl(&url, "get a z --write-out=fields");
    assert_eq!(fields.matches("\"Version\" : 1\n").count(), 3, "{fields}");
}

#[test]
fn snapshot_is_requested_again_if_the_download_has_not_begun() {
    let (cluster, url) = start(&[]);
    let proxy = FaultyProxy::start(&url, RequestFault::LostResponse).unwrap();
    let file = cluster.members[0].dir.with_file_name("backup.db");

    command(&proxy.url, "snapshot save").arg(&file).run_ok();
    assert!(file.exists());
}

#[test]
fn mirror_copies_keys_that_do_not_fit_in_one_transaction() {
    let (_source, source_url) = start(&[]);
    let (_destination, destination_url) = start(&["--max-txn-ops=2"]);
    for key in ["large/a", "large/b"] {
        let put = command(&source_url, &format!("put {key}")).run_with_input(&"v".repeat(800_000));
        assert!(put.status.success(), "{put}");
    }
    for key in ["small/a", "small/b", "small/c"] {
        ctl(&source_url, &format!("put {key} v"));
    }

    for (prefix, count) in [("large/", 2), ("small/", 3)] {
        let line = format!("make-mirror --prefix={prefix} {destination_url}");
        let _mirror = spawn(&mut command(&source_url, &line));
        wait_for_keys(&destination_url, prefix, count);
    }
}

#[test]
fn mirror_waits_for_a_destination_that_pauses() {
    let (_source, source_url) = start(&[]);
    let (destination, destination_url) = start(&[]);
    ctl(&source_url, "put key/a v");
    let _mirror = spawn(&mut command(&source_url, &format!("make-mirror {destination_url}")));
    wait_for_keys(&destination_url, "key/", 1);

    destination.freeze(0).unwrap();
    ctl(&source_url, "put key/b v");
    sleep(Duration::from_secs(6));
    destination.signal(0, "-CONT").unwrap();

    ctl(&source_url, "put key/c v");
    wait_for_keys(&destination_url, "key/", 3);
}

#[test]
fn programs_do_not_consume_the_input_of_the_script() {
    let (_cluster, url) = start(&[]);
    ctl(&url, "put key v");

    let lock = command(&url, "lock jobs cat").run_with_input("next host\n");
    assert_eq!((lock.status.code(), &lock.stdout[..]), (Some(0), ""));

    let mut watch = command(&url, "watch key --rev=1 -- sh -c");
    assert_eq!(watch.arg("cat; false").run_with_input("next host\n").stdout, "PUT\nkey\nv\n");
}

#[test]
fn interactive_watch_exits_when_a_program_fails() {
    let (_cluster, url) = start(&[]);
    ctl(&url, "put key v");

    let mut watch = spawn(command(&url, "watch -i").stdin(Stdio::piped()));
    writeln!(watch.stdin.as_ref().unwrap(), "watch key --rev=1 -- false").unwrap();
    assert_eq!(exit_code(&mut watch, TIMEOUT), Some(1));
}

#[test]
fn password_is_read_from_the_first_line_of_stdin() {
    let (_cluster, url) = start(&[]);
    ctl(&url, "user add root:pw");
    ctl(&url, "auth enable");

    let put = command(&url, "put key --user=root").run_with_input("pw\nvalue");
    assert!(put.status.success(), "{put}");
    assert_eq!(ctl(&url, "get key --user=root:pw"), "key\nvalue\n");
}

#[test]
fn commands_for_each_endpoint_fail_if_there_is_none() {
    for line in ["endpoint health", "endpoint status", "endpoint hashkv", "defrag"] {
        assert_eq!(command(",", line).run().status.code(), Some(1), "{line}");
    }
}

#[test]
fn zero_command_timeout_affects_only_the_commands_that_etcdctl_limits() {
    let (_cluster, url) = start(&[]);
    let run = |line: &str| {
        command(&url, &format!("{line} --command-timeout=0")).run_with_input("\n\n\n").status
    };

    for line in ["txn", "user list", "role add r", "lease list", "lease timetolive 1"] {
        assert!(run(line).success(), "{line}");
    }
    for line in ["get key", "get key --stream", "lease grant 60", "member list", "auth status"] {
        assert!(!run(line).success(), "{line}");
    }
}
