//! Follows the IDs and the membership of the pods, and passes their events to the oracle.

use detcd_env::locks::{Mutex, MutexGuard};
use detcd_env::recorder::{Event, Recorder, RoleName};
use detcd_server::{Handle, Server};
use sim_check::observation::Observation;
use sim_cluster::event_log::SharedEventLog;
use sim_cluster::launcher::{self, Exit};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[derive(Default)]
struct Reports {
    /// The member ID on the volume of each pod that has one.
    ids: BTreeMap<usize, u64>,
    /// The IDs that were on lost volumes.
    lost_ids: BTreeSet<u64>,
    /// For each member of the newest configuration, whether it is a voter.
    members: BTreeMap<u64, bool>,
    /// The log index of that configuration.
    members_index: u64,
}

/// Collects the reports of all pods. Clones refer to the same reports.
#[derive(Clone)]
pub(super) struct Observer {
    event_log: SharedEventLog,
    reports: Arc<Mutex<Reports>>,
}

impl Observer {
    pub(super) fn new(event_log: SharedEventLog) -> Observer {
        Observer { event_log, reports: Arc::default() }
    }

    fn reports(&self) -> MutexGuard<'_, Reports> {
        self.reports.lock()
    }

    /// Follows a process of one pod.
    pub(super) fn of_pod(&self, pod: usize) -> Box<dyn launcher::Observer> {
        Box::new(PodObserver { observer: self.clone(), pod })
    }

    /// Records the IDs with which the server of a pod has started.
    fn started(&self, pod: usize, server: &Handle) {
        let cluster_id = server.settings.cluster_id;
        let id = server.settings.member_id;
        self.event_log.line(format_args!("m{pod} is member {id:x} of cluster {cluster_id:x}"));
        self.event_log.observe(Observation::Identified { member: pod, cluster_id, member_id: id });

        if self.reports().ids.insert(pod, id).is_some_and(|former| former != id) {
            self.event_log.reach("removed pod rejoined");
        }
    }

    /// Records that the member ID on the pod's volume, if any, must never be used again.
    pub(super) fn lost_volume(&self, pod: usize) {
        let mut reports = self.reports();
        if let Some(id) = reports.ids.remove(&pod) {
            reports.lost_ids.insert(id);
            self.event_log.observe(Observation::VolumeLost { member_id: id });
        }
    }

    /// Whether the members are exactly the first `replicas` pods, and all are voters.
    pub(super) fn has_voters(&self, replicas: usize) -> bool {
        let Reports { members, ids, .. } = &*self.reports();
        members.len() == replicas
            && (0..replicas).all(|pod| ids.get(&pod).and_then(|id| members.get(id)) == Some(&true))
    }

    /// Records the configuration after entry `index`, unless a later one is known.
    fn members_changed(&self, index: u64, members: &[(u64, bool, String)], removed: &[u64]) {
        let mut reports = self.reports();
        if index <= reports.members_index {
            return;
        }
        reports.members_index = index;
        reports.members = members.iter().map(|(id, is_voter, _)| (*id, *is_voter)).collect();

        self.event_log.line(format_args!("the members after {index} are {members:x?}"));
        if removed.iter().any(|id| reports.lost_ids.contains(id)) {
            self.event_log.reach("pod replaced its former member");
        }
    }
}

#[derive(Clone)]
struct PodObserver {
    observer: Observer,
    pod: usize,
}

impl launcher::Observer for PodObserver {
    fn recorder(&self, _seed: u64) -> Arc<dyn Recorder> {
        Arc::new(self.clone())
    }

    fn started(&self, server: &Server) {
        self.observer.started(self.pod, &server.handle());
    }

    fn exited(&self, Exit { code, last_line }: &Exit) {
        let pod = self.pod;
        let event_log = &self.observer.event_log;
        event_log.line(format_args!("m{pod} exits with {code}"));
        if *code != 0 {
            event_log.observe(Observation::Supervised {
                member: pod,
                reason: last_line,
                is_explained: false,
            });
        }
    }
}

impl Recorder for PodObserver {
    fn record(&self, event: &Event) {
        let pod = self.pod;
        let event_log = &self.observer.event_log;
        match *event {
            Event::MembersChanged { index, ref members, ref removed } => {
                self.observer.members_changed(index, members, removed);
            }
            Event::RoleChanged { role: RoleName::Leader, term, .. } => {
                event_log.line(format_args!("m{pod} leads term {term}"));
            }
            _ => {}
        }
        event_log.observe(Observation::Reported { member: pod, event });
    }
}
