//! A dedicated WAL directory (`--wal-dir`): the member remembers its location, and a copy of the
//! member never writes to it.

use crate::binary;
use crate::support::client::{put, written_keys};
use harness::{Cluster, Run};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// Generous, because the machine may be busy.
const TIMEOUT: Duration = Duration::from_secs(30);

#[tokio::test]
async fn member_remembers_its_dedicated_wal_directory() {
    let mut cluster = Cluster::prepare(&binary(), 1, &[]).unwrap();
    let url = cluster.endpoints().remove(0);
    let wal_dir = cluster.members[0].dir.with_extension("wal");
    let flag = |dir: &Path| format!("--wal-dir={}", dir.display());

    cluster.spawn_with(0, &[&flag(&wal_dir)]).unwrap();
    cluster.wait_ready(0, TIMEOUT).unwrap();
    put(&url, "w/key", "value").await.unwrap();
    assert!(!cluster.members[0].dir.join("member/wal").exists(), "WAL should be in --wal-dir");

    cluster.kill(0).unwrap();

    // Without the flag, the member still finds its WAL. Given a different directory, it fails
    // instead of starting a new WAL.
    cluster.spawn(0).unwrap();
    cluster.wait_ready(0, TIMEOUT).unwrap();
    assert_eq!(written_keys(&url).await.len(), 1);

    cluster.kill(0).unwrap();
    let other = cluster.members[0].dir.with_extension("other");
    cluster.spawn_with(0, &[&flag(&other)]).unwrap();
    let status = cluster.wait_exit(0, TIMEOUT).unwrap();
    assert!(status.is_some_and(|status| !status.success()), "{status:?}");
    let log = cluster.log(0).unwrap();
    assert!(log.contains(&*wal_dir.to_string_lossy()), "log should mention the WAL path:\n{log}");
}

#[tokio::test]
async fn copied_data_directory_never_modifies_the_original_wal() {
    let mut cluster = Cluster::prepare(&binary(), 1, &[]).unwrap();
    let url = cluster.endpoints().remove(0);
    let original = cluster.members[0].dir.with_extension("original");
    let original_log = original.join("log").display().to_string();
    cluster.members[0].dir = original.join("data");
    cluster.spawn_with(0, &["--wal-dir", &original_log]).unwrap();
    cluster.wait_ready(0, TIMEOUT).unwrap();
    put(&url, "w/key", "value").await.unwrap();
    cluster.kill(0).unwrap();

    // The member will run on `copy`. `untouched` shows at the end that the original is unchanged.
    let copy = original.with_extension("copy");
    let untouched = original.with_extension("untouched");
    for target in [&copy, &untouched] {
        assert!(Command::new("cp").arg("-a").arg(&original).arg(target).succeeds());
    }

    cluster.members[0].dir = copy.join("data");

    // The copy still records the original's WAL path, so it starts only with its own `--wal-dir`.
    cluster.spawn_with(0, &["--force-new-cluster"]).unwrap();
    let status = cluster.wait_exit(0, TIMEOUT).unwrap();
    assert!(status.is_some_and(|status| !status.success()), "{status:?}");
    let log = cluster.log(0).unwrap();
    let rejection = log.lines().last().unwrap();
    assert!(
        rejection.contains("its own copy of the WAL") && !rejection.contains(&original_log),
        "{rejection}"
    );

    let flag = format!("--wal-dir={}", copy.join("log").display());
    cluster.spawn_with(0, &["--force-new-cluster", &flag]).unwrap();
    cluster.wait_ready(0, TIMEOUT).unwrap();
    assert_eq!(written_keys(&url).await.len(), 1);
    assert!(Command::new("diff").arg("-r").arg(original).arg(untouched).succeeds());
}

#[tokio::test]
async fn restore_without_wal_dir_fails_at_startup_with_the_correct_command() {
    let mut cluster = Cluster::start(&binary(), 1, &[]).unwrap();
    let url = cluster.endpoints().remove(0);
    let dir = cluster.members[0].dir.clone();
    let backup = dir.with_extension("db");
    put(&url, "w/key", "value").await.unwrap();
    harness::detcdctl(&url).args(["snapshot", "save"]).arg(&backup).run_ok();
    cluster.kill(0).unwrap();

    let peer_url = &cluster.members[0].peer_url;
    let mut restore = harness::detcdutl();
    restore.args(["snapshot", "restore", "--name=m0", "--data-dir"]).args([&dir, &backup]);
    restore.arg(format!("--initial-cluster=m0={peer_url}"));
    restore.arg(format!("--initial-advertise-peer-urls={peer_url}"));
    cluster.wipe(0).unwrap();
    restore.run_ok();

    let flag = format!("--wal-dir={}", dir.with_extension("wal").display());
    cluster.spawn_with(0, &[&flag]).unwrap();
    assert!(cluster.wait_exit(0, TIMEOUT).unwrap().is_some_and(|status| !status.success()));
    let log = cluster.log(0).unwrap();
    assert!(log.contains(&format!("detcdutl snapshot restore FILE {flag}")), "{log}");

    cluster.wipe(0).unwrap();
    restore.arg(&flag).run_ok();
    cluster.spawn_with(0, &[&flag]).unwrap();
    cluster.wait_ready(0, TIMEOUT).unwrap();
    assert_eq!(written_keys(&url).await.len(), 1);
}
