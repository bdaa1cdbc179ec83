//! Values that are made from files, and made again when one of the files changes.

use std::fmt;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

/// Makes the value from the contents of its files.
type Make<T> = dyn Fn(&[Vec<u8>]) -> Result<T, String> + Send + Sync;

/// A value that follows its files.
///
/// Looking at a file costs a microsecond, so every handshake does. A file may be seen while it is
/// half written, or a certificate before its key. Then the last good value stays in use, and the
/// next look at the changed file tries again.
pub struct Reloaded<T> {
    /// The flags that name the files, for messages.
    what: &'static str,
    files: Vec<PathBuf>,
    make: Box<Make<T>>,
    current: Mutex<Current<T>>,
}

struct Current<T> {
    /// What the files looked like before they were last read. A change during the reading is
    /// noticed by the next look.
    seen: Vec<Option<Stamp>>,
    value: Arc<T>,
}

/// What tells one state of a file from another.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Stamp {
    inode: u64,
    bytes: u64,
    modified: (i64, i64),
    changed: (i64, i64),
}

fn stamp(file: &PathBuf) -> Option<Stamp> {
    let data = fs::metadata(file).ok()?;
    Some(Stamp {
        inode: data.ino(),
        bytes: data.size(),
        modified: (data.mtime(), data.mtime_nsec()),
        changed: (data.ctime(), data.ctime_nsec()),
    })
}

impl<T> Reloaded<T> {
    /// Reads the files for the first time.
    ///
    /// # Errors
    /// When a file can't be read, or when the value can't be made.
    pub fn new(
        what: &'static str,
        files: Vec<PathBuf>,
        make: impl Fn(&[Vec<u8>]) -> Result<T, String> + Send + Sync + 'static,
    ) -> Result<Reloaded<T>, String> {
        let seen = files.iter().map(stamp).collect();
        let value = Arc::new(read(what, &files, &make)?);
        let current = Mutex::new(Current { seen, value });
        Ok(Reloaded { what, files, make: Box::new(make), current })
    }

    pub fn what(&self) -> &'static str {
        self.what
    }

    /// The value for the present contents of the files.
    pub fn current(&self) -> Arc<T> {
        let mut current = self.current.lock().expect("no holder panics and goes on");
        let seen: Vec<Option<Stamp>> = self.files.iter().map(stamp).collect();
        if seen != current.seen {
            current.seen = seen;
            match read(self.what, &self.files, &*self.make) {
                Ok(value) => {
                    tracing::info!(files = self.what, "read again after a change");
                    current.value = Arc::new(value);
                }
                Err(error) => {
                    tracing::warn!(%error, "a changed file is not usable; the last good one stays");
                }
            }
        }
        current.value.clone()
    }
}

fn read<T>(what: &str, files: &[PathBuf], make: &Make<T>) -> Result<T, String> {
    let read = |file: &PathBuf| {
        fs::read(file).map_err(|error| format!("{what}: cannot read {}: {error}", file.display()))
    };
    let contents = files.iter().map(read).collect::<Result<Vec<Vec<u8>>, String>>()?;
    make(&contents).map_err(|error| {
        let names: Vec<String> = files.iter().map(|file| file.display().to_string()).collect();
        format!("{what}: {}: {error}", names.join(", "))
    })
}

impl<T> fmt::Debug for Reloaded<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Reloaded({})", self.what)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn number(contents: &[Vec<u8>]) -> Result<u64, String> {
        let text = String::from_utf8_lossy(&contents[0]).into_owned();
        text.trim_end_matches(';').parse().map_err(|_| format!("{text:?} is no number"))
    }

    #[test]
    fn a_changed_file_is_read_again_and_a_broken_one_changes_nothing() {
        let dir = std::env::temp_dir().join(format!("detcd-reloaded-{}", std::process::id()));
        fs::create_dir_all(&dir).expect("a directory");
        let file = dir.join("number");
        let write = |text: &str| fs::write(&file, text).expect("written");
        let open = || Reloaded::new("--number", vec![file.clone()], number);
        assert!(open().expect_err("no file").starts_with("--number: cannot read"));
        write("1");
        let value = open().expect("a number");
        assert_eq!(*value.current(), 1);
        write("22");
        assert_eq!(*value.current(), 22);
        write("2x3");
        assert_eq!(*value.current(), 22);
        write("");
        assert_eq!(*value.current(), 22);
        fs::remove_file(&file).expect("removed");
        assert_eq!(*value.current(), 22);
        write("333");
        assert_eq!(*value.current(), 333);
        // Replaced as a whole, with the same length.
        let other = dir.join("other");
        fs::write(&other, "444").expect("written");
        fs::rename(&other, &file).expect("renamed");
        assert_eq!(*value.current(), 444);
        fs::remove_dir_all(&dir).expect("removed");
    }
}
