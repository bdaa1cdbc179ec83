//! Tests that `doctor` identifies faults in real members.

use crate::{run, split_args, start, stdout_of};
use anyhow::ensure;
use harness::certificates::Certificates;
use harness::{Cluster, Run, Wait, eventually, faults, http, retry, scratch_dir};
use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// Generous, because the machine may be busy.
const TIMEOUT: Duration = Duration::from_secs(120);

/// The output and exit code of `doctor`.
struct Diagnosis {
    text: String,
    code: Option<i32>,
}

fn diagnosis(endpoints: &str) -> Diagnosis {
    let output = run(endpoints, &split_args("doctor"), "");
    Diagnosis { text: output.stdout, code: output.status.code() }
}

/// Repeats `work` until the output of `doctor` contains `expected`.
fn wait_for_finding(endpoints: &str, expected: &str, mut work: impl FnMut()) -> String {
    retry(Wait::up_to(TIMEOUT).pause_ms(0), || {
        work();
        let found = diagnosis(endpoints).text;
        ensure!(found.contains(expected), "no {expected:?} in\n{found}");
        Ok(found)
    })
    .unwrap()
}

/// Puts a key through the JSON gateway.
fn put(endpoint: &str) {
    let body = r#"{"key": "YQ==", "value": "YQ=="}"#;
    let response = http::Request::post(endpoint, "/v3/kv/put").body(body).send().unwrap();
    assert!(response.body.contains("revision"), "{response:?}");
}

fn prepare(count: usize, flags: &[&str]) -> Cluster {
    let binary = Path::new(harness::binary("detcd"));
    Cluster::prepare(binary, count, flags).unwrap()
}

fn start_all(cluster: &mut Cluster) {
    for index in 0..cluster.members.len() {
        cluster.spawn(index).unwrap();
    }
    wait_for_all(cluster);
}

fn wait_for_all(cluster: &mut Cluster) {
    for index in 0..cluster.members.len() {
        cluster.wait_ready(index, TIMEOUT).unwrap();
    }
}

fn put_until_rejected(endpoints: &str, value_bytes: usize) {
    let put = ["put".to_string(), "a".to_string(), "x".repeat(value_bytes)];
    while run(endpoints, &put, "").status.success() {}
}

#[test]
fn healthy_cluster_gets_only_security_advice() {
    let cluster = start(3, &[]);
    let all = cluster.endpoints().join(",");

    let Diagnosis { text: healthy, code } = diagnosis(&all);
    assert!(!healthy.contains("BROKEN"), "{healthy}");
    assert_eq!(code, Some(0), "{healthy}");
    assert!(healthy.contains("Anyone who can reach a client port"), "{healthy}");
    assert!(healthy.contains("are not encrypted"), "{healthy}");

    let version = Command::new(harness::binary("detcd")).arg("--version").run().stdout;
    let version = version.split_whitespace().last().expect("the last word is detcd's version");
    assert!(version.starts_with(concat!(env!("CARGO_PKG_VERSION"), "+")), "{version}");
    assert!(healthy.contains(&format!("Running detcd {version}.")), "{healthy}");
    assert!(healthy.contains("\nFeature version "), "{healthy}");
}

#[test]
fn reports_nearly_full_and_exceeded_quota() {
    let cluster = start(1, &["--quota-backend-bytes=200000"]);
    let all = cluster.endpoints().join(",");

    put_until_rejected(&all, 50_000);
    let nearly_full = diagnosis(&all).text;
    assert!(nearly_full.contains("% of the quota is used"), "{nearly_full}");

    put_until_rejected(&all, 5_000);
    put_until_rejected(&all, 500);
    let Diagnosis { text: full, code } = diagnosis(&all);
    assert!(full.contains("BROKEN   The quota is exceeded"), "{full}");
    assert_eq!(code, Some(1), "{full}");
}

#[test]
fn reports_endpoints_of_different_clusters() {
    let cluster = start(1, &[]);
    let all = cluster.endpoints().join(",");

    let other = start(1, &[]);
    let mixed = diagnosis(&format!("{},{all}", other.endpoints()[0])).text;
    assert!(mixed.contains("belong to different clusters"), "{mixed}");
}

#[test]
fn reports_down_members_without_advising_a_restore() {
    let mut cluster = start(3, &[]);

    cluster.kill(1).unwrap();
    let first = cluster.endpoints().remove(0);
    wait_for_finding(&first, "0 more can fail before writes stop", || {});
    cluster.kill(2).unwrap();
    wait_for_finding(&first, "BROKEN   m2 is down", || {});
    let Diagnosis { text: two_down, code } = diagnosis(&first);
    assert!(!advises_data_loss(&two_down), "{two_down}");
    assert_eq!(code, Some(1), "{two_down}");
}

#[test]
fn detects_outage_that_just_began() {
    let open: (&[&str], _) = (&["put a a"], "doctor");
    let protected: (&[&str], _) =
        (&["user add root:secret", "auth enable"], "doctor --user=root:secret");

    for (setup_commands, doctor) in [open, protected] {
        let cluster = start(3, &[]);
        let url = cluster.endpoints().remove(0);
        for line in setup_commands {
            stdout_of(&url, line, "");
        }

        // Initially, m0 still reports that it is connected to both peers.
        cluster.freeze(1).unwrap();
        cluster.freeze(2).unwrap();
        let output = run(&url, &split_args(doctor), "");

        assert!(output.stdout.contains("BROKEN   m0 reaches no majority"), "{output}");
        assert!(!output.stdout.contains("3 of 3 voting members are connected"), "{output}");
        assert_eq!(output.status.code(), Some(1), "{output}");
    }
}

/// Whether following the advice could lose data.
fn advises_data_loss(found: &str) -> bool {
    ["restore", "replace"].iter().any(|word| found.to_lowercase().contains(word))
}

/// Asserts that `doctor` reports the cluster as unreachable and gives this advice.
fn assert_cannot_inspect(endpoint: &str, flags: &str, advice: &str) {
    let output =
        run(endpoint, &split_args(format!("doctor --dial-timeout=20s {flags}").trim()), "");
    let found = &output.stdout;

    assert!(found.contains("UNKNOWN  Cannot inspect the cluster"), "{flags}: {found}");
    assert!(found.contains(advice), "{flags}: {found}");
    assert!(!found.contains("BROKEN") && !advises_data_loss(found), "{flags}: {found}");
    assert_eq!(output.status.code(), Some(2), "{flags}: {found}");
}

#[test]
fn tls_failure_is_not_reported_as_broken() {
    let ours = Certificates::new().unwrap();
    let others = Certificates::new().unwrap();
    let binary = Path::new(harness::binary("detcd"));
    let secure = ours.start(binary, 1, true).unwrap();
    let url = secure.endpoints().remove(0);

    let trust = |of: &Certificates| format!("--cacert={}", of.ca());
    assert_cannot_inspect(&url, &trust(&others), "Specify its CA with --cacert");
    assert_cannot_inspect(&url, &trust(&ours), "with --cert and --key");
    let foreign =
        format!("{} --cert={} --key={}", trust(&ours), others.certificate(), others.key());
    assert_cannot_inspect(&url, &foreign, "with --cert and --key");
    assert_cannot_inspect(&url.replace("https:", "http:"), "", "whether it requires https://");
}

#[test]
fn wrong_port_credentials_or_address_are_not_reported_as_broken() {
    let mut plain = start(1, &[]);
    let url = plain.endpoints().remove(0);
    assert_cannot_inspect(&url.replace("http:", "https:"), "", "Try http://");
    assert_cannot_inspect(&plain.members[0].peer_url, "", "that it is a client port");

    for line in ["user add root:secret", "auth enable"] {
        stdout_of(&url, line, "");
    }
    assert_cannot_inspect(&url, "", "Log in with --user");
    assert_cannot_inspect(&url, "--user=root:wrong", "Log in with --user");

    plain.kill(0).unwrap();
    assert_cannot_inspect(&url, "", "Nothing is listening");
}

/// Starts three members whose advertised client URLs refuse connections.
fn start_with_unreachable_client_urls() -> Cluster {
    let mut cluster = prepare(3, &[]);
    for index in 0..3 {
        let hidden = format!("--advertise-client-urls=http://127.0.0.1:{}", index + 1);
        cluster.spawn_with(index, &[&hidden]).unwrap();
    }
    wait_for_all(&mut cluster);
    cluster
}

#[test]
fn reports_quorum_loss_that_began_just_before_the_first_poll() {
    let mut cluster = start_with_unreachable_client_urls();
    let first = cluster.endpoints().remove(0);
    put(&first);

    // The first poll returns immediately, before m0 detects that m2 is paused.
    cluster.kill(1).unwrap();
    cluster.signal(2, "-STOP").unwrap();

    let Diagnosis { text, code } = diagnosis(&first);
    assert!(text.contains("BROKEN"), "{text}");
    assert_eq!(code, Some(1), "{text}");
}

#[test]
fn members_unreachable_only_from_client_are_not_reported_as_down() {
    let cluster = start_with_unreachable_client_urls();

    let expected = "However, 3 of 3 voting members are connected to each other";
    let found = wait_for_finding(&cluster.endpoints()[0], expected, || {});
    assert!(!found.contains("BROKEN") && !advises_data_loss(&found), "{found}");
}

#[test]
fn first_member_back_after_power_failure_is_not_reported_as_corrupt() {
    let mut cluster = start(3, &["--feature-gates=InitialCorruptCheck=true"]);
    let all = cluster.endpoints().join(",");
    let first = cluster.endpoints().remove(0);

    // After restarting, m0 knows its peers' client URLs only if its log shows them as committed.
    // With m2 down, m0 must sync the second put, which also persists the first put's commit.
    cluster.kill(2).unwrap();
    for _ in 0..2 {
        eventually(TIMEOUT, "a put succeeds", || {
            run(&first, &split_args("put a a"), "").status.success()
        });
    }

    cluster.kill(0).unwrap();
    cluster.kill(1).unwrap();
    cluster.spawn(0).unwrap();

    let reason = "it is waiting for its peers to verify its data";
    for endpoints in [&all, &first] {
        let found =
            wait_for_finding(endpoints, &format!("m0 is not serving clients: {reason}"), || {});
        wait_for_finding(endpoints, "BROKEN   No quorum: 1 of 3", || {});
        assert!(!found.contains("are corrupt") && !advises_data_loss(&found), "{found}");
    }

    // Other commands give the reason too.
    let status = split_args("endpoint status --dial-timeout=200ms --command-timeout=1s");
    eventually(TIMEOUT, "endpoint status gives the reason", || {
        run(&first, &status, "").stderr.contains(reason)
    });

    cluster.spawn(1).unwrap();
    wait_for_finding(&all, "2 of 3 members respond", || {});
}

#[test]
fn a_member_that_was_added_and_not_started_is_counted_once() {
    let cluster = start(1, &[]);
    let running = cluster.endpoints().remove(0);
    stdout_of(&running, "member add m1 --learner --peer-urls=http://127.0.0.1:2", "");

    let both = format!("{running},http://127.0.0.1:1");
    let found = diagnosis(&both).text;
    assert!(found.starts_with("1 of 2 members responding."), "{found}");
}

#[test]
fn writes_fail_over_from_non_serving_member() {
    let cluster = start(1, &[]);
    let mut without_quorum = prepare(3, &[]);
    without_quorum.spawn(0).unwrap();
    let closed = without_quorum.endpoints().remove(0);
    wait_for_finding(&closed, "m0 is not serving clients", || {});

    for _ in 0..5 {
        stdout_of(&format!("{closed},{}", cluster.endpoints()[0]), "put key value", "");
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: LD_PRELOAD")]
fn reports_slow_disk_and_clock_skew() {
    let dir = scratch_dir("faults").unwrap();
    let library = faults::library(&dir).unwrap();
    let mut cluster = prepare(3, &[]);
    cluster.members[1].launcher = faults::launcher(&library, "SYNC_MS=15");
    cluster.members[2].launcher = faults::launcher(&library, "CLOCK_AHEAD_S=60");
    start_all(&mut cluster);
    let all = cluster.endpoints().join(",");
    let first = cluster.endpoints().remove(0);

    let slow = "m1: p99 fsync latency since startup";
    let found = wait_for_finding(&all, slow, || (0..100).for_each(|_| put(&first)));

    // Members report their time in whole seconds.
    let skew_message = |seconds| format!("The clock on m2 is about {seconds} s ahead of m");
    assert!((59..=61).any(|seconds| found.contains(&skew_message(seconds))), "{found}");
    fs::remove_dir_all(dir).unwrap();
}

#[test]
fn reports_frequent_elections() {
    let cluster = start(3, &[]);
    let all = cluster.endpoints().join(",");
    let ids = run(&all, &split_args("member list"), "").stdout;
    let ids: Vec<&str> = ids.lines().filter_map(|line| line.split(',').next()).collect();
    wait_for_finding(&all, " s since startup.", || {
        for id in &ids {
            // A transfer to the current leader is rejected.
            run(&all, &["move-leader".to_string(), (*id).to_string()], "");
        }
    });
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: /proc and prlimit")]
fn reports_too_many_open_files() {
    // With its peer connections, a member has enough files open that five more are within 20%.
    let cluster = start(3, &[]);
    let all = cluster.endpoints().join(",");

    // Set the limit just above the current number of open files.
    let pid = cluster.pids()[0].to_string();
    let open = fs::read_dir(format!("/proc/{pid}/fd")).unwrap().count();
    let limit = format!("--nofile={}", open + 5);
    let limited = Command::new("prlimit").args(["--pid", &pid, &limit]).status();
    assert!(limited.unwrap().success());
    wait_for_finding(&all, "file descriptors are in use", || {});
}

#[test]
fn reports_members_of_different_clusters() {
    let mut cluster = prepare(3, &[]);
    for index in 0..3 {
        // Give each member a different cluster token.
        let token = format!("--initial-cluster-token={index}");
        cluster.spawn_with(index, &[&token]).unwrap();
    }

    // The first member may report no leader before the others have even loaded their data.
    let all = cluster.endpoints().join(",");
    wait_for_finding(&all, "belong to different clusters", || {});
    wait_for_finding(&all, "BROKEN   No leader", || {});
}

#[test]
fn reports_full_disk() {
    let mut cluster = prepare(1, &["--disk-reserve-bytes=1000000000000000"]);
    cluster.spawn(0).unwrap();
    wait_for_finding(&cluster.endpoints()[0], "BROKEN   m0: its disk is full", || {});
}

#[test]
fn reports_corrupt_file() {
    let cluster = start(1, &["--snapshot-count=50", "--resident-bytes=0"]);
    let endpoint = cluster.endpoints().remove(0);
    let runs = cluster.members[0].dir.join("member/runs");

    let found = wait_for_finding(&endpoint, "BROKEN   m0: files are corrupt", || {
        for _ in 0..60 {
            put(&endpoint);
        }
        let files = fs::read_dir(&runs).into_iter().flatten().flatten();
        for file in files.filter(|file| file.path().extension().is_some_and(|end| end == "run")) {
            // The file may have just been removed.
            if let Ok(file) = OpenOptions::new().write(true).open(file.path()) {
                file.write_all_at(&[0x55; 10], 100).unwrap();
            }
        }
        run(&endpoint, &split_args("get a"), "");
    });
    assert!(found.contains("docs/runbooks/corruption.md"), "{found}");
}

#[test]
fn warns_about_expiring_certificate() {
    let time = Duration::from_secs(5 * 86_400 + 3600);
    let certificates = Certificates::valid_for(Some(time)).unwrap();
    let binary = Path::new(harness::binary("detcd"));
    let cluster = certificates.start(binary, 1, false).unwrap();

    let ca = certificates.ca();
    let doctor = ["doctor".to_string(), "--cacert".to_string(), ca];
    let output = run(&cluster.endpoints()[0], &doctor, "");
    let found = &output.stdout;
    assert!(
        found.contains("WARNING  m0: a certificate in --cert-file expires in 5 days."),
        "{found}"
    );
}

#[test]
fn does_not_suggest_authenticating_without_quorum() {
    let mut cluster = start(3, &[]);
    let all = cluster.endpoints().join(",");
    for line in ["user add root:secret", "user grant-role root root", "auth enable"] {
        let output = run(&all, &split_args(line), "");
        assert!(output.status.success(), "{output}");
    }

    cluster.kill(1).unwrap();
    cluster.kill(2).unwrap();

    let found = wait_for_finding(&all, "BROKEN   No quorum", || {});
    assert!(!found.contains("Cannot inspect"), "{found}");
}
