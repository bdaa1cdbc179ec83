//! Writes succeed exactly once while members restart gracefully.

use crate::binary;
use crate::support::tools::ctl;
use harness::{Cluster, Run, detcdctl, eventually};
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(50);
const RESTART_COUNT: usize = 9;

fn start_with_password(count: usize) -> Cluster {
    let cluster = Cluster::start(&binary(), count, &["--bcrypt-cost=6"]).unwrap();
    for line in ["user add root:pw", "auth enable"] {
        ctl(&cluster.endpoints()[0], line);
    }
    cluster
}

/// Repeats `write` while the members restart in turn. Returns the number of writes.
fn write_during_restarts(cluster: &mut Cluster, write: impl Fn(usize) + Sync) -> usize {
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        let writer = scope
            .spawn(|| (0..).take_while(|_| !is_done.load(Ordering::Relaxed)).map(&write).count());

        // The writer must also stop if a restart fails.
        let done = scopeguard::guard((), |()| is_done.store(true, Ordering::Relaxed));
        for index in (0..cluster.members.len()).cycle().take(RESTART_COUNT) {
            cluster.terminate(index).unwrap();
            cluster.wait_exit(index, TIMEOUT).unwrap().expect("member should exit");
            cluster.spawn(index).unwrap();
            cluster.wait_ready(index, TIMEOUT).unwrap();
            thread::sleep(Duration::from_millis(500));
        }
        drop(done);
        writer.join().unwrap()
    })
}

#[test]
fn put_with_a_password_survives_graceful_restarts() {
    // With one member, every restart affects the writer.
    for member_count in [1, 3] {
        let mut cluster = start_with_password(member_count);
        let endpoints = cluster.endpoints().join(",");

        let put = |_| drop(ctl(&endpoints, "put key v --user=root:pw"));
        let count = write_during_restarts(&mut cluster, put);

        let fields = ctl(&endpoints, "get key --user=root:pw --write-out=fields");
        assert!(fields.contains(&format!("\"Version\" : {count}\n")), "{count}: {fields}");
    }
}

#[test]
fn mirror_survives_graceful_restarts_of_its_destination() {
    let source = Cluster::start(&binary(), 1, &[]).unwrap();
    let mut destination = start_with_password(1);
    let from = source.endpoints().remove(0);
    let to = destination.endpoints().remove(0);

    let mut command = detcdctl(&from);
    command.args(["make-mirror", "--rev=2", "--dest-user=root:pw", &to]).stdout(Stdio::null());
    let mut mirror = scopeguard::guard(command.spawn().unwrap(), |mut child| {
        // The process may already have exited.
        drop(child.kill());
        drop(child.wait());
    });

    let put = |number: usize| drop(ctl(&from, &format!("put key {number}")));
    let count = write_during_restarts(&mut destination, put);

    eventually(TIMEOUT, "each write is copied once", || {
        assert_eq!(mirror.try_wait().unwrap(), None);
        let fields = detcdctl(&to).args(["get", "key", "--user=root:pw", "-w=fields"]).run();
        fields.stdout.contains(&format!("\"Version\" : {count}\n"))
    });
}
