//! Safe upgrades: a new kind of operation goes into the log only once every member knows it, and a
//! new format of files is used only once every member can read it. The levels are in
//! `apply/operations.rs`.

use super::handle::Handle;
use detcd_proto::error::{Error, Result};
use detcd_proto::raftpb::{ClusterVersion, InfoRequest};
use detcd_raft::message::NodeId;
use detcd_state::apply::request::Op;
use detcd_state::auth::identity::Identity;
use futures::future::join_all;

impl Handle {
    /// Makes sure that every member knows the operations of a level. If the cluster has not noted
    /// that yet, the others are asked now.
    ///
    /// # Errors
    /// `NotCapable` when a member is older than that, or does not answer.
    pub async fn await_feature_version(&self, feature_version: u32) -> Result<()> {
        let shared = self.shared();
        if shared.feature_version < feature_version {
            return Err(Error::NotCapable);
        }
        if shared.state().members.feature_version() >= feature_version {
            return Ok(());
        }
        for (other, known) in self.ask_feature_versions().await {
            if known.is_none_or(|known| known < feature_version) {
                let member = shared.named(other);
                tracing::warn!(
                    member,
                    ?known,
                    feature_version,
                    "refused a request: another member is too old for it, or does not answer"
                );
                return Err(Error::NotCapable);
            }
        }
        // The version of the cluster stays as it is.
        let raise = Op::ClusterVersion(ClusterVersion { version: String::new(), feature_version });
        Box::pin(self.propose_checked(&Identity::Server, raise)).await.map(|_| ())
    }

    /// The highest level that every member knows; 0 if one of them does not answer.
    pub async fn common_feature_version(&self) -> u32 {
        let others = self.ask_feature_versions().await.into_iter();
        others.map(|(_, known)| known.unwrap_or(0)).fold(self.shared().feature_version, u32::min)
    }

    /// The level that each other member knows; `None` for one that does not answer.
    async fn ask_feature_versions(&self) -> Vec<(NodeId, Option<u32>)> {
        let me = self.shared().member_id;
        let others: Vec<NodeId> = {
            let state = self.shared().state();
            state.members.iter().map(|member| member.id).filter(|id| *id != me).collect()
        };
        let responses = join_all(others.iter().map(|other| self.ask_feature_version(*other))).await;
        others.into_iter().zip(responses).collect()
    }

    /// The level that another member knows; `None` if it does not answer.
    async fn ask_feature_version(&self, other: NodeId) -> Option<u32> {
        let (shared, peers) = (self.shared(), self.peers());
        let mut client = peers.client(other)?;
        let request = client.info(InfoRequest { header: Some(peers.header(other)) });
        tokio::select! {
            biased;
            response = request => response.ok().map(|response| response.into_inner().feature_version),
            () = shared.env.clock.sleep(shared.election_timeout) => None,
        }
    }
}
