//! Halts a member at startup if its cluster began before stamps, and its peers' membership proves
//! that they have another such history.
//!
//! Two histories without stamps can have the same terms, in which case Raft would append the longer
//! log's tail to the shorter one. This check finds only some of these forks, and ends once the
//! cluster has reached feature version 9.

use super::peer_probe::PeerProbe;
use super::server_config::ServerConfig;
use super::start_error::StartError;
use crate::lifecycle::{HaltFile, divergence_message};
use crate::transport::dialer::first_ok;
use detcd_env::Env;
use detcd_proto::raftpb::InfoResponse;
use detcd_raft::{Origin, majority};
use detcd_state::apply::lineage::lineage_after;
use detcd_state::apply::{StateMachine, members_after};
use detcd_state::membership::Members;
use detcd_storage::{DataDir, StorageError, WalState};
use futures::FutureExt;
use std::collections::BTreeSet;
use std::time::Duration;

/// Compares this member's intact `state` and committed `log` with its peers' membership.
///
/// # Errors
/// Writes the halt file and returns `Halted` if a peer contradicts them, or a majority has a leader
/// without them, unless another peer that has a leader agrees with them.
pub(crate) async fn check(
    config: &ServerConfig,
    env: &Env,
    data_dir: &DataDir,
    state: &StateMachine,
    log: &WalState,
) -> Result<(), StartError> {
    let lineage = lineage_after(state.lineage.clone(), state.applied().term, &log.entries);
    if lineage.origin != Some(Origin::Unstamped) {
        return Ok(());
    }

    let history = History::new(state, log);
    let Some(url) = history.find_contradiction(config, env).await else { return Ok(()) };

    let text = divergence_message(history.commit, &format!("the member at {url}"));
    let file = HaltFile::new(&data_dir.vote_dir());
    let written = file.write(&*env.disk, &text).await;
    written.map_err(|error| StorageError::io(&file.path(), "writing", error))?;
    Err(StartError::Halted(text))
}

/// The committed part of this member's history.
struct History<'a> {
    state: &'a StateMachine,
    log: &'a WalState,
    commit: u64,
    /// The membership at `commit`.
    members: Members,
}

/// What a peer's status says about this member's history.
#[derive(PartialEq, Eq)]
enum Evidence {
    None,
    Agrees,
    /// The peer has a leader, but its log is shorter than this member's committed entries, and
    /// lacks a membership event among them. That is normal only for a minority.
    Behind,
    Contradicts,
}

impl<'a> History<'a> {
    fn new(state: &'a StateMachine, log: &'a WalState) -> History<'a> {
        let commit = log.hard_state.commit.max(state.applied().index);
        History { state, log, commit, members: members_at(commit, state, log) }
    }

    /// Probes the other members, and returns the peer URL of one that has another history.
    async fn find_contradiction(&self, config: &ServerConfig, env: &Env) -> Option<String> {
        // An unreachable peer delays startup by this long, but only while no other has a leader.
        let timeout = Duration::from_millis(config.election_ms) / 2;
        let own = self.log.metadata;

        let mut attempts = Vec::new();
        for member in self.members.iter().filter(|member| member.id != own.member_id) {
            let probe =
                PeerProbe::run(config, env, Some(own), vec![member.peer_urls.clone()], timeout);
            let attempt = env.clock.within(timeout, probe).map(|probe| {
                let Some((url, info)) = probe.and_then(|mut probe| probe.members.pop()) else {
                    return Err(Vec::new());
                };
                match self.evidence(&info) {
                    Evidence::Agrees if info.leader != 0 => Ok(()),
                    evidence => Err(vec![(url, info.member_id, evidence)]),
                }
            });
            attempts.push(attempt.boxed());
        }
        let responses = first_ok(attempts).await.err()?;

        let voters = self.members.voters();
        let mut behind = BTreeSet::new();
        for (url, id, evidence) in responses {
            if evidence == Evidence::Behind && voters.contains(&id) {
                behind.insert(id);
            }
            // In one history, every majority includes a log that has all committed entries.
            if evidence == Evidence::Contradicts || behind.len() >= majority(voters.len()) {
                return Some(url);
            }
        }
        None
    }

    fn evidence(&self, info: &InfoResponse) -> Evidence {
        let theirs =
            Members::of(info.members.iter().cloned()).with_removed(info.removed.iter().copied());

        // Only a peer that replicates to this member can harm it. A wiped founder lists only
        // itself, for example, and must not halt the members of the real cluster.
        let own = self.log.metadata;
        let is_peer = info.cluster_id == own.cluster_id
            && self.members.get(info.member_id).is_some()
            && theirs.get(own.member_id).is_some();
        if !is_peer || info.is_state_untrusted {
            return Evidence::None;
        }
        if self.members.may_precede(&theirs) {
            return Evidence::Agrees;
        }

        // The peer may only be lagging. The membership before this member's checkpoint is unknown.
        let is_comparable = info.applied >= self.state.applied().index;
        let index = info.applied.min(self.commit);
        if is_comparable && !members_at(index, self.state, self.log).may_precede(&theirs) {
            Evidence::Contradicts
        } else if info.leader != 0 && info.last_index.is_some_and(|last| last < self.commit) {
            Evidence::Behind
        } else {
            Evidence::None
        }
    }
}

/// The membership at `index`, which must not precede `state`.
fn members_at(index: u64, state: &StateMachine, log: &WalState) -> Members {
    let entries = log.entries.iter().take_while(|entry| entry.index <= index);
    members_after(state.members.clone(), entries)
}
