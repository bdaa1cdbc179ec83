//! Sends the same random requests to detcd and to a real etcd, and compares the responses.
//!
//! `DETCD_WATCH_ROUNDS` is the number of rounds of watches. `DETCD_LEASES=false` leaves leases out.

mod generate;
mod requests;
mod server;
mod users;
mod watch_stream;
mod watches;

use crate::common::grpc::block_on;
use crate::common::{no_faults, settings};
use anyhow::Result;
use server::{Server, Servers};
use std::path::Path;

/// Compares the responses to requests, and then watches of the history that they have made.
pub(crate) fn requests_and_watches() -> Result<()> {
    block_on(async {
        let etcd = Server::start(&settings::tool("DETCD_ETCD")?).await?;
        let detcd = Server::start(&settings::server()).await?;
        let mut servers = Servers { etcd, detcd };

        let seed = settings::value("DETCD_SEED", 1);
        let watch_rounds = settings::value("DETCD_WATCH_ROUNDS", 5);
        no_faults(requests::compare(seed, &mut servers).await)?;
        no_faults(watches::compare(seed, watch_rounds, &mut servers).await)
    })
}

/// Compares users, roles and permissions with responses that were recorded from etcd.
pub(crate) fn users() -> Result<()> {
    block_on(async {
        let server = Server::start(&settings::server()).await?;
        no_faults(users::compare(&server, Path::new("tests/compat/testdata/users.txt")).await?)
    })
}
