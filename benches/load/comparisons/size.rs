//! `load size`: the memory and the disk space that keys take, for `docs/operations/sizing.md`.

use super::closed_loop;
use crate::DETCD;
use crate::client::LARGE_QUOTA;
use crate::report::figure;
use anyhow::Result;
use clap::Args;
use harness::{Cluster, usage};
use std::path::Path;
use std::time::Duration;

const FILL_CLIENTS: usize = 500;
/// The member gets this long to finish the work that the fill has caused.
const PAUSE: Duration = Duration::from_secs(10);

#[derive(Args)]
pub(crate) struct SizeOptions {
    /// Keys in the store.
    #[arg(long, default_value_t = 1_000_000)]
    keys: u64,
    /// Bytes of a value.
    #[arg(long, default_value_t = 256)]
    val_size: usize,
}

/// Fills one member, and prints what it takes.
pub(crate) async fn run(options: &SizeOptions) -> Result<()> {
    let cluster = Cluster::start(Path::new(DETCD), 1, &[LARGE_QUOTA])?;
    let member = &cluster.members[0];

    closed_loop::fill(&member.client_url, FILL_CLIENTS, options.keys, options.val_size).await?;
    let peak_rss_mib = usage::peak_rss_mib(&cluster.pids());

    tokio::time::sleep(PAUSE).await;
    let disk_mib = usage::disk_bytes(&member.dir) as f64 / f64::from(1 << 20);
    println!("RSS: {} MiB", figure(usage::rss_mib(&cluster.pids())));
    println!("peak RSS: {} MiB", figure(peak_rss_mib));
    println!("disk: {} MiB", figure(disk_mib));
    Ok(())
}
