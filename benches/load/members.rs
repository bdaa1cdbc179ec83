//! Starts members, and runs and times a rolling restart and a member replacement.

use crate::client::objects::with_timeout;
use crate::client::{connect, kv, requests};
use crate::report::{cpu_clock, median};
use anyhow::{Context, Result, ensure};
use detcd_proto::etcdserverpb as pb;
use harness::{Cluster, Wait, free_ports, retry_async, usage};
use pb::cluster_client::ClusterClient;
use std::convert::Infallible;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use tonic::transport::Channel;

const TIMEOUT: Duration = Duration::from_secs(120);
const WAIT: Wait = Wait::up_to(TIMEOUT).pause_ms(50);

/// The keys that a restarted or new member must serve before the next step begins.
pub(crate) struct ExpectedKeys {
    pub(crate) range: pb::RangeRequest,
    pub(crate) count: i64,
}

/// A cluster whose members are replaced over time.
pub(crate) struct Members {
    pub(crate) cluster: Cluster,
    /// The indexes of the current members, in the order of `Cluster::pids`. The first is never
    /// replaced, so it has lived through the whole run.
    current: Vec<usize>,
}

impl Members {
    pub(crate) fn new(cluster: Cluster) -> Members {
        Members { current: (0..cluster.members.len()).collect(), cluster }
    }

    /// The client URLs of the current members.
    pub(crate) fn urls(&self) -> impl Iterator<Item = &str> {
        self.current.iter().map(|index| self.cluster.members[*index].client_url.as_str())
    }

    /// Connects to the first member.
    pub(crate) async fn connect(&self) -> Result<Channel> {
        connect(&self.cluster.members[0].client_url).await
    }

    /// Kills and restarts each member in turn, measuring until it serves all keys. Returns the
    /// median elapsed seconds, CPU seconds and peak RSS in MiB.
    pub(crate) async fn restart_all(&mut self, keys: &ExpectedKeys) -> Result<[f64; 3]> {
        let mut seconds = Vec::new();
        let mut cpu_seconds = Vec::new();
        let mut peak_mib = Vec::new();
        for (position, index) in self.current.clone().into_iter().enumerate() {
            self.cluster.kill(index)?;
            let begin = Instant::now();
            self.cluster.spawn(index)?;
            self.cluster.wait_ready(index, TIMEOUT)?;
            self.wait_for_keys(index, keys).await?;

            let pid = [self.cluster.pids()[position]];
            seconds.push(begin.elapsed().as_secs_f64());
            cpu_seconds.push(cpu_clock::seconds(&pid));
            peak_mib.push(usage::peak_rss_mib(&pid));
        }
        Ok([seconds, cpu_seconds, peak_mib].map(median))
    }

    /// Starts the first member, which must be stopped. Returns how long it takes to answer a read.
    pub(crate) async fn start_first(&mut self) -> Result<Duration> {
        let begin = Instant::now();
        self.cluster.spawn(0)?;
        self.cluster.wait_ready(0, TIMEOUT)?;

        let range = pb::RangeRequest { key: "absent".into(), ..Default::default() };
        self.wait_for_keys(0, &ExpectedKeys { range, count: 0 }).await?;
        Ok(begin.elapsed())
    }

    /// Replaces the newest member. Returns the seconds and the CPU seconds that its successor takes
    /// to serve all keys.
    pub(crate) async fn replace_last(&mut self, keys: &ExpectedKeys) -> Result<[f64; 2]> {
        let channel = self.connect().await?;
        let mut client = ClusterClient::new(channel.clone());
        let old = self.current.pop().context("the cluster is empty")?;
        let remove = pb::MemberRemoveRequest { id: self.wait_for_keys(old, keys).await?.member_id };
        retry_async(WAIT, async || client.member_remove(remove).await).await?;
        self.cluster.kill(old)?;
        self.cluster.wipe(old)?;
        self.wait_for_keys(0, keys).await?;

        let new = self.cluster.add()?;
        if self.cluster.members[0].peer_url.starts_with("https:") {
            self.cluster.members[new].use_tls();
        }

        let peer_ur_ls = vec![self.cluster.members[new].peer_url.clone()];
        let add = pb::MemberAddRequest { peer_ur_ls, is_learner: false };
        retry_async(WAIT, async || client.member_add(add.clone()).await).await?;

        let begin = Instant::now();
        self.cluster.spawn_joining(new, &self.current)?;
        self.current.push(new);
        tokio::select! {
            biased;
            joined = self.wait_for_keys(new, keys) => joined?,
            never = keep_writing(&channel) => match never {},
        };

        let pid = [self.cluster.pids()[self.current.len() - 1]];
        Ok([begin.elapsed().as_secs_f64(), cpu_clock::seconds(&pid)])
    }

    /// Waits until a member serves a linearizable read, and checks that it has the expected keys.
    async fn wait_for_keys(&self, index: usize, keys: &ExpectedKeys) -> Result<pb::ResponseHeader> {
        let request = pb::RangeRequest { count_only: true, ..keys.range.clone() };
        let read = retry_async(WAIT, async || {
            let channel = connect(&self.cluster.members[index].client_url).await?;
            anyhow::Ok(with_timeout(kv(&channel).range(request.clone())).await?)
        });

        let pb::RangeResponse { count, header, .. } = read.await?.into_inner();
        ensure!(count == keys.count, "m{index} has {count} keys instead of {}", keys.count);
        header.context("a response has no header")
    }
}

/// Starts members that `Certificates::prepare` has configured, each with a separate port for HTTP.
/// Without that port, etcd passes gRPC through Go's HTTP server, which is slower.
pub(crate) fn start_with_tls(mut cluster: Cluster) -> Result<Cluster> {
    let count = cluster.members.len();
    for (index, port) in free_ports(count)?.into_iter().enumerate() {
        let http_port = format!("--listen-client-http-urls=https://127.0.0.1:{port}");
        cluster.spawn_with(index, &[&http_port])?;
    }

    for index in 0..count {
        cluster.wait_ready(index, TIMEOUT)?;
    }
    Ok(cluster)
}

/// The name and the version, such as `etcd 3.7.5`. The version of detcd includes its commit.
pub(crate) fn version(binary: &Path, name: &str) -> Result<String> {
    let output = Command::new(binary).arg("--version").output();
    let output = output.with_context(|| format!("cannot run {}", binary.display()))?;

    let text = String::from_utf8_lossy(&output.stdout);
    let line = text.lines().find_map(|line| line.strip_prefix(name));
    let version = line.and_then(|line| line.split_whitespace().last());
    let version = version.with_context(|| format!("{} is not {name}", binary.display()))?;
    Ok(format!("{name} {version}"))
}

/// Writes slowly, because an etcd 3.7 member that joins an idle cluster may never become ready.
async fn keep_writing(channel: &Channel) -> Infallible {
    loop {
        let _best_effort = kv(channel).put(requests::put("hot".into(), "".into())).await;
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
