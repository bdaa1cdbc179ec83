//! The RPC behind the commands of `migrate`.

use crate::detcdctl::failure::cause::Cause;
use crate::detcdctl::failure::{Failure, Result};
use detcd_client::{Client, Error};
use detcd_proto::raftpb::{MigrateRequest, MigrateResponse, MigrationCommand};

/// Submits a command, or with `NoCommand` only reads the status. Fails if the cluster follows no
/// other.
pub(crate) async fn ask(client: &mut Client, command: MigrationCommand) -> Result<MigrateResponse> {
    match client.call(MigrateRequest { command: command.into() }).await {
        Err(Error::Status(status)) if status.code() == tonic::Code::Unimplemented => {
            Err(not_following(client.connector().address()))
        }
        Ok(response) if response.state.is_none() => Err(Failure::of(
            "this cluster has not begun to follow: it must be empty, and all its members must run",
        )),
        response => Ok(response?),
    }
}

/// The failure for an endpoint that lacks the RPC.
fn not_following(address: &str) -> Failure {
    Failure::of(format!(
        "{address} follows no cluster: --endpoints must be the --listen-client-urls of a detcd \
         with --follow. Every member needs that flag until `migrate finish`; after the \
         final step, nothing is left to do"
    ))
    .because(Cause::NotFollowing)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_status_does_not_advise_itself() {
        let hint = not_following("a:2379").cause.fixed_hint().expect("it has a hint");
        assert!(!hint.contains("migrate status"), "{hint}");
    }
}
