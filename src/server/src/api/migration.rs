//! The Migration service, for `detcdctl migrate`. Only a member with `--follow` has it.

use crate::api::interceptor::Interceptor;
use crate::metrics::Call;
use crate::migration::migrator::Migrator;
use crate::service::Caller;
use detcd_proto::raftpb::migration_server::Migration;
use detcd_proto::raftpb::{MigrateRequest, MigrateResponse};
use std::sync::Arc;
use tonic::{Request, Response, Status};

/// The gRPC adapter of [`Migrator`].
pub(crate) struct MigrationApi {
    interceptor: Arc<Interceptor>,
    migrator: Arc<Migrator>,
    migrate: Call,
}

impl MigrationApi {
    pub(crate) fn new(interceptor: Arc<Interceptor>, migrator: Arc<Migrator>) -> MigrationApi {
        let migrate = interceptor.call("detcd.raft.Migration", "Migrate");
        MigrationApi { interceptor, migrator, migrate }
    }
}

#[tonic::async_trait]
impl Migration for MigrationApi {
    async fn migrate(
        &self,
        request: Request<MigrateRequest>,
    ) -> Result<Response<MigrateResponse>, Status> {
        let work = |caller: Caller, request: MigrateRequest| async move {
            self.migrator.migrate(&caller, request).await
        };
        self.interceptor.unary(&self.migrate, request, work).await
    }
}
