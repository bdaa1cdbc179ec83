//! Tests `detcdctl` against real server processes. Covers its output, the guide's commands for etcd
//! users, and the findings of `doctor`.
//!
//! `testdata/commands.txt` lists commands and their expected output in the `harness::transcript`
//! format. `REWRITE=1` records it from `detcdctl`, so it only detects changes. The comparison with
//! `etcdctl` is in `tests/external/clients/etcdctl`.

mod backup_compaction;
mod backup_memory;
mod backup_stale;
mod backup_status;
mod copied_members;
mod doctor;
mod endpoints;
mod escapes;
mod etcd_flags;
mod help;
mod hints;
mod input;
mod killed_locks;
mod large_files;
mod overwrites;
mod portable;
mod restore_newest;
mod set_aside;
mod timeline;
mod top;

use harness::transcript::{Step, Transcript};
use harness::{Cluster, Output, Run, Wait, eventually, retry, scratch_dir};
use std::io::Read;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

const TESTDATA: &str = "tests/ctl/testdata/commands.txt";
const WAIT: Wait = Wait::up_to(Duration::from_secs(90)).pause_ms(100);

fn start(count: usize, flags: &[&str]) -> Cluster {
    let binary = Path::new(harness::binary("detcd"));
    Cluster::start(binary, count, flags).unwrap()
}

/// Runs the client with `input` on stdin.
fn run(endpoints: &str, args: &[String], input: &str) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_detcdctl"));
    command.args(["--endpoints", endpoints]).args(args).run_with_input(input)
}

/// Runs a command line that must succeed, and returns its standard output.
fn stdout_of(endpoints: &str, line: &str, input: &str) -> String {
    let output = run(endpoints, &split_args(line), input);
    assert!(output.status.success(), "{line}: {output}");
    output.stdout
}

/// Splits a line at spaces, except within double quotes.
fn split_args(line: &str) -> Vec<String> {
    let mut args = Vec::new();
    let mut word = String::new();
    let mut is_quoted = false;
    for letter in line.chars() {
        match letter {
            '"' => is_quoted = !is_quoted,
            ' ' if !is_quoted => args.push(std::mem::take(&mut word)),
            _ => word.push(letter),
        }
    }
    args.push(word);
    args
}

/// Masks what differs from run to run: IDs, terms, ports, sizes and times.
fn masked(text: &str) -> String {
    let mut masked = String::new();
    let mut word = String::new();
    for letter in text.chars().chain(['\n']) {
        if letter.is_ascii_alphanumeric() {
            word.push(letter);
            continue;
        }

        let is_number = word.len() > 4 && word.bytes().all(|byte| byte.is_ascii_digit());
        // IDs are printed without leading zeros, so they may have fewer than 16 digits.
        let is_id = word.len() > 8 && word.bytes().all(|byte| byte.is_ascii_hexdigit());
        // A candidate whose vote is slow to sync campaigns again, even in a single-member cluster.
        let is_term = masked.ends_with("\"raft_term\":");
        masked.push_str(if is_number || is_id || is_term { "_" } else { &word });
        word.clear();
        masked.push(letter);
    }
    masked.pop();

    let masked = masked.replace('\0', "(zero)");
    masked.lines().map(masked_line).collect::<Vec<_>>().join("\n")
}

/// Masks Raft indexes and table column widths, which depend on the IDs.
fn masked_line(line: &str) -> String {
    if line.starts_with("+-") {
        "+--".to_string()
    } else if line.contains("Raft") {
        // Members append internal entries at unpredictable times.
        line.split(" : ").next().unwrap_or(line).to_string()
    } else if line.starts_with('|') {
        line.split_whitespace().collect::<Vec<_>>().join(" ")
    } else {
        line.to_string()
    }
}

#[test]
fn ids_with_leading_zeros_are_masked() {
    let line = format!(r#""cluster_id":"{:x}","revision":2"#, 0x00ab_cdef_0123_4567_u64);
    assert_eq!(masked(&line), r#""cluster_id":"_","revision":2"#);
}

/// Masks output and normalizes it for a transcript, as whole lines without trailing spaces.
fn masked_lines(stdout: &str) -> String {
    masked(stdout).lines().map(|line| format!("{}\n", line.trim_end())).collect()
}

#[test]
fn command_output_matches_the_recorded_transcript() {
    let cluster = start(1, &[]);
    let endpoint = cluster.endpoints().remove(0);
    let address = endpoint.rsplit('/').next().unwrap();
    let expected = Transcript::read(Path::new(TESTDATA), |label| panic!("unknown label {label}"));
    let expected = expected.unwrap();
    assert!(!expected.steps.is_empty());

    let mut found = Transcript::default();
    for step in &expected.steps {
        let output = run(address, &split_args(&step.command), "");
        found.steps.push(Step {
            command: step.command.clone(),
            stdout: masked_lines(&output.stdout),
            stderr: masked_lines(&output.stderr),
            exit_code: output.status.code().unwrap(),
        });
    }

    if std::env::var_os("REWRITE").is_some() {
        std::fs::write(TESTDATA, found.to_string()).unwrap();
        return;
    }
    for (expected, found) in expected.steps.iter().zip(&found.steps) {
        assert!(expected == found, "\n{expected}---- is now\n{found}");
    }
}

#[test]
fn tools_exit_silently_on_broken_pipe() {
    let cluster = start(1, &[]);
    let ctl = env!("CARGO_BIN_EXE_detcdctl");
    let utl = env!("CARGO_BIN_EXE_detcdutl");

    for (tool, line) in
        [(ctl, "put a 1"), (ctl, "endpoint status"), (ctl, "completion bash"), (utl, "version")]
    {
        let (_, writer) = std::io::pipe().unwrap();
        let mut command = Command::new(tool);
        command.env("ETCDCTL_ENDPOINTS", &cluster.endpoints()[0]).args(split_args(line));
        let output = command.stdout(writer).output().unwrap();

        // A shell reports this code for a process killed by SIGPIPE.
        assert_eq!(output.status.code(), Some(141), "{line}");
        assert_eq!(output.stderr, b"", "{line}");
    }
}

/// Runs the first example in the users reference. There is no terminal, so passwords are appended
/// to the user names.
#[test]
fn the_example_with_users_works_as_it_is_written() {
    let page = include_str!("../../../../docs/reference/users.md");
    let example = page.split("```").nth(1).unwrap();
    let cluster = start(1, &["--bcrypt-cost=4"]);
    let endpoint = cluster.endpoints().remove(0);
    stdout_of(&endpoint, "put /config/db/url here", "");

    let mut output = String::new();
    for line in example.trim().lines() {
        let command = line.trim_start_matches("etcdctl ").split('#').next().unwrap();
        let mut command = command.trim().to_string();
        for login in ["user add root", "user add alice", "--user root", "--user alice"] {
            command = command.replace(login, &format!("{login}:secret"));
        }
        output += &stdout_of(&endpoint, &command, "");
    }

    let end = "Authentication Enabled\n/config/db/url\nhere\nAuthentication Disabled\n";
    assert!(output.ends_with(end), "{output}");
    stdout_of(&endpoint, "put anybody may", "");
}

/// Runs the guide's commands verbatim.
#[test]
fn guide_commands_run_successfully() {
    let cluster = start(3, &[]);
    let endpoint = cluster.endpoints().remove(0);
    let ctl = |line: &str| stdout_of(&endpoint, line, "");

    ctl("put /config/db/url \"jdbc:mysql://mysql:3306/orders\"");
    ctl("put /config/db/password \"secret123\"");
    assert_eq!(ctl("get /config/db/url"), "/config/db/url\njdbc:mysql://mysql:3306/orders\n");
    assert_eq!(ctl("get /config/ --prefix").lines().count(), 4);
    assert_eq!(ctl("del /config/db/password"), "1\n");

    let txn = "compares:\nvalue(\"/lock/order\") = \"\"\nsuccess:\nput /lock/order \"node1\"\n\
               failure:\nget /lock/order\n";
    assert_eq!(stdout_of(&endpoint, "txn", txn), "FAILURE\n\n");
    ctl("put /lock/order \"\"");
    assert_eq!(stdout_of(&endpoint, "txn", txn), "SUCCESS\n\nOK\n");

    let granted = ctl("lease grant 30");
    let lease = granted.split(' ').nth(1).expect("awk '{print $2}'");
    ctl(&format!("put /lock/order \"node1\" --lease={lease}"));
    assert!(ctl(&format!("lease keep-alive --once {lease}")).contains("keepalived with TTL(30)"));
    ctl(&format!("lease revoke {lease}"));
    assert_eq!(ctl("get /lock/order"), "");

    assert!(ctl("member list -w table").contains("| started |"));
    // Members must be connected for five seconds before another can join.
    let add = split_args("member add etcd4 --peer-urls=http://127.0.0.1:1");
    let wait = Wait::up_to(Duration::from_secs(30)).pause_ms(200);
    let added = retry(wait, || run(&endpoint, &add, "").into_result()).unwrap();
    assert!(added.contains("ETCD_INITIAL_CLUSTER_STATE=\"existing\""), "{added}");
    let id = added.split_whitespace().nth(1).unwrap();
    ctl(&format!("member update {id} --peer-urls=http://127.0.0.1:2"));
    ctl(&format!("member remove {id}"));

    let dir = scratch_dir("ctl").unwrap();
    let backup = dir.join("etcd-snapshot.db").display().to_string();
    ctl(&format!("snapshot save {backup}"));
    assert!(ctl(&format!("snapshot status {backup} -w table")).contains("| TOTAL KEYS |"));
    let restored = dir.join("restored").display().to_string();
    ctl(&format!(
        "snapshot restore {backup} --name etcd1 --initial-cluster \
         \"etcd1=http://127.0.0.1:1,etcd2=http://127.0.0.1:2\" --initial-cluster-token t \
         --initial-advertise-peer-urls http://127.0.0.1:1 --data-dir {restored}"
    ));
    std::fs::remove_dir_all(dir).unwrap();

    // The guide's line of Python reads [0]['Status']['header']['revision'].
    let status = ctl("endpoint status --write-out=\"json\"");
    let revision = status.split("\"revision\":").nth(1).and_then(|rest| rest.split(',').next());
    let revision = revision.unwrap();
    assert!(status.starts_with("[{\"Endpoint\":"), "{status}");
    assert_eq!(ctl(&format!("compact {revision}")), format!("compacted revision {revision}\n"));
    assert_eq!(ctl("defrag --cluster").lines().count(), 3);
    assert_eq!(ctl("endpoint health --cluster").matches(" is healthy").count(), 3);
    ctl("alarm disarm");
}

/// A client that runs until this is dropped.
struct Running {
    child: Child,
}

impl Running {
    fn spawn(endpoint: &str, line: &str) -> Running {
        let mut command = Command::new(env!("CARGO_BIN_EXE_detcdctl"));
        command.args(["--endpoints", endpoint]).args(split_args(line));
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        Running { child: command.spawn().unwrap() }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // Both calls are harmless if the process has already exited.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

#[test]
fn lock_exits_when_lease_is_not_renewed() {
    let cluster = start(1, &[]);
    let mut holder = Running::spawn(&cluster.endpoints()[0], "lock --ttl=5 name");
    holder.child.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();

    cluster.freeze(0).unwrap();
    eventually(WAIT, "it ends", || holder.child.try_wait().unwrap().is_some());
    let errors = std::io::read_to_string(holder.child.stderr.take().unwrap()).unwrap();
    assert!(errors.contains("session expired"), "{errors}");
}

#[test]
fn mirror_reauthenticates_after_source_restart() {
    let mut source = start(1, &[]);
    let target = start(1, &[]);
    let from = source.endpoints().remove(0);
    let to = target.endpoints().remove(0);
    for line in ["user add root:secret", "user grant-role root root", "auth enable"] {
        stdout_of(&from, line, "");
    }

    let _mirror = Running::spawn(&from, &format!("--user=root:secret make-mirror {to}"));
    for value in ["before", "after"] {
        stdout_of(&from, &format!("--user=root:secret put key {value}"), "");
        eventually(WAIT, value, || stdout_of(&to, "get key", "").contains(value));

        source.kill(0).unwrap();
        source.spawn(0).unwrap();
        source.wait_ready(0, Duration::from_secs(60)).unwrap();
    }
}

#[test]
fn each_binary_prints_version_and_commit() {
    for name in ["detcd", "detcdctl", "detcdutl"] {
        let output = Command::new(harness::binary(name)).arg("--version").output().unwrap();
        let stdout = String::from_utf8_lossy(&output.stdout);
        let commit = stdout.split_once(concat!(" ", env!("CARGO_PKG_VERSION"), "+"));
        assert!(commit.is_some_and(|(_, commit)| commit.trim().len() >= 7), "{name}: {output:?}");
    }
}

#[test]
fn searching_for_the_etcd_version_finds_only_the_first_line() {
    for (name, tool) in [("detcd", "etcd"), ("detcdctl", "etcdctl"), ("detcdutl", "etcdutl")] {
        let stdout = Command::new(harness::binary(name)).arg("version").run_ok();
        let stdout = stdout.to_lowercase();

        assert!(stdout.starts_with(&format!("{tool} version: 3.")), "{stdout}");
        assert_eq!(stdout.matches(&format!("{tool} version")).count(), 1, "{stdout}");
    }
}
