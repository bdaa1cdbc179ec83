//! Starts a member through a shell script, which can redirect its outputs or make pipes for them.

use crate::binary;
use crate::support::client::wait_writable;
use harness::{Cluster, Wait};
use std::path::PathBuf;
use std::time::Duration;

pub(super) const TIMEOUT: Duration = Duration::from_secs(40);
pub(super) const WAIT: Wait = Wait::up_to(TIMEOUT).pause_ms(10);

/// A member that a shell script will start. The script runs in the returned directory, and `"$@"`
/// is the member. Each write is logged and audited.
pub(super) fn prepare_script(script: &str) -> (Cluster, PathBuf) {
    let flags = ["--warning-apply-duration=1ns"];
    let mut cluster = Cluster::prepare(&binary(), 1, &flags).unwrap();

    let dir = cluster.members[0].dir.with_extension("side");
    std::fs::create_dir(&dir).unwrap();

    let script = format!("cd \"$0\"; export ETCD_AUDIT_RULES=all; {script}");
    cluster.members[0].launcher =
        ["sh", "-c", &script, &dir.display().to_string()].map(String::from).into();
    (cluster, dir)
}

/// Starts the member, and returns its address once it serves.
pub(super) async fn start_script(cluster: &mut Cluster) -> String {
    cluster.spawn(0).unwrap();
    let url = cluster.endpoints().remove(0);
    assert!(wait_writable(&url, TIMEOUT).await, "{:?}", cluster.log(0));
    url
}
