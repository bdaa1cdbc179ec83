//! Permanent loss of a majority's disks, after which an operator creates a new cluster from one
//! survivor with `--force-new-cluster`.
//!
//! This runs after the post-heal checks and outside the client history, because acknowledged writes
//! may be lost if the survivor was partitioned beforehand. The survivor must then serve everything
//! it had applied, as the only member: learners and unstarted members must be gone, and returning
//! old members must not join it.

use super::{election_limit, election_timeout, retry};
use detcd_proto::Error::{Compacted, MemberExists, PeerUrlExists, UnhealthyCluster};
use sim_check::guarantee::{Finding, Guarantee};
use sim_check::observation::Fact;
use sim_cluster::event_log::SharedEventLog;
use sim_cluster::members::waiting::wait_for_leader;
use sim_cluster::network::addresses::peer_url;
use sim_plan::Disaster;
use sim_scenario::internals::Assertions;
use sim_scenario::pb::mvccpb::KeyValue;
use sim_scenario::{Client, Cluster, Error, Instant, Member, millis, pb, secs, sleep};
use std::time::Duration;

/// How long one call may take.
const TIMEOUT: Duration = secs(1);

type Checked<T> = Result<T, Finding>;

/// Executes a disaster, if all members are up and intact.
pub(super) async fn run(cluster: &Cluster, disaster: Disaster) {
    let sim = cluster.internals();
    let all = Vec::from_iter(0..sim.plan().options.members);
    let is_intact = |member: &Member| cluster.is_running(*member) && !sim.is_corrupt(*member);
    let voters = sim.event_log().view().voters();
    if voters != all || !all.iter().all(is_intact) {
        return;
    }

    let survivor = disaster.survivor;
    let others = all.iter().copied().filter(|member| *member != survivor).collect();
    let recovery = Recovery { cluster, event_log: sim.event_log(), all, survivor, others };
    if let Err(Finding { guarantee, reason }) = recovery.recover(disaster).await {
        sim.event_log().fail(guarantee, reason);
    }
}

/// The operator's steps before, during and after a disaster.
struct Recovery<'a> {
    cluster: &'a Cluster,
    event_log: &'a SharedEventLog,
    /// The initial members: the survivor and the others.
    all: Vec<Member>,
    survivor: Member,
    others: Vec<Member>,
}

/// The data that a member serves.
struct Keyspace {
    revision: i64,
    keys: Vec<KeyValue>,
}

impl Recovery<'_> {
    /// Loses all members but the survivor, forces it into a new cluster, and checks that cluster.
    async fn recover(&self, disaster: Disaster) -> Checked<()> {
        let &Recovery { cluster, event_log, survivor, ref others, .. } = self;
        let sim = cluster.internals();

        // Change the membership first, so that the new cluster has such changes to discard.
        if disaster.shrinks {
            self.shrink().await?;
        }
        if disaster.grows {
            self.grow().await?;
        }
        if disaster.learner {
            // This member never starts. The run continues even if it was not added.
            let _may_fail = self.add(others[0], /* is_learner */ true).await;
        }

        // Read what the survivor has. Isolate it only once it serves: after a restart, it may need
        // the others to verify its state.
        self.retry("while it is connected", async || self.read_keyspace(0).await).await?;
        let isolation = (disaster.missed_writes > 0).then(|| cluster.isolate(survivor));
        self.write_without_survivor(disaster.missed_writes).await;
        let held = self.retry("what it holds", async || self.read_keyspace(0).await).await?;
        let Some(before) = held else { unreachable!("the newest revision is not compacted") };
        let Some(applied) = event_log.view().log.last_applied(survivor) else {
            return Ok(());
        };

        // Lose the majority, and restart the survivor with `--force-new-cluster`.
        cluster.note(format_args!("m{others:?} are lost, m{survivor} is left at {applied}"));
        for member in &self.all {
            cluster.power_cut(*member);
        }
        if let Some(isolation) = isolation {
            isolation.end();
        }
        event_log.fact(survivor, Fact::Forced { index: applied });
        sim.set_forces_new_cluster(survivor, true);
        cluster.restart(survivor);
        // `compared` stays true only if no comparison is skipped because of a compaction.
        let mut compared = self.check_serves(&before, "forced into a cluster of its own").await?;
        self.check_is_alone().await?;

        // The new cluster must survive a restart without the flag.
        if disaster.power_cut {
            cluster.power_cut(survivor);
        }
        sim.set_forces_new_cluster(survivor, false);
        cluster.restart(survivor);
        compared &= self.check_serves(&before, "started again").await?;
        event_log.reach("forced into a new cluster");

        // A minority of the old members returns. A majority could revive the old cluster.
        let returning = &others[..disaster.returning_members.min(others.len() / 2)];
        self.restart_old_members(returning).await?;
        compared &= self.check_serves(&before, "with old members running").await?;
        self.check_is_alone().await?;
        if compared {
            event_log.reach("forced new cluster compared");
        }
        Ok(())
    }

    fn client(&self, member: Member) -> Client {
        self.cluster.client(member).with_timeout(TIMEOUT)
    }

    /// Repeats `call` until it succeeds, for as long as an election and a write may take. `asked`
    /// describes the request in the text of the violation.
    async fn retry<T>(&self, asked: &str, call: impl AsyncFn() -> Result<T, Error>) -> Checked<T> {
        retry(election_limit(self.cluster) + TIMEOUT, call).await.map_err(|error| {
            let reason = format!("m{} does not answer {asked}: {error}", self.survivor);
            Finding { guarantee: Guarantee::Liveness, reason }
        })
    }

    /// Waits until all members except those that are `down` follow one leader.
    async fn wait_for_leader(&self, down: &[Member]) {
        let up = Vec::from_iter(self.all.iter().copied().filter(|member| !down.contains(member)));
        wait_for_leader(self.cluster.internals(), &up).await;
    }

    /// Tries to remove a healthy member while only a bare quorum is running. The removal would lose
    /// quorum, so it must be rejected. Does nothing with an even number of members, where the
    /// removal also makes the quorum smaller.
    async fn shrink(&self) -> Checked<()> {
        if self.all.len().is_multiple_of(2) {
            return Ok(());
        }
        let (down, up) = self.others.split_at(self.others.len() / 2);
        for member in down {
            self.cluster.crash(*member);
        }
        self.wait_for_leader(down).await;

        // The leader has to notice first that the others are gone.
        self.wait_for_silence(down).await;
        let removed = self.client(self.survivor).remove_member(up[0]).await;
        if !removed.as_ref().is_err_and(|error| error.is(UnhealthyCluster)) {
            let reason =
                format!("m{down:?} are down, and removing m{} returned {removed:?}", up[0]);
            return Err(Finding { guarantee: Guarantee::MembershipSafety, reason });
        }
        self.event_log.reach("removal rejected to protect the quorum");

        self.cluster.end_faults().await;
        self.wait_for_leader(&[]).await;
        Ok(())
    }

    /// Waits until no message from these stopped members has arrived for three election timeouts.
    /// Messages that an earlier partition has held back can keep arriving after a process exits.
    async fn wait_for_silence(&self, stopped: &[Member]) {
        loop {
            let began_at = self.event_log.now();
            sleep(3 * election_timeout(self.cluster)).await;

            let views = &self.event_log.view().members;
            if stopped.iter().all(|member| views[*member].delivered_at <= began_at) {
                return;
            }
        }
    }

    /// Adds a sixth member while one of five is down. The four that are left are a quorum of six,
    /// so this must work. Does nothing in a smaller cluster.
    async fn grow(&self) -> Checked<()> {
        if self.all.len() < 5 {
            return Ok(());
        }
        let down = self.cluster.crash(self.others[0]);
        self.wait_for_leader(&self.others[..1]).await;

        // A member counts as healthy once it has been connected for an election timeout.
        sleep(election_timeout(self.cluster)).await;
        let add = async || match self.add(self.survivor, /* is_learner */ false).await {
            // An earlier attempt may have timed out and still taken effect.
            Err(error) if error.is(MemberExists) || error.is(PeerUrlExists) => Ok(()),
            added => added,
        };
        let added = retry(9 * election_timeout(self.cluster), add).await;

        down.end();
        self.wait_for_leader(&[]).await;
        added.map_err(|error| {
            let reason = format!("member add failed with four of five members healthy: {error}");
            Finding { guarantee: Guarantee::MembershipSafety, reason }
        })
    }

    /// Sends `writes` puts to the others, once they have a leader.
    async fn write_without_survivor(&self, writes: u64) {
        if writes > 0 {
            self.wait_for_leader(&[self.survivor]).await;
        }
        for (number, member) in (0..writes).zip(self.others.iter().cycle()) {
            let _may_fail = self.client(*member).put("disaster", format!("unheard-{number}")).await;
        }
    }

    /// Checks that the survivor accepts a write and serves its old data. Returns false if the old
    /// revision has been compacted.
    async fn check_serves(&self, before: &Keyspace, when: &str) -> Checked<bool> {
        let write = format!("a write, {when}");
        self.retry(&write, async || self.client(self.survivor).put("disaster", when).await).await?;

        let read = format!("a read at revision {}, {when}", before.revision);
        let held = self.retry(&read, async || self.read_keyspace(before.revision).await).await?;
        let Some(now) = held else { return Ok(false) };
        if now.keys == before.keys {
            return Ok(true);
        }

        let old = before.keys.len();
        let new = now.keys.len();
        let reason = format!(
            "m{}, {when}, serves different keys at revision {} than before: {new}, previously \
             {old}",
            self.survivor, before.revision
        );
        Err(Finding { guarantee: Guarantee::Linearizability, reason })
    }

    /// Checks that the survivor is the only member.
    async fn check_is_alone(&self) -> Checked<()> {
        let list = pb::MemberListRequest { linearizable: true };
        let client = self.client(self.survivor);
        let listed = self.retry("who its members are", async || client.call(list).await).await?;

        let urls = Vec::from_iter(listed.members.into_iter().flat_map(|member| member.peer_ur_ls));
        if urls == [peer_url(self.survivor)] {
            return Ok(());
        }
        let reason =
            format!("m{} was forced into a single-member cluster, but has {urls:?}", self.survivor);
        Err(Finding { guarantee: Guarantee::MembershipSafety, reason })
    }

    /// Starts old members with their old disks, and checks for a while that they neither follow the
    /// survivor nor depose it.
    async fn restart_old_members(&self, returning: &[Member]) -> Checked<()> {
        if returning.is_empty() {
            return Ok(());
        }
        for member in returning {
            self.cluster.restart(*member);
        }

        let until = Instant::now() + 8 * election_timeout(self.cluster);
        while Instant::now() < until {
            sleep(millis(20)).await;
            let views = self.event_log.view().members.clone();
            let follower = returning.iter().find(|member| {
                let view = &views[**member];
                view.up && view.leader == Some(self.survivor)
            });
            if let Some(member) = follower {
                let reason =
                    format!("m{member} was permanently excluded, but rejoined as a follower");
                return Err(Finding { guarantee: Guarantee::MembershipSafety, reason });
            }
            if returning.iter().any(|member| views[*member].is_leader)
                || !views[self.survivor].is_leader
            {
                let reason = format!("m{returning:?} took leadership from m{}", self.survivor);
                return Err(Finding { guarantee: Guarantee::MembershipSafety, reason });
            }
        }
        self.event_log.reach("old member returned to a new cluster");
        Ok(())
    }

    /// Reads the survivor's data at `revision`, where 0 means the latest. Returns `None` if the
    /// revision has been compacted.
    async fn read_keyspace(&self, revision: i64) -> Result<Option<Keyspace>, Error> {
        let request = pb::RangeRequest {
            key: "\0".into(),
            range_end: "\0".into(),
            revision,
            serializable: true,
            ..Default::default()
        };
        match self.client(self.survivor).call(request).await {
            Ok(pb::RangeResponse { header, kvs, .. }) => {
                let revision = header.expect("a response should have a header").revision;
                Ok(Some(Keyspace { revision, keys: kvs }))
            }
            Err(error) if error.is(Compacted) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Asks the member `asked` to add a member that never starts. A voter gets the first slot after
    /// those of the plan, and a learner the second.
    async fn add(&self, asked: Member, is_learner: bool) -> Result<(), Error> {
        let slot = self.cluster.internals().slot_count() + usize::from(is_learner);
        let request = pb::MemberAddRequest { peer_ur_ls: vec![peer_url(slot)], is_learner };
        self.client(asked).call(request).await.map(drop)
    }
}
