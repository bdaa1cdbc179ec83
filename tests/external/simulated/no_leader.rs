//! Diagnoses each cause of "no leader" with the commands of an operator's guide. etcdctl must print
//! the same for a simulated incident as for real members with the same faults.

use crate::support::settings::{self, tool};
use anyhow::{Context, Result, bail, ensure};
use harness::http::Request;
use harness::{Cluster, Run, Wait, faults, metrics, retry, scratch_dir, signal};
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;
use std::io::{self, BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

pub(crate) const CAUSES: [&str; 3] = ["majority-down", "partition", "slow-disk"];

const COMMANDS: [&str; 4] = [
    "--command-timeout=15s put /a b",
    "endpoint status --cluster -w table",
    "endpoint health --cluster",
    "endpoint status -w table",
];
const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) fn check(cause: &str) -> Result<()> {
    let dir = scratch_dir("no-leader")?;
    let real = on_real_members(cause, &dir).context("real")?;
    let simulated = on_simulated_members(cause, &dir).context("simulated")?;

    println!("{}", simulated.join("\n"));
    ensure!(simulated.concat().contains("etcdserver: no leader"));
    ensure!(real == simulated, "real members differ:\n{}", real.join("\n"));
    Ok(fs::remove_dir_all(dir)?)
}

fn on_simulated_members(cause: &str, dir: &Path) -> Result<Vec<String>> {
    let mut serve = Command::new(tool("DETCD_SIM")?);
    serve.current_dir(dir).args(["serve", &format!("no-leader-{cause}"), "--free-ports"]);
    let serve = serve.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let mut serve = scopeguard::guard(serve, |mut serve| drop(serve.kill()));

    let ready = BufReader::new(serve.stdout.take().unwrap()).lines().next();
    let ready: Value = serde_json::from_str(&ready.context("serve has exited")??)?;
    let endpoints: Vec<String> = serde_json::from_value(ready["endpoints"].clone())?;
    let mut narration = BufReader::new(serve.stderr.take().unwrap());
    let is_holding =
        (&mut narration).lines().map_while(Result::ok).any(|it| it.contains("holding"));
    ensure!(is_holding, "serve has exited");

    let diagnosis = diagnose(&endpoints)?;

    Request::post(ready["control"].as_str().unwrap(), "/heal").send()?;
    let health = || etcdctl(&endpoints[0], "endpoint health --cluster")?.try_run_ok();
    retry(TIMEOUT, health)?;
    signal(serve.id(), "-INT");
    let verdict = io::read_to_string(narration)?;
    ensure!(serve.wait()?.success(), "{verdict}");
    Ok(diagnosis)
}

/// Recreates the state in which the incident holds.
fn on_real_members(cause: &str, dir: &Path) -> Result<Vec<String>> {
    let mut cluster = Cluster::start_with_latency(&settings::server(), 3, &[], Duration::ZERO)?;
    match cause {
        "majority-down" => [1, 2].into_iter().try_for_each(|member| cluster.kill(member))?,
        "partition" => (0..3).for_each(|member| cluster.set_peer_port_blocked(member, true)),
        "slow-disk" => {
            let stall = dir.join("stall");
            let fault = format!("SYNC_HANGS_WHILE={}", stall.display());
            cluster.kill(1)?;
            cluster.members[1].launcher = faults::launcher(&faults::library(dir)?, &fault);
            cluster.spawn(1)?;
            cluster.wait_ready(1, TIMEOUT)?;

            // In the incident, the member that is killed is the leader.
            let leads = |member: &usize| {
                let url = &cluster.members[*member].client_url;
                metrics::value(url, "etcd_server_is_leader").is_ok_and(|value| value == 1.0)
            };
            let leader = retry(TIMEOUT, || [0, 2].into_iter().find(leads).context("no leader"))?;
            fs::write(stall, "")?;
            cluster.kill(leader)?;
        }
        other => bail!("unknown cause {other}"),
    }
    diagnose(&cluster.endpoints())
}

/// Runs the commands against each member. The results are sorted, because the faults may hit
/// different members in the two clusters.
fn diagnose(endpoints: &[String]) -> Result<Vec<String>> {
    let has_leader = |url: &String| metrics::value(url, "etcd_server_has_leader").unwrap_or(0.0);
    let is_leaderless = || endpoints.iter().all(|url| has_leader(url) == 0.0);
    harness::eventually(Wait::up_to(TIMEOUT), "no member has a leader", is_leaderless);

    let results = thread::scope(|scope| {
        let threads = endpoints.iter().map(|url| scope.spawn(|| run_commands(url)));
        Vec::from_iter(Vec::from_iter(threads).into_iter().map(|thread| thread.join().unwrap()))
    });
    let mut results = results.into_iter().collect::<io::Result<Vec<_>>>()?;
    results.sort();
    Ok(results)
}

fn run_commands(endpoint: &str) -> io::Result<String> {
    let mut text = String::new();
    for command in COMMANDS {
        let output = etcdctl(endpoint, command)?.try_run()?;
        text += &format!("$ etcdctl {command}: {}\n", output.status);

        // The client's own log depends on its timing, and a table's borders on the widths of IDs.
        let combined = output.combined();
        let lines =
            combined.lines().filter(|it| !it.starts_with('{') && it.contains(char::is_alphabetic));
        text.extend(BTreeSet::from_iter(lines.map(mask)));
    }
    Ok(text)
}

fn etcdctl(endpoint: &str, command: &str) -> io::Result<Command> {
    let mut etcdctl = Command::new(tool("DETCD_ETCDCTL").map_err(io::Error::other)?);
    etcdctl.env("ETCDCTL_ENDPOINTS", endpoint).args(command.split(' '));
    Ok(etcdctl)
}

/// Hides addresses, IDs, sizes and indexes.
fn mask(line: &str) -> String {
    let words = line.split_whitespace().filter(|word| !["B", "kB", "MB"].contains(word));
    let masked = words.map(|word| if word.contains(char::is_numeric) { "N" } else { word });
    Vec::from_iter(masked).join(" ") + "\n"
}
