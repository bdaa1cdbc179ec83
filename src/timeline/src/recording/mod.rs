//! Reads the flight recordings of a real cluster.
//!
//! A recording is what `detcd` writes to `<data-dir>/flight/`. A subset of the recordings suffices,
//! because each one also contains observations of peers.

mod bounds;
mod error;
mod files;
mod lines;
mod observations;
mod skipped;

pub use error::ReadError;
pub use lines::{Incarnation, Recording, TimedLine, WallMicros};
pub use observations::{Observations, Unreached};
pub use skipped::{SkipReason, Skipped, UnreadLines};

use detcd_env::{Disk, text};
use std::path::{Path, PathBuf};

/// The maximum total size of the files for [`read`]. By default, a member keeps 16 MiB.
pub const SIZE_BYTES_MAX: u64 = 256 << 20;

/// Reads the recordings at `paths`.
///
/// A path is a file, a flight directory, a data directory, or the parent of such directories. The
/// files of one member must be given oldest first. Everything that is left out is passed to
/// `on_skipped`.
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
    for file in files::find(disk, paths, &mut on_skipped).await? {
        let text = text_of(disk, &file, &mut bytes_left).await?;
        if let Some(reason) = observations.add_text(&file, &text)? {
            on_skipped(Skipped { path: file, reason });
        }
    }

    if observations.recordings.is_empty() {
        return Err(ReadError::Empty);
    }
    Ok(observations)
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
            segment("m1", 9_500_000, 40, &[start()]),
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

    /// A file of detcd 0.4, with a summary after `kinds`.
    fn segment_of_v0_4(wall_us: u64, mono_us: u64, kinds: &[LineKind]) -> String {
        let kinds = [kinds, &[LineKind::Summary(Summary::default())]].concat();
        let text = segment("m0", wall_us, mono_us, &kinds);
        text.replace(",\"started_us\":0", "").replace("\"failed_writes\":0,", "")
    }

    fn line_counts(texts: &[String]) -> Vec<usize> {
        let read = read_files(texts).expect("recordings");
        read[0].incarnations.iter().map(|process| process.lines.len()).collect()
    }

    #[test]
    fn restarts_are_detected_without_started_us() {
        let files = [
            segment_of_v0_4(1_000_000, 100, &[start()]),
            segment_of_v0_4(2_000_000, 1_000_100, &[]),
            // This process exits before it has loaded its data.
            segment_of_v0_4(3_000_000, 50, &[]),
            segment_of_v0_4(4_000_000, 100, &[start()]),
            // The member is upgraded.
            segment("m0", 5_000_000, 200, &[]).replace("\"started_us\":0", "\"started_us\":5"),
        ];
        assert_eq!(line_counts(&files), [5, 2, 3, 1]);
    }

    #[test]
    fn second_copy_of_files_without_started_us_is_not_a_restart() {
        let first = segment_of_v0_4(1_000_000, 100, &[start()]);
        let second = segment_of_v0_4(4_000_000, 100, &[start()]);
        assert_eq!(line_counts(&[first.clone(), second.clone(), first, second]), [3, 3]);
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
