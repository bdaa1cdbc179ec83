//! Logs membership changes with etcd's messages and fields, which tools parse
//! (`api/membership/cluster.go`).

use crate::metrics::hex;
use crate::settings::Settings;
use detcd_proto::raftpb::{ConfChange, ConfChangeKind};

/// Logs a change that was applied. As in etcd, a change is logged again when a restart replays it.
pub(super) fn log(change: &ConfChange, settings: &Settings) {
    let Some(member) = &change.member else { return };
    let cluster = hex(settings.cluster_id);
    let local = hex(settings.member_id);
    let id = hex(member.id);

    match change.kind() {
        kind @ (ConfChangeKind::AddVoter | ConfChangeKind::AddLearner) => tracing::info!(
            "cluster-id" = cluster,
            "local-member-id" = local,
            "added-peer-id" = id,
            "added-peer-peer-urls" = ?member.peer_urls,
            "added-peer-is-learner" = kind == ConfChangeKind::AddLearner,
            "added member"
        ),
        ConfChangeKind::Promote => tracing::info!(
            "cluster-id" = cluster,
            "local-member-id" = local,
            "promoted-member-id" = id,
            "promote member"
        ),
        ConfChangeKind::Remove => tracing::info!(
            "cluster-id" = cluster,
            "local-member-id" = local,
            "removed-remote-peer-id" = id,
            "removed member"
        ),
        ConfChangeKind::Update => tracing::info!(
            "cluster-id" = cluster,
            "local-member-id" = local,
            "updated-remote-peer-id" = id,
            "updated-remote-peer-urls" = ?member.peer_urls,
            "updated member"
        ),
    }
}
