//! What a supervisor such as systemd sees: exit statuses and the readiness notification.

use crate::binary;
use crate::support::client::put;
use crate::support::members::start_three_members;
use crate::support::timeouts::TIMEOUT;
use harness::Cluster;
use std::process::Command;

const UNIT: &str = include_str!("../../../packaging/detcd.service");

/// Starts a member that is expected to exit, and returns its exit status.
fn exit_status(cluster: &mut Cluster, index: usize, flags: &[&str]) -> i32 {
    cluster.spawn_with(index, flags).unwrap();
    let status = cluster.wait_exit(index, TIMEOUT).unwrap().expect("member should exit");
    status.code().unwrap()
}

/// Whether the packaged unit restarts a member after this nonzero exit status.
fn is_restarted(status: i32) -> bool {
    let prevented = UNIT.lines().filter_map(|line| line.strip_prefix("RestartPreventExitStatus="));
    !prevented.flat_map(str::split_whitespace).any(|listed| listed == status.to_string())
}

#[test]
fn unit_keeps_restarting_a_member_whose_address_is_unavailable() {
    let holder = Cluster::start(&binary(), 1, &[]).unwrap();
    let mut second = Cluster::prepare(&binary(), 1, &[]).unwrap();
    second.members[0].client_url.clone_from(&holder.members[0].client_url);

    let status = exit_status(&mut second, 0, &[]);
    assert!(status == 1 && is_restarted(status), "{status}");
    assert!(
        UNIT.contains("\nRestart=on-failure\n") && UNIT.contains("\nStartLimitIntervalSec=0\n")
    );
}

/// If it were restarted until its peers fell silent, the member would bootstrap under its old ID.
#[tokio::test]
async fn unit_does_not_restart_a_member_that_has_lost_its_data() {
    let (mut cluster, urls) = start_three_members(&[]).await;
    put(&urls[0], "key", "value").await.unwrap();
    cluster.kill(0).unwrap();
    cluster.wipe(0).unwrap();

    let status = exit_status(&mut cluster, 0, &[]);
    assert!(cluster.log(0).unwrap().contains("has already been bootstrapped"));
    assert!(status == 6 && !is_restarted(status), "{status}");
}

#[test]
#[cfg(target_os = "linux")]
fn readiness_is_reported_to_a_path_or_an_abstract_socket() {
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::{SocketAddr, UnixDatagram};

    let scratch = harness::scratch_dir("notify").unwrap();
    let path = scratch.join("notify").display().to_string();
    for (variable, address) in [
        (path.clone(), SocketAddr::from_pathname(&path)),
        (format!("@{path}"), SocketAddr::from_abstract_name(&path)),
    ] {
        let supervisor = UnixDatagram::bind_addr(&address.unwrap()).unwrap();
        supervisor.set_read_timeout(Some(TIMEOUT)).unwrap();

        let cluster = Cluster::prepare(&binary(), 1, &["--log-level=error"]).unwrap();
        let mut command = Command::new(binary());
        command.args(cluster.flags(0)).env("NOTIFY_SOCKET", &variable).env_remove("DETCD_PORTABLE");
        let mut member = command.spawn().unwrap();

        let mut message = [0; 64];
        let received = supervisor.recv(&mut message);
        member.kill().unwrap();
        member.wait().unwrap();
        assert_eq!(&message[..received.expect(&variable)], b"READY=1\n");
    }
}
