//! One member of a detcd cluster: its tasks, its services, and the daemon around them.
//!
//! [`Server::start`] recovers a member from its disk and spawns its tasks. [`Server::handle`] gives
//! its services, which take etcd's request messages and a [`Caller`], and fail with
//! `detcd_proto::Error`. [`daemon::run`] adds flags, ports, logs and signals, on the real machine
//! (`system`) or on one of the simulator. `server.rs` lists all tasks and limits.
//!
//! | module | contents |
//! |---|---|
//! | `data_files` | reads values that are on the disk and not in memory |
//! | `member` | the handles that tasks share: settings, the state, the Raft status |
//! | `admission` | shares memory and work among the clients |
//! | `transport`, `peer_service` | the connections to the other members, and from them |
//! | `space` | the quota, and what a member does while its disk is full |
//! | `integrity` | whether the state is trusted, and when it is replaced |
//! | `node` | the tasks that propose, write and apply entries |
//! | `service`, `api` | the services that clients call, and their gRPC adapters |
//! | `background` | what a member does by itself: alarms, versions, compactions, comparisons |
//! | `checkpoints` | writes, sends, receives and repairs checkpoints |
//! | `migration` | follows another cluster, and takes its clients over |
//! | `startup`, `wiring` | recovery and joining; then each task gets the handles that it uses |

mod admission;
mod api;
mod authenticator;
mod checkpoints;
mod compaction;
mod consensus;
pub mod daemon;
mod data_files;
mod handle;
pub mod http;
mod integrity;
mod lifecycle;
mod lock_order;
mod membership;
mod metrics;
mod migration;
mod node;
mod pacing;
mod peer_service;
mod rng;
mod server;
mod service;
mod settings;
mod space;
mod startup;
mod state;
#[cfg(not(madsim))]
pub mod system;
#[cfg(all(test, feature = "shuttle"))]
mod thread_orders;
mod transport;
mod wiring;

// To start a member.
pub use api::serve_clients;
pub use lifecycle::StopReason;
pub use node::reconfig_check::MembershipOptions;
pub use pacing::CheckpointOptions;
pub use peer_service::PeerService;
pub use server::{Server, peer_http_service, serve_peers};
pub use settings::Limits;
pub use startup::statefulset::{Kubernetes, KubernetesError, StatefulSet, StatefulSetError};
pub use startup::{server_config::ServerConfig, start_error::StartError};
pub use transport::{dialer::Dialer, source::SourceConfig};

// To call it.
pub use handle::Handle;
pub use service::{AuthService, ClusterService, ElectionService, KvService, LeaseService};
pub use service::{Caller, LockService, MaintenanceService, WatchService, WatchSession};

// For tests and the simulator: its internals.
pub use handle::{Internals, Load};
pub use metrics::NAMES as METRIC_NAMES;
pub use service::queue_prefix;
