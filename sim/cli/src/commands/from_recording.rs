//! The `from-recording` command.

use crate::real_outage::RealOutage;
use crate::what_if::Change;
use anyhow::{Result, ensure};
use clap::Args;
use std::path::PathBuf;

#[derive(Args)]
pub(super) struct FromRecordingArgs {
    /// Flight recordings or data directories, or the JSON logs of etcd 3.5 to 3.7
    paths: Vec<PathBuf>,
    /// The timeout_ms of the real clients, which recordings do not include. For etcd logs that
    /// include no startup, also the cluster's election_ms and heartbeat_ms
    #[arg(long = "set", value_name = "NAME=NUMBER")]
    changes: Vec<Change>,
}

pub(super) fn execute(args: FromRecordingArgs) -> Result<()> {
    let FromRecordingArgs { paths, mut changes } = args;
    let outage = RealOutage::read(&paths, &mut changes)?;
    ensure!(
        changes.is_empty(),
        "only timeout_ms can be set, and the timeouts that etcd logs do not state; use \
         `replay --set` for others"
    );
    print!("{}", outage.plan_text()?);
    Ok(())
}
