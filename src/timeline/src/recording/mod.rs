//! Reads the flight recordings of a real cluster, finds the faults in them, and merges them into
//! one record.
//!
//! A recording is what `detcd` writes to `<data-dir>/flight/`. Recordings of some members are
//! enough, because each one also tells what its member saw of the others.

mod error;
/// Finds the faults in recordings, with their times.
pub(crate) mod faults;
/// Makes the data of a timeline from recordings.
pub(crate) mod merge;
#[cfg(test)]
mod tests;

pub use error::ReadError;
pub use faults::{Kind, ObservedFault, Roster, find_faults};
pub use merge::merge;

use detcd_env::Disk;
use detcd_env::flight::line::{FORMAT, Line, What, Writer, id_of};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

/// Microseconds since the Unix epoch.
pub type WallMicros = u64;

/// One line with the time at which it was written.
///
/// The time is that of the monotonic clock, shifted to the wall clock at the start of the process.
/// So a jump of the wall clock has no effect.
#[derive(Clone, Debug, PartialEq)]
pub struct TimedLine {
    /// Microseconds since the Unix epoch.
    pub at: WallMicros,
    /// The event.
    pub what: What,
}

/// One process of a member, from its first line to its last.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Incarnation {
    /// The time at which the process's monotonic clock was 0.
    pub origin: WallMicros,
    /// The lines, in the order in which they were written.
    pub lines: Vec<TimedLine>,
}

/// The recording of one member.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Recording {
    /// The member's name and settings.
    pub writer: Writer,
    /// The member's id, or 0 if the recording has no `Start` line.
    pub id: u64,
    /// Its processes, oldest first.
    pub incarnations: Vec<Incarnation>,
}

impl Incarnation {
    /// The time of the earliest line. The first line describes the file, and can be later than the
    /// events that waited to be written.
    pub fn from(&self) -> WallMicros {
        self.lines.iter().map(|line| line.at).min().unwrap_or(0)
    }

    /// The time of the last line.
    pub fn to(&self) -> WallMicros {
        self.lines.last().map_or(0, |line| line.at)
    }

    /// Whether the process recorded its shutdown, which a crashed one can't.
    pub(crate) fn stopped_cleanly(&self) -> bool {
        self.lines.iter().any(|line| matches!(line.what, What::Stop { .. }))
    }
}

/// Reads the recordings at `paths`, and returns one for each member, sorted by name.
///
/// A path is a file, a flight directory, a data directory, or the parent of such directories. The
/// files of one member must be given oldest first. A file whose first line is torn is skipped, and
/// passed to `on_torn`.
///
/// # Errors
/// A path is unreadable or holds no recording that this version understands.
pub async fn read(
    disk: &dyn Disk,
    paths: &[PathBuf],
    mut on_torn: impl FnMut(&Path),
) -> Result<Vec<Recording>, ReadError> {
    let mut recordings: BTreeMap<String, Recording> = BTreeMap::new();
    for path in paths {
        let mut files = files_of(disk, path)
            .await
            .map_err(|error| ReadError::Io { path: path.clone(), error })?;
        if files.is_empty() {
            files = files_one_level_down(disk, path).await;
        }
        if files.is_empty() {
            return Err(ReadError::NotFound(path.clone()));
        }

        for file in files {
            let text = text_of(disk, &file)
                .await
                .map_err(|error| ReadError::Io { path: file.clone(), error })?;
            if !add_file(&mut recordings, &file, &text)? {
                on_torn(&file);
            }
        }
    }

    if recordings.is_empty() {
        return Err(ReadError::Empty);
    }
    Ok(recordings.into_values().collect())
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
/// `local-cluster` creates. Unreadable subdirectories are skipped.
async fn files_one_level_down(disk: &dyn Disk, dir: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for name in disk.list(dir).await.unwrap_or_default() {
        let path = dir.join(name);
        let is_directory = disk.list(&path).await.is_ok();
        if is_directory {
            files.extend(files_of(disk, &path).await.unwrap_or_default());
        }
    }
    files
}

async fn text_of(disk: &dyn Disk, path: &Path) -> io::Result<String> {
    let file = disk.open_to_read(path).await?;
    let length = usize::try_from(file.len().await?).map_err(io::Error::other)?;
    let mut bytes = vec![0; length];
    file.read_at(0, &mut bytes).await?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Adds one file of a member's recording. Returns false if its first line is torn.
fn add_file(
    recordings: &mut BTreeMap<String, Recording>,
    path: &Path,
    text: &str,
) -> Result<bool, ReadError> {
    let lines: Vec<Line> = text.lines().filter_map(Line::from_text).collect();
    let Some(Line { what: What::Segment(writer), mono_us, .. }) = lines.first() else {
        // The header line is missing. If the file has other valid lines, binary garbage or not even
        // one whole line, the cause was a full disk or a power cut. Otherwise it is a foreign file.
        let is_torn = !lines.is_empty() || text.contains(['\0', char::REPLACEMENT_CHARACTER]);
        if is_torn || !text.contains('\n') {
            return Ok(false);
        }
        return Err(ReadError::NotARecording(path.to_path_buf()));
    };
    if writer.format > FORMAT {
        return Err(ReadError::NewerFormat { path: path.to_path_buf(), format: writer.format });
    }

    let recording = recordings.entry(writer.name.clone()).or_default();
    recording.writer = writer.clone();
    recording.append(&lines, *mono_us);
    Ok(true)
}

impl Recording {
    /// Appends the lines of a file that was created at the monotonic time `mono_us`.
    fn append(&mut self, lines: &[Line], mono_us: u64) {
        if !self.is_same_process(lines, mono_us) {
            let origin = lines.first().map_or(0, |line| line.wall_us.saturating_sub(line.mono_us));
            self.incarnations.push(Incarnation { origin, ..Incarnation::default() });
        }

        let incarnation = self.incarnations.last_mut().expect("one was there, or was just pushed");
        for line in lines {
            if let What::Start { member, .. } = &line.what {
                self.id = id_of(member);
            }
            let at = incarnation.origin + line.mono_us;
            incarnation.lines.push(TimedLine { at, what: line.what.clone() });
        }
    }

    /// Whether a file was written by the same process as the previous file. A restart shows as a
    /// monotonic clock that goes back, or as a second `Start` line.
    fn is_same_process(&self, lines: &[Line], mono_us: u64) -> bool {
        let Some(last) = self.incarnations.last() else { return false };
        let clock_went_back = mono_us < last.to() - last.origin;
        let starts_again = last.lines.iter().any(|line| matches!(line.what, What::Start { .. }))
            && lines.iter().any(|line| matches!(line.what, What::Start { .. }));
        !clock_went_back && !starts_again
    }
}

#[cfg(test)]
mod reading {
    use super::*;
    use detcd_env::MemDisk;
    use futures::executor::block_on;

    fn segment(name: &str, wall_us: u64, mono_us: u64, whats: &[What]) -> String {
        let writer = Writer { format: FORMAT, name: name.into(), ..Writer::default() };
        let lines = std::iter::once(What::Segment(writer)).chain(whats.iter().cloned());
        lines.map(|what| Line { wall_us, mono_us, what }.to_text()).collect()
    }

    fn start() -> What {
        What::Start { member: "8e".into(), term: 1, last_index: 3, commit: 3, applied: 0 }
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
        block_on(read(&disk, &[PathBuf::from("/data")], |_| {}))
    }

    #[test]
    fn segments_of_one_process_are_one_incarnation_and_a_restart_is_another() {
        let segments = [
            segment("m1", 1_000, 100, &[start()]),
            // The wall clock has jumped by then.
            segment("m1", 9_000_000, 500, &[What::ClockJump { by_us: 8_998_600 }]),
            segment("m0", 5, 5, &[]),
            segment("m1", 9_500_000, 40, &[start()]),
        ];
        let read = read_files(&segments).expect("recordings");
        let names: Vec<&str> = read.iter().map(|r| r.writer.name.as_str()).collect();
        assert_eq!(names, ["m0", "m1"]);
        assert_eq!((read[1].id, read[1].incarnations.len()), (0x8e, 2));
        let ats: Vec<u64> = read[1].incarnations[0].lines.iter().map(|line| line.at).collect();
        assert_eq!(ats, [1_000, 1_000, 1_400, 1_400]);
    }

    #[test]
    fn the_directory_of_a_local_cluster_stands_for_its_members() {
        let disk = MemDisk::new();
        for name in ["m1", "m2"] {
            let dir = Path::new("/cluster").join(name).join("flight");
            block_on(disk.create_dir_all(&dir)).expect("the disk works");
            let file = block_on(disk.create(&dir.join("0.jsonl"))).expect("the disk works");
            block_on(file.write_at(0, segment(name, 1, 1, &[]).as_bytes()))
                .expect("the disk works");
        }
        assert_eq!(
            block_on(read(&disk, &["/cluster".into()], |_| {})).expect("recordings").len(),
            2
        );
    }

    #[test]
    fn torn_lines_and_empty_files_are_left_out() {
        let mut text = segment("m0", 1_000, 100, &[start()]);
        text.push_str("{\"wall_us\":17,\"mono");
        let headless = format!("\0\0\0{}", &text[3..]);
        let read = read_files(&[text, String::new(), headless]).expect("a recording");
        assert_eq!(read[0].incarnations[0].lines.len(), 2);
    }

    #[test]
    fn what_is_no_recording_is_refused_by_name() {
        let refused = |texts: &[String], words: &str| {
            let error = read_files(texts).expect_err("no recording");
            assert!(error.to_string().contains(words), "{error}");
        };
        refused(&["hello\n".into()], "/data/flight/00000000.jsonl: this is no flight recording");
        let newer = segment("m0", 1, 1, &[]).replace("\"format\":1", "\"format\":2");
        refused(&[segment("m0", 1, 1, &[]), newer], "00000001.jsonl: format 2 is newer");
        refused(&[], "/data holds no flight recording");
    }
}
