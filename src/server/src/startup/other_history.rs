//! Halts a member at startup if its peers have another history under the same cluster ID, as they
//! do after a majority has bootstrapped again on empty disks.
//!
//! Both histories can have the same terms, in which case Raft would append the peers' entries to
//! this member's log. If no peer responds in time, the same check precedes the installation of a
//! snapshot, and a state whose hash differs is set aside.

use super::peer_probe::PeerProbe;
use super::server_config::ServerConfig;
use super::start_error::StartError;
use crate::lifecycle::{HaltFile, divergence_message};
use detcd_env::Env;
use detcd_proto::raftpb::InfoResponse;
use detcd_state::apply::{StateMachine, members_after};
use detcd_state::membership::Members;
use detcd_storage::{DataDir, StorageError, WalState};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use std::time::Duration;

/// Compares this member's intact `state` and committed `log` with its peers' membership.
///
/// # Errors
/// Writes the halt file and returns `Halted` if a peer contradicts them, unless another peer that
/// has a leader agrees with them.
pub(crate) async fn check(
    config: &ServerConfig,
    env: &Env,
    data_dir: &DataDir,
    state: &StateMachine,
    log: &WalState,
) -> Result<(), StartError> {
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
enum Evidence {
    None,
    Agrees,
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

        let mut probes = FuturesUnordered::new();
        for member in self.members.iter().filter(|member| member.id != own.member_id) {
            let urls = vec![member.peer_urls.clone()];
            let probe = PeerProbe::run(config, env, Some(own), urls, timeout);
            probes.push(env.clock.within(timeout, probe));
        }

        let mut contradiction = None;
        while let Some(probe) = probes.next().await {
            let Some((url, info)) = probe.and_then(|mut probe| probe.members.pop()) else {
                continue;
            };
            match self.evidence(&info) {
                Evidence::Agrees if info.leader != 0 => return None,
                Evidence::Contradicts => contradiction = Some(url),
                Evidence::Agrees | Evidence::None => {}
            }
        }
        contradiction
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
        // The membership before this member's checkpoint is unknown.
        let is_comparable = info.applied >= self.state.applied().index && !info.is_state_untrusted;
        if !is_peer || !is_comparable {
            return Evidence::None;
        }

        let is_same_history = if info.applied < self.commit {
            members_at(info.applied, self.state, self.log).may_precede(&theirs)
        } else {
            self.members.may_precede(&theirs)
        };
        if is_same_history { Evidence::Agrees } else { Evidence::Contradicts }
    }
}

/// The membership at `index`, which must not precede `state`.
fn members_at(index: u64, state: &StateMachine, log: &WalState) -> Members {
    let entries = log.entries.iter().take_while(|entry| entry.index <= index);
    members_after(state.members.clone(), entries)
}
