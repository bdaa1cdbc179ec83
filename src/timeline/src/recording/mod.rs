//! Reads the flight recordings of a real cluster.
//!
//! A recording is what `detcd` writes to `<data-dir>/flight/`. A subset of the recordings suffices,
//! because each one also contains observations of peers.

mod bounds;
mod error;
mod lines;
mod observations;
mod skipped;

pub use error::ReadError;
pub use lines::{Incarnation, Recording, TimedLine, WallMicros};
pub use observations::{Observations, Unreached};
pub use skipped::{SkipReason, Skipped, UnreadLines};

use detcd_env::flight::line::{Line, LineKind};
use detcd_env::{Disk, OutputKind, text};
use std::io;
use std::path::{Path, PathBuf};

/// The maximum total size of the files for [`read`]. By default, a member keeps 16 MiB.
pub const SIZE_BYTES_MAX: u64 = 256 << 20;

/// A file with the output of [`Observations::to_text`].
pub const SAVED_FILE: OutputKind = OutputKind { name: "a saved recording", recognizes: is_saved };

/// A member's own files have the same format, so they are told apart by their directory.
fn is_saved(path: &Path, head: &[u8]) -> bool {
    let first = head.split(|byte| *byte == b'\n').next().unwrap_or_default();
    let first = str::from_utf8(first).ok().and_then(Line::from_text);
    first.is_some_and(|line| matches!(line.kind, LineKind::Segment(_)))
        && !path.parent().is_some_and(|dir| dir.ends_with("flight"))
}

/// Reads the recordings at `paths`.
///
/// A path is a file, a flight directory, a data directory, or the parent of such directories. The
/// files of one member must be given oldest first. Everything that can't be read is passed to
/// `on_skipped`. Files that are too old are skipped if their directory also has newer ones, as it
/// does for some hours after an upgrade.
///
/// # Errors
/// A path is unreadable or holds no recording that this version understands, or the files exceed
/// [`SIZE_BYTES_MAX`].
pub async fn read(
    disk: &dyn Disk,
    paths: &[PathBuf],
    mut on_skipped: impl FnMut(Skipped),
) -> Result<Observations, ReadError> {
    let mut observations = Observations::default();
    let mut bytes_left = SIZE_BYTES_MAX;
    for path in paths {
        let mut files = files_of(disk, path)
            .await
            .map_err(|error| ReadError::Io { path: path.clone(), error })?;
        if files.is_empty() {
            files = files_one_level_down(disk, path, &mut on_skipped).await;
        }
        if files.is_empty() {
            return Err(ReadError::NotFound(path.clone()));
        }

        let mut too_old_count = 0;
        for file in &files {
            let text = text_of(disk, file, &mut bytes_left).await?;
            let reason = match observations.add_text(file, &text) {
                Err(ReadError::TooOld(_)) => {
                    too_old_count += 1;
                    Some(SkipReason::TooOld)
                }
                result => result?,
            };
            if let Some(reason) = reason {
                on_skipped(Skipped { path: file.clone(), reason });
            }
        }
        if too_old_count == files.len() {
            return Err(ReadError::TooOld(path.clone()));
        }
    }

    if observations.recordings.is_empty() {
        return Err(ReadError::Empty);
    }
    Ok(observations)
}

/// The recording files at `path`, which is a file, a flight directory or a data directory.
async fn files_of(disk: &dyn Disk, path: &Path) -> io::Result<Vec<PathBuf>> {
    let mut names = match disk.list(path).await {
        Ok(names) => names,
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => {
            return Ok(vec![path.to_path_buf()]);
        }
        Err(error) => return Err(error),
    };

    let mut dir = path.to_path_buf();
    if names.iter().any(|name| name == "flight") {
        dir.push("flight");
        names = disk.list(&dir).await?;
    }

    let recordings = names.iter().filter(|name| name.ends_with(".jsonl"));
    Ok(recordings.map(|name| dir.join(name)).collect())
}

/// The recording files in the subdirectories of `dir`, such as the data directories that
/// `local-cluster` creates.
async fn files_one_level_down(
    disk: &dyn Disk,
    dir: &Path,
    on_skipped: &mut impl FnMut(Skipped),
) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for name in disk.list(dir).await.unwrap_or_default() {
        let path = dir.join(name);
        match files_of(disk, &path).await {
            // A file next to the data directories, such as a log, is not a recording.
            Ok(found) => files.extend(found.into_iter().filter(|file| *file != path)),
            Err(error) => on_skipped(Skipped { path, reason: SkipReason::Unreadable(error) }),
        }
    }
    files
}

/// Reads a file, and subtracts its size from `bytes_left`.
async fn text_of(disk: &dyn Disk, path: &Path, bytes_left: &mut u64) -> Result<Vec<u8>, ReadError> {
    let with_path = |error| ReadError::Io { path: path.to_path_buf(), error };
    let file = disk.open_to_read(path).await.map_err(with_path)?;
    let length = file.len().await.map_err(with_path)?;
    *bytes_left = bytes_left
        .checked_sub(length)
        .ok_or_else(|| ReadError::TooLarge { path: path.to_path_buf(), limit: SIZE_BYTES_MAX })?;

    let mut bytes = vec![0; length as usize];
    file.read_at(0, &mut bytes).await.map_err(with_path)?;
    text::read(&bytes[..], SIZE_BYTES_MAX).map_err(with_path)
}

#[cfg(test)]
mod reading {
    use super::*;
    use detcd_env::MemDisk;
    use detcd_env::flight::line::{FORMAT, Line, LineKind, Summary, Writer};
    use futures::executor::block_on;

    fn segment(name: &str, wall_us: u64, mono_us: u64, kinds: &[LineKind]) -> String {
        let writer = Writer { format: FORMAT, name: name.into(), ..Writer::default() };
        let lines = std::iter::once(LineKind::Segment(writer)).chain(kinds.iter().cloned());
        lines.map(|kind| Line { wall_us, mono_us, kind }.to_text()).collect()
    }

    fn start() -> LineKind {
        LineKind::Start { member: "8e".into(), term: 1, last_index: 3, commit: 3, applied: 0 }
    }

    /// Reads these files from a data directory.
    fn read_files(texts: &[String]) -> Result<Vec<Recording>, ReadError> {
        let disk = MemDisk::new();
        block_on(disk.create_dir_all(Path::new("/data/flight"))).expect("the disk works");
        for (number, text) in texts.iter().enumerate() {
            let path = format!("/data/flight/{number:08}.jsonl");
            let file = block_on(disk.create(Path::new(&path))).expect("the disk works");
            block_on(file.write_at(0, text.as_bytes())).expect("the disk works");
        }
        Ok(block_on(read(&disk, &[PathBuf::from("/data")], |_| {}))?.recordings)
    }

    #[test]
    fn segments_are_grouped_into_one_incarnation_per_process() {
        let segments = [
            segment("m1", 1_000, 100, &[start()]),
            // The wall clock has jumped by then.
            segment("m1", 9_000_000, 500, &[LineKind::ClockJump { by_us: 8_998_600 }]),
            segment("m0", 5, 5, &[]),
            segment("m1", 9_500_000, 40, &[start()])
                .replace("\"started_us\":0", "\"started_us\":9499960"),
        ];
        let read = read_files(&segments).expect("recordings");
        let names: Vec<&str> = read.iter().map(|r| r.writer.name.as_str()).collect();
        assert_eq!(names, ["m0", "m1"]);
        assert_eq!((read[1].id, read[1].incarnations.len()), (0x8e, 2));
        let ats: Vec<u64> = read[1].incarnations[0].lines.iter().map(|line| line.at).collect();
        assert_eq!(ats, [8_999_600, 8_999_600, 9_000_000, 9_000_000]);
    }

    #[test]
    fn local_cluster_directory_expands_to_its_members() {
        let disk = MemDisk::new();
        for name in ["m1", "m2"] {
            let dir = Path::new("/cluster").join(name).join("flight");
            block_on(disk.create_dir_all(&dir)).expect("the disk works");
            let file = block_on(disk.create(&dir.join("0.jsonl"))).expect("the disk works");
            block_on(file.write_at(0, segment(name, 1, 1, &[]).as_bytes()))
                .expect("the disk works");
        }
        assert_eq!(
            block_on(read(&disk, &["/cluster".into()], |_| {}))
                .expect("recordings")
                .recordings
                .len(),
            2
        );
    }

    #[test]
    fn torn_lines_and_empty_files_are_skipped() {
        let mut text = segment("m0", 1_000, 100, &[start()]);
        text.push_str("{\"wall_us\":17,\"mono");
        let headless = format!("\0\0\0{}", &text[3..]);
        let read = read_files(&[text, String::new(), headless]).expect("a recording");
        assert_eq!(read[0].incarnations[0].lines.len(), 2);
    }

    #[test]
    fn recordings_before_0_6_are_rejected_unless_the_directory_has_newer_ones() {
        let current = |name| segment(name, 1, 1, &[LineKind::Summary(Summary::default())]);
        let of_0_5 = current("old").replace("\"failed_writes\":0,", "");
        let of_0_4 = of_0_5.replace(",\"started_us\":0", "");

        for old in [of_0_4, of_0_5] {
            let error = read_files(std::slice::from_ref(&old)).expect_err("too old");
            assert!(error.to_string().contains("older than 0.6.0"), "{error}");

            let read = read_files(&[old, current("new")]).expect("the newer file should be read");
            let names: Vec<&str> = read.iter().map(|one| one.writer.name.as_str()).collect();
            assert_eq!(names, ["new"]);
        }
    }

    #[test]
    fn invalid_recording_errors_include_the_path() {
        let assert_rejected = |texts: &[String], message: &str| {
            let error = read_files(texts).expect_err("no recording");
            assert!(error.to_string().contains(message), "{error}");
        };
        assert_rejected(&["hello\n".into()], "/data/flight/00000000.jsonl: not a flight recording");
        let newer = segment("m0", 1, 1, &[]).replace("\"format\":1", "\"format\":2");
        assert_rejected(&[segment("m0", 1, 1, &[]), newer], "00000001.jsonl: format 2 is newer");
        assert_rejected(&[], "/data contains no flight recording");
    }
}
