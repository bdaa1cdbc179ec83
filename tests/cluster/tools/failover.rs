//! Long-running `detcdctl` commands survive the failure of the member they are connected to,
//! and are not limited by the command timeout.

use crate::binary;
use harness::{Cluster, Run, detcdctl, retry, signal, wait_or_kill};
use std::io::{BufRead, BufReader};
use std::process::{Child, Stdio};
use std::sync::mpsc;
use std::sync::mpsc::Receiver;
use std::thread;
use std::time::Duration;

/// Generous, because the machine may be busy.
const TIMEOUT: Duration = Duration::from_secs(50);

/// A background `detcdctl` process, killed on drop.
struct Background {
    child: Child,
    lines: Receiver<String>,
}

impl Background {
    fn start(endpoints: &str, line: &str) -> Background {
        let mut command = detcdctl(endpoints);
        command.args(line.split(' ')).stdout(Stdio::piped());
        let mut child = command.spawn().unwrap();

        let output = BufReader::new(child.stdout.take().unwrap());
        let (sender, lines) = mpsc::channel();
        let forward = move || {
            for line in output.lines().map_while(Result::ok) {
                if sender.send(line).is_err() {
                    break;
                }
            }
        };
        thread::Builder::new().spawn(forward).unwrap();
        Background { child, lines }
    }

    #[track_caller]
    fn next_line(&self) -> String {
        self.lines.recv_timeout(TIMEOUT).expect("command should print a line")
    }

    /// The value of the next leader that `elect` prints.
    #[track_caller]
    fn next_elected_value(&self) -> String {
        let _key = self.next_line();
        self.next_line()
    }

    /// The value in the next event that `watch` prints.
    #[track_caller]
    fn next_watched_value(&self) -> String {
        let _event_type = self.next_line();
        let _key = self.next_line();
        self.next_line()
    }

    #[track_caller]
    fn stop(mut self) {
        signal(self.child.id(), "-TERM");
        let status = wait_or_kill(&mut self.child, TIMEOUT).unwrap();
        assert!(status.success(), "{status}");
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        // The process may already have exited.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// Writes `key`, retrying until the cluster accepts it.
fn put(url: &str, value: &str) {
    retry(TIMEOUT, || detcdctl(url).args(["put", "key", value]).try_run_ok()).unwrap();
}

fn count_keys(url: &str, prefix: &str) -> usize {
    let list = ["get", prefix, "--prefix", "--keys-only"];
    let keys = retry(TIMEOUT, || detcdctl(url).args(list).try_run_ok()).unwrap();
    keys.split_whitespace().count()
}

#[track_caller]
fn wait_for_keys(url: &str, prefix: &str, expected: usize) {
    let check = || match count_keys(url, prefix) {
        count if count == expected => Ok(()),
        count => Err(count),
    };
    retry(TIMEOUT, check).expect("unexpected key count");
}

#[test]
fn a_watch_returns_to_its_member_if_the_others_are_down() {
    let mut cluster = Cluster::start(&binary(), 1, &[]).unwrap();
    let url = cluster.endpoints().remove(0);

    // The second endpoint belongs to a member that is never started. Keep that member out of the
    // cluster, or the restart below would list it in `--initial-cluster`.
    let index = cluster.add().unwrap();
    let never_started = cluster.members.remove(index);
    let endpoints = format!("{url},{}", never_started.client_url);

    put(&url, "before");
    let watch = Background::start(&endpoints, "watch key --rev=1");
    assert_eq!(watch.next_watched_value(), "before");

    cluster.kill(0).unwrap();
    cluster.spawn(0).unwrap();
    put(&url, "after");
    assert_eq!(watch.next_watched_value(), "after");
}

#[test]
fn locks_and_elections_survive_a_crash() {
    check_locks_and_elections_survive("-KILL");
}

#[test]
fn locks_and_elections_survive_a_shutdown() {
    check_locks_and_elections_survive("-TERM");
}

#[test]
fn locks_and_elections_survive_a_freeze() {
    check_locks_and_elections_survive("-STOP");
}

/// Signals the member that serves a lock's holder and waiter and an election's leader and observer.
fn check_locks_and_elections_survive(fault: &str) {
    let mut cluster = Cluster::start(&binary(), 3, &[]).unwrap();
    let urls = cluster.endpoints();
    let endpoints = urls[..2].join(",");

    // Member 1 is down at first, so that all commands connect to member 0.
    cluster.kill(1).unwrap();
    put(&urls[0], "there is a leader");

    let holder = Background::start(&endpoints, "lock jobs");
    holder.next_line();
    let waiter = Background::start(&endpoints, "lock jobs echo entered");
    wait_for_keys(&urls[0], "jobs", 2);

    let leader = Background::start(&endpoints, "elect vote first");
    assert_eq!(leader.next_elected_value(), "first");
    let listener = Background::start(&endpoints, "elect --listen vote");
    assert_eq!(listener.next_elected_value(), "first");

    cluster.spawn(1).unwrap();
    put(&urls[1], "it has caught up");
    cluster.signal(0, fault).unwrap();
    put(&urls[1], "there is a leader again");

    // The new leader has restarted the default TTL of 10 s, so only renewals keep both keys.
    thread::sleep(Duration::from_secs(12));
    assert_eq!(count_keys(&urls[1], "jobs"), 2);
    assert_eq!(waiter.lines.try_recv(), Err(mpsc::TryRecvError::Empty), "should still be waiting");

    leader.stop();
    assert_eq!(count_keys(&urls[1], "vote"), 0);
    holder.stop();
    assert_eq!(waiter.next_line(), "entered");

    let _successor = Background::start(&endpoints, "elect vote second");
    assert_eq!(listener.next_elected_value(), "second");
}

#[test]
fn candidates_keep_their_places_while_there_is_no_quorum() {
    let mut cluster = Cluster::start(&binary(), 2, &[]).unwrap();
    let url = cluster.endpoints().remove(0);

    let first = Background::start(&url, "elect vote first");
    assert_eq!(first.next_elected_value(), "first");
    let second = Background::start(&url, "elect vote second");
    wait_for_keys(&url, "vote", 2);
    let third = Background::start(&url, "elect vote third");
    wait_for_keys(&url, "vote", 3);

    // The outage is longer than a request may wait for a leader.
    cluster.kill(1).unwrap();
    let listener = Background::start(&url, "elect --listen vote");
    thread::sleep(Duration::from_secs(10));
    cluster.spawn(1).unwrap();
    assert_eq!(listener.next_elected_value(), "first");
    assert_eq!(count_keys(&url, "vote"), 3);

    first.stop();
    assert_eq!([second.next_elected_value(), listener.next_elected_value()], ["second"; 2]);
    second.stop();
    assert_eq!([third.next_elected_value(), listener.next_elected_value()], ["third"; 2]);
}

#[test]
fn a_waiter_whose_lease_has_expired_does_not_run_its_program() {
    let cluster = Cluster::start(&binary(), 1, &[]).unwrap();
    let url = cluster.endpoints().remove(0);

    let holder = Background::start(&url, "lock --ttl=600 jobs");
    holder.next_line();
    let mut waiter = Background::start(&url, "lock --ttl=10 jobs echo entered");
    wait_for_keys(&url, "jobs", 2);

    // The waiter acquires the lock and loses it again while suspended.
    signal(waiter.child.id(), "-STOP");
    holder.stop();
    wait_for_keys(&url, "jobs", 0);
    signal(waiter.child.id(), "-CONT");

    let status = wait_or_kill(&mut waiter.child, TIMEOUT).unwrap();
    assert_eq!(status.code(), Some(1));
    assert!(waiter.lines.recv().is_err(), "the program should not have run");
}

#[test]
fn lock_command_reports_lease_loss_and_child_termination() {
    let cluster = Cluster::start(&binary(), 1, &[]).unwrap();
    let url = cluster.endpoints().remove(0);
    let lock = |flag: &str, script: &str| {
        let mut command = detcdctl(&url);
        command.args(["lock", flag, "jobs", "--", "sh", "-c", script]);
        command.env("CTL", harness::binary("detcdctl")).env("URL", &url).run()
    };

    // A TTL of 0 selects the default.
    let default = lock("--ttl=0", "$CTL --endpoints=$URL lease timetolive ${ETCD_LOCK_KEY#jobs/}");
    assert!(default.stdout.contains("granted with TTL(60s)"), "{default}");

    // The program is killed by a signal.
    let killed = lock("--ttl=60", "kill -TERM $$");
    assert_eq!(killed.status.code(), Some(255));
    assert!(killed.stderr.contains("signal: terminated"), "{killed}");

    // The program revokes the lock's lease, and outlives the next keep-alive.
    let revoke = "$CTL --endpoints=$URL lease revoke ${ETCD_LOCK_KEY#jobs/} && sleep 12";
    let lost = lock("--ttl=9", revoke);
    assert!(lost.stderr.contains("the lock may be lost"), "{lost}");
    assert_eq!(lost.status.code(), Some(1));

    // Deleting the key breaks the lock, although the lease is still valid.
    let broken = lock("--ttl=60", "$CTL --endpoints=$URL del $ETCD_LOCK_KEY");
    assert_eq!(broken.status.code(), Some(1), "{broken}");
}

#[test]
fn a_mirror_waits_for_its_destination() {
    const SETTLE: Duration = Duration::from_secs(3);

    let source = Cluster::start(&binary(), 1, &[]).unwrap();
    let mut destination = Cluster::start(&binary(), 1, &[]).unwrap();
    let source_url = source.endpoints().remove(0);
    let destination_url = destination.endpoints().remove(0);

    put(&source_url, "value");
    let mut mirror = Background::start(&source_url, &format!("make-mirror {destination_url}"));
    wait_for_keys(&destination_url, "key", 1);

    // No write may be in flight when the destination dies, and the next write must find it down.
    thread::sleep(SETTLE);
    destination.kill(0).unwrap();
    thread::sleep(SETTLE);
    detcdctl(&source_url).args(["put", "key2", "value"]).run_ok();
    thread::sleep(SETTLE);

    destination.spawn(0).unwrap();
    wait_for_keys(&destination_url, "key", 2);
    assert!(mirror.child.try_wait().unwrap().is_none());
}

#[test]
fn long_running_commands_accept_a_zero_command_timeout() {
    let cluster = Cluster::start(&binary(), 1, &[]).unwrap();
    let url = cluster.endpoints().remove(0);
    let start = |line: &str| Background::start(&url, &format!("{line} --command-timeout=0"));

    put(&url, "value");
    let granted = detcdctl(&url).args(["lease", "grant", "600"]).run_ok();
    let lease = granted.split(' ').nth(1).unwrap();

    assert!(start("lock mutex").next_line().starts_with("mutex/"));
    assert_eq!(start("elect election candidate").next_elected_value(), "candidate");
    assert_eq!(start("watch key --rev=1").next_watched_value(), "value");
    assert!(start(&format!("lease keep-alive {lease}")).next_line().contains("keepalived"));

    let _mirror = start(&format!("make-mirror --prefix=key --dest-prefix=copy {url}"));
    wait_for_keys(&url, "copy", 1);
}
