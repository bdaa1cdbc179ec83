//! The tape, which records the inputs of a run so that it can be repeated without its clients.
//!
//! After a magic line come records of a tick (8 bytes), a kind (1), a connection (4), a length (4)
//! and that many bytes. Numbers are little-endian. A tape is valid only for the build that wrote
//! it, so the format may change in any release.

use crate::message::{ConnectionId, Destination, Event, Input, Output, Outside};
use crate::setup::Setup;
use detcd_env::OutputKind;
use std::fs::{self, File};
use std::io::{self, BufReader, ErrorKind, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::Duration;

const MAGIC: &[u8] = b"detcd-sim tape\n";
const TAPE_FILE: OutputKind =
    OutputKind { name: "a tape", recognizes: |_, head| head.starts_with(MAGIC) };

// The kinds of record.
const SETUP: u8 = 0;
const BACKUP: u8 = 1;
const OPENED: u8 = 2;
const BYTES: u8 = 3;
const ACKNOWLEDGED: u8 = 4;
const SHUTDOWN: u8 = 5;
const RESET: u8 = 6;
const LATE: u8 = 7;
/// The last of the kinds that are inputs.
const END: u8 = 8;
/// The hash of the run's trace. Only a complete tape ends with this record.
const TRACE_HASH: u8 = 9;
/// The tape has reached its size limit.
const FULL: u8 = 10;

/// Whether the file at `path` is a tape.
pub fn is_tape(path: &Path) -> bool {
    // Reading from a pipe would consume the start of a plan.
    path.is_file() && File::open(path).is_ok_and(|mut file| has_magic(&mut file))
}

fn has_magic(file: &mut impl Read) -> bool {
    read_array::<{ MAGIC.len() }>(file).is_some_and(|head| head == MAGIC)
}

fn read_array<const N: usize>(file: &mut impl Read) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    file.read_exact(&mut bytes).ok()?;
    Some(bytes)
}

/// Creates a file that only its owner can read, in place of any file at `path`.
pub fn create_private(path: &Path) -> io::Result<File> {
    if let Some(dir) = path.parent() {
        fs::create_dir_all(dir)?;
    }
    // An existing file would keep its permissions, and its readers. A device such as /dev/null
    // is written to as it is.
    if path.is_file() {
        fs::remove_file(path)?;
    }
    File::options().write(true).create(true).truncate(true).mode(0o600).open(path)
}

struct Record {
    tick: u64,
    kind: u8,
    connection: ConnectionId,
    bytes: Vec<u8>,
}

impl Record {
    fn of(tick: u64, input: &Input) -> Record {
        let (kind, connection, bytes) = match input {
            Input::Opened(id, Destination::Member { instance, member }) => {
                (OPENED, *id, vec![*instance, *member])
            }
            Input::Opened(id, Destination::Control) => (OPENED, *id, Vec::new()),
            Input::Connection(id, Event::Bytes(bytes)) => (BYTES, *id, bytes.clone()),
            Input::Connection(id, Event::Acknowledged(count)) => {
                (ACKNOWLEDGED, *id, count.to_le_bytes().into())
            }
            Input::Connection(id, Event::Shutdown) => (SHUTDOWN, *id, Vec::new()),
            Input::Connection(id, Event::Reset) => (RESET, *id, Vec::new()),
            Input::Late(ms) => (LATE, 0, vec![*ms]),
            Input::End(failure) => (END, 0, failure.clone().unwrap_or_default().into()),
        };
        Record { tick, kind, connection, bytes }
    }

    /// Returns `None` if the record is not a valid input.
    fn into_input(self) -> Option<Input> {
        let id = self.connection;
        Some(match (self.kind, &self.bytes[..]) {
            (OPENED, &[instance, member]) => {
                Input::Opened(id, Destination::Member { instance, member })
            }
            (OPENED, []) => Input::Opened(id, Destination::Control),
            (BYTES, _) => Input::Connection(id, Event::Bytes(self.bytes)),
            (ACKNOWLEDGED, count) => {
                let count = u32::from_le_bytes(count.try_into().ok()?);
                Input::Connection(id, Event::Acknowledged(count))
            }
            (SHUTDOWN, []) => Input::Connection(id, Event::Shutdown),
            (RESET, []) => Input::Connection(id, Event::Reset),
            (LATE, &[ms]) => Input::Late(ms),
            (END, []) => Input::End(None),
            (END, _) => Input::End(Some(String::from_utf8(self.bytes).ok()?)),
            _ => return None,
        })
    }

    fn encode(&self, output: &mut Vec<u8>) {
        output.extend(self.tick.to_le_bytes());
        output.push(self.kind);
        output.extend(self.connection.to_le_bytes());
        output.extend((self.bytes.len() as u32).to_le_bytes());
        output.extend_from_slice(&self.bytes);
    }

    /// Returns `None` at the end of the file, even within a record.
    fn read(file: &mut impl Read) -> Option<Record> {
        let tick = u64::from_le_bytes(read_array(file)?);
        let [kind] = read_array(file)?;
        let connection = u32::from_le_bytes(read_array(file)?);
        let length = u32::from_le_bytes(read_array(file)?);

        // The buffer grows as it fills, so a damaged length allocates nothing.
        let mut bytes = Vec::new();
        file.take(length.into()).read_to_end(&mut bytes).ok()?;
        (bytes.len() == length as usize).then_some(Record { tick, kind, connection, bytes })
    }
}

/// Why a tape covers only the beginning of its run.
#[derive(Debug, thiserror::Error)]
pub enum Stopped {
    #[error("the tape stopped at its size limit, so a replay ends early; see --tape-limit")]
    Full,
    #[error("the tape stopped after a write error, so a replay ends early: {0}")]
    Failed(io::Error),
}

/// Writes a tape.
pub struct Recorder {
    file: File,
    tick: u64,
    bytes_left: u64,
    stopped: Option<Stopped>,
}

impl Recorder {
    /// Creates a tape that holds up to `bytes_max` of inputs. It replaces only another tape.
    pub fn create(path: &Path, setup: &Setup, bytes_max: u64) -> io::Result<Recorder> {
        TAPE_FILE.check(path, &[])?;
        let mut head = MAGIC.to_vec();
        let bytes = serde_json::to_vec(setup)?;
        Record { tick: 0, kind: SETUP, connection: 0, bytes }.encode(&mut head);
        if let Some(bytes) = setup.backup.clone() {
            Record { tick: 0, kind: BACKUP, connection: 0, bytes }.encode(&mut head);
        }

        let mut file = create_private(path)?;
        file.write_all(&head)?;
        Ok(Recorder { file, tick: 0, bytes_left: bytes_max, stopped: None })
    }

    /// Records the inputs of the next tick. If the tape stops at this tick, returns the reason.
    pub(crate) fn record(&mut self, inputs: &[Input]) -> Option<&Stopped> {
        self.tick += 1;
        if self.stopped.is_some() || inputs.is_empty() {
            return None;
        }

        let mut bytes = Vec::new();
        for input in inputs {
            Record::of(self.tick, input).encode(&mut bytes);
        }
        self.stopped = match self.bytes_left.checked_sub(bytes.len() as u64) {
            Some(bytes_left) => {
                self.bytes_left = bytes_left;
                self.file.write_all(&bytes).err().map(Stopped::Failed)
            }
            None => match self.append(FULL, Vec::new()) {
                Ok(()) => Some(Stopped::Full),
                Err(error) => Some(Stopped::Failed(error)),
            },
        };
        self.stopped.as_ref()
    }

    /// Completes the tape with the hash of the run's trace, by which a replay verifies itself.
    pub fn finish(mut self, trace_hash: u64) -> Result<(), Stopped> {
        if let Some(stopped) = self.stopped {
            return Err(stopped);
        }
        self.tick += 1;
        self.append(TRACE_HASH, trace_hash.to_le_bytes().into()).map_err(Stopped::Failed)
    }

    fn append(&mut self, kind: u8, bytes: Vec<u8>) -> io::Result<()> {
        let mut encoded = Vec::new();
        Record { tick: self.tick, kind, connection: 0, bytes }.encode(&mut encoded);
        self.file.write_all(&encoded)
    }
}

/// How a tape ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    Complete {
        trace_hash: u64,
    },
    /// It has reached its size limit.
    Full,
    /// The recording process was killed, or the file is damaged.
    CutShort,
}

/// Plays a tape in place of the real clients.
pub struct Player {
    file: BufReader<File>,
    tick: u64,
    next: Option<Record>,
}

impl Player {
    pub fn open(path: &Path) -> io::Result<(Setup, Player)> {
        let mut file = BufReader::new(File::open(path)?);
        let first = if has_magic(&mut file) { Record::read(&mut file) } else { None };
        let Some(Record { kind: SETUP, bytes, .. }) = first else {
            return Err(io::Error::new(ErrorKind::InvalidData, "the tape's header is damaged"));
        };
        let mut setup: Setup = serde_json::from_slice(&bytes)?;

        let next = Record::read(&mut file);
        let mut player = Player { file, tick: 0, next };
        setup.backup = player.next_if(|record| record.kind == BACKUP).map(|record| record.bytes);
        Ok((setup, player))
    }

    /// Skips the inputs that the run has not consumed, and returns how the tape ends.
    pub fn ending(mut self) -> Ending {
        while self.next_if(|record| record.kind <= END).is_some() {}
        match self.next {
            Some(Record { kind: FULL, .. }) => Ending::Full,
            Some(Record { kind: TRACE_HASH, bytes, .. }) if let Ok(hash) = bytes[..].try_into() => {
                Ending::Complete { trace_hash: u64::from_le_bytes(hash) }
            }
            _ => Ending::CutShort,
        }
    }

    fn next_if(&mut self, matches: impl Fn(&Record) -> bool) -> Option<Record> {
        let record = self.next.take_if(|record| matches(record))?;
        self.next = Record::read(&mut self.file);
        Some(record)
    }
}

impl Outside for Player {
    fn exchange(&mut self, _: Duration, _: Vec<Output>) -> Vec<Input> {
        self.tick += 1;
        let tick = self.tick;
        let mut inputs = Vec::new();
        while let Some(record) = self.next_if(|record| record.tick <= tick && record.kind <= END) {
            match record.into_input() {
                Some(input) => inputs.push(input),
                None => self.next = None,
            }
        }

        // A tape has no `End` if it has stopped early, or if a violation has ended its run.
        if self.next.as_ref().is_none_or(|record| record.tick <= tick) {
            inputs.push(Input::End(None));
        }
        inputs
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::setup::Kind;
    use std::os::unix::fs::PermissionsExt;

    fn setup() -> Setup {
        Setup { backup: Some(vec![1, 2, 3]), ..Setup::new(Kind::Idle { seed: 7, members: 3 }) }
    }

    fn ticks() -> Vec<Vec<Input>> {
        let events =
            [Event::Bytes(vec![0; 500]), Event::Acknowledged(9), Event::Shutdown, Event::Reset];
        vec![
            vec![Input::Opened(5, Destination::Member { instance: 1, member: 2 })],
            vec![],
            vec![Input::Opened(6, Destination::Control), Input::Late(20)],
            events.map(|event| Input::Connection(5, event)).into(),
            vec![Input::End(Some("failed".into()))],
        ]
    }

    fn record(path: &Path, bytes_max: u64) -> Result<(), Stopped> {
        let mut recorder = Recorder::create(path, &setup(), bytes_max).unwrap();
        for inputs in ticks() {
            recorder.record(&inputs);
        }
        recorder.finish(42)
    }

    fn play(path: &Path) -> io::Result<(Vec<Vec<Input>>, Ending)> {
        let (_, mut player) = Player::open(path)?;
        let mut ticks: Vec<Vec<Input>> = Vec::new();
        while !ticks.iter().flatten().any(|input| matches!(input, Input::End(_))) {
            ticks.push(player.exchange(Duration::ZERO, Vec::new()));
        }
        Ok((ticks, player.ending()))
    }

    #[test]
    fn inputs_are_played_at_their_ticks() {
        let file = tempfile::NamedTempFile::new().unwrap();
        record(file.path(), 1 << 20).unwrap();

        assert_eq!(Player::open(file.path()).unwrap().0, setup());
        assert_eq!(play(file.path()).unwrap(), (ticks(), Ending::Complete { trace_hash: 42 }));
    }

    #[test]
    fn tape_stops_at_its_limit() {
        let file = tempfile::NamedTempFile::new().unwrap();
        assert!(matches!(record(file.path(), 100), Err(Stopped::Full)));

        let expected = [&ticks()[..3], &[vec![Input::End(None)]]].concat();
        assert_eq!(play(file.path()).unwrap(), (expected, Ending::Full));
    }

    #[test]
    fn truncated_tape_is_never_taken_for_complete() {
        let file = tempfile::NamedTempFile::new().unwrap();
        record(file.path(), 1 << 20).unwrap();
        let bytes = fs::read(file.path()).unwrap();

        for length in 0..bytes.len() {
            fs::write(file.path(), &bytes[..length]).unwrap();
            assert!(matches!(play(file.path()), Err(_) | Ok((_, Ending::CutShort))), "{length}");
        }
    }

    #[test]
    fn tape_is_private_and_replaces_only_a_tape() {
        let file = tempfile::NamedTempFile::new().unwrap();
        record(file.path(), 1 << 20).unwrap();
        fs::set_permissions(file.path(), fs::Permissions::from_mode(0o644)).unwrap();
        record(file.path(), 1 << 20).unwrap();
        assert_eq!(fs::metadata(file.path()).unwrap().permissions().mode() & 0o777, 0o600);

        fs::write(file.path(), "seed = 7").unwrap();
        assert!(Recorder::create(file.path(), &setup(), 0).is_err());
        assert_eq!(fs::read_to_string(file.path()).unwrap(), "seed = 7");
    }
}
