//! Server startup errors.

use crate::data_files::restore::LoadError;
use crate::settings::KeyMemoryExceeded;
use detcd_state::apply::compatibility::Unsupported;
use detcd_storage::StorageError;

/// Why a server failed to start. The message is shown to the operator.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The data directory can't be read or written.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The settings are inconsistent, name a host that does not resolve, or need a newer release.
    #[error("{0}")]
    Settings(String),
    /// The configuration conflicts with the data or with the other members, so starting is unsafe.
    #[error("{0}")]
    Config(String),
    /// The configured peers run another cluster, which expects a member at this peer URL.
    #[error("{0}")]
    OtherCluster(String),
    /// A new member could not fetch the member list from any peer, for the given reasons.
    #[error(
        "cannot fetch cluster info from peer urls: could not retrieve cluster information from the \
         given URLs{}",
        .0.iter().flat_map(|cause| ["; ", cause]).collect::<String>()
    )]
    NoMemberList(Vec<String>),
    /// A new member's `--initial-cluster` differs from the member list that it received.
    #[error("error validating peerURLs {{{initial_cluster}}}: {reason}")]
    OtherMemberList {
        /// The names and the peer URLs in the flag.
        initial_cluster: String,
        /// What differs.
        reason: String,
    },
    /// A new member received responses from several clusters, with these IDs.
    #[error("the members in --initial-cluster belong to different clusters: {}", .0.join(", "))]
    SeveralClusters(Vec<String>),
    /// The member with this ID was removed from its cluster.
    #[error(
        "the member has been permanently removed from the cluster: {0:x} can't be used again. To \
         get a new ID, run `detcdctl member rejoin`. If you have already added the member again, \
         start it on an empty data directory with --initial-cluster-state existing"
    )]
    Removed(u64),
    /// The member has no data, and this flag asks for etcd's discovery.
    #[error("--{0} is not supported: remove it, and list the members in --initial-cluster")]
    Discovery(&'static str),
    /// The data directory is etcd's, and can't be converted.
    #[error("{0}")]
    EtcdDataDir(String),
    /// The data requires a different version of detcd.
    #[error(transparent)]
    Unsupported(#[from] Unsupported),
    /// The member previously halted because its log contradicted a peer's.
    #[error("{0}")]
    Halted(String),
    /// The member has lost data that it can't recover, unless a read error was temporary.
    #[error("{0}")]
    DataLost(String),
    /// The memory limit is too low for the keys in the data directory.
    #[error("{0}")]
    Memory(KeyMemoryExceeded),
}

impl StartError {
    /// Whether the data directory is intact, even though this process can't use it.
    pub fn is_data_intact(&self) -> bool {
        use StorageError::{Locked, NoSpace, UnfinishedRestore};
        match self {
            StartError::EtcdDataDir(_)
            | StartError::Unsupported(_)
            | StartError::Halted(_)
            | StartError::OtherCluster(_)
            | StartError::Memory(_) => true,
            StartError::Storage(error) => {
                error.is_unsupported()
                    || matches!(error, Locked { .. } | NoSpace { .. } | UnfinishedRestore { .. })
            }
            StartError::Config(_)
            | StartError::Settings(_)
            | StartError::DataLost(_)
            | StartError::NoMemberList(_)
            | StartError::OtherMemberList { .. }
            | StartError::SeveralClusters(_)
            | StartError::Removed(_)
            | StartError::Discovery(_) => false,
        }
    }
}

impl From<LoadError> for StartError {
    fn from(error: LoadError) -> StartError {
        match error {
            LoadError::Storage(error) => StartError::Storage(error),
            LoadError::Memory(error) => StartError::Memory(error),
        }
    }
}
