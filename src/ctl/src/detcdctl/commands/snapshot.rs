//! `snapshot save`: writes a backup to a file.

use crate::backups;
use crate::detcdctl::args::exactly;
use crate::detcdctl::failure::cause::BadArgument;
use crate::detcdctl::failure::{Failure, INTERRUPTED, Result, with_timeout};
use crate::detcdctl::options::Options;
use crate::detcdctl::output::progress_bar;
use crate::detcdctl::partial_file::PartialFile;
use crate::help::{examples, positionals};
use clap::Subcommand;
use detcd_client::Client;
use detcd_proto::etcdserverpb::SnapshotRequest;
use detcd_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use std::path::Path;

/// A backup ends with a checksum of this length, after a multiple of `SECTOR_BYTES`.
const CHECKSUM_BYTES: u64 = 32;
const SECTOR_BYTES: u64 = 512;

/// Save, inspect or restore a single snapshot file (for routine backups, see `backup`).
#[derive(Subcommand)]
pub(crate) enum Snapshot {
    /// Save a snapshot from one member to a file.
    #[command(help_template = positionals(&[("<FILE>", "Snapshot file to write")]))]
    #[command(after_help = examples(&["detcdctl snapshot save backup.db"]))]
    Save {
        #[arg(hide = true)]
        words: Vec<String>,
    },
    #[command(flatten)]
    File(backups::Snapshot),
}

/// Runs `snapshot save`. The download has a timeout only if `--command-timeout` is given.
pub(crate) async fn save(words: Vec<String>, options: &Options) -> Result<()> {
    let [path] = exactly(words, "snapshot save expects one argument <filename>")?;
    if options.client.endpoints.len() != 1 {
        let endpoints = options.client.endpoints.join(" ");
        let text =
            format!("snapshot must be requested to one selected node, not multiple [{endpoints}]");
        return Err(
            Failure::new(INTERRUPTED, text).with_bad_argument(BadArgument::SeveralEndpoints)
        );
    }

    let client = options.connect().await?;
    // Download to a partial file, so that an interrupted backup never looks complete.
    let written = async {
        let mut part = PartialFile::create(Path::new(&path))?;
        let version = write(&client, &mut part).await?;
        part.publish()?;
        Ok(version)
    };
    let version = if options.limits_long_commands {
        with_timeout(options.client.command_timeout, written).await
    } else {
        written.await
    };
    let version = version.map_err(|failure| failure.with_code(INTERRUPTED))?;

    println!("Snapshot saved at {path}");
    if !version.is_empty() {
        println!("Server version {version}");
    }
    Ok(())
}

/// Writes a backup of the member to a file. Returns the version of its format.
pub(crate) async fn write(client: &Client, part: &mut PartialFile) -> Result<String> {
    let mut chunks = MaintenanceClient::new(client.channel())
        .max_decoding_message_size(i32::MAX as usize)
        .snapshot(client.request(SnapshotRequest {}))
        .await?
        .into_inner();

    let mut written = 0;
    let mut version = String::new();
    let progress = progress_bar("bytes");
    while let Some(chunk) = chunks.message().await? {
        part.append(&chunk.blob)?;
        written += chunk.blob.len() as u64;
        progress.set_length(written + chunk.remaining_bytes);
        progress.set_position(written);
        version = chunk.version;
    }

    // The database fills whole sectors, so only the trailing checksum leaves a remainder.
    if written % SECTOR_BYTES != CHECKSUM_BYTES {
        return Err(Failure::of(format!("sha256 checksum not found [bytes: {written}]")));
    }
    Ok(version)
}
