//! Reads the files of a real cluster, which are either flight recordings or etcd logs.

use crate::diagnosis::diagnose;
use crate::etcd_logs::file::{self, Contents};
use crate::etcd_logs::{EtcdLogs, LogError};
use crate::recording::{self, Observations, ReadError, SkipReason, Skipped};
use crate::{Timeline, build_timeline, merge};
use detcd_env::Disk;
use std::io::{self, Read};
use std::path::PathBuf;
use std::slice;

/// The contents of the files that a user passes.
#[derive(Debug)]
pub enum Input {
    /// Flight recordings of detcd.
    Recordings(Observations),
    /// Logs of etcd.
    EtcdLogs(Box<EtcdLogs>),
}

/// An error from [`Input::read`], with an operator-facing message.
#[derive(Debug, thiserror::Error)]
pub enum InputError {
    /// A path is unreadable, or holds an unusable recording.
    #[error(transparent)]
    Recording(#[from] ReadError),
    /// A path holds an unusable log.
    #[error(transparent)]
    Log(#[from] LogError),
    /// A path holds something else.
    #[error("{0}, and there are no JSON log lines of etcd either")]
    Neither(ReadError),
}

impl Input {
    /// Reads files or directories, and tells by their contents what they are. Logs are streamed
    /// through `open`, because they may be large, or come from a pipe. Everything that is left out
    /// is passed to `on_skipped`.
    ///
    /// # Errors
    /// A path is unreadable, or the files are not all usable recordings or all usable logs.
    pub async fn read<R: Read>(
        disk: &dyn Disk,
        open: fn(PathBuf) -> io::Result<R>,
        paths: &[PathBuf],
        mut on_skipped: impl FnMut(Skipped),
    ) -> Result<Input, InputError> {
        let mut excerpts = Vec::new();
        let mut first_log = None;
        let mut unsupported = None;
        let mut others = Vec::new();
        for path in files_at(disk, paths).await {
            let contents = match open(path.clone()) {
                Ok(mut source) => file::read(&path, &mut source)?,
                // Reading it as a recording reports the error.
                Err(_) => Contents::Other,
            };
            match contents {
                Contents::Log(found, damaged) => {
                    excerpts.extend(found);
                    first_log.get_or_insert(path.clone());
                    if let Some(lines) = damaged {
                        on_skipped(Skipped { path, reason: SkipReason::Lines(lines) });
                    }
                }
                Contents::Unsupported(error) => unsupported = unsupported.or(Some(error)),
                Contents::Other => others.push(path),
            }
        }

        let Some(log) = first_log else {
            return read_recordings(disk, paths, unsupported, on_skipped).await;
        };
        if let Some(error) = unsupported {
            return Err(error.into());
        }
        for path in others {
            match recording::read(disk, slice::from_ref(&path), |_| {}).await {
                Ok(_) => return Err(LogError::Mixed { log, recording: path }.into()),
                Err(error @ ReadError::Io { .. }) => return Err(error.into()),
                Err(_) => on_skipped(Skipped { path, reason: SkipReason::NotALog }),
            }
        }
        Ok(Input::EtcdLogs(Box::new(EtcdLogs::of(excerpts, &mut on_skipped)?)))
    }

    /// Returns the timeline.
    pub fn into_timeline(self) -> Timeline {
        match self {
            Input::Recordings(recorded) => build_timeline(&merge(&recorded, &diagnose(&recorded))),
            Input::EtcdLogs(logs) => logs.timeline,
        }
    }
}

/// Replaces each nonempty directory with its entries.
async fn files_at(disk: &dyn Disk, paths: &[PathBuf]) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for path in paths {
        match disk.list(path).await {
            Ok(names) if !names.is_empty() => {
                files.extend(names.iter().map(|name| path.join(name)))
            }
            Ok(_) | Err(_) => files.push(path.clone()),
        }
    }
    files
}

/// An `unsupported` log matters only if there are no recordings, since `local-cluster` keeps the
/// members' logs next to them.
async fn read_recordings(
    disk: &dyn Disk,
    paths: &[PathBuf],
    unsupported: Option<LogError>,
    on_skipped: impl FnMut(Skipped),
) -> Result<Input, InputError> {
    match recording::read(disk, paths, on_skipped).await {
        Ok(observations) => Ok(Input::Recordings(observations)),
        Err(error @ (ReadError::NotARecording(_) | ReadError::NotFound(_) | ReadError::Empty)) => {
            Err(unsupported.map_or(InputError::Neither(error), InputError::Log))
        }
        Err(error) => Err(error.into()),
    }
}
