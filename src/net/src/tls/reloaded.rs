//! Values that are loaded from files and reloaded when the files change.

use crate::tls::error::{ContentError, TlsError};
use crate::tls::pem;
use detcd_env::locks::{Mutex, MutexGuard};
use detcd_env::{Clock, MonotonicTime, RealClock};
use std::fmt;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// Parses the value from its files' contents.
type Parse<T> = dyn Fn(&[Vec<u8>]) -> Result<T, ContentError> + Send + Sync;

/// A value that is parsed from files, and parsed again when they change.
///
/// `Reloader` checks the files' metadata before each handshake. If it finds a partially written
/// file, or a new certificate with the old key, the last good value stays in use until the files
/// are valid again, and [`Reloadable::has_failed`] returns `true`.
pub struct Reloadable<T> {
    /// The flag that specifies the files, for error messages.
    flag: &'static str,
    files: Vec<PathBuf>,
    parse: Box<Parse<T>>,
    /// The files' stamps, taken before the last read so that the next check detects any change made
    /// during the read.
    last_stamps: Mutex<Vec<Option<FileStamp>>>,
    /// The most recently loaded value. This lock is never held during file I/O.
    current: Mutex<Current<T>>,
    clock: RealClock,
}

struct Current<T> {
    value: Arc<T>,
    /// The number of successful reloads.
    reloads: u64,
    /// Why the last reload failed, in which case `value` is from older files.
    error: Option<TlsError>,
    /// When the current series of failed reloads began.
    failed_at: Option<MonotonicTime>,
    loaded_at: MonotonicTime,
    /// When the files were last found to be unchanged.
    confirmed_at: MonotonicTime,
}

impl<T> Current<T> {
    fn new(value: T, reloads: u64, now: MonotonicTime) -> Current<T> {
        let value = Arc::new(value);
        Current { value, reloads, error: None, failed_at: None, loaded_at: now, confirmed_at: now }
    }
}

/// The metadata used to detect file changes. Times are (seconds, nanoseconds) pairs.
#[derive(Clone, Copy, PartialEq, Eq)]
struct FileStamp {
    inode: u64,
    bytes: u64,
    modified: (i64, i64),
    changed: (i64, i64),
}

fn stamp(file: &PathBuf) -> Option<FileStamp> {
    let data = fs::metadata(file).ok()?;
    Some(FileStamp {
        inode: data.ino(),
        bytes: data.size(),
        modified: (data.mtime(), data.mtime_nsec()),
        changed: (data.ctime(), data.ctime_nsec()),
    })
}

impl<T> Reloadable<T> {
    /// Performs the initial load.
    ///
    /// # Errors
    /// Fails if a file cannot be read or `parse` rejects the contents.
    pub fn new(
        flag: &'static str,
        files: Vec<PathBuf>,
        parse: impl Fn(&[Vec<u8>]) -> Result<T, ContentError> + Send + Sync + 'static,
    ) -> Result<Reloadable<T>, TlsError> {
        let last_stamps = Mutex::new(files.iter().map(stamp).collect());
        let clock = RealClock::new();
        let current = Mutex::new(Current::new(read(flag, &files, &parse)?, 0, clock.now()));
        Ok(Reloadable { flag, files, parse: Box::new(parse), last_stamps, current, clock })
    }

    pub fn flag(&self) -> &'static str {
        self.flag
    }

    /// Returns the last successfully loaded value. Never blocks on disk I/O.
    pub fn current(&self) -> Arc<T> {
        self.lock().value.clone()
    }

    /// Returns the value if its files are valid, and were seen to stay unchanged for `period`.
    pub(crate) fn stable_for(&self, period: Duration) -> Option<Arc<T>> {
        let current = self.lock();
        if current.error.is_some() || current.confirmed_at - current.loaded_at < period {
            return None;
        }
        Some(current.value.clone())
    }

    /// The number of successful reloads.
    pub(crate) fn reloads(&self) -> u64 {
        self.lock().reloads
    }

    /// Whether the last reload has failed, so that an older value is in use.
    pub fn has_failed(&self) -> bool {
        self.lock().error.is_some()
    }

    /// Whether every reload has failed for at least `period`.
    pub(crate) fn has_failed_for(&self, period: Duration) -> bool {
        self.lock().failed_at.is_some_and(|failed_at| self.clock.now() - failed_at >= period)
    }

    /// Reloads the files if they have changed or could not be read last time. Blocks on disk I/O.
    pub(crate) fn reload(&self) {
        // Serialize reloads, or one with older contents could finish last.
        let mut last_stamps = self.last_stamps.lock();
        let stamps: Vec<Option<FileStamp>> = self.files.iter().map(stamp).collect();
        let has_changed = stamps != *last_stamps;
        *last_stamps = stamps;

        // Read errors can be transient, such as too many open files, so retry even if the files
        // have not changed.
        let may_recover = matches!(
            &self.lock().error,
            Some(TlsError::Read { error, .. }) if error.kind() != ErrorKind::FileTooLarge
        );
        if !has_changed && !may_recover {
            self.lock().confirmed_at = self.clock.now();
            return;
        }

        match read(self.flag, &self.files, &*self.parse) {
            Ok(value) => {
                tracing::info!(files = self.flag, "reloaded a changed TLS file");
                let reloads = self.reloads() + 1;
                *self.lock() = Current::new(value, reloads, self.clock.now());
            }
            Err(error) => {
                if has_changed {
                    tracing::warn!(
                        %error,
                        "changed TLS file is not usable: correct it before the next restart. Its \
                         previous contents stay in use, except that an unusable CRL closes the \
                         client ports (docs/reference/tls.md)"
                    );
                }
                let mut current = self.lock();
                current.error = Some(error);
                current.failed_at.get_or_insert(self.clock.now());
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, Current<T>> {
        self.current.lock()
    }
}

fn read<T>(flag: &'static str, files: &[PathBuf], parse: &Parse<T>) -> Result<T, TlsError> {
    let mut contents = Vec::new();
    for path in files {
        let bytes = pem::read_file(path).map_err(|error| TlsError::Read {
            flag,
            path: path.clone(),
            error,
        })?;
        contents.push(bytes);
    }
    parse(&contents).map_err(|error| TlsError::Content { flag, paths: files.to_vec(), error })
}

impl<T> fmt::Debug for Reloadable<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Reloaded({})", self.flag)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn temporary_path(name: &str) -> PathBuf {
        std::env::temp_dir().join(format!("detcd-reloaded-{name}-{}", std::process::id()))
    }

    fn number(contents: &[Vec<u8>]) -> Result<u64, ContentError> {
        let text = String::from_utf8_lossy(&contents[0]).into_owned();
        text.trim_end_matches(';').parse().map_err(|_| ContentError::NoCertificate)
    }

    #[test]
    fn failed_read_is_retried_even_if_file_is_unchanged() {
        let path = temporary_path("reread");
        fs::write(&path, "2").unwrap();
        let value = Reloadable::new("--number", vec![path.clone()], number).unwrap();

        // Simulate a change from 1 to 2 that was detected but could not be read.
        {
            let error = std::io::Error::other("too many open files");
            let mut current = value.current.lock();
            current.value = Arc::new(1);
            current.error = Some(TlsError::Read { flag: "--number", path: path.clone(), error });
        }

        value.reload();
        assert_eq!(*value.current(), 2);
        assert!(!value.has_failed());
        fs::remove_file(&path).unwrap();
    }

    #[test]
    fn reload_applies_valid_changes_and_keeps_last_good_value() {
        let path = temporary_path("invalid");
        fs::write(&path, "1").unwrap();
        let value = Reloadable::new("--number", vec![path.clone()], number).unwrap();
        assert_eq!(*value.current(), 1);
        let reload = || {
            value.reload();
            *value.current()
        };

        fs::write(&path, "22").unwrap();
        assert_eq!(reload(), 22);
        assert!(!value.has_failed());

        // An invalid, empty or missing file leaves the previous value in use.
        for invalid in ["2x3", ""] {
            fs::write(&path, invalid).unwrap();
            assert_eq!(reload(), 22);
            assert!(value.has_failed());
        }
        fs::remove_file(&path).unwrap();
        assert_eq!(reload(), 22);
        assert!(value.has_failed());

        fs::write(&path, "333").unwrap();
        assert_eq!(reload(), 333);
        assert!(!value.has_failed());
        fs::remove_file(&path).unwrap();
    }

    #[test]
    fn reload_detects_atomic_replacement_by_a_file_of_the_same_length() {
        let path = temporary_path("replaced");
        fs::write(&path, "333").unwrap();
        let value = Reloadable::new("--number", vec![path.clone()], number).unwrap();

        let replacement = temporary_path("replacement");
        fs::write(&replacement, "444").unwrap();
        fs::rename(&replacement, &path).unwrap();
        value.reload();

        assert_eq!(*value.current(), 444);
        fs::remove_file(&path).unwrap();
    }

    #[test]
    fn first_load_fails_if_the_file_is_missing() {
        let error =
            Reloadable::new("--number", vec![temporary_path("missing")], number).unwrap_err();
        assert!(error.to_string().starts_with("--number: cannot read"), "{error}");
    }
}
