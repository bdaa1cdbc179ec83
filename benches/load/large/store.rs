//! A preloaded cluster and its maintenance operations.

use super::updates::Updates;
use crate::DETCD;
use crate::client::objects::{self, PAGE_KEYS, with_timeout};
use crate::client::{LARGE_QUOTA, connect, key, kv, mix};
use crate::report::millis;
use anyhow::{Context, Result, bail, ensure};
use detcd_proto::etcdserverpb as pb;
use harness::{Cluster, Member, Wait, metrics, retry_async, usage};
use pb::cluster_client::ClusterClient;
use pb::maintenance_client::MaintenanceClient;
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tonic::transport::Channel;

/// Membership changes are rejected until the members have been connected for a few seconds.
const RECONFIGURE_MAX: Duration = Duration::from_secs(30);
/// The scrub starts a pass every minute, unless the last one is still running.
const SCRUB_WAIT_MAX: Duration = Duration::from_secs(70);
/// A learner has caught up when it is less than this behind.
const LAG_MAX: Duration = Duration::from_millis(500);
const LAG_WAIT: Wait = Wait::up_to(LAG_MAX).pause_ms(20);
/// A backup is synced as often as `detcdctl snapshot save` does it.
const BACKUP_SYNC_BYTES: usize = 8 << 20;
const MIB: f64 = 1_048_576.0;

/// A running cluster. Dropping it stops the members and removes their data and the backup.
pub(super) struct Store {
    cluster: Cluster,
    /// The indexes of the members that serve the clients.
    serving: Vec<usize>,
    /// The follower that was drained of clients ahead of its replacement.
    drained: Option<usize>,
    keys: u64,
    pub(super) updates: Arc<Updates>,
}

impl Store {
    /// Starts the members, and fills them.
    pub(super) async fn start(members: usize, keys: u64, value_bytes: usize) -> Result<Store> {
        let mut store = Store {
            cluster: Cluster::start(Path::new(DETCD), members, &[LARGE_QUOTA])?,
            serving: (0..members).collect(),
            drained: None,
            keys,
            updates: Updates::new(Vec::new(), value_bytes),
        };
        store.print_members();

        let begin = Instant::now();
        let leader = store.leader().await?;
        let filled = objects::fill(store.url(leader), keys, value_bytes).await;
        store.updates = Updates::new(filled.inspect_err(|_| store.print_logs())?, value_bytes);
        println!("fill: {keys} keys in {:.1?}, through the leader m{leader}", begin.elapsed());
        Ok(store)
    }

    /// The client URLs of the members that serve the clients.
    pub(super) fn urls(&self) -> Vec<String> {
        self.serving.iter().map(|index| self.url(*index).to_string()).collect()
    }

    /// The peak memory of each running member since the last call, in MiB.
    pub(super) fn take_peak_rss_mib(&self) -> Vec<f64> {
        let pids = self.cluster.pids();
        let peaks = pids.iter().map(|pid| usage::peak_rss_mib(&[*pid])).collect();
        usage::reset_peak_rss(&pids);
        peaks
    }

    /// The size of each running member's directory.
    pub(super) fn disk_mib(&self) -> Vec<f64> {
        self.running().map(|member| usage::disk_bytes(&member.dir) as f64 / MIB).collect()
    }

    /// Prints the end of each log, which is about to be removed with the data.
    pub(super) fn print_logs(&self) {
        for index in 0..self.cluster.members.len() {
            let log = self.cluster.log(index).unwrap_or_default();
            for line in log.lines().skip(log.lines().count().saturating_sub(10)) {
                println!("  m{index}: {line}");
            }
        }
    }

    /// Times the first page of all objects, and then pages that start at random objects.
    pub(super) async fn time_pages(&self) -> Result<()> {
        let channel = connect(self.url(self.serving[0])).await?;
        let random = (0..4).map(|number| objects::key(mix(number) % self.keys));
        for start in [objects::PREFIX].into_iter().chain(random) {
            let begin = Instant::now();
            let page = objects::page(&channel, start, 0).await?;
            let took_ms = millis(begin.elapsed());

            println!("page: {} of {} keys in {took_ms:.1} ms", page.kvs.len(), page.count);
            ensure!(page.kvs.len() as i64 == page.count.min(PAGE_KEYS), "the page is incomplete");
        }
        Ok(())
    }

    /// Waits until every member is scrubbing. At the default rate, a large store scrubs
    /// continuously from one minute after startup.
    pub(super) async fn wait_for_scrub(&self) -> Result<()> {
        let begin = Instant::now();
        while self.scrubbed_during(Duration::from_millis(1500)).await?.contains(&0.0) {
            ensure!(begin.elapsed() < SCRUB_WAIT_MAX, "no scrub has started");
        }
        Ok(())
    }

    /// Waits, and returns the MiB that each member has scrubbed meanwhile, in data files and log.
    pub(super) async fn scrubbed_during(&self, duration: Duration) -> Result<Vec<f64>> {
        let before = self.metric("detcd_scrub_bytes_total")?;
        tokio::time::sleep(duration).await;
        let after = self.metric("detcd_scrub_bytes_total")?;
        Ok(after.iter().zip(before).map(|(after, before)| (after - before) / MIB).collect())
    }

    /// Compacts all history, and waits until the leader has removed it.
    pub(super) async fn compact(&self) -> Result<()> {
        let channel = connect(self.url(self.leader().await?)).await?;
        let revision = objects::revision(&channel).await?;
        println!("  compacting up to revision {revision}");
        kv(&channel).compact(pb::CompactionRequest { revision, physical: true }).await?;
        Ok(())
    }

    /// Saves a backup of the leader to the same disk as the data.
    pub(super) async fn back_up(&self) -> Result<()> {
        let channel = connect(self.url(self.leader().await?)).await?;
        let response = MaintenanceClient::new(channel).snapshot(pb::SnapshotRequest {}).await?;
        let mut chunks = response.into_inner();

        fs::create_dir(self.backup_dir())?;
        let mut file = fs::File::create(self.backup_dir().join("snapshot.db"))?;
        let mut unsynced_bytes = 0;

        // These writes block, but the measured updates have a thread of their own.
        while let Some(chunk) = chunks.message().await? {
            file.write_all(&chunk.blob)?;
            unsynced_bytes += chunk.blob.len();
            if unsynced_bytes >= BACKUP_SYNC_BYTES {
                file.sync_data()?;
                unsynced_bytes = 0;
            }
        }
        file.sync_all()?;

        println!("  {:.0} MiB saved", file.metadata()?.len() as f64 / MIB);
        Ok(())
    }

    /// Removes the backup, complete or not.
    pub(super) fn remove_backup(&self) -> Result<()> {
        if self.backup_dir().exists() {
            fs::remove_dir_all(self.backup_dir())?;
        }
        Ok(())
    }

    /// Moves the clients away from one follower, if there is any.
    pub(super) async fn drain_follower(&mut self) -> Result<()> {
        self.drained = self.follower().await?;
        self.serving.retain(|index| Some(*index) != self.drained);
        Ok(())
    }

    /// Replaces the drained follower with an empty member. A single member only gains a learner.
    pub(super) async fn replace(&mut self) -> Result<()> {
        let begin = Instant::now();
        let channel = connect(self.url(self.leader().await?)).await?;
        let mut client = ClusterClient::new(channel.clone());

        if let Some(old) = self.drained {
            let id = self.status(old).await?.header.unwrap_or_default().member_id;
            let remove = pb::MemberRemoveRequest { id };
            retry_async(RECONFIGURE_MAX, async || client.member_remove(remove).await).await?;
            self.cluster.kill(old)?;
            self.cluster.wipe(old)?;
            println!("  m{old} removed and deleted after {:.1?}", begin.elapsed());
        }

        let new = self.cluster.add()?;
        let peer_ur_ls = vec![self.cluster.members[new].peer_url.clone()];
        let add = pb::MemberAddRequest { peer_ur_ls, is_learner: true };
        let added = retry_async(RECONFIGURE_MAX, async || client.member_add(add.clone()).await);
        let id = added.await?.into_inner().member.context("no member was added")?.id;
        self.cluster.spawn_joining(new, &self.serving)?;
        self.print_members();

        self.wait_until_caught_up(new, &channel, begin).await?;
        if self.drained.take().is_some() {
            let promote = pb::MemberPromoteRequest { id };
            retry_async(RECONFIGURE_MAX, async || client.member_promote(promote).await).await?;
            self.serving.push(new);
        }
        Ok(())
    }

    /// Kills a follower, or the only voter, and times its restart. Then counts each voter's keys.
    pub(super) async fn restart(&mut self) -> Result<()> {
        let index = self.follower().await?.unwrap_or(self.serving[0]);
        self.cluster.kill(index)?;

        let begin = Instant::now();
        self.cluster.spawn(index)?;
        while !self.serves_reads(index).await {
            ensure!(self.cluster.find_exited()? != Some(index), "m{index} has exited");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        println!("restart: m{index} serves a linearizable read after {:.2?}", begin.elapsed());

        for index in &self.serving {
            let count = objects::count(&connect(self.url(*index)).await?, 0).await?;
            ensure!(count as u64 == self.keys, "m{index} has {count} of {} keys", self.keys);
            println!("  m{index} has all {count} keys");
        }
        Ok(())
    }

    /// Kills all members. Their data stays.
    pub(super) fn stop(&mut self) -> Result<()> {
        for index in 0..self.cluster.members.len() {
            self.cluster.kill(index)?;
        }
        Ok(())
    }

    /// The value of a metric on each serving member.
    pub(super) fn metric(&self, name: &str) -> Result<Vec<f64>> {
        let mut values = Vec::new();
        for url in self.urls() {
            values.push(metrics::value(&url, name).with_context(|| format!("scraping {url}"))?);
        }
        Ok(values)
    }

    /// Waits until the new member is less than `LAG_MAX` behind. Printed times count from `begin`.
    async fn wait_until_caught_up(
        &mut self,
        new: usize,
        leader: &Channel,
        begin: Instant,
    ) -> Result<()> {
        // The first round waits for the snapshot, and the others for what was written meanwhile.
        loop {
            let round = Instant::now();
            let target = retry_async(RECONFIGURE_MAX, async || objects::revision(leader).await);
            let target = target.await?;

            while retry_async(LAG_WAIT, async || self.check_applied(new, target).await)
                .await
                .is_err()
            {
                if let Some(index) = self.cluster.find_exited()? {
                    bail!("m{index} has exited");
                }
            }

            println!("  m{new} has revision {target} after {:.1?}", begin.elapsed());
            if round.elapsed() < LAG_MAX {
                return Ok(());
            }
        }
    }

    /// Fails unless the member has applied this revision.
    async fn check_applied(&self, index: usize, revision: i64) -> Result<()> {
        let channel = connect(self.url(index)).await?;
        let read = pb::RangeRequest { key: key(0), serializable: true, ..Default::default() };
        let header = kv(&channel).range(read).await?.into_inner().header.unwrap_or_default();

        ensure!(header.revision >= revision, "m{index} is at revision {}", header.revision);
        Ok(())
    }

    async fn serves_reads(&self, index: usize) -> bool {
        let Ok(channel) = connect(self.url(index)).await else { return false };
        objects::revision(&channel).await.is_ok()
    }

    async fn leader(&self) -> Result<usize> {
        let search = retry_async(RECONFIGURE_MAX, async || {
            for index in &self.serving {
                if let Ok(status) = self.status(*index).await
                    && status.header.is_some_and(|header| header.member_id == status.leader)
                {
                    return Ok(*index);
                }
            }
            bail!("there is no leader")
        });
        search.await
    }

    async fn follower(&self) -> Result<Option<usize>> {
        let leader = self.leader().await?;
        Ok(self.serving.iter().copied().find(|index| *index != leader))
    }

    async fn status(&self, index: usize) -> Result<pb::StatusResponse> {
        let mut client = MaintenanceClient::new(connect(self.url(index)).await?);
        Ok(with_timeout(client.status(pb::StatusRequest {})).await?.into_inner())
    }

    fn print_members(&self) {
        for (member, pid) in self.running().zip(self.cluster.pids()) {
            println!("  pid {pid}, {}, {}", member.client_url, member.dir.display());
        }
    }

    fn running(&self) -> impl Iterator<Item = &Member> {
        let members = self.cluster.members.iter().enumerate();
        members.filter(|(index, _)| self.cluster.is_running(*index)).map(|(_, member)| member)
    }

    fn url(&self, index: usize) -> &str {
        &self.cluster.members[index].client_url
    }

    fn backup_dir(&self) -> PathBuf {
        self.cluster.members[0].dir.with_file_name("backup")
    }
}
