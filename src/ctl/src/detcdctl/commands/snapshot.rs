//! `snapshot save`: writes a backup to a file.

use crate::backups::{self, Revisions, revision_of};
use crate::command_line::output_path;
use crate::detcdctl::args::exactly;
use crate::detcdctl::failure::cause::BadArgument;
use crate::detcdctl::failure::{ERROR, Failure, INTERRUPTED, Result, with_timeout};
use crate::detcdctl::options::Options;
use crate::detcdctl::output::progress_bar;
use crate::detcdctl::partial_file::PartialFile;
use crate::help::{examples, positionals};
use crate::local_error::prefixed;
use clap::Subcommand;
use detcd_client::{Client, Retry};
use detcd_env::escape::printable;
use detcd_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use detcd_proto::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use detcd_storage::bbolt::BboltError;
use detcd_storage::{BackupDefect, BackupError};
use std::path::{Path, PathBuf};
use tokio::time::{Instant, timeout};
use tonic::Streaming;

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
        #[arg(hide = true, value_name = "FILE", value_parser = output_path())]
        words: Vec<PathBuf>,
    },
    #[command(flatten)]
    File(backups::Snapshot),
}

/// Runs `snapshot save`. The download has a timeout only if `--command-timeout` is given.
pub(crate) async fn save(words: Vec<PathBuf>, options: &Options) -> Result<()> {
    let [path] = exactly(words, "snapshot save expects one argument <filename>")?;
    if options.client.endpoints.len() != 1 {
        let endpoints = options.client.endpoints.join(" ");
        let text =
            format!("snapshot must be requested to one selected node, not multiple [{endpoints}]");
        return Err(
            Failure::new(INTERRUPTED, text).with_bad_argument(BadArgument::SeveralEndpoints)
        );
    }

    let mut client = options.connect().await.map_err(|failure| match failure.code {
        ERROR => failure.with_code(INTERRUPTED),
        _ => failure,
    })?;

    // Download to a partial file, so that an interrupted backup never looks complete.
    let written = async {
        let mut part = PartialFile::create(&path)?;
        let download = Download::start_with_retries(&mut client, options).await?;
        let version = download.write(&mut part).await?;
        Ok((part, version))
    };
    let written = if options.limits_long_commands {
        with_timeout(options.client.command_timeout, written).await
    } else {
        written.await
    };
    let (part, version) = written.map_err(|failure| failure.with_code(INTERRUPTED))?;
    publish_unless_older(part, &path).await.map_err(|failure| failure.with_code(INTERRUPTED))?;

    println!("Snapshot saved at {}", path.display());
    if !version.is_empty() {
        println!("Server version {version}");
    }
    Ok(())
}

/// Renames `part` to `path`, unless that is a snapshot at a revision that `part` lacks, which may
/// be the last copy of some writes.
async fn publish_unless_older(part: PartialFile, path: &Path) -> Result<()> {
    if let Some(existing) = existing_revision(path).await? {
        let downloaded = Revisions::of(part.path()).await;
        let downloaded = downloaded.map_err(|error| prefixed("the snapshot is unusable", error))?;
        if downloaded.lack(existing) {
            let text = format!(
                "{} was not replaced, because it is at revision {existing}, which the member \
                 never reached or has skipped: it is at {}. The member may be lagging, have been \
                 restored or belong to another cluster. Use another member or another file name",
                path.display(),
                downloaded.last
            );
            return Err(Failure::of(printable(&text)).explained());
        }
    }
    Ok(part.publish()?)
}

/// The revision of the snapshot at `path`, or `None` if the file is missing, empty or damaged.
async fn existing_revision(path: &Path) -> anyhow::Result<Option<i64>> {
    if !path.try_exists()? {
        return Ok(None);
    }
    match revision_of(path).await {
        Ok(revision) => Ok(Some(revision)),
        // An I/O error does not show that the file is damaged.
        Err(BackupError::Invalid { defect, .. })
            if !matches!(*defect, BackupDefect::Database(BboltError::Io(_))) =>
        {
            Ok(None)
        }
        Err(error) => Err(error.into()),
    }
}

/// A backup whose first chunk has arrived. A download that breaks after that is not resumed.
pub(crate) struct Download {
    next_chunk: Option<SnapshotResponse>,
    chunks: Streaming<SnapshotResponse>,
}

impl Download {
    pub(crate) async fn start(client: &Client) -> detcd_client::Result<Download> {
        let mut chunks = MaintenanceClient::new(client.channel())
            .max_decoding_message_size(i32::MAX as usize)
            .snapshot(client.request(SnapshotRequest {}))
            .await?
            .into_inner();
        Ok(Download { next_chunk: chunks.message().await?, chunks })
    }

    /// Repeats a failed start, as clientv3 does, until the command timeout has passed.
    pub(super) async fn start_with_retries(
        client: &mut Client,
        options: &Options,
    ) -> Result<Download> {
        let mut retry = Retry::repeatable();
        let started_at = Instant::now();
        loop {
            let error = match Download::start(client).await {
                Ok(download) => return Ok(download),
                Err(error) => error,
            };

            let failure = Failure::from(&error);
            let time_left = options.client.command_timeout.saturating_sub(started_at.elapsed());
            timeout(time_left, client.recover(&mut retry, error)).await.map_err(|_| failure)??;
        }
    }

    /// Whether the backup contains these bytes. Stops reading at the first match.
    pub(super) async fn contains(mut self, wanted: &[u8]) -> Result<bool> {
        let mut bytes = Vec::new();
        while let Some(chunk) = self.next_chunk {
            // A match may begin in the previous chunk.
            bytes.drain(..bytes.len().saturating_sub(wanted.len()));
            bytes.extend_from_slice(&chunk.blob);
            if bytes.windows(wanted.len()).any(|window| window[0] == wanted[0] && window == wanted)
            {
                return Ok(true);
            }
            self.next_chunk = self.chunks.message().await?;
        }
        Ok(false)
    }

    /// Writes the backup to a file. Returns the version of its format.
    pub(crate) async fn write(mut self, part: &mut PartialFile) -> Result<String> {
        let mut written = 0;
        let mut version = String::new();
        let progress = progress_bar("bytes");
        while let Some(chunk) = self.next_chunk {
            part.append(&chunk.blob)?;
            written += chunk.blob.len() as u64;
            progress.set_length(written + chunk.remaining_bytes);
            progress.set_position(written);
            version = chunk.version;
            self.next_chunk = self.chunks.message().await?;
        }

        // The database fills whole sectors, so only the trailing checksum leaves a remainder.
        if written % SECTOR_BYTES != CHECKSUM_BYTES {
            return Err(Failure::of(format!("sha256 checksum not found [bytes: {written}]")));
        }
        Ok(version)
    }
}
