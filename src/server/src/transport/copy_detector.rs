//! Stops a process that runs on a copy of a member's data directory, or on its old directory.
//!
//! Peers send a member's messages to the process at its listed peer URL, or to any process with the
//! member's ID if they can't dial that URL (see `link`). A process that peers do not dial therefore
//! probes the listed URL, and the two processes compare their state. A process exits if the other
//! one [`supersedes`] it: that process is running, and has a log that is at least as up to date, so
//! it can do everything that this one could.
//!
//! A process that exits must leave the other one usable: if it acknowledged an entry that the other
//! lacks, the leader would prove that the other has lost data, and the other would halt. It
//! therefore stays out of Raft once it is superseded.

use super::streams::Peers;
use crate::consensus::RaftStatus;
use crate::context::Context;
use crate::lifecycle::{Lifecycle, MemberState, StopReason};
use crate::state::State;
use detcd_env::Signal;
use detcd_net::Route;
use detcd_proto::raftpb::{InfoRequest, Process};
use futures::future::join_all;
use std::sync::Arc;

/// The number of checks per election timeout. Writes may stall until the next probe.
const CHECKS_PER_ELECTION: u32 = 4;
/// The timeout of a probe, in election timeouts.
const PROBE_ELECTIONS: u32 = 2;

const GUIDE: &str = "docs/operations/copies.md";

/// The task that checks whether this process is a copy.
pub(crate) struct CopyDetector {
    pub(crate) context: Arc<Context>,
    pub(crate) state: Arc<State>,
    pub(crate) status: Arc<RaftStatus>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) peers: Arc<Peers>,
    /// A random number that this process includes in its probes and their responses.
    pub(crate) process_id: u64,
    /// Whether this process is exiting in favor of another one.
    pub(crate) is_superseded: Signal<bool>,
}

/// The process that responds as this member at its listed peer URLs.
enum Responder {
    ThisProcess,
    OtherProcess(Route, Process),
    Unknown,
}

/// Whether `own` must exit in favor of `other`, a different process of the same member.
/// `is_other_listed` means that `other` is the process at the member's listed peer URLs.
fn supersedes(other: &Process, own: &Process, is_other_listed: bool) -> bool {
    let other_log = (other.last_term, other.last_index);
    let own_log = (own.last_term, own.last_index);

    // A halted process stops by itself, and must first have time to write its halt file.
    if !own.is_usable || !other.is_usable || other_log < own_log {
        return false;
    }

    // A process with a leader is serving its cluster, and may still be receiving new entries.
    if own.has_leader {
        return false;
    }

    // The listed process yields only if it lacks committed entries, since its vote could then elect
    // a leader that lacks them too. A longer log alone may just hold a clone's uncommitted entries.
    is_other_listed || other.commit > own.last_index
}

impl CopyDetector {
    /// Handles a probe, and stops this process if the sender supersedes it. Returns the state of
    /// this process after that decision, so that the sender does not exit too.
    pub(crate) fn respond_to_probe(&self, other: &Process) -> Process {
        if self.is_same_member(other)
            && other.id != self.process_id
            && supersedes(other, &self.own_process(), /* is_other_listed */ false)
        {
            self.stop_superseded(self.explain_old_directory());
        }
        self.own_process()
    }

    /// Runs until the server stops.
    pub(crate) async fn run(self: Arc<Self>) {
        let route = self.wait_for_original().await;
        self.stop_superseded(self.explain_duplicate(&route));
    }

    fn stop_superseded(&self, reason: String) {
        self.is_superseded.set(true);
        self.lifecycle.stop(StopReason::Halted(reason));
    }

    /// Completes when the process at this member's listed peer URLs supersedes this one.
    async fn wait_for_original(&self) -> Route {
        let Context { clock, settings, .. } = &*self.context;
        let mut verified_urls = Vec::new();

        // Until the WAL is replayed, the member list may show an address that the member has left.
        self.status.wait_for_replay(&**clock).await;

        let connected_by = clock.now() + settings.election_timeout;
        loop {
            let listed = self.listed_urls();

            // A copy of the only voter commits on its own, so its log says nothing about the
            // original's.
            let voters = self.state.read().members.voters();
            let is_alone = voters.iter().all(|voter| *voter == settings.member_id);
            // Peers dial only listed and advertised URLs, so a member normally needs no probe. One
            // that reaches no peer is harmless, and a probe would compete with its TLS handshakes.
            let is_listed = self.advertises_only(&listed);
            let had_time_to_connect = clock.now() >= connected_by;
            let is_suspect = !is_listed || (had_time_to_connect && self.peers.is_outbound_only());

            if !is_alone && is_suspect && listed != verified_urls {
                match self.probe(&listed).await {
                    Responder::ThisProcess => verified_urls = listed,
                    Responder::OtherProcess(route, other) => {
                        if supersedes(&other, &self.own_process(), /* is_other_listed */ true) {
                            return route;
                        }
                    }
                    Responder::Unknown => {}
                }
            }

            clock.sleep(settings.election_timeout / CHECKS_PER_ELECTION).await;
        }
    }

    fn advertises_only(&self, urls: &[String]) -> bool {
        self.context.settings.peer_urls.iter().all(|url| urls.contains(url))
    }

    fn own_process(&self) -> Process {
        let view = self.status.view();
        let has_halted = self.lifecycle.member_state() == MemberState::Stopped;
        Process {
            id: self.process_id,
            cluster_id: self.context.settings.cluster_id,
            member_id: self.context.settings.member_id,
            is_usable: !has_halted && self.lifecycle.stop_reason().is_none(),
            has_leader: view.leader.is_some(),
            last_term: view.last_term,
            last_index: view.last_index,
            commit: view.commit,
        }
    }

    fn is_same_member(&self, process: &Process) -> bool {
        let settings = &self.context.settings;
        process.cluster_id == settings.cluster_id && process.member_id == settings.member_id
    }

    /// This member's peer URLs in the newest known member list, or none if it is not listed yet.
    fn listed_urls(&self) -> Vec<String> {
        let own_id = self.context.settings.member_id;
        let newest = self.peers.newest_info();
        let state = self.state.read();

        let member = match &newest {
            Some(info) if info.applied > state.applied().index => {
                info.members.iter().find(|member| member.id == own_id)
            }
            Some(_) | None => state.members.get(own_id),
        };
        member.map(|member| member.peer_urls.clone()).unwrap_or_default()
    }

    /// Requests the status at every address of these URLs.
    async fn probe(&self, urls: &[String]) -> Responder {
        let timeout = self.context.settings.request_timeout();
        let lookups = urls.iter().map(|url| self.peers.dialer().routes(url, timeout));
        let routes: Vec<Route> = join_all(lookups).await.into_iter().flatten().flatten().collect();
        let processes = join_all(routes.iter().map(|route| self.process_at(route))).await;

        let mut responder = Responder::Unknown;
        for (route, process) in routes.into_iter().zip(processes) {
            match process {
                Some(process) if process.id == self.process_id => return Responder::ThisProcess,
                Some(process) => responder = Responder::OtherProcess(route, process),
                None => {}
            }
        }
        responder
    }

    /// Exchanges states with the process on this route. Returns its state if it is this member.
    async fn process_at(&self, route: &Route) -> Option<Process> {
        let timeout = PROBE_ELECTIONS * self.context.settings.election_timeout;
        let mut client = self.peers.dialer().dial(route, timeout)?;
        let request = InfoRequest { header: None, process: Some(self.own_process()) };
        let response = self.context.clock.within(timeout, client.info(request)).await?;

        let process = response.ok()?.into_inner().process?;
        if self.is_same_member(&process) { Some(process) } else { None }
    }

    fn explain_old_directory(&self) -> String {
        format!(
            "this data directory is an outdated copy of member {}, which is running at another \
             address with a more complete log. Keep both directories until the cluster is healthy. \
             If the member has moved away from this machine, disable this service and run \
             `detcdctl member update` ({GUIDE})",
            self.state.describe_member(self.context.settings.member_id),
        )
    }

    fn explain_duplicate(&self, route: &Route) -> String {
        format!(
            "member {} is already running at {route}, so one of the two data directories is a \
             copy. Keep both until the cluster is healthy. To move the member, stop it before \
             copying its data. To test with its data, restore a backup as a new cluster ({GUIDE})",
            self.state.describe_member(self.context.settings.member_id),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every combination of the fields that `supersedes` reads, with four different logs.
    fn all_processes() -> Vec<Process> {
        let mut processes = Vec::new();
        for (last_term, last_index, commit) in [(1, 5, 5), (1, 9, 5), (1, 9, 9), (2, 7, 7)] {
            for is_usable in [false, true] {
                for has_leader in [false, true] {
                    let log = Process { last_term, last_index, commit, ..Process::default() };
                    processes.push(Process { is_usable, has_leader, ..log });
                }
            }
        }
        processes
    }

    /// A copy that has become a cluster of its own can have any term and commit index.
    #[test]
    fn usable_process_with_a_leader_never_exits() {
        let serving = Process { is_usable: true, has_leader: true, ..Process::default() };

        for other in all_processes() {
            assert!(!supersedes(&other, &serving, /* is_other_listed */ false), "{other:?}");
            assert!(!supersedes(&other, &serving, /* is_other_listed */ true), "{other:?}");
        }
    }

    #[test]
    fn at_most_one_process_exits_and_the_survivor_can_replace_it() {
        for listed in all_processes() {
            for unlisted in all_processes() {
                let listed_exits = supersedes(&unlisted, &listed, false);
                let unlisted_exits = supersedes(&listed, &unlisted, true);
                let (exiting, survivor) = match (listed_exits, unlisted_exits) {
                    (true, true) => panic!("both exit: {listed:?} and {unlisted:?}"),
                    (true, false) => (listed, unlisted),
                    (false, true) => (unlisted, listed),
                    (false, false) => continue,
                };

                let survivor_log = (survivor.last_term, survivor.last_index);
                assert!(survivor.is_usable, "{survivor:?} replaces {exiting:?}");
                assert!(survivor_log >= (exiting.last_term, exiting.last_index));
            }
        }
    }

    #[test]
    fn isolated_clone_with_a_longer_log_does_not_stop_the_original() {
        // The clone's extra entry is uncommitted, so the listed process has no reason to yield.
        let original = Process { is_usable: true, last_index: 5, ..Process::default() };
        let clone = Process { last_index: 6, ..original };
        assert!(!supersedes(&clone, &original, /* is_other_listed */ false));
    }
}
