//! Two clusters of real processes: a source, and a detcd that follows it and stands in front.

use crate::binary;
use anyhow::ensure;
use detcd_client::{Client, Config};
use detcd_proto::raftpb::{MigrateRequest, MigrateResponse, MigrationState};
use harness::{Cluster, Run, Wait, detcdctl, retry_async};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

/// Longer than anything may take on a slow machine.
const WAIT_MAX: Duration = Duration::from_secs(90);

/// A source cluster and its copy. Each member of the copy forwards to one member of the source.
pub(crate) struct Pair {
    pub(crate) source: Cluster,
    pub(crate) copy: Cluster,
    /// The addresses that clients have.
    pub(crate) public: Vec<String>,
    /// Further flags of the copy.
    pub(crate) flags: Vec<String>,
    /// The password of `root`, if authentication is on.
    pub(crate) password: String,
}

/// A command of `detcdctl migrate` has failed.
#[derive(Debug)]
pub(crate) struct MigrateError {
    output: String,
}

/// `DETCD_SOURCE` names an etcd for the part of the source.
pub(crate) fn source_binary() -> PathBuf {
    std::env::var_os("DETCD_SOURCE").map_or_else(binary, PathBuf::from)
}

impl Pair {
    /// Starts the source, with its private addresses. The copy is only prepared.
    pub(crate) fn new(members: usize) -> Pair {
        let source = Cluster::prepare(&source_binary(), members, &[]).expect("a cluster");
        let copy = Cluster::prepare(&binary(), members, &[]).expect("a cluster");
        let ports = harness::free_ports(members).expect("ports");
        let public = ports.iter().map(|port| format!("http://127.0.0.1:{port}")).collect();
        let mut pair = Pair { source, copy, public, flags: Vec::new(), password: String::new() };
        for member in 0..members {
            pair.start_source(member);
        }
        for member in 0..members {
            pair.source.wait_ready(member, WAIT_MAX).expect("ready");
        }
        pair
    }

    pub(crate) fn start_source(&mut self, member: usize) {
        let advertised = format!("--advertise-client-urls={}", self.public[member]);
        self.source.spawn_with(member, &[&advertised]).expect("a process");
    }

    pub(crate) fn start_copy(&mut self, member: usize) {
        let private = &self.source.members[member].client_url;
        let public = &self.public[member];
        let mut flags = vec![
            format!("--follow={}", self.source.endpoints().join(",")),
            format!("--forward-url={private}"),
            format!("--listen-front-urls={public}"),
            format!("--advertise-client-urls={public}"),
        ];

        flags.extend(self.flags.clone());
        let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
        self.copy.spawn_with(member, &flags).expect("a process");
    }

    /// Starts all members of the copy, and waits until it is complete.
    pub(crate) async fn follow(&mut self) {
        for member in 0..self.public.len() {
            self.start_copy(member);
        }
        self.until("a copy", |state, _| !state.is_importing).await;
    }

    pub(crate) fn config(&self, endpoints: Vec<String>) -> Config {
        let user = if self.password.is_empty() { String::new() } else { "root".to_string() };
        let password = self.password.clone();
        Config { endpoints, user, password, command_timeout: WAIT_MAX, ..Config::default() }
    }

    pub(crate) async fn client(&self, endpoints: Vec<String>) -> Client {
        Client::connect(self.config(endpoints)).await.expect("a connection")
    }

    /// Waits until the status of the copy satisfies `holds`, and returns it.
    pub(crate) async fn until(
        &self,
        what: &str,
        holds: impl Fn(&MigrationState, &MigrateResponse) -> bool,
    ) -> MigrationState {
        let outcome = retry_async(WAIT_MAX, async || {
            let mut client = self.client(self.copy.endpoints()).await;
            let status = client.call(MigrateRequest::default()).await;
            if let Ok(status @ MigrateResponse { state: Some(state), .. }) = &status
                && holds(state, status)
            {
                return Ok(state.clone());
            }
            Err(status)
        })
        .await;

        outcome.unwrap_or_else(|status| {
            let logs = Vec::from_iter((0..self.public.len()).map(|at| self.copy.log(at)));
            panic!("no {what}: {status:?}, {logs:?}")
        })
    }

    /// Runs `detcdctl migrate` once, and returns its output.
    pub(crate) async fn migrate(&self, words: &str) -> Result<String, MigrateError> {
        let mut command = detcdctl(&self.copy.endpoints().join(","));
        if !self.password.is_empty() {
            command.arg(format!("--user=root:{}", self.password));
        }
        command.args(["--command-timeout=30s", "migrate"]).args(words.split(' '));

        let output = tokio::task::spawn_blocking(move || command.run()).await.expect("no panic");
        let text = output.combined();
        println!("migrate {words}: {text}");
        if output.status.success() { Ok(text) } else { Err(MigrateError { output: text }) }
    }

    /// Repeats a command until it succeeds: on a slow machine an attempt may run out of time.
    pub(crate) async fn must(&self, words: &str) -> String {
        retry_async(Wait::up_to(WAIT_MAX).pause_ms(200), async || self.migrate(words).await)
            .await
            .unwrap_or_else(|error| panic!("migrate {words}: {}", error.output))
    }

    /// Takes the slow way back, and types the commands that it prints. Afterwards the copy is
    /// stopped, and the restored source runs at its private addresses.
    pub(crate) async fn go_back_slowly(&mut self) {
        self.until("the members", |_, status| !status.source_members.is_empty()).await;
        let file = self.copy.members[0].dir.with_file_name("last.db");
        let text = self.must(&format!("back --snapshot={}", file.display())).await;

        let members = 0..self.public.len();
        for member in members.clone() {
            self.copy.kill(member).expect("a kill");
            self.source.kill(member).expect("a kill");
        }

        let tool = match std::env::var_os("DETCD_SOURCE") {
            Some(_) => source_binary().with_file_name("etcdutl"),
            None => harness::binary("detcdutl").into(),
        };
        for member in &self.source.members {
            let restore = format!("--name={} ", member.name);
            let commands = text.lines().filter(|line| line.contains(&restore));
            let script = Vec::from_iter(commands).join("\n");
            let script = script.replace("etcdutl", "$0").replace("DIR", "$1");

            let shell =
                Command::new("sh").args(["-ec", &script]).args([&tool, &member.dir]).output();
            let output = shell.expect("a shell");
            assert!(output.status.success(), "{script}: {output:?}");
        }

        for member in members.clone() {
            self.start_source(member);
        }
        for member in members {
            self.source.wait_ready(member, WAIT_MAX).expect("ready");
        }
    }

    /// Expects a command to fail with this reason.
    pub(crate) async fn refuses(&self, words: &str, reason: &str) {
        retry_async(Wait::up_to(WAIT_MAX).pause_ms(0), async || {
            let text = self.migrate(words).await.expect_err("a refusal").output;
            ensure!(text.contains(reason), "migrate {words}: {text}");
            Ok(())
        })
        .await
        .unwrap();
    }
}

/// A single member that has taken over from its source, and a client at the public address.
pub(super) async fn switched() -> (Pair, Client) {
    harness::binary("detcdctl");
    let mut pair = Pair::new(1);
    pair.follow().await;
    pair.must("switch").await;
    let client = pair.client(pair.public.clone()).await;
    (pair, client)
}
