//! The RPC behind the commands of `migrate`.

use crate::detcdctl::cause::Cause;
use crate::detcdctl::failure::{Failure, Result};
use detcd_client::{Client, Error};
use detcd_proto::raftpb::{MigrateRequest, MigrateResponse, MigrationCommand};

/// Submits a command, or with `NoCommand` only reads the status. Fails if the cluster follows no
/// other.
pub(crate) async fn ask(client: &mut Client, command: MigrationCommand) -> Result<MigrateResponse> {
    match client.call(MigrateRequest { command: command.into() }).await {
        Err(Error::Status(status)) if status.code() == tonic::Code::Unimplemented => {
            Err(Failure::of(format!(
                "{} follows no cluster: --endpoints must be the --listen-client-urls of a detcd \
                 with --follow. Every member needs that flag until `migrate finish`; after the \
                 final step, nothing is left to do",
                client.connector().address()
            ))
            .because(Cause::Migration))
        }
        Ok(response) if response.state.is_none() => Err(Failure::of(
            "this cluster has not begun to follow: it must be empty, and all its members must run",
        )),
        response => Ok(response?),
    }
}
