//! Monitors real members with a real Prometheus. Runs every dashboard query and checks that alerts
//! fire and resolve for stopped members, an exceeded quota, a slow disk and an expiring
//! certificate. Every series used by detcd's or etcd's alerts and dashboards must be exported by a
//! member or an archiver.

mod archiver;
mod prometheus;
mod queries;

use crate::support::{certificates, settings};
use anyhow::{Result, ensure};
use archiver::ArchivedMember;
use harness::certificates::Certificates;
use harness::{Cluster, Run, detcdctl, faults};
use prometheus::AlertState::{Firing, Resolved};
use prometheus::{Prometheus, Targets};
use queries::expect_panel;
use std::fs;
use std::process::Command;
use std::time::Duration;

const FLAGS: [&str; 2] = ["--quota-backend-bytes=2000000", "--metrics=extensive"];
/// The title of the dashboard's first panel.
const MAY_FAIL: &str = "Voters that may fail";
/// A certificate lifetime short enough to trigger the expiry alert.
const FIVE_DAYS: Duration = Duration::from_secs(5 * 86_400);
/// The query that etcd's `etcdMembersDown` alert uses to detect a down member that is not scraped.
const UNREACHED: &str = "sum by (To) (rate(etcd_network_peer_sent_failures_total[10s])) > 0.01";

pub(crate) fn run() -> Result<()> {
    let binary = settings::tool("DETCD_PROMETHEUS")?;
    Command::new(binary.with_file_name("promtool"))
        .args(["test", "rules", "packaging/prometheus/alerts_test.yaml"])
        .try_run_ok()?;
    println!("promtool: every alert fires when it should, and not before");

    let mut cluster = Cluster::start(settings::this_build(), 3, &FLAGS)?;
    let expiring = certificates(Some(FIVE_DAYS))?;
    let tls_cluster = expiring.start(settings::this_build(), 1, false)?;
    let archived = ArchivedMember::start()?;

    // Three members, the one with TLS, and the archiver.
    let targets =
        Targets { cluster: &cluster, tls_cluster: &tls_cluster, archiver: &archived.archiver };
    let prometheus = Prometheus::start(&binary, &targets)?;
    prometheus.wait_for_results("up == 1", 5)?;

    queries::check_dashboard(&prometheus, || {
        ctl(&cluster, &["put", "k", "v"]);
    })?;

    check_healthy_panels(&prometheus, &cluster)?;

    check_certificate_alerts(&prometheus, &expiring)?;
    check_slow_disk_alerts(&prometheus, &mut cluster)?;
    archived.check_alerts(&prometheus)?;
    check_outage_alerts(&prometheus, &mut cluster)?;
    check_quota_alert(&prometheus, &cluster)?;

    queries::check_selectors(&prometheus)
}

/// Checks the values that the dashboard shows for two healthy clusters.
fn check_healthy_panels(prometheus: &Prometheus, cluster: &Cluster) -> Result<()> {
    expect_panel(prometheus, "detcd", MAY_FAIL, "== 1", || {})?;
    expect_panel(prometheus, "detcd-secure", MAY_FAIL, "== 0", || {})?;
    expect_panel(prometheus, "detcd", "Apply lag (entries)", "== 0", || {})?;

    // One grant within the window of ten seconds is a rate of about 0.1, not one for each member.
    ctl(cluster, &["lease", "grant", "600"]);
    expect_panel(prometheus, "detcd", "Leases", "> 0.09 < 0.12", || {})
}

/// A certificate is about to expire. Its renewal fails at first and then succeeds.
fn check_certificate_alerts(prometheus: &Prometheus, in_use: &Certificates) -> Result<()> {
    prometheus.wait_for("detcdCertificateExpiring", Firing)?;

    fs::write(in_use.key(), "not a key")?;
    prometheus.wait_for("detcdTLSReloadFailed", Firing)?;

    let renewed = certificates(None)?;
    fs::copy(renewed.key(), in_use.key())?;
    fs::copy(renewed.certificate(), in_use.certificate())?;
    prometheus.wait_for("detcdCertificateExpiring", Resolved)?;
    prometheus.wait_for("detcdTLSReloadFailed", Resolved)
}

/// Temporarily gives a member a slow disk and a full audit log disk. The delay is large because the
/// test machine's disk may already be slow.
fn check_slow_disk_alerts(prometheus: &Prometheus, cluster: &mut Cluster) -> Result<()> {
    const SLOW: usize = 2;
    let library = faults::library(&prometheus.dir)?;

    // A member responds only once it has synced the write itself.
    let endpoint = cluster.members[SLOW].client_url.clone();
    let write = || {
        detcdctl(&endpoint).args(["put", "a", "b"]).succeeds();
    };

    cluster.kill(SLOW)?;
    cluster.members[SLOW].launcher = faults::launcher(&library, "SYNC_MS=700");
    cluster.spawn_with(SLOW, &["--audit-log=/dev/full", "--audit-rules=all"])?;
    prometheus.wait_during(write, "etcdVeryHighFsyncDurations", Firing)?;
    prometheus.wait_during(write, "detcdDroppedLogLines", Firing)?;
    prometheus.wait_during(write, "etcdGRPCRequestsSlow", Firing)?;

    cluster.kill(SLOW)?;
    cluster.members[SLOW].launcher.clear();
    cluster.spawn_with(SLOW, &[])?;
    prometheus.wait_during(write, "etcdVeryHighFsyncDurations", Resolved)?;
    prometheus.wait_during(write, "detcdDroppedLogLines", Resolved)
}

/// One member stops, then a second one, and then both come back.
fn check_outage_alerts(prometheus: &Prometheus, cluster: &mut Cluster) -> Result<()> {
    cluster.kill(0)?;
    prometheus.wait_for("etcdMembersDown", Firing)?;
    prometheus.wait_for_results(UNREACHED, 1)?;
    expect_panel(prometheus, "detcd", MAY_FAIL, "== 0", || {})?;

    cluster.kill(1)?;
    prometheus.wait_for("etcdNoLeader", Firing)?;
    prometheus.wait_for("etcdInsufficientMembers", Firing)?;
    expect_panel(prometheus, "detcd", MAY_FAIL, "== -1", || {})?;

    // The client gives up before the server does.
    let time_out = || {
        let survivor = &cluster.members[2].client_url;
        detcdctl(survivor).args(["get", "k", "--command-timeout=700ms"]).succeeds();
    };
    expect_panel(prometheus, "detcd", "Failed requests", "> 0.5", time_out)?;
    expect_panel(prometheus, "detcd", "Request latency", "> 0.5", time_out)?;

    // With kubeadm's feature gate, the only running member waits for its peers to compare hashes.
    // That must not be reported as corruption.
    cluster.kill(2)?;
    cluster.spawn_with(2, &["--feature-gates=InitialCorruptCheck=true"])?;
    prometheus.wait_for("detcdMemberNotServing", Firing)?;
    let quarantined = prometheus.count_results("max_over_time(detcd_quarantined[10m]) > 0")?;
    ensure!(quarantined == 0, "member waiting for peers was reported as quarantined");

    cluster.spawn(0)?;
    cluster.spawn(1)?;
    prometheus.wait_for("detcdMemberNotServing", Resolved)?;
    prometheus.wait_for("etcdNoLeader", Resolved)?;
    prometheus.wait_for("etcdInsufficientMembers", Resolved)?;
    prometheus.wait_for("etcdMembersDown", Resolved)
}

/// Fills the quota, and frees it again.
fn check_quota_alert(prometheus: &Prometheus, cluster: &Cluster) -> Result<()> {
    // Small values fill the space left by the large ones.
    for size in [100_000, 1000] {
        let value = "x".repeat(size);
        while ctl(cluster, &["put", "full", &value]) {}
    }
    prometheus.wait_for("etcdDatabaseQuotaExceeded", Firing)?;

    // Deleted keys use space until they are compacted.
    ctl(cluster, &["del", "full"]);
    let mut revision = 2;
    while ctl(cluster, &["compaction", &revision.to_string()]) {
        revision += 1;
    }
    prometheus.wait_for("etcdDatabaseQuotaExceeded", Resolved)
}

/// Runs the client. Returns whether it succeeded.
fn ctl(cluster: &Cluster, words: &[&str]) -> bool {
    detcdctl(&cluster.endpoints().join(",")).args(words).succeeds()
}
