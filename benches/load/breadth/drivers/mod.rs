//! The operations that rows can name. Each fails unless the server did all the expected work.

mod admin;
mod gateway;
mod key_counter;
mod leases;
mod reads;
mod session;
mod tools;
mod watches;
mod writes;

pub(super) use admin::Admin;
pub(super) use gateway::Gateway;
pub(super) use leases::Lease;
pub(super) use reads::Read;
pub(super) use session::Interface;
pub(super) use tools::Output;
pub(super) use watches::{Bystander, Watch};
pub(super) use writes::Write;

use super::meter::{Cost, Meter, Subject};
use super::store::Store;
use anyhow::Result;
use session::Session;
use std::time::Duration;

/// What a row does.
#[derive(Clone, Copy)]
pub(super) enum Operation {
    Read(Read),
    Write(Write),
    Watch(Watch),
    Lease(Lease),
    Admin(Admin),
    Gateway(Gateway),
    /// The arguments of a command-line tool, and what it must produce.
    Tool(&'static str, Output),
}

impl Operation {
    /// Measures the operation on one server.
    pub(super) async fn measure(
        self,
        interface: Interface,
        store: &mut Store<'_>,
        budget: Duration,
    ) -> Result<Cost> {
        let session = &Session::open(interface, store).await?;
        let meter = &Meter { subject: Subject::Members(store.members.cluster.pids()), budget };
        match self {
            Operation::Read(read) => read.measure(session, store, meter).await,
            Operation::Write(write) => write.measure(session, meter).await,
            Operation::Watch(watch) => watch.measure(session, store, meter).await,
            Operation::Lease(lease) => lease.measure(session, meter).await,
            Operation::Admin(admin) => admin.measure(session, store, meter).await,
            Operation::Gateway(gateway) => gateway.measure(session, store, meter).await,
            Operation::Tool(arguments, output) => {
                let meter = &Meter { subject: Subject::Tools, budget };
                tools::measure(arguments, output, session, store, meter).await
            }
        }
    }
}
