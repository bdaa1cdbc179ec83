//! Receives a data file from another member, and verifies whole data files.

use crate::data_file::writer::{CHUNK_BYTES, SYNC_BYTES, create_or_replace, publish};
use crate::data_file::{self, DataFile, DataFileMeta};
use crate::directory::temporary_path;
use crate::error::{IoContext, StorageError};

use bytes::{Bytes, BytesMut};
use detcd_env::{Disk, File, yield_now};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A data file that another member sends in chunks.
///
/// The file keeps a temporary name until it is fully verified, so that an interrupted transfer
/// can't be mistaken for a data file.
pub struct DataFileReceiver {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    path: PathBuf,
    file: Arc<dyn File>,
    expected: DataFileMeta,
    received: u64,
    /// The last bytes received. Chunks are small, so several are combined into one write.
    unwritten: BytesMut,
    synced: u64,
}

impl Drop for DataFileReceiver {
    /// Removes an unfinished file. A finished file has been renamed and is unaffected.
    fn drop(&mut self) {
        // Best effort, since temporary files are also removed at startup.
        self.disk.remove_later(&self.path);
    }
}

impl DataFileReceiver {
    /// Starts receiving the data file `expected`, which keeps the ID it has on the sender.
    ///
    /// # Errors
    ///
    /// Fails if the temporary file can't be created.
    pub async fn new(
        disk: Arc<dyn Disk>,
        dir: &Path,
        expected: DataFileMeta,
    ) -> Result<DataFileReceiver, StorageError> {
        let path = temporary_path(&*disk, dir, &data_file::file_name(expected.id)).await;
        let file = create_or_replace(&*disk, &path).await?;
        let dir = dir.to_path_buf();
        let unwritten = BytesMut::new();
        Ok(DataFileReceiver { disk, dir, path, file, expected, received: 0, unwritten, synced: 0 })
    }

    /// The number of bytes received. After an interruption, the sender continues from here.
    pub fn received(&self) -> u64 {
        self.received
    }

    /// The number of bytes that are still missing.
    pub fn missing(&self) -> u64 {
        self.expected.bytes - self.received
    }

    /// Adds the chunk that begins at `received()`.
    ///
    /// # Errors
    ///
    /// Fails if the chunk can't be written or synced.
    pub async fn push(&mut self, piece: Bytes) -> Result<(), StorageError> {
        self.unwritten.extend_from_slice(&piece);
        self.received += piece.len() as u64;
        if self.unwritten.len() < CHUNK_BYTES.get() && self.received < self.expected.bytes {
            return Ok(());
        }

        let bytes = self.unwritten.split().freeze();
        let offset = self.received - bytes.len() as u64;
        self.file.write(offset, bytes).await.context(&self.path, "writing")?;
        if self.received - self.synced >= SYNC_BYTES.get() as u64 {
            self.file.sync().await.context(&self.path, "writing")?;
            self.synced = self.received;
        }
        Ok(())
    }

    /// Verifies every block and renames the file to its final name.
    ///
    /// # Errors
    ///
    /// Returns `Corrupt` and removes the file if it is invalid or is not the expected one. Also
    /// fails if the file can't be read, synced, renamed or reopened.
    pub async fn finish(self) -> Result<DataFile, StorageError> {
        self.verify().await?;
        publish(&*self.disk, &self.dir, &self.path, &*self.file, self.expected.id).await?;
        DataFile::open(&*self.disk, &self.dir, self.expected.id).await
    }

    /// Checks that the received file is the expected one, and that all its blocks are intact.
    async fn verify(&self) -> Result<(), StorageError> {
        let file = DataFile::read(self.path.clone(), self.file.clone(), self.expected.id).await?;
        let found = DataFileMeta { live_bytes: self.expected.live_bytes, ..*file.meta() };
        if found != self.expected {
            let detail = format!("received {found:?} instead of {:?}", self.expected);
            return Err(StorageError::corrupt(&self.path, 0, detail));
        }
        verify_file(&file).await
    }
}

/// Reads and verifies a whole data file.
///
/// # Errors
///
/// Fails at the first block that is corrupt or can't be read.
pub async fn verify_file(file: &DataFile) -> Result<(), StorageError> {
    let mut read = 0;
    let mut scan = file.scan();
    while let Some((record, _)) = scan.next_view().await? {
        read += record.key.len() + record.value.len();
        if read >= CHUNK_BYTES.get() {
            read = 0;
            yield_now().await;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data_file::Format;
    use crate::data_file::record::Record;
    use crate::data_file::writer::write_file;
    use detcd_env::MemDisk;
    use futures::executor::block_on;

    fn dir() -> &'static Path {
        Path::new("/runs")
    }

    fn disk() -> Arc<dyn Disk> {
        let disk = MemDisk::new();
        block_on(disk.create_dir_all(dir())).unwrap();
        Arc::new(disk)
    }

    fn record(main: i64) -> Record {
        Record {
            main,
            sub: 0,
            tombstone: false,
            key: Bytes::from(format!("key {main}")),
            create_revision: main,
            version: 1,
            lease: 0,
            value: Bytes::from(vec![main as u8; 100]),
        }
    }

    #[test]
    fn receives_data_file_in_chunks() {
        let sender = disk();
        let file =
            write_file(&sender, dir(), (6, Format::Compressed), (1..900).map(record), |_, _| {});
        let meta = block_on(file).unwrap().unwrap();
        let file = block_on(DataFile::open(&*sender, dir(), 6)).unwrap();

        let disk = disk();
        let send = |corrupt: bool| {
            let mut receiver = block_on(DataFileReceiver::new(disk.clone(), dir(), meta))?;
            while receiver.received() < meta.bytes {
                let mut piece = block_on(file.piece(receiver.received(), 1000))?.to_vec();
                if corrupt && receiver.received() == 3000 {
                    piece[5] ^= 1;
                }
                block_on(receiver.push(piece.into()))?;
            }
            block_on(receiver.finish())
        };

        // Neither a corrupt nor an interrupted transfer leaves a file behind.
        assert!(send(true).is_err(), "the corrupt chunk should be detected");
        assert_eq!(block_on(disk.list(dir())).unwrap(), Vec::<String>::new());
        let mut interrupted = block_on(DataFileReceiver::new(disk.clone(), dir(), meta)).unwrap();
        block_on(interrupted.push(Bytes::from("a piece"))).unwrap();
        drop(interrupted);
        assert_eq!(block_on(disk.list(dir())).unwrap(), Vec::<String>::new());

        // A complete transfer delivers every record.
        let received = send(false).unwrap();
        let mut scan = received.scan();
        for expected in (1..900).map(record) {
            let stored = block_on(scan.next()).unwrap();
            assert_eq!(stored.map(|stored| stored.record), Some(expected));
        }
        assert_eq!(block_on(scan.next()).unwrap(), None);
    }
}
