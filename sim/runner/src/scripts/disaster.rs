//! Permanent loss of a majority's disks, after which an operator creates a new cluster from one
//! survivor with `--force-new-cluster`.
//!
//! This runs after the post-heal checks and outside the client history, because acknowledged writes
//! may be lost if the survivor was partitioned beforehand. The survivor must then serve everything
//! it had applied, as the only member: learners and unstarted members must be gone, and returning
//! old members must not join it.

use crate::worlds::partial_restore;
use detcd_proto::Error;
use detcd_proto::etcdserverpb as pb;
use detcd_proto::etcdserverpb::cluster_client::ClusterClient;
use detcd_proto::etcdserverpb::kv_client::KvClient;
use sim_check::guarantee::{Guarantee, Violation};
use sim_check::history::rejections::error_of;
use sim_check::invariants::raft::Fact;
use sim_cluster::members::cluster::{Cluster, id_of};
use sim_cluster::members::waiting::wait_for_leader;
use sim_cluster::network::addresses::{channel, peer_url};
use sim_machine::time::SECOND;
use sim_machine::timer;
use sim_plan::Disaster;
use sim_plan::fault::Direction;
use std::time::Duration;
use tonic::Status;

/// How long one call may take.
const TIMEOUT: Duration = Duration::from_secs(1);

type Checked<T> = Result<T, Violation>;

/// Executes the disaster of the plan, if all members are up and intact.
pub(crate) async fn run(cluster: &Cluster) {
    let Some(disaster) = cluster.plan().disaster else { return };
    let are_all_intact = {
        let event_log = cluster.event_log().lock();
        let all: Vec<usize> = initial_members(cluster);
        event_log.voters() == all
            && all
                .iter()
                .all(|member| event_log.members[*member].up && !cluster.is_corrupt(*member))
    };
    if !are_all_intact || cluster.event_log().has_violation() {
        return;
    }

    let recovery = Recovery { cluster: cluster.clone(), survivor: disaster.survivor };
    let verdict = cluster.run_client(|_| async move { recovery.recover(disaster).await }).await;
    cluster.event_log().check(verdict);
}

/// The operator's steps before, during and after a disaster.
struct Recovery {
    cluster: Cluster,
    survivor: usize,
}

/// The data that a member serves.
#[derive(PartialEq, Eq)]
struct Keyspace {
    revision: i64,
    keys: Vec<StoredKey>,
}

#[derive(PartialEq, Eq)]
struct StoredKey {
    key: Vec<u8>,
    value: Vec<u8>,
    mod_revision: i64,
}

impl Recovery {
    /// Loses all members but the survivor, forces it into a new cluster, and checks that cluster.
    async fn recover(&self, disaster: Disaster) -> Checked<()> {
        let cluster = &self.cluster;
        let event_log = cluster.event_log();
        let mut others = initial_members(cluster);
        others.retain(|member| *member != self.survivor);

        // Change the membership first, so that the new cluster has such changes to discard.
        if disaster.shrinks {
            self.shrink(&others).await?;
        }
        if disaster.grows {
            self.grow(others[0]).await?;
        }
        if disaster.learner {
            // This member never starts. The run continues even if it was not added.
            let _may_fail = self.add(others[0], /* is_learner */ true).await;
        }

        // Read what the survivor has. Isolate it only once it serves: after a restart, it may need
        // the others to verify its state.
        self.retry("while it is connected", || self.read_keyspace(0)).await?;
        self.isolate_survivor(&others, disaster.missed_writes).await;
        let held = self.retry("what it holds", || self.read_keyspace(0)).await?;
        let Some(before) = held else { unreachable!("the newest revision is not compacted") };
        let Some((applied, ..)) = event_log.lock().raft.last_applied(self.survivor) else {
            return Ok(());
        };

        // Lose the majority, and restart the survivor with `--force-new-cluster`.
        event_log
            .line(format_args!("m{others:?} are lost, m{} is left at {applied}", self.survivor));
        for other in &others {
            cluster.kill_and_hold(*other, /* power_cut */ true);
        }
        cluster.heal_links(&initial_members(cluster));
        cluster.kill_and_hold(self.survivor, /* power_cut */ true);
        event_log.fact(self.survivor, Fact::Forced { index: applied });
        cluster.set_forces_new_cluster(self.survivor, true);
        cluster.release(self.survivor);
        // `compared` stays true only if no comparison is skipped because of a compaction.
        let mut compared = self.check_serves(&before, "forced into a cluster of its own").await?;
        self.check_is_alone().await?;

        // The new cluster must survive a restart without the flag.
        cluster.kill_and_hold(self.survivor, disaster.power_cut);
        cluster.set_forces_new_cluster(self.survivor, false);
        cluster.release(self.survivor);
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

        if disaster.restored > 0 {
            partial_restore::run(cluster, self.survivor, disaster.restored).await?;
        }
        Ok(())
    }

    /// Repeats `call` until it succeeds, for as long as an election and a write may take. `asked`
    /// describes the request in the text of the violation.
    async fn retry<T, A>(&self, asked: &str, call: impl Fn() -> A) -> Checked<T>
    where
        A: Future<Output = Result<T, Status>>,
    {
        let begun = self.cluster.event_log().now();
        let until = begun + (self.election_timeouts(10).as_nanos() as u64) + 2 * SECOND;
        loop {
            let rejection = match call().await {
                Ok(response) => return Ok(response),
                Err(rejection) => rejection,
            };
            if self.cluster.event_log().now() > until {
                let text = format!("m{} does not answer {asked}: {rejection:?}", self.survivor);
                return Err(self.violation(Guarantee::Liveness, text));
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    fn election_timeouts(&self, times: u64) -> Duration {
        Duration::from_millis(self.cluster.plan().options.election_ms * times)
    }

    /// Tries to remove a healthy member while only a bare quorum is running. The removal would lose
    /// quorum, so it must be rejected.
    async fn shrink(&self, others: &[usize]) -> Checked<()> {
        let down_count = others.len() / 2;
        let (down, up) = others.split_at(down_count);
        let all = initial_members(&self.cluster);
        for member in down {
            self.cluster.kill_and_hold(*member, /* power_cut */ false);
        }
        let working: Vec<usize> =
            all.iter().copied().filter(|member| !down.contains(member)).collect();
        wait_for_leader(&self.cluster, &working).await;

        // The leader has to notice first that the others are gone.
        self.wait_for_silence(down).await;
        let removed = self.remove(up[0]).await;
        if removed.as_ref().err().and_then(error_of) != Some(Error::UnhealthyCluster) {
            let text = format!("m{down:?} are down, and removing m{} returned {removed:?}", up[0]);
            return Err(self.violation(Guarantee::MembershipSafety, text));
        }
        self.cluster.event_log().reach("removal rejected to protect the quorum");

        for member in down {
            self.cluster.release(*member);
        }
        wait_for_leader(&self.cluster, &all).await;
        Ok(())
    }

    /// Waits until no message from these stopped members has arrived for three election timeouts.
    /// Messages that an earlier partition has held back can keep arriving after a process exits.
    async fn wait_for_silence(&self, stopped: &[usize]) {
        let event_log = self.cluster.event_log();
        loop {
            let began_at = event_log.now();
            tokio::time::sleep(self.election_timeouts(3)).await;

            let views = &event_log.lock().members;
            if stopped.iter().all(|member| views[*member].delivered_at <= began_at) {
                return;
            }
        }
    }

    /// Adds a sixth member while one of five is down. The four that are left are a quorum of six,
    /// so this must work. Does nothing in a smaller cluster.
    async fn grow(&self, down: usize) -> Checked<()> {
        let asked = self.survivor;
        let all = initial_members(&self.cluster);
        if all.len() < 5 {
            return Ok(());
        }

        self.cluster.kill_and_hold(down, /* power_cut */ false);
        let up: Vec<usize> = all.iter().copied().filter(|member| *member != down).collect();
        wait_for_leader(&self.cluster, &up).await;

        let mut added = Err(Status::unavailable("no request was sent"));
        // A member counts as healthy once it has been connected for an election timeout.
        for _ in 0..10 {
            tokio::time::sleep(self.election_timeouts(1)).await;
            added = self.add(asked, /* is_learner */ false).await;

            // An earlier attempt may have timed out and still taken effect.
            let error = added.as_ref().err().and_then(error_of);
            if matches!(error, Some(Error::MemberExists | Error::PeerUrlExists)) {
                added = Ok(());
            }
            if added.is_ok() {
                break;
            }
        }

        self.cluster.release(down);
        wait_for_leader(&self.cluster, &all).await;
        added.map_err(|status| {
            let text = format!("member add failed with four of five members healthy: {status:?}");
            self.violation(Guarantee::MembershipSafety, text)
        })
    }

    /// Isolates the survivor until the others are lost, and commits `writes` puts without it. With
    /// no writes, the survivor stays connected.
    async fn isolate_survivor(&self, others: &[usize], writes: u64) {
        if writes == 0 {
            return;
        }
        let links = self.cluster.links_around(self.survivor, Direction::Both);
        self.cluster.cut(&links);
        wait_for_leader(&self.cluster, others).await;
        for number in 0..writes {
            let value = format!("unheard-{number}");
            // It does not matter whether this write fails.
            let _may_fail = self.put(others[number as usize % others.len()], &value).await;
        }
        self.cluster.event_log().line(format_args!("m{} was left behind", self.survivor));
    }

    /// Checks that the survivor accepts a write and serves its old data. Returns false if the old
    /// revision has been compacted.
    async fn check_serves(&self, before: &Keyspace, when: &str) -> Checked<bool> {
        let write = format!("a write, {when}");
        self.retry(&write, || self.put(self.survivor, when)).await?;

        let read = format!("a read at revision {}, {when}", before.revision);
        let held = self.retry(&read, || self.read_keyspace(before.revision)).await?;
        let Some(now) = held else { return Ok(false) };
        if now.keys == before.keys {
            return Ok(true);
        }

        let old = before.keys.len();
        let new = now.keys.len();
        let text = format!(
            "m{}, {when}, serves different keys at revision {} than before: {new}, previously \
             {old}",
            self.survivor, before.revision
        );
        Err(self.violation(Guarantee::Linearizability, text))
    }

    /// Checks that the survivor is the only member.
    async fn check_is_alone(&self) -> Checked<()> {
        let urls = self.retry("who its members are", || self.members()).await?;
        if urls == [peer_url(self.survivor)] {
            return Ok(());
        }
        let text =
            format!("m{} was forced into a single-member cluster, but has {urls:?}", self.survivor);
        Err(self.violation(Guarantee::MembershipSafety, text))
    }

    /// The addresses in the survivor's list of members.
    async fn members(&self) -> Result<Vec<String>, Status> {
        let mut client = ClusterClient::new(channel(self.survivor));
        let request = pb::MemberListRequest { linearizable: true };
        let listed = with_timeout(async { client.member_list(request).await }).await?.into_inner();
        Ok(listed.members.into_iter().flat_map(|member| member.peer_ur_ls).collect())
    }

    /// Starts old members with their old disks, and checks for a while that they neither follow the
    /// survivor nor depose it.
    async fn restart_old_members(&self, returning: &[usize]) -> Checked<()> {
        if returning.is_empty() {
            return Ok(());
        }
        for member in returning {
            self.cluster.release(*member);
        }

        let event_log = self.cluster.event_log();
        let until = event_log.now() + self.election_timeouts(8).as_nanos() as u64;
        while event_log.now() < until {
            tokio::time::sleep(Duration::from_millis(20)).await;
            let views = event_log.lock().members.clone();
            let follower = returning.iter().find(|member| {
                let view = &views[**member];
                view.up && view.leader == Some(self.survivor)
            });
            if let Some(member) = follower {
                let text =
                    format!("m{member} was permanently excluded, but rejoined as a follower");
                return Err(self.violation(Guarantee::MembershipSafety, text));
            }
            if returning.iter().any(|member| views[*member].is_leader)
                || !views[self.survivor].is_leader
            {
                let text = format!("m{returning:?} took leadership from m{}", self.survivor);
                return Err(self.violation(Guarantee::MembershipSafety, text));
            }
        }
        event_log.reach("old member returned to a new cluster");
        Ok(())
    }

    /// Reads the survivor's data at `revision`, where 0 means the latest. Returns `None` if the
    /// revision has been compacted.
    async fn read_keyspace(&self, revision: i64) -> Result<Option<Keyspace>, Status> {
        let mut client = KvClient::new(channel(self.survivor));
        let request = pb::RangeRequest {
            key: b"\0".to_vec().into(),
            range_end: b"\0".to_vec().into(),
            revision,
            serializable: true,
            ..Default::default()
        };
        let response = match with_timeout(async { client.range(request).await }).await {
            Ok(response) => response.into_inner(),
            Err(rejection) if error_of(&rejection) == Some(Error::Compacted) => return Ok(None),
            Err(rejection) => return Err(rejection),
        };

        let keys = response.kvs.into_iter();
        let keys = keys
            .map(|kv| StoredKey {
                key: kv.key.to_vec(),
                value: kv.value.to_vec(),
                mod_revision: kv.mod_revision,
            })
            .collect();
        let header =
            response.header.ok_or_else(|| Status::internal("a response without a header"))?;
        Ok(Some(Keyspace { revision: header.revision, keys }))
    }

    /// Writes `value` to a fixed key through `member`.
    async fn put(&self, member: usize, value: &str) -> Result<(), Status> {
        let mut client = KvClient::new(channel(member));
        let request = pb::PutRequest {
            key: b"disaster".to_vec().into(),
            value: value.as_bytes().to_vec().into(),
            ..Default::default()
        };
        with_timeout(async { client.put(request).await.map(drop) }).await
    }

    /// Asks the member `asked` to add a member that never starts. A voter gets the first slot after
    /// those of the plan, and a learner the second.
    async fn add(&self, asked: usize, is_learner: bool) -> Result<(), Status> {
        let slot = self.cluster.plan().replacement_slots().end + usize::from(is_learner);
        let mut client = ClusterClient::new(channel(asked));
        let request = pb::MemberAddRequest { peer_ur_ls: vec![peer_url(slot)], is_learner };
        with_timeout(async { client.member_add(request).await.map(drop) }).await
    }

    /// Asks the survivor to remove a member.
    async fn remove(&self, member: usize) -> Result<(), Status> {
        let mut client = ClusterClient::new(channel(self.survivor));
        let request = pb::MemberRemoveRequest { id: id_of(&self.cluster.plan().options, member) };
        with_timeout(async { client.member_remove(request).await.map(drop) }).await
    }

    fn violation(&self, guarantee: Guarantee, text: String) -> Violation {
        Violation::new(guarantee, Some(self.cluster.event_log().now()), text)
    }
}

/// The initial members of the cluster.
fn initial_members(cluster: &Cluster) -> Vec<usize> {
    (0..cluster.plan().options.members).collect()
}

async fn with_timeout<T>(call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    match timer::timeout(TIMEOUT, call).await {
        Ok(response) => response,
        Err(_) => Err(Status::deadline_exceeded("the operator gave up")),
    }
}
