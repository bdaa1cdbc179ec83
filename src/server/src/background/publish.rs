//! Publishes this member's name and client URLs to the cluster, and the first cluster version.
//! Then the member catches up with its leader, and is ready for clients.

use crate::member::state::Change;
use crate::metrics::CLUSTER_VERSION;
use crate::service::handle::Handle;
use detcd_proto::raftpb::{ClusterVersion, MemberAttributes};
use detcd_state::apply::request::Op;
use std::time::Duration;

/// The pause between two checks of the replicated state.
const POLL: Duration = Duration::from_millis(50);

/// Publishes the name and the client URLs until they are in the replicated state. If the cluster
/// has no version yet, this also proposes one. Clients parse the version, so no client is served
/// before it exists.
pub async fn run(handle: Handle, name: String, client_urls: Vec<String>) {
    // The other members accept nothing from a removed member.
    while !is_published(&handle, &name, &client_urls) && !handle.shared().is_removed() {
        if handle.has_leader() {
            // A proposal that is lost with its leader would delay the clients for a whole request
            // timeout. It can be repeated safely, so it gets a shorter timeout.
            let timeout = 2 * handle.shared().election_timeout;
            tokio::select! {
                biased;
                () = publish(&handle, &name, &client_urls) => {}
                () = handle.shared().env.clock.sleep(timeout) => {}
            }
        }
        handle.shared().env.clock.sleep(POLL).await;
    }
}

/// Finds out when this member has caught up: after its start, and after each rebuild. Runs until
/// the server stops.
pub async fn catch_up(handle: Handle, name: String, client_urls: Vec<String>) {
    let shared = handle.shared();
    let clock = &shared.env.clock;
    // How long the last linearizable read took.
    let mut before = Duration::MAX;
    loop {
        shared.must_catch_up().await;
        let begun = clock.now();
        if !is_published(&handle, &name, &client_urls)
            || handle.linearizable_barrier().await.is_err()
        {
            clock.sleep(POLL).await;
            continue;
        }
        // More entries were committed during a slow read, so it is repeated while that helps.
        let took = clock.now() - begun;
        if took > shared.election_timeout && took < before {
            before = took;
        } else if is_published(&handle, &name, &client_urls) {
            before = Duration::MAX;
            shared.change_state(Change::CaughtUp);
        }
    }
}

/// Whether the replicated state has a cluster version, and this member's current name and URLs.
fn is_published(handle: &Handle, name: &str, client_urls: &[String]) -> bool {
    let decided = !handle.shared().state().members.cluster_version().is_empty();
    decided && is_known(handle, name, client_urls)
}

fn is_known(handle: &Handle, name: &str, client_urls: &[String]) -> bool {
    let shared = handle.shared();
    let state = shared.state();
    let me = state.members.get(shared.member_id);
    me.is_some_and(|me| me.name == name && me.client_urls == client_urls)
}

async fn publish(handle: &Handle, name: &str, client_urls: &[String]) {
    let undecided = handle.shared().state().members.cluster_version().is_empty();
    if undecided && handle.view().is_leader {
        let feature_version = handle.common_feature_version().await;
        let version = ClusterVersion { version: CLUSTER_VERSION.to_string(), feature_version };
        // If this fails, the caller's loop tries again.
        let _again = handle.propose_own(Op::ClusterVersion(version)).await;
    }
    if is_known(handle, name, client_urls) {
        return;
    }
    let attributes = MemberAttributes {
        id: handle.shared().member_id,
        name: name.to_string(),
        client_urls: client_urls.to_vec(),
    };
    let _again = handle.propose_own(Op::MemberAttributes(attributes)).await;
}
