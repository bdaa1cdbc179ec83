//! The handler of the Migration service, for `detcdctl migrate`.

use crate::api::handler::UnaryCall;
use detcd_proto::Error;
use detcd_proto::raftpb::{MigrateRequest, MigrateResponse};

pub(super) async fn migrate(
    call: UnaryCall<'_>,
    request: MigrateRequest,
) -> Result<MigrateResponse, Error> {
    let migrator = call.api.migrator.as_ref().expect("only a member with --follow has the service");
    migrator.migrate(call.caller, request).await
}
