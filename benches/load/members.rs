//! Measures a compaction, a backup, a rolling restart and a member replacement.

use crate::client::objects::in_time;
use crate::client::{connect, key, kv, requests};
use crate::report::median;
use anyhow::{Context, Result, ensure};
use detcd_proto::etcdserverpb as pb;
use harness::{Cluster, Wait, retry_async, usage};
use pb::cluster_client::ClusterClient;
use std::convert::Infallible;
use std::path::Path;
use std::time::{Duration, Instant};
use tonic::transport::Channel;

/// The figures that `Members::measure` returns. All are per member.
pub(super) const COLUMNS: &str = "compaction CPU s | anonymous MiB | peak RSS MiB | disk MiB | \
    backup CPU s | backup MiB | restart s | restart CPU s | restart peak RSS MiB | join s | \
    join CPU s";

const MEMBERS: usize = 3;
const TIMEOUT: Duration = Duration::from_secs(120);
const WAIT: Wait = Wait::up_to(TIMEOUT).pause_ms(50);
/// Long enough for an idle detcd member to take a checkpoint and rewrite its data files.
const SETTLE_TIME: Duration = Duration::from_secs(35);
const MIB: f64 = 1_048_576.0;

/// A cluster whose members are replaced over time.
pub(super) struct Members {
    cluster: Cluster,
    /// The indexes of the current members, in the order of `Cluster::pids`. The first is never
    /// replaced, so it has lived through the whole run.
    current: Vec<usize>,
}

impl Members {
    pub(super) fn start(server: &Path, flags: &[&str]) -> Result<Members> {
        let cluster = Cluster::start(server, MEMBERS, flags)?;
        Ok(Members { cluster, current: (0..MEMBERS).collect() })
    }

    /// Connects to the first member.
    pub(super) async fn connect(&self) -> Result<Channel> {
        connect(&self.cluster.members[0].client_url).await
    }

    /// Returns the figures that `COLUMNS` names. Fails if a member lacks any of the `keys`.
    pub(super) async fn measure(&mut self, keys: u64) -> Result<Vec<f64>> {
        let channel = self.connect().await?;
        let first = [self.cluster.pids()[0]];

        let cpu_before = usage::cpu_seconds(&first);
        compact(&channel).await?;
        let mut figures = vec![usage::cpu_seconds(&first) - cpu_before];

        tokio::time::sleep(SETTLE_TIME).await;
        figures.push(usage::anonymous_mib(&first));
        let peaks = self.cluster.pids().into_iter().map(|pid| usage::peak_rss_mib(&[pid]));
        figures.push(peaks.fold(0.0, f64::max));
        figures.push(usage::disk_bytes(&self.cluster.members[0].dir) as f64 / MIB);

        let cpu_before = usage::cpu_seconds(&first);
        let backup_bytes = requests::receive_backup(channel).await?;
        figures.extend([usage::cpu_seconds(&first) - cpu_before, backup_bytes as f64 / MIB]);

        figures.extend(self.restart_all(keys).await?);
        figures.extend(self.replace_last(keys).await?);
        Ok(figures)
    }

    /// Kills and restarts each member in turn, measuring until it serves all keys. Returns the
    /// median elapsed seconds, CPU seconds and peak RSS in MiB.
    async fn restart_all(&mut self, keys: u64) -> Result<[f64; 3]> {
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
            cpu_seconds.push(usage::cpu_seconds(&pid));
            peak_mib.push(usage::peak_rss_mib(&pid));
        }
        Ok([seconds, cpu_seconds, peak_mib].map(median))
    }

    /// Replaces the newest member. Returns the seconds and the CPU seconds that its successor takes
    /// to serve all keys.
    async fn replace_last(&mut self, keys: u64) -> Result<[f64; 2]> {
        let channel = self.connect().await?;
        let mut client = ClusterClient::new(channel.clone());
        let old = self.current.pop().context("the cluster is empty")?;
        let remove = pb::MemberRemoveRequest { id: self.wait_for_keys(old, keys).await?.member_id };
        retry_async(WAIT, async || client.member_remove(remove).await).await?;
        self.cluster.kill(old)?;
        self.cluster.wipe(old)?;
        self.wait_for_keys(0, keys).await?;

        let new = self.cluster.add()?;
        let peer_ur_ls = vec![self.cluster.members[new].peer_url.clone()];
        let add = pb::MemberAddRequest { peer_ur_ls, is_learner: false };
        retry_async(WAIT, async || client.member_add(add.clone()).await).await?;

        let begin = Instant::now();
        self.cluster.begin_join(new, &self.current)?;
        self.current.push(new);
        tokio::select! {
            biased;
            joined = self.wait_for_keys(new, keys) => joined?,
            never = keep_writing(&channel) => match never {},
        };
        Ok([begin.elapsed().as_secs_f64(), usage::cpu_seconds(&self.cluster.pids()[MEMBERS - 1..])])
    }

    /// Waits until a member serves a linearizable read, and checks that it has the permanent keys
    /// and none of the deleted ones, which sort before them.
    async fn wait_for_keys(&self, index: usize, keys: u64) -> Result<pb::ResponseHeader> {
        let request = pb::RangeRequest {
            key: "/".into(),
            range_end: key(keys),
            count_only: true,
            ..Default::default()
        };
        let read = retry_async(WAIT, async || {
            let channel = connect(&self.cluster.members[index].client_url).await?;
            anyhow::Ok(in_time(kv(&channel).range(request.clone())).await?)
        });

        let pb::RangeResponse { count, header, .. } = read.await?.into_inner();
        ensure!(count as u64 == keys, "m{index} has {count} keys instead of {keys}");
        header.context("a response has no header")
    }
}

/// Writes slowly, because an etcd 3.7 member that joins an idle cluster may never become ready.
async fn keep_writing(channel: &Channel) -> Infallible {
    loop {
        let _best_effort = kv(channel).put(requests::put("hot".into(), "".into())).await;
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Compacts all history, and waits until the member has removed it. The preceding put lets the
/// compaction remove the latest tombstones.
pub(super) async fn compact(channel: &Channel) -> Result<()> {
    let response = kv(channel).put(requests::put("compacted".into(), "".into())).await?;
    let revision = response.into_inner().header.context("a response has no header")?.revision;
    kv(channel).compact(pb::CompactionRequest { revision, physical: true }).await?;
    Ok(())
}
