//! Stops a process that was started from a copy of another member's data directory.
//!
//! A copy has the member's ID and dials the real peers, which accept it as a moved member whenever
//! they can't dial the original (see `link`). Stopping a real member would be worse than missing a
//! copy, so being unreachable is never enough. A process stops only in these cases:
//!
//! - The member's listed peer URLs lead to another process with the same IDs, and not to this one.
//!   That process must not be behind this one, or it could be a moved member's old directory.
//! - The process has lost log entries, and advertises only URLs that are unknown to a working
//!   cluster. A member that was stopped and then moved still has all its entries.
//!
//! Peers only respond to status requests, so detection also works if they run an older version.

use super::streams::Peers;
use crate::consensus::RaftStatus;
use crate::context::Context;
use crate::lifecycle::{Lifecycle, StopReason};
use crate::state::State;
use detcd_env::Signal;
use detcd_net::Route;
use detcd_proto::raftpb::InfoRequest;
use detcd_state::membership::member_id;
use futures::future::join_all;
use std::sync::Arc;
use std::time::Duration;

/// The interval between checks.
const INTERVAL: Duration = Duration::from_secs(1);
/// The polling interval while the WAL is replayed at startup.
const REPLAY_POLL: Duration = Duration::from_millis(50);
/// How long recovery stays blocked before the process stops. This allows the `prober` to refresh
/// the member list, and the log writer to record the loss for the next startup.
const GRACE_PERIOD: Duration = Duration::from_secs(4);

const GUIDE: &str = "docs/operations/copies.md";

/// The task that checks whether this process is a copy.
pub(crate) struct CopyDetector {
    pub(crate) context: Arc<Context>,
    pub(crate) state: Arc<State>,
    pub(crate) status: Arc<RaftStatus>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) peers: Arc<Peers>,
    /// A random number that this process includes in its status responses.
    pub(crate) process_id: u64,
    /// Whether this process has been found at an address of the member. It is never reset, because
    /// `member update` may list a URL before the member moves there.
    pub(crate) has_known_address: Signal<bool>,
    /// The last result of `blocks_recovery`.
    pub(crate) is_blocking: Signal<bool>,
}

/// The process that responds as this member at its listed peer URLs.
enum Responder {
    ThisProcess,
    OtherProcess(Route),
    Unknown,
}

impl CopyDetector {
    /// Whether this process, which has lost log entries, must stay out of Raft because it may be a
    /// copy. Recovering the entries would let it take the original's place.
    pub(crate) fn blocks_recovery(&self) -> bool {
        let listed = self.listed_urls();
        self.record_known_address(&listed);

        let is_blocking = !listed.is_empty() && !self.has_known_address.get();
        self.is_blocking.set(is_blocking);
        is_blocking
    }

    /// Runs until the server stops.
    pub(crate) async fn run(self: Arc<Self>) {
        let reason = tokio::select! {
            biased;
            route = self.original_responds() => self.explain_duplicate(&route),
            () = self.recovery_stays_blocked() => self.explain_outdated(),
        };
        self.lifecycle.stop(StopReason::Failed(reason));
    }

    /// Completes when another process responds in this member's place.
    async fn original_responds(&self) -> Route {
        let Context { clock, settings, .. } = &*self.context;
        let mut verified_urls = Vec::new();

        // Until the WAL is replayed, the member list may show an address that the member has left.
        clock.sleep(REPLAY_POLL).await;
        let committed = self.status.view().commit;
        while self.status.view().applied < committed {
            clock.sleep(REPLAY_POLL).await;
        }

        let mut had_time_to_connect = false;
        loop {
            let listed = self.listed_urls();
            self.record_known_address(&listed);

            // A copy of a cluster's only member has no peers to interfere with.
            let is_alone = self.state.read().members.len() <= 1;
            // Peers dial only listed and advertised URLs, so a member normally needs no probe. One
            // that reaches no peer is harmless, and a probe would compete with its TLS handshakes.
            let is_listed = settings.peer_urls.iter().all(|url| listed.contains(url));
            let is_suspect = !is_listed || (had_time_to_connect && self.peers.is_outbound_only());

            if !is_alone && is_suspect && listed != verified_urls {
                match self.probe(&listed).await {
                    Responder::ThisProcess => {
                        self.has_known_address.set(true);
                        verified_urls = listed;
                    }
                    Responder::OtherProcess(route) => return route,
                    Responder::Unknown => {}
                }
            }

            clock.sleep(INTERVAL).await;
            had_time_to_connect = true;
        }
    }

    /// Completes when recovery has been blocked for the grace period although the cluster has a
    /// leader. Without one, the member list may be outdated, and an operator could not correct it.
    async fn recovery_stays_blocked(&self) {
        self.is_blocking.wait_for(|is_blocking| *is_blocking).await;
        tracing::warn!(
            "log recovery is paused until this member's peer URL is found in the member list \
             ({GUIDE})"
        );

        loop {
            self.context.clock.sleep(GRACE_PERIOD).await;
            let has_leader = self.peers.newest_info().is_some_and(|info| info.leader != 0);
            if has_leader && self.blocks_recovery() {
                return;
            }
        }
    }

    /// This member's peer URLs in the newest known member list, or none if it is not listed yet.
    fn listed_urls(&self) -> Vec<String> {
        let me = self.context.settings.member_id;
        let newest = self.peers.newest_info();
        let state = self.state.read();

        let member = match &newest {
            Some(info) if info.applied > state.applied().index => {
                info.members.iter().find(|member| member.id == me)
            }
            Some(_) | None => state.members.get(me),
        };
        member.map(|member| member.peer_urls.clone()).unwrap_or_default()
    }

    /// Records whether this process advertises a listed URL, or the URLs from which its member ID
    /// was derived. Operators often leave the `--initial-*` flags unchanged after a move.
    fn record_known_address(&self, listed: &[String]) {
        let settings = &self.context.settings;
        let token = &settings.flags.initial_cluster_token;
        if settings.peer_urls.iter().any(|url| listed.contains(url))
            || member_id(&settings.peer_urls, token, None) == settings.member_id
        {
            self.has_known_address.set(true);
        }
    }

    /// Requests the status at every address of these URLs.
    async fn probe(&self, urls: &[String]) -> Responder {
        let timeout = self.context.settings.request_timeout();
        let lookups = urls.iter().map(|url| self.peers.dialer().routes(url, timeout));
        let routes: Vec<Route> = join_all(lookups).await.into_iter().flatten().flatten().collect();
        let process_ids = join_all(routes.iter().map(|route| self.process_id_at(route))).await;

        if process_ids.contains(&Some(self.process_id)) {
            return Responder::ThisProcess;
        }
        match process_ids.iter().position(Option::is_some) {
            Some(position) => Responder::OtherProcess(routes[position].clone()),
            None => Responder::Unknown,
        }
    }

    /// The ID of the process on this route, if it has this member's IDs and is not behind.
    async fn process_id_at(&self, route: &Route) -> Option<u64> {
        let Context { clock, settings, .. } = &*self.context;
        let timeout = 2 * settings.election_timeout;
        let applied = self.status.view().applied;
        let mut client = self.peers.dialer().dial(route, timeout)?;
        let response = clock.within(timeout, client.info(InfoRequest { header: None })).await?;
        let info = response.ok()?.into_inner();

        let is_this_member =
            info.cluster_id == settings.cluster_id && info.member_id == settings.member_id;
        if is_this_member && info.applied >= applied { Some(info.process_id) } else { None }
    }

    fn explain_duplicate(&self, route: &Route) -> String {
        format!(
            "member {} is already running at {route}, so one of the two data directories is a \
             copy. Keep both until the cluster is healthy. To move the member, stop it before \
             copying its data. To test with its data, restore a backup as a new cluster ({GUIDE})",
            self.state.named(self.context.settings.member_id),
        )
    }

    fn explain_outdated(&self) -> String {
        let id = self.context.settings.member_id;
        let advertised = self.context.settings.peer_urls.join(",");
        format!(
            "this data directory appears to be an outdated copy of member {}: it has lost log \
             entries, and advertises {advertised} while the cluster lists {}. To test with its \
             data, restore a backup as a new cluster. Only if this is the real member, correct \
             --initial-advertise-peer-urls or run `detcdctl member update {id:x} \
             --peer-urls={advertised}`, and start it again ({GUIDE})",
            self.state.named(id),
            self.listed_urls().join(","),
        )
    }
}
