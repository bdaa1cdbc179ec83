//! The handles that the tasks of a migration share, and the service for `detcdctl migrate`.

use super::front::Front;
use crate::consensus::{Consensus, Event, RaftStatus};
use crate::context::Context;
use crate::data_files::table::DataFileTable;
use crate::lifecycle::{Lifecycle, StopReason};
use crate::rng::SharedRng;
use crate::service::{Caller, KvService, Permissions, Proposer};
use crate::space::Space;
use crate::state::State;
use crate::transport::source::Source;
use crate::transport::streams::Peers;
use detcd_env::{Disk, Signal};
use detcd_proto::raftpb::migration_step::Step;
use detcd_proto::raftpb::{MigrateRequest, MigrateResponse, MigrationCommand};
use detcd_proto::raftpb::{MigrationState, MigrationStep};
use detcd_proto::{Error, Result};
use detcd_state::apply::request::Op;
use detcd_state::mvcc::HistoryChunk;
use prost::Message;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// How often `until` polls for changes that come without an entry, such as a new leader.
const RECHECK: Duration = Duration::from_millis(50);

/// The handles of a member with `--follow`.
pub struct Migrator {
    pub(crate) context: Arc<Context>,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) rng: Arc<SharedRng>,
    pub(crate) inbox: mpsc::Sender<Event>,
    pub(crate) space: Arc<Space>,
    pub(crate) state: Arc<State>,
    pub(crate) status: Arc<RaftStatus>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) files: Arc<DataFileTable>,
    pub(crate) consensus: Arc<Consensus>,
    pub(crate) permissions: Arc<Permissions>,
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) kv: Arc<KvService>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) source: Arc<Source>,
    /// Where the connections of `--listen-front-urls` go.
    pub front: Arc<Front>,
    /// The source's revision, members and errors, as the task in `observer` has last polled them.
    pub(crate) observed: Signal<MigrateResponse>,
    /// The directory of the file `forwarding`, which lets this member forward after a restart.
    pub(crate) wal_dir: PathBuf,
    /// The directory into which a snapshot of the source is downloaded.
    pub(crate) data_dir: PathBuf,
}

impl Migrator {
    /// Serves `detcdctl migrate`: proposes the command of the request, if it has one, and returns
    /// the state of the migration.
    pub async fn migrate(
        &self,
        caller: &Caller,
        request: MigrateRequest,
    ) -> Result<MigrateResponse> {
        // Until the users are copied, nobody can log in. Permissions are not checked then, so that
        // the operator can find out what holds up the copy.
        if self.permissions.check_users_known(caller).is_ok() {
            self.permissions.check_admin(caller).await?;
        }

        let command = MigrationCommand::try_from(request.command)
            .map_err(|_| Error::UnknownEnum("command"))?;
        if command != MigrationCommand::NoCommand {
            let step = MigrationStep { epoch: 0, step: Some(Step::Command(request.command)) };
            self.proposer.propose(caller, Op::Migration(step)).await?;
        }

        let state = self.migration();
        let revision = self.state.revision();
        Ok(MigrateResponse { state, revision, ..self.observed.get() })
    }

    /// Stops this member, because its cluster can't become a copy.
    pub(super) fn refuse_to_follow(&self) {
        let text = "this cluster has data of its own, so it can't follow another: drop --follow \
                    and its flags, and move --listen-front-urls into --listen-client-urls";
        self.lifecycle.stop(StopReason::Failed(text.into()));
    }

    /// The replicated state of the migration, as far as this member has applied it.
    pub(super) fn migration(&self) -> Option<MigrationState> {
        self.state.read().migration.get().cloned()
    }

    /// The client URLs that the members of this cluster advertise.
    pub(super) fn advertised_urls(&self) -> BTreeSet<String> {
        self.state.read().members.iter().flat_map(|member| member.client_urls.clone()).collect()
    }

    /// Proposes a change of the migration's state, and waits until it is applied. Apply refuses it
    /// if `epoch` is over. Copied records first wait if checkpoints lag behind.
    pub(super) async fn step(&self, epoch: u64, step: Step) -> Result<()> {
        if let Step::Records(records) = &step {
            self.proposer.await_checkpoint(records.encoded_len()).await?;
        }

        let step = MigrationStep { epoch, step: Some(step) };
        self.proposer.propose_own(Op::Migration(step)).await.map(drop)
    }

    /// Completes once `holds` returns true. It is called after each apply, and every `RECHECK`.
    pub(super) async fn until(&self, holds: impl Fn() -> bool) {
        loop {
            let mut applied = pin!(self.status.next_apply.notified());
            applied.as_mut().enable();
            if holds() {
                return;
            }
            self.context.clock.within(RECHECK, applied).await;
        }
    }

    /// Whole revisions from `from` on, with their values; at least one if there is one.
    pub(super) async fn history(&self, from: i64, records_max: usize) -> Result<HistoryChunk> {
        const BYTES: usize = 1 << 20;
        self.files
            .when_fetched(|| {
                let state = self.state.read();
                self.lifecycle.check_trusted()?;
                state.store.history(from, records_max, BYTES)
            })
            .await
    }
}
