//! Tests that the tools identify the cause of an ongoing outage in a real cluster.

mod etcd_logs;
mod files;

use crate::{WAIT, run, split_args, start, stdout_of};
use anyhow::ensure;
use harness::certificates::Certificates;
use harness::{
    Cluster, Output, Run, eventually, faults, free_ports, http, metrics, retry, scratch_dir,
};
use std::fs;
use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// Retries a command until its output contains all of `texts`.
fn wait_for_output(endpoints: &str, line: &str, texts: &[&str]) -> Output {
    retry(WAIT, || {
        let output = run(endpoints, &split_args(line), "");
        ensure!(texts.iter().all(|text| output.combined().contains(text)), "{line}: {output}");
        Ok(output)
    })
    .unwrap()
}

/// Starts one member for each setting of `harness::faults`.
fn start_with_faults(dir: &Path, settings: &[&str]) -> Cluster {
    let library = faults::library(dir).unwrap();
    let mut cluster =
        Cluster::prepare(Path::new(harness::binary("detcd")), settings.len(), &[]).unwrap();
    for (index, setting) in settings.iter().enumerate() {
        cluster.members[index].launcher = faults::launcher(&library, setting);
        cluster.spawn(index).unwrap();
    }
    for index in 0..settings.len() {
        cluster.wait_ready(index, Duration::from_secs(120)).unwrap();
    }
    cluster
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: LD_PRELOAD")]
fn every_tool_names_two_stalled_disks_and_no_liveness_probe_fails() {
    let dir = scratch_dir("stall").unwrap();
    let switch = dir.join("hang");
    let hang = format!("SYNC_HANGS_WHILE={}", switch.display());
    let cluster = start_with_faults(&dir, &[&hang, &hang, "CLOCK_AHEAD_S=60"]);
    let urls = cluster.endpoints();
    fs::write(&switch, "").unwrap();

    let disks = ["disk of m0 is stalled", "disk of m1 is stalled"];
    let hints = wait_for_output(&urls[2], "put a b --command-timeout=2s", &disks).stderr;
    assert!(!hints.contains("fix the network"), "{hints}");
    let doctor =
        wait_for_output(&urls[2], "doctor", &[disks[0], disks[1], "BROKEN   No quorum: 1 of 3"]);
    assert_eq!(doctor.status.code(), Some(1));
    wait_for_output(&urls[2], "timeline", &["failed writes: "]);
    wait_for_output(&urls[2], "top", &disks);
    wait_for_output(
        &urls[2],
        "timeline",
        &["STILL OPEN: the disk of m0", "the clock of m2 is skewed"],
    );

    eventually(WAIT, "/health fails", || http::get(&urls[0], "/health").body.contains("STALLED"));
    for path in ["/livez", "/health?serializable=true"] {
        assert_eq!(http::get(&urls[0], path).status, 200, "{path}");
    }
    assert!(metrics::value(&urls[0], "detcd_disk_stall_seconds").unwrap() > 0.0);
    eventually(WAIT, "it is logged", || cluster.log(0).unwrap().contains("disk is stalled"));

    fs::remove_file(switch).unwrap();
    eventually(WAIT, "/health recovers", || http::get(&urls[0], "/health").status == 200);
    wait_for_output(
        &urls[2],
        "timeline",
        &["over: the disk of m0 is stalled", ", and the disk of m"],
    );
    fs::remove_dir_all(dir).unwrap();
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: LD_PRELOAD")]
fn a_member_whose_disk_hangs_from_its_start_serves_its_recording() {
    let dir = scratch_dir("hang").unwrap();
    let mut cluster = Cluster::prepare(Path::new(harness::binary("detcd")), 1, &[]).unwrap();
    cluster.members[0].launcher =
        faults::launcher(&faults::library(&dir).unwrap(), "HANG_PATH=.jsonl");
    cluster.spawn(0).unwrap();

    let texts = ["STILL OPEN: the disk of m0 is stalled", "cannot read the recording files of m0"];
    wait_for_output(&cluster.endpoints()[0], "timeline", &texts);
    fs::remove_dir_all(dir).unwrap();
}

#[test]
fn partition_timeline_needs_no_quorum_or_auth_and_leaks_no_data() {
    let mut cluster = start(3, &[]);
    let url = cluster.endpoints().remove(0);
    for line in ["put private-key private-value", "user add root:private", "auth enable"] {
        stdout_of(&url, line, "");
    }

    // Restart each member on a port that its peers don't know.
    for index in 0..3 {
        cluster.kill(index).unwrap();
    }
    for (index, port) in free_ports(3).unwrap().into_iter().enumerate() {
        let listen = format!("--listen-peer-urls=http://127.0.0.1:{port}");
        cluster.spawn_with(index, &[&listen]).unwrap();
    }

    let file = cluster.members[0].dir.with_extension("jsonl");
    let texts = ["STILL OPEN: the network is partitioned", "over: m2 is down"];
    wait_for_output(&url, "timeline", &texts);
    let fetched = stdout_of(&url, &format!("timeline --save {}", file.display()), "");
    let read = Command::new(env!("CARGO_BIN_EXE_detcdutl")).arg("timeline").arg(&file).run_ok();
    assert!(fetched.starts_with(&read), "{fetched}\n{read}");

    let saved = fs::read_to_string(file).unwrap();
    assert!(!saved.contains("private") && !saved.contains("root"), "{saved}");

    let hint = wait_for_output(&url, "put a b --dial-timeout=1s", &["Hint: "]).stderr;
    assert_eq!(hint.matches("detcdctl doctor").count(), 1, "{hint}");

    // After ten seconds, the members' catch-up reads have timed out. They must not count as failed
    // writes.
    let timeline =
        wait_for_output(&url, "timeline", &["STILL OPEN: m0 serves no clients for 1"]).stdout;
    assert!(metrics::value(&url, "etcd_server_read_indexes_failed_total").unwrap() > 0.0);
    assert!(!timeline.contains("failed writes"), "{timeline}");
}

#[test]
fn only_the_client_port_serves_the_recording() {
    let metrics_url = format!("http://127.0.0.1:{}", free_ports(1).unwrap()[0]);
    let cluster = start(1, &[&format!("--listen-metrics-urls={metrics_url}")]);
    let member = &cluster.members[0];
    for path in ["/flight", "/flight/files", "/flight/files/1/0"] {
        eventually(WAIT, path, || http::get(&member.client_url, path).status == 200);
        assert!(!http::get(&member.client_url, path).head.contains("access-control"));
        assert_eq!(http::get(&member.peer_url, path).status, 404);
        assert_eq!(http::get(&metrics_url, path).status, 404);
    }
    assert_eq!(http::get(&member.client_url, "/flight/files/../0").status, 404);
}

#[test]
fn recording_requires_a_client_certificate_under_mtls() {
    let certificates = Certificates::new().unwrap();
    let secure = certificates.start(Path::new(harness::binary("detcd")), 1, true).unwrap();
    let url = secure.endpoints().remove(0);
    let line = format!("timeline --cacert={}", certificates.ca());
    wait_for_output(&url, &line, &["no endpoint returned a recording"]);
    let line = format!("{line} --cert={} --key={}", certificates.certificate(), certificates.key());
    wait_for_output(&url, &line, &["leads term"]);
}

#[test]
fn untrusted_peer_certificate_is_reported_with_tls_error() {
    let ours = Certificates::new().unwrap();
    let others = Certificates::new().unwrap();
    let mut cluster = ours.start(Path::new(harness::binary("detcd")), 3, false).unwrap();

    cluster.kill(2).unwrap();
    let [certificate, key, _] = others.peer_flags();
    cluster.spawn_with(2, &[&certificate, &key]).unwrap();

    let line = format!("doctor --cacert={}", ours.ca());
    let texts = ["Connections are rejected between m2 and each of m0, m1", "certificate"];
    let found = wait_for_output(&cluster.endpoints()[0], &line, &texts).stdout;
    assert!(found.contains("UnknownIssuer") || found.contains("unknown certificate"), "{found}");
}

#[test]
fn hint_distinguishes_unresponsive_from_unreachable_member() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = silent.local_addr().unwrap().to_string();
    let line = "put a b --dial-timeout=1s --command-timeout=1s";
    wait_for_output(
        &address,
        line,
        &["The member accepts connections but does not respond in time."],
    );
}

#[test]
fn hint_does_not_blame_the_member_for_a_zero_command_timeout() {
    let cluster = start(1, &[]);
    let line = "get a --command-timeout=0";
    wait_for_output(&cluster.endpoints()[0], line, &["--command-timeout of 0 expires immediately"]);
}

#[test]
fn doctor_reports_disabled_flight_recorder() {
    let cluster = start(1, &["--flight-recorder-bytes=0"]);
    wait_for_output(&cluster.endpoints()[0], "doctor", &["No flight recording from m0"]);
}

#[test]
fn live_page_survives_endpoint_failure_and_rejects_foreign_hosts() {
    let mut cluster = start(3, &[]);
    let member = cluster.endpoints().remove(0);
    let welcome = http::Request::get(&member, "/").header("Accept", "text/html").send().unwrap();
    assert!(welcome.body.contains("timeline --live"), "{welcome:?}");
    assert_eq!(http::get(&member, "/").status, 404);

    let live = LivePage::serve(&member);
    let url = &live.address;
    let data = format!("{}data", live.path);

    assert!(http::get(url, &live.path).body.contains("<canvas"));
    assert_eq!(http::Request::post(url, &data).send().unwrap().status, 405);
    for host in ["example.org", "localhost.example.org:80", "localhost:1@example.org"] {
        assert_eq!(http::Request::get(url, &data).host(host).send().unwrap().status, 421);
    }

    eventually(WAIT, "all is well", || {
        http::get(url, &data).body.contains("No member, disk or network faults")
    });
    cluster.kill(0).unwrap();
    eventually(WAIT, "it names m0", || http::get(url, &data).body.contains("m0 is down"));
}

#[test]
fn live_page_requires_the_token_in_its_url() {
    let cluster = start(1, &[]);
    let live = LivePage::serve(&cluster.endpoints()[0]);
    let other = LivePage::serve(&cluster.endpoints()[0]);

    for path in ["/", "/data", "//data", &other.path, &format!("{}data", other.path)] {
        assert_eq!(http::get(&live.address, path).status, 403, "{path}");
    }
    assert_eq!(http::get(&live.address, &live.path).status, 200);
}

/// A running `timeline --live`, and the two parts of the URL that it printed.
struct LivePage {
    process: Child,
    address: String,
    path: String,
}

impl LivePage {
    fn serve(endpoint: &str) -> LivePage {
        let mut command = Command::new(env!("CARGO_BIN_EXE_detcdctl"));
        command.args(["--endpoints", endpoint, "timeline", "--live"]).stdout(Stdio::piped());
        let process = command.spawn().unwrap();
        let mut page = LivePage { process, address: String::new(), path: String::new() };

        let mut lines = BufReader::new(page.process.stdout.take().unwrap()).lines();
        let line = lines.next().unwrap().unwrap();
        let url = line.split(' ').find_map(|word| word.strip_prefix("http://127.0.0.1:")).unwrap();
        let (port, path) = url.split_once('/').unwrap();
        page.address = format!("http://127.0.0.1:{port}");
        page.path = format!("/{path}");
        page
    }
}

impl Drop for LivePage {
    fn drop(&mut self) {
        harness::wait_or_kill(&mut self.process, Duration::ZERO).ok();
    }
}
