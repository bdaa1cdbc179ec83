//! Records a release's fixtures by running its binaries. `cargo xtask fixtures` runs this.

use super::features::Features;
use super::release::{CLUSTER_TOKEN, Release, TIMEOUT, start, stop};
use super::{fixtures, peer_messages, peer_proxy};
use harness::{Cluster, Run, eventually, retry, signal, wait_or_kill};
use rand::SeedableRng;
use rand::distr::{Alphanumeric, SampleString};
use rand::rngs::StdRng;
use scopeguard::{ScopeGuard, guard};
use serde_json::Value;
use std::path::Path;
use std::process::Command;
use std::sync::mpsc;
use std::{env, fs};

const ROOT: &str = "--user=root:secret";

#[test]
#[ignore = "writes to the source tree; run `cargo xtask fixtures`"]
fn record_fixtures() {
    let version = env::var("DETCD_FIXTURE_VERSION").expect("run `cargo xtask fixtures`");
    let features = Features::of(&version);
    let release = match env::var_os("DETCD_FIXTURE_BINARIES") {
        Some(dir) => Release::in_dir(dir.as_ref(), features),
        None => Release::current(),
    };

    let out = fixtures().join(version);
    fs::create_dir(&out).expect("existing fixtures must not be replaced");
    let out = guard(out, |incomplete| fs::remove_dir_all(incomplete).unwrap());
    let version = Command::new(&release.detcd).arg("--version").run_ok();
    fs::write(out.join("version.txt"), version).unwrap();

    record_member(&release, features, &out);
    record_cluster(&release, features, &out);

    for name in ["killed", "stopped", "restored"] {
        let state = release.read_data_dir(&out.join(format!("{name}.tar.gz")), features);
        fs::write(out.join(format!("{name}.json")), format!("{state:#}\n")).unwrap();
    }
    if features.archive_command.is_some() {
        let state = release.read_archive(&out.join("archive.tar.gz"), features);
        fs::write(out.join("archive.json"), format!("{state:#}\n")).unwrap();
    }

    println!("recorded {}", ScopeGuard::into_inner(out).display());
}

/// Runs a release's `detcdctl` against one member.
struct Client<'a> {
    release: &'a Release,
    url: String,
    user: Option<&'a str>,
}

impl Client<'_> {
    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(&self.release.detcdctl);
        command.args(["--endpoints", &self.url]).args(self.user).args(line.split(' '));
        command
    }

    fn run(&self, line: &str) -> String {
        self.command(line).run_ok()
    }

    fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.run(&format!("{line} -w json"))).unwrap()
    }

    /// Returns the new lease's ID in hex.
    fn grant_lease(&self) -> String {
        format!("{:x}", self.json("lease grant 3600")["ID"].as_u64().unwrap())
    }

    /// Adds a learner that never starts, and removes it again.
    fn change_members(&self, port: usize) {
        let add = format!("member add extra --learner --peer-urls=http://127.0.0.1:{port} -w json");
        let added = retry(TIMEOUT, || self.command(&add).try_run_ok()).unwrap();
        let added: Value = serde_json::from_str(&added).unwrap();
        self.run(&format!("member remove {:x}", added["member"]["ID"].as_u64().unwrap()));
    }

    /// Writes overwritten, deleted, empty, compressible and leased keys, and a transaction.
    fn write_keys(&self, prefix: &str) {
        self.run(&format!("put {prefix}/overwritten one"));
        self.run(&format!("put {prefix}/overwritten two"));
        self.run(&format!("put {prefix}/deleted one"));
        self.run(&format!("del {prefix}/deleted"));
        self.command(&format!("put {prefix}/empty")).arg("").run_ok();

        // Overwriting the large value keeps it out of the JSON files. The hashes still cover it.
        self.run(&format!("put {prefix}/large {}", "compressible".repeat(8000)));
        self.run(&format!("put {prefix}/large small"));

        self.run(&format!("put {prefix}/leased one --lease={}", self.grant_lease()));
        let revoked = self.grant_lease();
        self.run(&format!("put {prefix}/revoked one --lease={revoked}"));
        self.run(&format!("lease revoke {revoked}"));

        let txn = format!(
            "value(\"{prefix}/overwritten\") = \"two\"\n\nput {prefix}/a 1\nput {prefix}/b 2\n\n\n"
        );
        self.command("txn").run_with_input(&txn).into_result().unwrap();
    }

    /// Archives a base snapshot and the writes that follow it.
    fn write_archive(&self, command: &str, dir: &Path) {
        let archiver = self.command(command).arg(dir).spawn().unwrap();
        let mut archiver = guard(archiver, |mut child| drop(child.kill()));
        self.wait_until_archived(dir, "checkpoint/b");

        self.write_keys("wal");
        self.wait_until_archived(dir, "wal/b");

        signal(archiver.id(), "-TERM");
        assert!(wait_or_kill(&mut archiver, TIMEOUT).unwrap().success());
    }

    fn wait_until_archived(&self, dir: &Path, key: &str) {
        eventually(TIMEOUT, "the key is archived", || {
            self.command("archive get").arg(dir).arg(key).run().stdout.contains(key)
        });
    }
}

/// Records the three data directories and the archive.
fn record_member(release: &Release, features: Features, out: &Path) {
    let mut cluster =
        Cluster::start(&release.detcd, 1, &[CLUSTER_TOKEN, "--bcrypt-cost=4"]).unwrap();
    let dir = cluster.members[0].dir.clone();
    let mut client = Client { release, url: cluster.endpoints().remove(0), user: None };

    // The shutdown saves these changes in a checkpoint.
    client.write_keys("checkpoint");
    // A data file gets a hint file only if its records are large after compression.
    let incompressible = Alphanumeric.sample_string(&mut StdRng::seed_from_u64(1), 8000);
    client.run(&format!("put incompressible {incompressible}"));
    client.run("del incompressible");
    client.change_members(2);
    client.run("compact 3");
    if features.has_auth {
        client.run("role add reader");
        client.run("role grant-permission reader read checkpoint/ --prefix");
        client.run("user add root:secret");
        client.run("auth enable");
        client.user = Some(ROOT);
    }
    stop(&mut cluster, 0);
    if !features.checkpoints_at_shutdown {
        force_checkpoint(&mut cluster);
    }
    start(&mut cluster);
    if features.has_hint_files {
        eventually(TIMEOUT, "a hint file exists", || {
            fs::read_dir(dir.join("member/runs/outlines")).is_ok_and(|files| files.count() > 0)
        });
    }

    // The killed member has these changes only in its WAL.
    if let Some(command) = features.archive_command {
        let archive = dir.with_file_name("archive");
        client.write_archive(command, &archive);
        pack(&archive, &out.join("archive.tar.gz"));
    } else {
        client.write_keys("wal");
    }
    client.change_members(3);
    client.run("member add learner --learner --peer-urls=http://127.0.0.1:4");
    client.run("compact 5");
    if features.has_auth {
        client.run("user add alice:secret");
        client.run("user grant-role alice reader");
        client.run("role grant-permission reader readwrite wal/a");
    }
    let snapshot = dir.with_file_name("snapshot.db");
    client.command("snapshot save").arg(&snapshot).run_ok();
    cluster.kill(0).unwrap();
    pack(&dir, &out.join("killed.tar.gz"));

    start(&mut cluster);
    stop(&mut cluster, 0);
    pack(&dir, &out.join("stopped.tar.gz"));

    let restored = dir.with_file_name("restored");
    release.restore(&snapshot, &restored, &[]);
    pack(&restored, &out.join("restored.tar.gz"));
}

/// Runs the only member until it has saved its log in a checkpoint.
fn force_checkpoint(cluster: &mut Cluster) {
    cluster.spawn_with(0, &["--snapshot-count=5"]).unwrap();
    cluster.wait_ready(0, TIMEOUT).unwrap();
    eventually(TIMEOUT, "a checkpoint is recorded", || {
        flight_recording(&cluster.members[0].dir).contains(r#""kind":"checkpoint""#)
    });
    stop(cluster, 0);
}

/// Records the peer messages and a flight recording of three members during a rolling restart.
fn record_cluster(release: &Release, features: Features, out: &Path) {
    let (sender, messages) = mpsc::channel();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    // With such a short log, a restarted member needs a snapshot.
    let flags = [CLUSTER_TOKEN, "--snapshot-count=5", "--snapshot-catchup-entries=1"];
    let mut cluster = Cluster::prepare(&release.detcd, 3, &flags).unwrap();

    let mut listen_flags = Vec::new();
    let mut clients = Vec::new();
    for member in &mut cluster.members {
        listen_flags.push(format!("--listen-peer-urls={}", member.peer_url));
        member.peer_url = runtime.block_on(peer_proxy::start(&member.peer_url, sender.clone()));
        clients.push(Client { release, url: member.client_url.clone(), user: None });
    }
    for (index, listen) in listen_flags.iter().enumerate() {
        cluster.spawn_with(index, &[listen]).unwrap();
    }

    // Followers forward these requests to the leader.
    for (index, client) in clients.iter().enumerate() {
        cluster.wait_ready(index, TIMEOUT).unwrap();
        let lease = client.grant_lease();
        client.run(&format!("lease keep-alive --once {lease}"));
        client.run(&format!("lease timetolive {lease}"));
        client.run("get key");
        client.change_members(index + 1);
    }

    for (index, listen) in listen_flags.iter().enumerate() {
        stop(&mut cluster, index);
        let other = &clients[(index + 1) % clients.len()];
        for _ in 0..30 {
            retry(TIMEOUT, || other.command("put key value").try_run_ok()).unwrap();
        }
        cluster.spawn_with(index, &[listen]).unwrap();
        cluster.wait_ready(index, TIMEOUT).unwrap();
    }
    stop(&mut cluster, 0);

    if features.is_supported_peer {
        let samples = peer_messages::sample(messages.try_iter());
        let lines = samples.iter().map(|sample| serde_json::to_string(sample).unwrap() + "\n");
        fs::write(out.join("peer-messages.jsonl"), lines.collect::<String>()).unwrap();
    }

    fs::write(out.join("flight.jsonl"), flight_recording(&cluster.members[0].dir)).unwrap();
}

/// Concatenates the recording files of a data directory.
fn flight_recording(dir: &Path) -> String {
    let entries = fs::read_dir(dir.join("flight")).unwrap();
    let mut segments: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    segments.sort();
    segments.iter().map(|path| fs::read_to_string(path).unwrap()).collect()
}

/// Packs a directory without user names, and without the reserve file, which holds no data.
fn pack(dir: &Path, tarball: &Path) {
    Command::new("tar")
        .args(["--sort=name", "--owner=0", "--group=0", "--numeric-owner", "--mtime=@0"])
        .args(["--exclude=reserve", "-czf"])
        .arg(tarball)
        .arg(".")
        .current_dir(dir)
        .run_ok();
}
