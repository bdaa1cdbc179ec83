//! The `from-recording` command.

use crate::real_outage::RealOutage;
use crate::what_if::Change;
use anyhow::{Result, ensure};
use clap::Args;
use std::path::PathBuf;

#[derive(Args)]
pub(super) struct FromRecordingArgs {
    /// Flight recordings or data directories, or the JSON logs of etcd 3.4 to 3.7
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
        "the files already state the cluster's settings, so --set cannot change them here; to \
         try other values, use `replay --set`"
    );
    print!("{}", outage.plan_text()?);
    Ok(())
}
