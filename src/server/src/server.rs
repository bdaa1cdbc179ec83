//! The server: the tasks that perform I/O for the Raft core.
//!
//! `Server::start` reads the disk, and `wiring` gives each task and service the handles that it
//! uses. Callers get a `Handle` with the services.
//!
//! # Tasks
//!
//! Unless noted otherwise, each task runs for the lifetime of the server.
//!
//! | task | what it does |
//! |---|---|
//! | `node/raft_node` | owns the Raft core, and feeds it events from one inbox |
//! | `node/log_writer` | owns the write-ahead log; makes one batch at a time durable |
//! | `node/log_remover` | deletes WAL segments that checkpoints have superseded |
//! | `node/log_scrub` | periodically reads the WAL to detect corruption |
//! | `node/applier` | applies committed entries, notifies watchers, responds to callers |
//! | `compaction/compactor` | removes compacted records from memory |
//! | `node/ticker` | turns the clock into ticks for the core |
//! | `node/removal_shutdown` | on a removed member: stops it once its vote is no longer needed |
//! | `node/violations` | on a member whose log can't be trusted: stops it |
//! | `transport/link` | one per peer: keeps a stream to it open |
//! | `transport/prober` | measures round-trip times, and polls peer versions |
//! | `transport/copy_detector` | stops a process that runs on a copy of a member's data |
//! | `service/lease` | renews leases in batches, on the leader or through it |
//! | `service/lease_driver` | on the leader: revokes expired leases, replicates remaining TTLs |
//! | `service/key_queues` | deletes the lock and election keys of callers that disconnected |
//! | `service/watch`, `catch_up` | serves lagging watchers from history |
//! | `service/backup` | one per backup in progress |
//! | `checkpoints/checkpoint_dir` | takes, installs and rewrites checkpoints, and reclaims space |
//! | `checkpoints/hint_writer` | writes the hint files that describe on-disk values at startup |
//! | `checkpoints/pusher` | on the leader: sends snapshots to followers that can't dial it |
//! | `data_files/block_cache` | drops cached blocks that are no longer used |
//! | `integrity/repair` | fetches corrupt values from other members |
//! | `integrity/scrub` | periodically reads all data files to detect corruption |
//! | `membership/publish` | publishes this member's name and client URLs |
//! | `membership/publish`, `catch_up` | detects when this member has caught up |
//! | `membership/auto_promote` | with `--auto-promote`: promotes this learner, then exits |
//! | `membership/versions` | raises the cluster version and the feature version |
//! | `compaction/auto_compactor` | on the leader: requests compactions |
//! | `service/space_alarm` | raises and disarms the NOSPACE alarm |
//! | `space/driver` | monitors the disk, and drains clients while it is full |
//! | `integrity/compare` | compares this member's state with its peers' |
//! | `integrity/set_aside_copies` | measures the data that repairs have set aside |
//! | `integrity/quarantine` | checks the values in memory (`--corrupt-check-time`) |
//! | `admission` | frees memory for waiting RPCs, and logs limited clients |
//! | `membership/quorum` | logs which members are missing; only the daemon starts it |
//! | `scaling` in the daemon | with `--statefulset`: removes members after a scale-down |
//! | `directories` in the daemon | detects files and directories that were removed or replaced |
//!
//! There are also short-lived tasks, for example to write the key for a Lock or Campaign request,
//! check a password, free the memory of a very large change, or push one snapshot.
//!
//! # Threads
//!
//! These tasks share one thread, so they interleave only at await points. Client requests run on
//! the same thread or on separate ones (`detcd-rpc`). A task therefore must not rely on data that
//! requests can change concurrently (pending requests, watchers, pins, request queues), and a
//! request may rely only on data that it has locked. Locks are held for one bounded step, and never
//! across an await. `lock_order` checks the acquisition order.
//!
//! # Limits
//!
//! `Limits` is in `settings`.
//!
//! | queue | bound | when it is full |
//! |---|---|---|
//! | inbox of `node` | 4,096 events | the sender waits, and so do the peers' streams |
//! | proposals that wait for the next round | 64 requests or messages | they begin a round |
//! | lease keep-alives | 200,000 | `too many requests` |
//! | revisions in a watch stream | `Limits`: 1,024, and 8 MiB | the watchers read history |
//! | pending requests | `Limits`: 20,000 and 256 MiB | `too many requests` |
//! | linearizable reads awaiting their index | `Limits`: 100,000 | `too many requests` |
//! | keys that apply reads or changes in one step | 4,096 | other tasks run before the next step |
//! | keys that a client's read takes in one step | 512 | as above |
//! | depth of nested transactions | 32 | `too many operations` |
//! | operations and compares in a transaction | 4 times `--max-txn-ops` | `too many operations` |
//! | keys that its compares read | 100,000, and the largest range | `too many operations` |
//! | bytes of one response | `admission` | `the response is too large` |
//! | entries committed and not yet applied | `Limits`: 50,000 | `too many requests` |
//! | jobs for `log_writer` and `applier` | unapplied entries: 1/8 of memory | new entries wait |
//! | forwarded proposals on the leader | 65,536, and 1/4 of memory | dropped; they time out |
//! | concurrent password checks | `Limits::concurrent_logins` | others wait |
//! | auth tokens | 100,000 | the one closest to expiry is evicted |
//! | concurrent backups | 4 | `too many requests` |
//! | queued backup chunks | 16 | the backup waits, and aborts if none is read for a minute |
//! | cached blocks of data files | 1/32 of memory, and 1 GiB | the oldest block is dropped |
//! | concurrent block reads | 64 | the next reader waits |
//! | outstanding disk operations | 128 each: reads, writes, names | the next caller waits |
//! | snapshot offers from the leader | 1 | dropped; the leader offers again |
//! | log retained for a checkpoint transfer | see `transport/transfers` | the transfer is aborted |
//! | requests to rebuild this member | 1 | dropped; the next comparison asks again |
//! | messages for one peer | 4,096 | dropped and reported; Raft sends again |
//! | batches in a peer's stream | HTTP/2 flow control | they wait in the queue above |
//!
//! `admission` keeps any one client from filling these queues, and bounds client memory and
//! connections (see `docs/reference/limits.md`). The following limits are defined in the named
//! modules under `http/` in `detcd-rpc`.
//!
//! - Open files and sockets: the process limit (`permits`). When it is reached, the WAL and
//!   checkpoints wait and log a warning.
//! - Request headers: 64 KiB (`http2`, and `settings` for HTTP/1).
//! - Bytes that a connection reads before yielding to others: 32 KiB (`http2`).
//! - Output queued for a socket: about 640 KiB per connection (`http2`), after which the connection
//!   is no longer read.
//! - Unread data: 2 MiB per RPC, after which the client must wait (`settings`). This window grows
//!   up to eightfold, and peer windows are twice as large. A snapshot may have 1/32 of the memory
//!   limit unread, up to 64 MiB.
//! - RPCs per connection: `--max-concurrent-streams`, after which the client must wait.
//! - Message size: `--max-request-bytes` plus 512 KiB (`received message larger than max`).
//! - The first message of a peer RPC: 64 KiB (`peer_call_body`).
//! - Large JSON messages are converted one at a time (`gateway`).

use crate::handle::Handle;
use crate::lifecycle::{Change, MemberState, RequestPolicy, StopReason};
use crate::peer_service::PeerService;
use crate::startup;
use crate::startup::recovery::recover;
use crate::startup::server_config::ServerConfig;
use crate::startup::start_error::StartError;
use crate::transport;
use crate::wiring;
use detcd_env::Env;
use detcd_proto::HttpService;
use detcd_proto::raftpb::peer_server::{Peer, PeerServer};
use detcd_storage::{DataDir, StorageError};
use futures::future::BoxFuture;
use std::net::SocketAddr;
use std::time::Duration;

/// How long shutdown waits for the final checkpoint.
const LAST_CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(3);

/// A running server. Dropping it leaves its tasks running; `stop` ends them.
pub struct Server(wiring::Running);

impl Server {
    /// Recovers the state from the disk and starts the tasks.
    ///
    /// # Errors
    /// Fails if the data directory is unusable, corrupt or inconsistent with the configuration.
    pub fn start(config: ServerConfig, env: Env) -> BoxFuture<'static, Result<Server, StartError>> {
        Box::pin(async move {
            startup::etcd_import::import_if_needed(&env.disk, &config).await?;

            // This future is large. Without optimization, each caller would copy it on its stack.
            let recovery = match Box::pin(recover(&config, &env)).await {
                Err(full @ StartError::Storage(StorageError::NoSpace { .. })) => {
                    let wal_dir = config.wal_dir.as_deref();
                    if !DataDir::release_reserves(&env.disk, &config.data_dir, wal_dir).await? {
                        return Err(full);
                    }
                    tracing::warn!("disk is full; released the disk reserve for startup");
                    Box::pin(recover(&config, &env)).await?
                }
                recovery => recovery?,
            };

            recovery.report(&*env.recorder);
            Ok(Server(wiring::start(config, env, recovery)))
        })
    }

    /// The services of this server.
    pub fn handle(&self) -> Handle {
        self.0.handle.clone()
    }

    /// The gRPC service for the peer port.
    pub fn peer_service(&self) -> PeerService {
        self.0.peer_service.clone()
    }

    /// The task that logs which members are missing while there is no leader.
    pub fn log_missing_members(&self) -> BoxFuture<'static, ()> {
        Box::pin(self.0.quorum_log.clone().run())
    }

    /// The locked data directory.
    pub fn data_dir(&self) -> &DataDir {
        &self.0.data_dir
    }

    /// Completes once this member serves clients (`lifecycle/member_state`).
    pub async fn ready(&self) {
        self.0
            .handle
            .lifecycle
            .await_state(|state| state.rules().calls == RequestPolicy::Served)
            .await;
    }

    /// Completes when the server has stopped.
    pub async fn stopped(&self) -> StopReason {
        self.0.handle.lifecycle.stopped().await
    }

    /// Stops accepting clients, closes watches, and transfers leadership if this member is the
    /// leader. In-flight requests continue until `stop`.
    pub async fn begin_shutdown(&self) {
        let Handle { lifecycle, status, consensus, clock, settings, .. } = &self.0.handle;
        lifecycle.change_state(Change::Stopping);
        if status.view().is_leader && lifecycle.stop_reason().is_none() {
            tokio::select! {
                biased;
                // If no member can take over, the others elect a leader after a timeout.
                _ignored = consensus.transfer_leadership(None) => {}
                () = clock.sleep(settings.election_timeout) => {}
            }
        }
    }

    /// Takes a final checkpoint, so that no write exists only in the WAL while this member is down.
    /// Shutdown does not depend on it, so it times out after a few seconds.
    pub async fn checkpoint_before_shutdown(&self) {
        let Handle { lifecycle, status, clock, internals, .. } = &self.0.handle;
        if lifecycle.member_state() == MemberState::Stopping && !internals.space.is_disk_full() {
            let checkpoint = internals.checkpoints.wait_for(status.view().applied);
            clock.within(LAST_CHECKPOINT_TIMEOUT, checkpoint).await;
        }
    }

    /// Aborts all tasks and fails the requests still waiting on them.
    pub fn stop(self) {
        let Handle { lifecycle, internals, .. } = &self.0.handle;
        lifecycle.stop(StopReason::Requested);
        internals.pending.lock().stop();
        internals.keep_alives.stop();
        internals.peers.stop();
        for task in &self.0.tasks {
            task.abort();
        }
    }
}

/// Wraps the peer RPCs for the production peer port. The daemon serves the result with
/// `HttpListener::peers` of `detcd-rpc`, which uses detcd's own HTTP/2 server, with TLS and memory
/// accounting.
pub fn peer_http_service(service: impl Peer) -> HttpService {
    let bytes = transport::dialer::MESSAGE_BYTES_MAX;
    let server = PeerServer::new(service).max_decoding_message_size(bytes);
    HttpService::new(server.max_encoding_message_size(bytes), bytes)
}

/// Serves the peer RPCs with tonic's server, without TLS or memory accounting, until the future is
/// dropped. Only in-process tests use it, and the simulated runs in which members communicate over
/// madsim-tonic's transport. For the production peer port, see [`peer_http_service`].
///
/// # Errors
/// Fails if the server can't listen on `address`.
pub async fn serve_peers_for_tests(
    service: impl Peer,
    address: SocketAddr,
) -> Result<(), tonic::transport::Error> {
    // The type is not named, because it has one more parameter in the simulated build.
    let service = PeerServer::new(service)
        .max_decoding_message_size(transport::dialer::MESSAGE_BYTES_MAX)
        .max_encoding_message_size(transport::dialer::MESSAGE_BYTES_MAX);
    tonic::transport::Server::builder().add_service(service).serve(address).await
}
