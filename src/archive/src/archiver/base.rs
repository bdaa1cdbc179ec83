//! Takes a base snapshot for a generation whose revisions are already being recorded.

use super::context::{Claim, Context};
use crate::catalog::Generation;
use crate::cluster;
use crate::error::{Error, Result};
use crate::name::{BaseId, BaseName, GenerationId, Name};
use crate::timestamp::Timestamp;
use detcd_client::Client;
use detcd_env::File;
use detcd_proto::etcdserverpb::SnapshotRequest;
use detcd_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use detcd_storage::BackupFile;
use futures::StreamExt;
use futures::executor::block_on;
use std::path::Path;
use std::sync::Arc;

/// The number of attempts to write one file before the whole base is abandoned.
const WRITE_ATTEMPTS: usize = 5;
/// The scratch file is synced after this many bytes, because dirty pages count toward the memory
/// limit of a container.
const SYNC_BYTES: u64 = 16 << 20;

/// Downloads a snapshot from `endpoint`, checks it, and adds it to `generation`.
pub(super) async fn take(
    context: &Context,
    claim: Claim,
    generation: &Generation,
    endpoint: &str,
) -> Result<BaseName> {
    // Read the auth version first, so that a change during the download triggers another base.
    let mut client = context.connect(endpoint).await?;
    let auth_version = cluster::auth_version(&mut client).await?;
    let header = cluster::current(&mut client).await?;
    cluster::check_id(generation.id.cluster_id, header.cluster_id)?;

    let file = context.archive.scratch_file().await?;
    let (time, size_bytes) = download(context, &client, &*file).await?;
    let downloaded = file.clone();
    let (revision, compact_revision) =
        detcd_env::spawn_blocking(|| block_on(inspect(downloaded))).await?;
    if revision < generation.end.revision {
        return Err(Error::UnrelatedSnapshot);
    }
    await_recorder(context, generation.id, revision).await?;

    let uptime_ms = claim.uptime_ms(context.clock.now());
    let base = BaseName {
        id: BaseId { generation: generation.id, writer: claim.writer, uptime_ms, time },
        revision,
        compact_revision,
        auth_version,
        part_count: size_bytes.div_ceil(context.settings.file_bytes as u64) as i64,
        size_bytes: size_bytes as i64,
    };
    for index in 0..base.part_count {
        if let Err(error) = upload_part(context, &base, index, &*file).await {
            // Remove the uploaded parts, because segments need the space if the store is full.
            for written in 0..index {
                if context.archive.delete(Name::Part(base.id, written)).await.is_err() {
                    break;
                }
            }
            return Err(error);
        }
    }
    write_with_retries(context, Name::Base(base), &[]).await?;
    Ok(base)
}

/// Downloads a snapshot. Returns the time at which its first bytes arrived, which is after every
/// write it contains, and its size.
async fn download(context: &Context, client: &Client, file: &dyn File) -> Result<(Timestamp, u64)> {
    let Context { archive, clock, settings, .. } = context;
    let mut stub = MaintenanceClient::new(client.channel()).max_decoding_message_size(usize::MAX);
    let opening = stub.snapshot(client.request(SnapshotRequest {}));
    let opened = clock.within(settings.stall_timeout, opening).await;
    let mut chunks = opened.ok_or(Error::Stalled("snapshot"))??.into_inner();

    let mut time = Timestamp::default();
    let mut written = 0;
    let mut synced = 0;
    loop {
        let timeout =
            if written == 0 { settings.first_bytes_timeout } else { settings.stall_timeout };
        let received = clock.within(timeout, chunks.message()).await;
        let Some(chunk) = received.ok_or(Error::Stalled("snapshot"))?? else {
            return Ok((time, written));
        };
        if written == 0 {
            time = Timestamp::now(&**clock);
            archive.check_scratch_space(chunk.blob.len() as u64 + chunk.remaining_bytes).await?;
        }

        let offset = written;
        written += chunk.blob.len() as u64;
        file.write(offset, chunk.blob).await.map_err(|error| archive.scratch_error(error))?;
        if written - synced >= SYNC_BYTES {
            file.sync().await.map_err(|error| archive.scratch_error(error))?;
            synced = written;
        }

        let total = written + chunk.remaining_bytes;
        archive.progress("base snapshot bytes received", written as i64, total as i64);
    }
}

/// Verifies the checksum and every record. Returns the revision and the compact revision.
async fn inspect(file: Arc<dyn File>) -> Result<(i64, i64)> {
    let snapshot = BackupFile::from_file(file, Path::new("the member's snapshot"), false).await?;
    let compact_revision = snapshot.decode().await?.compact_revision.max(0);

    // Compaction may have removed the newest records, and an empty store is at revision 1.
    let mut revision = snapshot.marker().unwrap_or(compact_revision.max(1));
    let mut stream = snapshot.records();
    while let Some(record) = stream.next().await {
        revision = revision.max(record?.revision.main);
    }
    Ok((revision, compact_revision))
}

/// Waits until the generation has been archived past the current time. The generation then covers
/// the whole download, which proves that the snapshot did not come from a cluster that was restored
/// in the meantime.
async fn await_recorder(context: &Context, generation: GenerationId, revision: i64) -> Result<()> {
    let downloaded_at = context.clock.now();

    // Time out only if archiving stops advancing, because the recorder may have a long backlog.
    let mut progress_at = downloaded_at;
    let mut archived = 0;
    while context.clock.now() - progress_at < context.settings.stall_timeout {
        let status = context.status();
        if status.generation != Some(generation) {
            break;
        }
        if status.archived_revision >= revision && status.complete_at > Some(downloaded_at) {
            return Ok(());
        }

        if status.archived_revision > archived {
            archived = status.archived_revision;
            progress_at = context.clock.now();
        }
        context.shared().wants_flush = true;
        context.clock.sleep(context.settings.poll_interval / 4).await;
    }
    Err(Error::UnrelatedSnapshot)
}

async fn upload_part(
    context: &Context,
    base: &BaseName,
    index: i64,
    file: &dyn File,
) -> Result<()> {
    let part_bytes = context.settings.file_bytes as i64;
    let offset = index * part_bytes;
    let length = part_bytes.min(base.size_bytes - offset);
    let part = file.read(offset as u64, length as usize).await;
    let part = part.map_err(|error| context.archive.scratch_error(error))?;

    write_with_retries(context, Name::Part(base.id, index), &part).await?;
    context.archive.progress("base snapshot bytes stored", offset + length, base.size_bytes);
    Ok(())
}

/// Writes a file in up to `WRITE_ATTEMPTS` attempts, and returns the error of the last one.
async fn write_with_retries(context: &Context, name: Name, payload: &[u8]) -> Result<()> {
    for _ in 1..WRITE_ATTEMPTS {
        match context.archive.write(name, payload.to_vec()).await {
            Ok(()) => return Ok(()),
            Err(error) => context.pause_after(&error).await,
        }
    }
    context.archive.write(name, payload.to_vec()).await
}
