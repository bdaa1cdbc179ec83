//! Replaces a corrupt data file, once `integrity/repair` has fetched its lost values into memory.
//!
//! The new file replaces the corrupt one and all older ones. As the oldest file, it does not need
//! any compacted tombstones that were lost with the corrupt block.

use super::checkpointer::Checkpointer;
use crate::data_files::table::to_position;
use crate::integrity::repair::{CHUNK_RECORDS, NOTHING_COMPACTED};
use bytes::Bytes;
use detcd_env::{recorder, yield_now};
use detcd_state::mvcc::{Export, Record, Revision, Value};
use detcd_storage::data_file::{DataFile, Format, ReadAhead};
use detcd_storage::data_file_writer::DataFileWriter;
use detcd_storage::{StorageError, data_file, to_stored};

impl Checkpointer {
    /// Replaces corrupt data files whose values are all in memory again.
    ///
    /// # Errors
    /// Fails on any storage error other than corruption.
    pub(crate) async fn repair(&mut self) -> Result<(), StorageError> {
        let handles = self.handles.clone();
        let corruption = &handles.files.corruption;
        while let Some(id) = corruption.next_healed() {
            let position = self.handles.files.metas().iter().position(|meta| meta.id == id);
            if let Some(position) = position {
                if let Err(error) = self.replace_file(id, position).await {
                    self.report_corrupt_file(error)?;
                    // Another lost value must be fetched first. Hand the file back to the fetch
                    // task, which backs off before the repair is retried.
                    corruption.report(id);
                    return Ok(());
                }
                tracing::warn!(file = data_file::file_name(id), "replaced corrupt data file");
                self.handles.context.recorder.record(&recorder::Event::FileRepaired { file: id });
            }
            corruption.forget(id);
        }

        // Two checkpoints are retained, and neither may reference a corrupt file.
        self.take().await?;
        self.take().await
    }

    /// Replaces the corrupt or deleted data file `id`, which is at `position` in the table.
    async fn replace_file(&mut self, id: u64, position: usize) -> Result<(), StorageError> {
        // A deleted file can still be read through its open descriptor, and copying it needs less
        // disk space than rebuilding it.
        let path = self.dir.join(data_file::file_name(id));
        let is_deleted = matches!(self.disk().exists(&path).await, Ok(false));
        if is_deleted {
            let copied = self.rewrite(position..position + 1).await;
            if !matches!(copied, Err(StorageError::Corrupt { .. })) {
                return copied;
            }
        }

        self.rebuild(position).await
    }

    /// If `error` says that a data file is corrupt, reports that file for repair. Any other error
    /// is returned.
    pub(super) fn report_corrupt_file(&self, error: StorageError) -> Result<(), StorageError> {
        if let StorageError::Corrupt { path, .. } = &error
            && let Some(name) = path.file_name()
            && let Some(id) = data_file::parse_name(&name.to_string_lossy())
        {
            self.handles.files.corruption.report(id);
            return Ok(());
        }
        Err(error)
    }

    /// Replaces this data file and all older ones with a file built from the in-memory records.
    async fn rebuild(&mut self, position: usize) -> Result<(), StorageError> {
        let up_to = self.handles.files.metas()[position].last.main;
        let replaced = &self.handles.files.metas()[..=position];
        self.check_second_copy(replaced.iter().map(|meta| meta.live_bytes).sum()).await?;

        let id = self.next_file();
        let mut writer =
            DataFileWriter::new(self.disk(), &self.dir, id, Format::Compressed).await?;
        let mut export = Export::new(Revision::default(), up_to, NOTHING_COMPACTED);
        let mut read_ahead = ReadAhead::default();

        // Without the pin, a compaction could remove a record from memory before the new data file
        // is written, while a reader still needs it.
        let pin = {
            let _state = self.handles.state.read();
            self.handles.sweep_progress.pin()
        };
        let dropped = self.handles.files.droppable(0..position + 1);

        while export.position().is_some() {
            let records = export.next_chunk(&self.handles.state.read().store, CHUNK_RECORDS.get());
            for record in records {
                let value = self.value(&record, &mut read_ahead).await?;
                writer.push(&to_stored(record, value)).await?;
            }
            yield_now().await;
        }

        let written = writer.finish().await?;
        if written.is_some() {
            self.handles.files.open(DataFile::open(&*self.disk(), &self.dir, id).await?);
            self.relocate_values_to(id).await?;
        }
        drop(pin);

        self.handles.files.replace(0..position + 1, written.map(|meta| meta.id), dropped);
        self.rewritten = true;
        // The fetched values are in memory, and some are older than `evicted`.
        self.evicted = Revision::default();
        Ok(())
    }

    /// The value of a record, from memory or from its data file.
    async fn value(
        &self,
        record: &Record,
        read_ahead: &mut ReadAhead,
    ) -> Result<Bytes, StorageError> {
        let location = match &record.value {
            Value::Resident(value) => return Ok(value.clone()),
            Value::Cold(location) => *location,
        };
        let file = self.handles.files.get(location.file).expect("a cold value is in an open file");
        file.value_in_sequence(to_position(location), read_ahead).await
    }
}
