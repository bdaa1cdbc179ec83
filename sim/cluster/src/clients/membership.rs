//! Membership changes: operators request them over the network, and the processes of added members
//! are started.
//!
//! Like a real operator, this one sees only responses, and an unanswered change may still take
//! effect. After such a change no disk is destroyed, because the voter set is unknown.

use crate::caller::Caller;
use crate::event_log::SharedEventLog;
use crate::members::cluster::{Changes, Cluster, Stop, StopKind};
use crate::members::waiting::limit;
use crate::network::addresses::{peer_url, second_peer_url};
use crate::owned::AbortOnDrop;
use detcd_proto::Error;
use detcd_proto::etcdserverpb::alarm_request::AlarmAction;
use detcd_proto::etcdserverpb::{
    MemberAddRequest, MemberListRequest, MemberPromoteRequest, MemberRemoveRequest,
    MemberUpdateRequest, RangeRequest,
};
use sim_check::causes::Cause;
use sim_check::causes::ledger::ALL;
use sim_check::history::calls::Request;
use sim_check::history::rejections::error_of;
use sim_check::history::requests;
use sim_machine::random::SimRng;
use sim_machine::time::{Nanos, SECOND};
use sim_plan::fault::{Action, Fault, Target};
use sim_plan::faults_of;
use std::collections::BTreeSet;
use std::time::Duration;
use tonic::{Code, Status};

/// The number of attempts before an operator gives up.
const ATTEMPTS: u64 = 15;
/// How long an operator waits for a response.
const TIMEOUT: Duration = Duration::from_secs(4);
/// How long the leader wants its peers to be connected before it accepts a change, as in etcd.
const HEALTH_WAIT: Nanos = 5 * SECOND;
/// The time between two checks for added members.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Starts the process of each added member. Runs until the end.
pub async fn start_added(cluster: Cluster) {
    if !cluster.plan().changes_members() {
        return;
    }
    let empty_disks: Vec<_> =
        (0..cluster.slot_count()).map(|member| cluster.disk(member).durable_image()).collect();
    // The true cluster ID, taken from the first initial member that is seen running.
    let mut cluster_id = None;

    loop {
        for member in cluster.current() {
            let joined_id = cluster.server(member).map(|server| server.settings.cluster_id);
            if !cluster.is_added_member(member) {
                cluster_id = cluster_id.or(joined_id);
                continue;
            }
            cluster.start_added(member);

            // As in etcd, a joiner takes its cluster ID from whichever peer responds. If that was
            // only a process with a wrong token, the operator has to start it again on an empty
            // disk.
            let is_misled = joined_id.zip(cluster_id).is_some_and(|(joined, ours)| joined != ours);
            if is_misled && cluster.has_fault(|it| matches!(it, Fault::WrongToken { .. })) {
                cluster.event_log().line(format_args!("m{member} has joined another cluster"));
                cluster.kill_and_hold(member, /* power_cut */ false);
                cluster.disk(member).roll_back_to(&empty_disks[member]);
                cluster.release(member);
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Whether a member stopped because it was removed.
pub fn is_gone(cluster: &Cluster, stop: &Stop) -> bool {
    stop.kind == StopKind::Removed && cluster.event_log().view().is_removed(stop.member)
}

/// Whether an added member exited because it could not get the member list from any peer. Such a
/// member is restarted.
pub fn may_join_later(cluster: &Cluster, stop: &Stop) -> bool {
    // If a process with a wrong cluster token responds too, the new member can't tell which cluster
    // to join. If only that process responds after a restart, a member that has no log yet can't
    // tell whether it has joined the right one.
    let has_wrong_token = cluster.has_fault(|it| matches!(it, Fault::WrongToken { .. }));
    let is_misled =
        has_wrong_token && matches!(stop.kind, StopKind::SeveralClusters | StopKind::OtherCluster);

    (stop.kind == StopKind::NoMemberList || is_misled) && cluster.is_added_member(stop.member)
}

/// Executes one membership change, after all earlier ones have ended.
pub async fn change(cluster: &Cluster, action: &Action) {
    let mut changes = cluster.changes().lock().await;

    let label = format!("nemesis/members at {}", action.at_ms);
    let mut operator = Operator::new(Caller::new(cluster), &label);
    operator.unconfirmed_adds = changes.unconfirmed_adds.clone();
    let node = cluster.client_node(operator.caller.client);

    // The membership counts as uncertain until the operator reports back.
    let was_certain = !changes.has_unconfirmed_change;
    changes.has_unconfirmed_change = true;

    let (report, reported) = tokio::sync::oneshot::channel();
    let fault = action.fault.clone();
    let _operating = AbortOnDrop(node.spawn(async move {
        // The receiver is gone if the fault phase has ended.
        let _phase_over = report.send(operator.execute(fault, was_certain).await);
    }));
    if let Ok(result) = reported.await {
        *changes = result;
    }
}

/// Replaces a halted member in a healed cluster with the steps of `detcdctl member rejoin`: removes
/// it, adds a learner in `slot`, starts that learner and promotes it. Returns whether all of them
/// succeeded.
pub async fn replace_halted(cluster: &Cluster, halted: usize, slot: usize) -> bool {
    cluster
        .run_client(move |caller| async move {
            let mut operator = Operator::new(caller, &format!("replace m{halted}"));
            let cluster = operator.cluster.clone();

            // The leader accepts a change only once its peers have been connected for a while.
            let until = cluster.event_log().now() + HEALTH_WAIT + limit(&cluster.plan().options);
            while !(operator.remove(halted).await
                && operator.add(slot, /* is_learner */ true).await)
            {
                if cluster.event_log().now() > until {
                    return false;
                }
            }

            cluster.start_added(slot);
            let until = cluster.event_log().now() + HEALTH_WAIT + limit(&cluster.plan().options);
            while !operator.promote(slot).await {
                if cluster.event_log().now() > until {
                    return false;
                }
            }
            true
        })
        .await
}

/// Reads at a joining member for a second. It must not serve from its initial empty state, in which
/// authentication is off.
async fn read_at_joiner(mut caller: Caller, member: usize) {
    let read = RangeRequest { key: "a/0".into(), serializable: true, ..Default::default() };
    caller.end_after(1_000);
    while caller.pause(1..=60).await {
        drop(caller.fork().call(member, Request::Range(read.clone())).await);
    }
}

/// The outcome of a request that was sent to one member or to two.
struct Attempt {
    /// `Ok` if any of the calls succeeded.
    result: Result<(), Status>,
    /// Every call got a definite response, so none can take effect later.
    is_conclusive: bool,
}

/// The client that makes one membership change. `add`, `update`, `remove` and `promote` retry,
/// and return whether they succeeded.
struct Operator {
    caller: Caller,
    cluster: Cluster,
    event_log: SharedEventLog,
    rng: SimRng,
    /// Sends every request to two members concurrently, like two uncoordinated operators.
    sends_to_two_members: bool,
    /// Raises a NOSPACE alarm for a member before removing it, and disarms it meanwhile.
    raises_alarm: bool,
    /// Slots for which a MemberAdd got no response, and may still take effect.
    unconfirmed_adds: BTreeSet<usize>,
}

impl Operator {
    /// `label` names the operator's random streams.
    fn new(mut caller: Caller, label: &str) -> Operator {
        caller.timeout = TIMEOUT;
        let cluster = caller.cluster.clone();
        let seed = cluster.plan().seed;
        Operator {
            caller,
            event_log: cluster.event_log().clone(),
            cluster,
            rng: SimRng::new(seed, label),
            sends_to_two_members: SimRng::new(seed, &format!("{label}, twice")).chance(500),
            raises_alarm: SimRng::new(seed, &format!("{label}, alarm")).chance(250),
            unconfirmed_adds: BTreeSet::new(),
        }
    }

    /// Makes the change, and returns what is known about the membership afterwards. `was_certain`
    /// says that all earlier changes are known to have succeeded.
    async fn execute(mut self, fault: Fault, was_certain: bool) -> Changes {
        let has_succeeded = self.change(fault, was_certain).await;

        // Every member must reflect the change immediately.
        let member = self.caller.random_member();
        self.caller.send(member, Request::MemberList(MemberListRequest { linearizable: true }));
        Changes {
            has_unconfirmed_change: !(has_succeeded && was_certain),
            unconfirmed_adds: self.unconfirmed_adds,
        }
    }

    /// Makes the change, and returns whether it is known to have succeeded. `was_certain` means
    /// that no earlier change may still take effect, so a member can safely be lost before its
    /// removal.
    async fn change(&mut self, fault: Fault, was_certain: bool) -> bool {
        match fault {
            Fault::AddMember { slot, learner, promote } => {
                let added = self.add(slot, learner).await;
                if added && learner && promote {
                    return self.promote(slot).await;
                }
                added
            }
            Fault::UpdateMember { target, moves } => {
                let slot = self.cluster.resolve(target);
                self.update(slot, moves).await
            }
            Fault::RemoveMember { target, loses_disk } => {
                let slot = self.cluster.resolve(target);
                // Destroy the disk only if the removal has also been applied, and a quorum is left.
                let is_removed = self.may_be_removed(slot) && self.remove(slot).await;
                let is_gone = is_removed && self.event_log.view().is_removed(slot);
                if is_gone && loses_disk && self.has_quorum_without(slot) {
                    self.destroy(slot);
                }
                is_removed
            }
            Fault::ReplaceMember { target, slot } => {
                let lost = self.cluster.resolve(target);
                if !self.may_be_removed(lost) {
                    return false;
                }
                // If that is safe, the member fails before its removal, as in a real replacement.
                if was_certain && self.may_destroy(lost) {
                    self.destroy(lost);
                }
                let replaced =
                    self.remove(lost).await && self.add(slot, /* is_learner */ false).await;
                if replaced {
                    self.event_log.reach("member replaced");
                }
                replaced
            }
            faults_of!(
                Partition Network Crash Pause SlowSteps SlowDisk DiskError Corruption Clock
                Operation Overload Instance DataLoss Kubernetes
            ) => unreachable!("{fault:?} is of another kind"),
        }
    }

    /// Destroys a member and its disk for the rest of the run.
    fn destroy(&self, member: usize) {
        self.event_log.line(format_args!("m{member} is lost with its disk"));
        self.event_log.set_retired(member, true);
        self.cluster.kill_and_hold(member, /* power_cut */ true);
    }

    /// Whether the member in this slot may be removed. It may not while an unanswered request could
    /// add it again under another ID.
    fn may_be_removed(&self, slot: usize) -> bool {
        let is_unconfirmed = self.unconfirmed_adds.contains(&slot);
        if is_unconfirmed {
            self.event_log.line(format_args!("m{slot} is left alone: it may be added once more"));
        }
        !is_unconfirmed
    }

    /// Whether this member may be destroyed before its removal. A member removed by an earlier
    /// change must be kept, because peers that have not applied that change may still need its
    /// vote.
    fn may_destroy(&self, lost: usize) -> bool {
        self.has_quorum_without(lost) && !self.event_log.view().is_removed(lost)
    }

    /// Whether a quorum still has its disks if this member is lost. An added member counts only
    /// once it has persisted entries.
    fn has_quorum_without(&self, lost: usize) -> bool {
        let view = self.event_log.view();
        let voters = view.voters();
        let remaining: Vec<_> = voters
            .iter()
            .filter(|voter| **voter != lost)
            .map(|voter| &view.members[*voter])
            .filter(|member| !member.is_retired && member.persisted > 0)
            .collect();

        // As in etcd, a change takes effect when it is applied. If only the lost member has applied
        // the last one, the others need a quorum of a configuration that differs by one voter.
        let changed_at = view.history.configurations.keys().next_back().copied().unwrap_or(0);
        let is_change_known = remaining.iter().any(|member| member.applied >= changed_at);
        let added = if is_change_known { 0 } else { 1 };
        remaining.len() > (voters.len() + added) / 2
    }

    /// Adds a member with the peer URL of `slot`, with retries. Returns whether it was added.
    async fn add(&mut self, slot: usize, is_learner: bool) -> bool {
        self.cluster.spawn_client(|caller| read_at_joiner(caller, slot));

        let urls = vec![peer_url(slot)];
        for _ in 0..ATTEMPTS {
            let request = MemberAddRequest { peer_ur_ls: urls.clone(), is_learner };
            let Attempt { result: added, is_conclusive } =
                self.call(Request::MemberAdd(request)).await;
            if !is_conclusive {
                self.unconfirmed_adds.insert(slot);
            }
            self.event_log.line(format_args!("adding m{slot}: {}", ShortResult(&added)));
            match added.map_err(|status| error_of(&status)) {
                // With these errors an earlier request was successful, and its response was lost.
                Ok(()) | Err(Some(Error::MemberExists | Error::PeerUrlExists)) => return true,
                Err(_) => self.pause().await,
            }
        }
        false
    }

    /// Gives the member in `slot` a second peer URL. With `moves`, that URL replaces the first, and
    /// the member restarts there. Returns true if that succeeded, or the member no longer exists.
    async fn update(&mut self, slot: usize, moves: bool) -> bool {
        let Some(id) = self.event_log.view().id_of(slot) else { return false };
        let urls = if moves {
            vec![second_peer_url(slot)]
        } else {
            vec![peer_url(slot), second_peer_url(slot)]
        };

        // Tell the checkers to expect that peers reconnect to the member.
        self.event_log.add_cause(Cause::BrokenConnections, 1 << slot);
        for _ in 0..ATTEMPTS {
            let request = MemberUpdateRequest { id, peer_ur_ls: urls.clone() };
            let updated = self.call(Request::MemberUpdate(request)).await.result;
            self.event_log.line(format_args!("updating m{slot}: {}", ShortResult(&updated)));
            match updated.map_err(|status| error_of(&status)) {
                Ok(()) => {
                    if moves {
                        self.cluster.move_member(slot);
                    }
                    self.event_log.reach("member updated");
                    return true;
                }
                Err(Some(Error::MemberNotFound)) => return true,
                Err(_) => self.pause().await,
            }
        }
        false
    }

    /// Removes the member in `slot`, with retries. Returns whether it is known to be gone.
    async fn remove(&mut self, slot: usize) -> bool {
        let Some(id) = self.event_log.view().id_of(slot) else { return false };
        if !self.raises_alarm {
            return self.remove_id(slot, id).await;
        }

        let alarm = requests::space_alarm(AlarmAction::Activate, id);
        if self.caller.call_any(alarm).await.is_ok() {
            self.event_log.reach("member removed with its alarm");
        }

        // An alarm that a client raised does not clear itself. Keep it for about as long as a
        // member would, whether or not the removal succeeds.
        let mut second_operator = self.caller.fork();
        let election = Duration::from_millis(self.cluster.plan().options.election_ms);
        let disarming = async move {
            for _ in 0..ATTEMPTS {
                tokio::time::sleep(election / 2).await;
                let disarm = requests::space_alarm(AlarmAction::Deactivate, id);
                if second_operator.call_any(disarm).await.is_ok() {
                    break;
                }
            }
        };
        futures::future::join(self.remove_id(slot, id), disarming).await.0
    }

    async fn remove_id(&mut self, slot: usize, id: u64) -> bool {
        for _ in 0..ATTEMPTS {
            // A leader transfers leadership before it is removed. Tell the checkers to expect that.
            if self.cluster.resolve(Target::Leader) == slot {
                self.event_log.add_cause(Cause::OperatorTransfer, ALL);
            }

            let removed = self.call(Request::MemberRemove(MemberRemoveRequest { id })).await.result;
            self.event_log.line(format_args!("removing m{slot}: {}", ShortResult(&removed)));
            match removed.map_err(|status| error_of(&status)) {
                // `MemberNotFound` means that an earlier request has already removed the member.
                Ok(()) | Err(Some(Error::MemberNotFound)) => return true,
                Err(_) => self.pause().await,
            }
        }
        false
    }

    /// Promotes the learner in `slot`, with retries. Returns whether it is known to be a voter.
    async fn promote(&mut self, slot: usize) -> bool {
        for _ in 0..ATTEMPTS {
            self.pause().await;
            let Some(id) = self.event_log.view().id_of(slot) else { continue };
            let request = Request::MemberPromote(MemberPromoteRequest { id });
            let promoted = self.caller.call_any(request).await.map(drop);
            self.event_log.line(format_args!("promoting m{slot}: {}", ShortResult(&promoted)));
            match promoted.map_err(|status| error_of(&status)) {
                // `MemberNotLearner` means that an earlier request has already promoted it.
                Ok(()) | Err(Some(Error::MemberNotLearner)) => return true,
                Err(_) => {}
            }
        }
        false
    }

    /// Sends a request to a random member, or with `sends_to_two_members` to two concurrently.
    async fn call(&mut self, request: Request) -> Attempt {
        let mut second_operator = self.caller.fork();
        let first = async { self.caller.call_any(request.clone()).await.map(drop) };
        if !self.sends_to_two_members {
            let result = first.await;
            return Attempt { is_conclusive: is_conclusive(&result), result };
        }

        let second = async { second_operator.call_any(request.clone()).await.map(drop) };
        let (first, second) = futures::join!(first, second);
        Attempt {
            is_conclusive: is_conclusive(&first) && is_conclusive(&second),
            result: first.or(second),
        }
    }

    /// Sleeps between two attempts, for a quarter of an election timeout up to a whole one.
    async fn pause(&mut self) {
        let election_ms = self.cluster.plan().options.election_ms;
        let pause = self.rng.between(election_ms / 4, election_ms);
        tokio::time::sleep(Duration::from_millis(pause)).await;
    }
}

/// Whether a response shows for certain whether the request took effect. A timeout is inconclusive.
fn is_conclusive(response: &Result<(), Status>) -> bool {
    let Err(status) = response else { return true };
    !matches!(
        status.code(),
        Code::DeadlineExceeded | Code::Unavailable | Code::Unknown | Code::Cancelled
    )
}

/// A short text for a response.
struct ShortResult<'a>(&'a Result<(), Status>);

impl std::fmt::Display for ShortResult<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.0 {
            Ok(()) => f.write_str("done"),
            Err(status) => f.write_str(status.message()),
        }
    }
}
