//! Lets a real Prometheus watch real members. It runs every query of the dashboard. Alerts must
//! fire and end: members stop, the space runs out, a disk is slow, a certificate ends soon. Every
//! series that they or etcd's own alerts and dashboards read must have come from a member or
//! an archiver.

use harness::certificates::Certificates;
use harness::{Archiver, Cluster, Run, Wait, detcdctl, faults, http, retry, scratch_dir};
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

const ALERTS: &str = "packaging/prometheus/alerts.yaml";
const DASHBOARD: &str = "packaging/prometheus/dashboard.json";
/// How long an alert may take. The real ones wait for minutes.
const ALERT_MAX: Duration = Duration::from_secs(60);

/// What etcd's alerts and dashboards (`contrib/mixin`) read and ours do not.
const OF_ETCD: [&str; 7] = [
    "etcd_mvcc_db_total_size_in_use_in_bytes",
    "etcd_network_peer_received_bytes_total",
    "etcd_network_peer_sent_bytes_total",
    "etcd_server_proposals_committed_total",
    r#"grpc_server_started_total{grpc_type="unary"}"#,
    r#"grpc_server_started_total{grpc_service="etcdserverpb.Watch",grpc_type="bidi_stream"}"#,
    r#"grpc_server_handled_total{grpc_service="etcdserverpb.Lease",grpc_type="bidi_stream"}"#,
];
/// How etcd's alert `etcdMembersDown` finds a member that is down but not scraped.
const UNREACHED: &str = "sum by (To) (rate(etcd_network_peer_sent_failures_total[10s])) > 0.01";

/// A running Prometheus, which ends with this value.
struct Prometheus {
    child: Child,
    port: u16,
    dir: PathBuf,
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
        drop(std::fs::remove_dir_all(&self.dir));
    }
}

impl Prometheus {
    /// Watches a cluster, one with TLS, and an archiver.
    fn start(
        binary: &Path,
        cluster: &Cluster,
        secure: &Cluster,
        archiver: &Archiver,
    ) -> Result<Prometheus, String> {
        let text = |error: std::io::Error| error.to_string();
        let dir = scratch_dir("prometheus").map_err(text)?;
        let port = harness::free_ports(1).map_err(text)?[0];
        // The rules as they are, but impatient.
        let rules = std::fs::read_to_string(ALERTS).map_err(text)?;
        let is_pause = |line: &str| line.trim_start().starts_with("for: ");
        let rules: Vec<&str> = rules.lines().filter(|line| !is_pause(line)).collect();
        let rules = rules.join("\n").replace("[5m]", "[10s]");
        std::fs::write(dir.join("alerts.yaml"), rules).map_err(text)?;
        let hosts = |cluster: &Cluster| {
            cluster.endpoints().iter().map(|url| host(url)).collect::<Vec<String>>()
        };
        let times = "scrape_interval: 500ms, scrape_timeout: 400ms, evaluation_interval: 500ms";
        let job = |name: &str, cluster: &Cluster| {
            format!("job_name: {name}, static_configs: [{{targets: {:?}}}]", hosts(cluster))
        };
        let tls = "scheme: https, tls_config: {insecure_skip_verify: true}";
        let jobs = [
            job("detcd", cluster),
            format!("{}, {tls}", job("detcd-secure", secure)),
            format!("job_name: archiver, static_configs: [{{targets: [{:?}]}}]", archiver.address),
        ];
        let config = format!(
            "global: {{{times}}}\nrule_files: [alerts.yaml]\nscrape_configs: [{{{}}}]\n",
            jobs.join("}, {")
        );
        std::fs::write(dir.join("prometheus.yml"), config).map_err(text)?;
        let child = Command::new(binary)
            .arg(format!("--config.file={}", dir.join("prometheus.yml").display()))
            .arg(format!("--storage.tsdb.path={}", dir.join("data").display()))
            .arg(format!("--web.listen-address=127.0.0.1:{port}"))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .map_err(|error| format!("{}: {error}", binary.display()))?;
        Ok(Prometheus { child, port, dir })
    }

    /// Calls the API, and returns what is in `data`.
    fn get(&self, path: &str) -> Result<Value, String> {
        let request = http::Request::get(&format!("127.0.0.1:{}", self.port), path);
        let body = request.send().map_err(|error| format!("{path}: {error}"))?.body;
        let response: Value =
            serde_json::from_str(&body).map_err(|error| format!("{path}: {error}: {body}"))?;
        match response["status"] == "success" {
            true => Ok(response["data"].clone()),
            false => Err(format!("{path}: {response}")),
        }
    }

    /// The number of results of a query.
    fn query(&self, query: &str) -> Result<usize, String> {
        let escaped: String = query.bytes().map(|byte| format!("%{byte:02x}")).collect();
        let data = self.get(&format!("/api/v1/query?query={escaped}"))?;
        // A single number is no list.
        Ok(match data["resultType"] == "scalar" {
            true => 1,
            false => data["result"].as_array().map_or(0, Vec::len),
        })
    }

    /// Waits until a query has so many results.
    fn wait_for_results(&self, query: &str, count: usize) -> Result<(), String> {
        retry(Wait::up_to(ALERT_MAX).pause_ms(200), || match self.query(query) {
            Ok(found) if found == count => Ok(()),
            other => Err(format!("{query}: {other:?} results, not {count}")),
        })
    }

    fn firing(&self) -> Result<Vec<String>, String> {
        let data = self.get("/api/v1/alerts")?;
        let alerts = data["alerts"].as_array().cloned().unwrap_or_default();
        let firing = alerts.iter().filter(|alert| alert["state"] == "firing");
        let name = |alert: &Value| alert["labels"]["alertname"].as_str().map(str::to_string);
        Ok(firing.filter_map(name).collect())
    }

    /// Waits until an alert fires, or until it has ended.
    fn wait(&self, alert: &str, fires: bool) -> Result<(), String> {
        self.wait_during(|| {}, alert, fires)
    }

    /// Like `wait`, while some work is done again and again.
    fn wait_during(&self, work: impl Fn(), alert: &str, fires: bool) -> Result<(), String> {
        let begin = Instant::now();
        loop {
            work();
            let firing = self.firing()?;
            if firing.iter().any(|one| one == alert) == fires {
                println!("{alert} {}", if fires { "fires" } else { "has ended" });
                return Ok(());
            }
            if begin.elapsed() > ALERT_MAX {
                let wanted = if fires { "does not fire" } else { "does not end" };
                return Err(format!("{alert} {wanted}; these fire: {firing:?}"));
            }
            std::thread::sleep(Duration::from_millis(200));
        }
    }
}

/// An archiver, and a member for it that does not run at first.
struct Archived {
    archiver: Archiver,
    cluster: Cluster,
    scratch_dir: PathBuf,
}

impl Archived {
    fn start() -> std::io::Result<Archived> {
        let cluster = Cluster::prepare(Path::new(env!("CARGO_BIN_EXE_detcd")), 1, &[])?;
        let member = &cluster.members[0];
        let target = member.dir.with_file_name("archive").display().to_string();
        let scratch_dir = member.dir.with_file_name("scratch");
        std::fs::create_dir(&scratch_dir)?;

        let flags = ["--verify-every=1s", &format!("--scratch-dir={}", scratch_dir.display())];
        let archiver = Archiver::spawn(detcdctl(&member.client_url), &target, &flags)?;
        Ok(Archived { archiver, cluster, scratch_dir })
    }

    fn check_alerts(mut self, prometheus: &Prometheus) -> Result<(), String> {
        let alerts = ["detcdArchiveIsBehind", "detcdArchiveHasNoBase", "detcdArchiveIsNotVerified"];
        for alert in alerts {
            prometheus.wait(alert, true)?;
        }
        self.cluster.spawn(0).map_err(crate::text)?;
        for alert in alerts {
            prometheus.wait(alert, false)?;
        }

        // Damage would be repaired before Prometheus sees it. This failure lasts.
        let aside = self.scratch_dir.with_file_name("aside");
        std::fs::rename(&self.scratch_dir, &aside).map_err(crate::text)?;
        prometheus.wait("detcdArchiveVerificationFailed", true)?;
        std::fs::rename(&aside, &self.scratch_dir).map_err(crate::text)?;
        prometheus.wait("detcdArchiveVerificationFailed", false)?;

        prometheus.wait("detcdArchiverDown", false)?;
        drop(self.archiver);
        prometheus.wait("detcdArchiverDown", true)
    }
}

fn host(url: &str) -> String {
    url.rsplit('/').next().unwrap_or_default().to_string()
}

/// Runs the client. Returns whether it succeeded.
fn ctl(cluster: &Cluster, words: &[&str]) -> bool {
    ctl_at(&cluster.endpoints().join(","), words)
}

fn ctl_at(endpoints: &str, words: &[&str]) -> bool {
    detcdctl(endpoints).args(words).succeeds()
}

pub(crate) fn run(binary: &Path) -> Result<(), String> {
    let text = |error: std::io::Error| error.to_string();
    Command::new(binary.with_file_name("promtool"))
        .args(["test", "rules", "packaging/prometheus/alerts_test.yaml"])
        .try_run_ok()
        .map_err(text)?;
    println!("promtool: every alert fires when it should, and not before");

    let detcd = Path::new(env!("CARGO_BIN_EXE_detcd"));
    let flags = ["--quota-backend-bytes=2000000", "--metrics=extensive"];
    let mut cluster = Cluster::start(detcd, 3, &flags).map_err(text)?;
    let few_days = Duration::from_secs(5 * 86_400);
    let certificates = Certificates::valid_for(Some(few_days)).map_err(|e| e.to_string())?;
    let secure = certificates.start(detcd, 1, false).map_err(text)?;
    let archived = Archived::start().map_err(text)?;
    let prometheus = Prometheus::start(binary, &cluster, &secure, &archived.archiver)?;
    prometheus.wait_for_results("up == 1", 5)?;
    dashboard(&prometheus, &cluster)?;

    prometheus.wait("detcdCertificateEnds", true)?;
    std::fs::write(certificates.key(), "not a key").map_err(text)?;
    prometheus.wait("detcdTLSReloadFailed", true)?;
    let renewed = Certificates::new().map_err(|error| error.to_string())?;
    for (new, old) in
        [(renewed.key(), certificates.key()), (renewed.certificate(), certificates.certificate())]
    {
        std::fs::copy(new, old).map_err(text)?;
    }
    prometheus.wait("detcdCertificateEnds", false)?;
    prometheus.wait("detcdTLSReloadFailed", false)?;

    slow_disk(&prometheus, &mut cluster)?;
    archived.check_alerts(&prometheus)?;

    cluster.kill(0).map_err(text)?;
    prometheus.wait("etcdMembersDown", true)?;
    prometheus.wait_for_results(UNREACHED, 1)?;
    cluster.kill(1).map_err(text)?;
    prometheus.wait("etcdNoLeader", true)?;
    prometheus.wait("etcdInsufficientMembers", true)?;
    waits_for_the_comparison(&prometheus, &mut cluster)?;
    for index in [0, 1] {
        cluster.spawn(index).map_err(text)?;
    }
    for alert in
        ["detcdMemberNotServing", "etcdNoLeader", "etcdInsufficientMembers", "etcdMembersDown"]
    {
        prometheus.wait(alert, false)?;
    }

    for size in [100_000, 1000] {
        let value = "x".repeat(size);
        while ctl(&cluster, &["put", "full", &value]) {}
    }
    prometheus.wait("etcdDatabaseQuotaExceeded", true)?;
    // Only a compaction frees the space of what was deleted.
    let mut revision = 1;
    ctl(&cluster, &["del", "full"]);
    while ctl(&cluster, &["compaction", &(revision + 1).to_string()]) {
        revision += 1;
    }
    prometheus.wait("etcdDatabaseQuotaExceeded", false)?;

    start_migration(&mut cluster).map_err(text)?;
    prometheus.wait_for_results("detcd_migration_lag_revisions", 3)?;
    all_series_are_real(&prometheus)
}

/// Starts all members anew with `--follow`, without which they have no metrics of a migration.
fn start_migration(cluster: &mut Cluster) -> std::io::Result<()> {
    for index in 0..cluster.members.len() {
        cluster.kill(index)?;
        cluster.wipe(index)?;
    }
    for index in 0..cluster.members.len() {
        cluster.spawn_with(index, &["--follow=http://127.0.0.1:1"])?;
    }
    Ok(())
}

/// Checks that each selector in the alerts and the dashboard has matched a series in this run.
fn all_series_are_real(prometheus: &Prometheus) -> Result<(), String> {
    let read = |path| std::fs::read_to_string(path).map_err(|error| error.to_string());
    let text = (read(ALERTS)? + &read(DASHBOARD)?).replace("\\\"", "\"");
    let text = text.replace("$job", ".*").replace("$instance", ".*");
    let selector = |(at, _)| {
        let start = text[..at].trim_end_matches(|c: char| c.is_alphanumeric() || c == '_').len();
        Some(&text[start..=at + text[at..].find('}')?])
    };
    let selectors = text.match_indices("{job=").filter_map(selector);
    let selectors: BTreeSet<&str> = selectors.chain(OF_ETCD).collect();
    for selector in &selectors {
        if prometheus.query(&format!("count_over_time({selector}[1h])"))? == 0 {
            return Err(format!("no member has served {selector}"));
        }
    }
    println!("{} selectors have matched series of real members", selectors.len());
    Ok(())
}

/// Restarts the only running member with kubeadm's gate. No alert may call its data corrupt.
fn waits_for_the_comparison(prometheus: &Prometheus, cluster: &mut Cluster) -> Result<(), String> {
    let text = |error: std::io::Error| error.to_string();
    cluster.kill(2).map_err(text)?;
    cluster.spawn_with(2, &["--feature-gates=InitialCorruptCheck=true"]).map_err(text)?;
    prometheus.wait("detcdMemberNotServing", true)?;
    match prometheus.query("max_over_time(detcd_quarantined[10m]) > 0")? {
        0 => Ok(()),
        _ => Err("a member that waits for the others is called quarantined".to_string()),
    }
}

/// Gives a member a very slow disk, and a full one for its audit log, for a while. (A test machine
/// may be slow by itself.)
fn slow_disk(prometheus: &Prometheus, cluster: &mut Cluster) -> Result<(), String> {
    let text = |error: std::io::Error| error.to_string();
    let library = faults::library(&prometheus.dir).map_err(text)?;
    for (launcher, fires) in
        [(faults::launcher(&library, "SYNC_MS=700"), true), (Vec::new(), false)]
    {
        cluster.kill(2).map_err(text)?;
        cluster.members[2].launcher = launcher;
        let audit: &[&str] =
            if fires { &["--audit-log=/dev/full", "--audit-rules=all"] } else { &[] };
        cluster.spawn_with(2, audit).map_err(text)?;
        // A member responds only once it has synced the write itself.
        let endpoint = cluster.endpoints().remove(2);
        let load = || {
            ctl_at(&endpoint, &["put", "a", "b"]);
        };
        prometheus.wait_during(load, "etcdVeryHighFsyncDurations", fires)?;
        prometheus.wait_during(load, "detcdDroppedLogLines", fires)?;
        if fires {
            prometheus.wait_during(load, "etcdGRPCRequestsSlow", true)?;
        }
    }
    Ok(())
}

/// Runs every query of the dashboard as Grafana would. Each must have a number under a light load.
fn dashboard(prometheus: &Prometheus, cluster: &Cluster) -> Result<(), String> {
    let text = std::fs::read_to_string(DASHBOARD).map_err(|error| error.to_string())?;
    let dashboard: Value = serde_json::from_str(&text).map_err(|error| error.to_string())?;
    let mut queries = 0;
    for panel in dashboard["panels"].as_array().ok_or("it has panels")? {
        let title = panel["title"].as_str().unwrap_or_default();
        for target in panel["targets"].as_array().unwrap_or(&Vec::new()) {
            let query = target["expr"].as_str().unwrap_or_default();
            let query = query.replace("$job", ".*").replace("$instance", ".*");
            // A quantile of no measurements is NaN, which draws nothing.
            let query = format!("({}) > -Inf", query.replace("$__rate_interval", "30s"));
            let begin = Instant::now();
            while prometheus.query(&query)? == 0 {
                if begin.elapsed() > ALERT_MAX {
                    return Err(format!("the panel {title:?} stays empty: {query}"));
                }
                ctl(cluster, &["put", "k", "v"]);
                std::thread::sleep(Duration::from_secs(1));
            }
            queries += 1;
        }
    }
    println!("dashboard: {queries} queries have a response");
    Ok(())
}
