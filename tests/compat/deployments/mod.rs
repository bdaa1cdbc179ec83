//! What Bitnami's image, kubespray and Talos do with etcd, imitated step by step: the first start,
//! a restart, a fourth member and a restore. The same steps run on detcd and on etcd.

mod bitnami;
mod kubespray;
mod talos;

use crate::{Outcome, settings, text};
use harness::certificates::Certificates;
use harness::{Output, Run, Wait, free_ports, retry, scratch_dir};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// Generous, because the machine may be busy.
const LIMIT: Duration = Duration::from_secs(60);
/// All three deployments repeat a step until it succeeds.
const WAIT: Wait = Wait::up_to(LIMIT).pause_ms(100);

/// The steps of one deployment.
pub(crate) type Steps = fn(&mut Site) -> Outcome;

pub(crate) const ALL: [(&str, Steps); 3] =
    [("bitnami", bitnami::run), ("kubespray", kubespray::run), ("talos", talos::run)];

/// Variables or flags, by name.
type Pairs = Vec<(String, String)>;

fn pairs(pairs: &[(&str, &str)]) -> Pairs {
    pairs.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect()
}

/// Runs the steps with detcd and its tools.
pub(crate) fn on_detcd(steps: Steps) -> Outcome {
    let (ctl, utl) = (harness::binary("detcdctl"), harness::binary("detcdutl"));
    Site::new(settings::server(), ctl.into(), utl.into())?.run(steps)
}

/// Runs the steps with etcd and its tools.
pub(crate) fn on_etcd(steps: Steps) -> Outcome {
    Site::new(settings::tool("DETCD_ETCD")?, settings::tool("DETCD_ETCDCTL")?, etcdutl()?)?
        .run(steps)
}

/// etcd's tool for restores. Before 3.5 that is its client.
fn etcdutl() -> Outcome<PathBuf> {
    let ctl = settings::tool("DETCD_ETCDCTL")?;
    Ok(Some(ctl.with_file_name("etcdutl")).filter(|utl| utl.exists()).unwrap_or(ctl))
}

/// One machine.
struct Node {
    name: String,
    dir: PathBuf,
    client_port: u16,
    http_port: u16,
    peer_port: u16,
    child: Option<Child>,
}

/// Four machines on loopback. Their processes end and their files are removed with this value.
pub(crate) struct Site {
    server: PathBuf,
    ctl: PathBuf,
    utl: PathBuf,
    /// The server is an etcd before 3.6, which has older flags.
    is_old: bool,
    dir: PathBuf,
    nodes: Vec<Node>,
    certificates: Certificates,
    scheme: &'static str,
    /// The environment of the client.
    ctl_variables: Pairs,
}

impl Site {
    fn new(server: PathBuf, ctl: PathBuf, utl: PathBuf) -> Outcome<Site> {
        let dir = scratch_dir("deployment").map_err(text)?;
        let ports = free_ports(12).map_err(text)?;
        let node = |(index, ports): (usize, &[u16])| Node {
            name: format!("etcd-{index}"),
            dir: dir.join(format!("etcd-{index}")),
            client_port: ports[0],
            http_port: ports[1],
            peer_port: ports[2],
            child: None,
        };
        let nodes = ports.chunks(3).enumerate().map(node).collect();
        let version = Command::new(&server).arg("--version").try_run_ok().map_err(text)?;
        let is_old = ["3.4.", "3.5."].iter().any(|v| version.contains(&format!("Version: {v}")));
        let certificates = Certificates::new().map_err(text)?;
        let (scheme, ctl_variables) = ("http", Vec::new());
        Ok(Site { server, ctl, utl, is_old, dir, nodes, certificates, scheme, ctl_variables })
    }

    fn run(mut self, steps: Steps) -> Outcome {
        steps(&mut self).inspect_err(|_| {
            for index in 0..self.nodes.len() {
                let log = self.log(index);
                let lines: Vec<&str> = log.lines().collect();
                println!("etcd-{index}:\n{}", lines[lines.len().saturating_sub(15)..].join("\n"));
            }
        })
    }

    fn use_tls(&mut self) {
        let files = &self.certificates;
        self.scheme = "https";
        self.ctl_variables = pairs(&[
            ("ETCDCTL_API", "3"),
            ("ETCDCTL_CACERT", &files.ca()),
            ("ETCDCTL_CERT", &files.certificate()),
            ("ETCDCTL_KEY", &files.key()),
        ]);
    }

    fn url(&self, port: u16) -> String {
        format!("{}://127.0.0.1:{port}", self.scheme)
    }

    fn client_url(&self, index: usize) -> String {
        self.url(self.nodes[index].client_port)
    }

    fn peer_url(&self, index: usize) -> String {
        self.url(self.nodes[index].peer_port)
    }

    /// These nodes in the form of `--initial-cluster`.
    fn cluster(&self, nodes: &[usize]) -> String {
        let named = |index: &usize| format!("etcd-{index}={}", self.peer_url(*index));
        nodes.iter().map(named).collect::<Vec<_>>().join(",")
    }

    fn start(&mut self, index: usize, variables: &Pairs, flags: &Pairs) -> Outcome {
        assert!(self.nodes[index].child.is_none(), "node {index} runs");
        let log = File::create(self.nodes[index].dir.with_extension("log")).map_err(text)?;
        let mut command = Command::new(&self.server);
        command.args(flags.iter().map(|(name, value)| format!("--{name}={value}")));
        command.envs(variables.clone()).stdin(Stdio::null());
        command.stdout(log.try_clone().map_err(text)?).stderr(log);
        self.nodes[index].child = Some(command.spawn().map_err(text)?);
        Ok(())
    }

    /// Sends SIGTERM, and waits for the end.
    fn stop(&mut self, index: usize) -> Outcome {
        let Some(child) = &mut self.nodes[index].child else { return Ok(()) };
        if child.try_wait().map_err(text)?.is_none() {
            Command::new("kill").arg(child.id().to_string()).try_run().map_err(text)?;
        }
        retry(WAIT, || {
            child.try_wait().map_err(text)?.ok_or(format!("node {index} does not stop"))
        })?;
        self.nodes[index].child = None;
        Ok(())
    }

    /// Ends a node like a power failure.
    fn kill(&mut self, index: usize) {
        if let Some(mut child) = self.nodes[index].child.take() {
            // It may have ended by itself.
            drop(child.kill());
            drop(child.wait());
        }
    }

    fn wipe(&self, index: usize) -> Outcome {
        fs::remove_dir_all(&self.nodes[index].dir).map_err(text)
    }

    /// The output of a node since its last start.
    fn log(&self, index: usize) -> String {
        fs::read_to_string(self.nodes[index].dir.with_extension("log")).unwrap_or_default()
    }

    /// Runs the client against these nodes. `line` has no word with a space.
    fn ctl(&self, nodes: &[usize], line: &str) -> Outcome<Output> {
        self.ctl_command(nodes, line).try_run().map_err(text)
    }

    fn ctl_command(&self, nodes: &[usize], line: &str) -> Command {
        let urls: Vec<String> = nodes.iter().map(|index| self.client_url(*index)).collect();
        let mut command = Command::new(&self.ctl);
        command.envs(self.ctl_variables.clone()).env("ETCDCTL_ENDPOINTS", urls.join(","));
        command.args(line.split(' '));
        command
    }

    /// Like `ctl`, until it succeeds.
    fn ctl_until(&self, nodes: &[usize], line: &str) -> Outcome<String> {
        retry(WAIT, || self.ctl(nodes, line)?.into_result().map_err(text))
    }

    /// The id of a node, from the list of members that `asked` print.
    fn member_id(&self, asked: &[usize], index: usize) -> Outcome<Option<String>> {
        let list = self.ctl_until(asked, "member list")?;
        let line = list.lines().find(|line| line.contains(&self.peer_url(index)));
        Ok(line.and_then(|line| line.split(',').next()).map(str::to_string))
    }

    /// Adds a node. Returns the variables that the client prints for it.
    fn add(&self, asked: &[usize], index: usize, more: &str) -> Outcome<Pairs> {
        let line = format!("member add etcd-{index} --peer-urls={}{more}", self.peer_url(index));
        let printed = self.ctl_until(asked, &line)?;
        let lines = printed.lines().filter(|line| line.starts_with("ETCD_"));
        let pair = |(name, value): (&str, &str)| (name.into(), value.trim_matches('"').into());
        Ok(lines.filter_map(|line| line.split_once('=')).map(pair).collect())
    }

    /// Saves a backup in which `key` is `saved`, and then changes the key.
    fn save(&self, index: usize) -> Outcome {
        self.ctl_until(&[index], "put key saved")?;
        // The backup of an etcd has only what its database has committed; `defrag` commits.
        self.ctl_until(&[index], "defrag")?;
        self.ctl_until(&[index], &format!("snapshot save {}", self.dir.join("db").display()))?;
        self.ctl_until(&[index], "put key later").map(drop)
    }

    /// Restores the backup on a node, as one of `nodes`.
    fn restore(&self, tool: &Path, index: usize, nodes: &[usize], token: &str) -> Outcome {
        let mut command = Command::new(tool);
        command.envs(self.ctl_variables.clone()).args(["snapshot", "restore"]);
        command.arg(self.dir.join("db")).arg("--data-dir").arg(&self.nodes[index].dir);
        command.args(["--name", &self.nodes[index].name, "--initial-cluster-token", token]);
        command.args(["--initial-cluster", &self.cluster(nodes)]);
        command.args(["--initial-advertise-peer-urls", &self.peer_url(index)]);
        command.try_run_ok().map(drop).map_err(text)
    }

    /// Waits until these nodes are the voters of one cluster, and each has this value of `key`.
    fn expect(&self, nodes: &[usize], value: &str) -> Outcome {
        for index in nodes {
            self.ctl_until(&[*index], "endpoint health")?;
            let read = self.ctl_until(&[*index], "get key --print-value-only")?;
            check(read.trim() == value, format!("node {index} has {read:?}, not {value:?}"))?;
        }
        retry(WAIT, || {
            let list = self.ctl(nodes, "member list")?.into_result().map_err(text)?;
            let is_voter = |line: &str| line.contains(", started, ") && line.ends_with("false");
            check(list.lines().count() == nodes.len() && list.lines().all(is_voter), &list)
        })
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        (0..self.nodes.len()).for_each(|index| self.kill(index));
        drop(fs::remove_dir_all(&self.dir));
    }
}

fn check(holds: bool, otherwise: impl std::fmt::Display) -> Outcome {
    if holds { Ok(()) } else { Err(otherwise.to_string()) }
}
