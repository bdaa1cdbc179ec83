//! Authorizes membership changes that a server requests without user credentials (`--auto-promote`,
//! `--auto-join`).
//!
//! The leader cannot trust the requester's claims, or assume that an unresponsive member is gone.
//! It therefore dials the peer URLs of the member to be added or removed, and requires the
//! requesting process to respond at each URL and report that it has no data.

use crate::consensus::Consensus;
use crate::settings::Settings;
use crate::state::State;
use crate::transport::streams::Peers;
use detcd_config::settings::Automation;
use detcd_env::Clock;
use detcd_proto::raftpb::{ConfChange, ConfChangeKind, Joiner};
use std::sync::Arc;

/// The server requesting a change.
pub(crate) struct Sender {
    /// Its member ID; 0 if it has none.
    pub(crate) id: u64,
    /// Whether it presented a verified certificate on the peer port.
    pub(crate) has_certificate: bool,
    pub(crate) joiner: Option<Joiner>,
}

/// The leader's handles that are needed to authorize a change.
pub(crate) struct Leader<'a> {
    pub(crate) clock: &'a dyn Clock,
    pub(crate) settings: &'a Settings,
    pub(crate) state: &'a State,
    pub(crate) peers: &'a Peers,
    pub(crate) consensus: &'a Arc<Consensus>,
}

/// Why the leader rejected a change. The message is shown to the sender's operator.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Rejection {
    #[error("the leader is running without {0}")]
    MissingFlag(&'static str),
    /// The leader could not confirm that its state is current.
    #[error("{0}")]
    Barrier(detcd_proto::Error),
    #[error(
        "authentication is enabled, so the member needs a certificate and the leader needs \
         --peer-client-cert-auth (docs/reference/tls.md)"
    )]
    NoCertificate,
    #[error("a member may not make this change automatically: use `detcdctl member`")]
    NeedsUser,
    #[error("the leader has a different --initial-cluster-token")]
    WrongToken,
    #[error("that member has no peer URL")]
    NoPeerUrl,
    #[error(
        "the leader cannot reach this process at {url}: check the URL and what its host name \
         resolves to"
    )]
    Unreachable { url: String },
    #[error("member {id:x} is still running")]
    StillRunning { id: u64 },
}

/// Checks whether the leader may make a change that `sender` asks for.
pub(crate) async fn check(
    Leader { clock, settings, state, peers, consensus }: Leader<'_>,
    change: &ConfChange,
    sender: &Sender,
) -> Result<(), Rejection> {
    let kind = change.kind();
    let (needed, flag) = match kind {
        ConfChangeKind::Promote => (Automation::Promote, "--auto-promote"),
        _ => (Automation::Join, "--auto-join"),
    };
    if settings.automation < needed {
        return Err(Rejection::MissingFlag(flag));
    }

    // Catch up first, so that the checks below see the current members and users.
    consensus.linearizable_barrier().await.map_err(Rejection::Barrier)?;
    if state.read().auth.is_enabled() && !sender.has_certificate {
        return Err(Rejection::NoCertificate);
    }

    let member = change.member.clone().unwrap_or_default();
    let joiner = match (kind, &sender.joiner) {
        (ConfChangeKind::Promote, _) if member.id == sender.id => return Ok(()),
        (ConfChangeKind::AddLearner | ConfChangeKind::Remove, Some(joiner)) => joiner,
        _ => return Err(Rejection::NeedsUser),
    };
    if joiner.token != settings.flags.initial_cluster_token {
        return Err(Rejection::WrongToken);
    }

    // The sender proves that it owns the peer URLs by responding at each of them.
    let listed = state.read().members.get(member.id).map(|listed| listed.peer_urls.clone());
    let urls = match kind {
        ConfChangeKind::Remove => listed.unwrap_or_default(),
        _ => member.peer_urls,
    };
    if urls.is_empty() {
        return Err(Rejection::NoPeerUrl);
    }
    let dialer = peers.dialer();
    let timeout = settings.request_timeout();
    for url in &urls {
        let found = dialer.empty_members(url, clock, timeout).await;
        if !found.iter().any(|empty| empty.process == joiner.process) {
            return Err(Rejection::Unreachable { url: url.clone() });
        }
    }

    // A host name may have several addresses, so the old member may still run at another one.
    if member.id == settings.member_id || peers.connected_for(member.id).is_some() {
        return Err(Rejection::StillRunning { id: member.id });
    }
    Ok(())
}
