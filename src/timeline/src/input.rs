//! Reads the files of a real cluster, which are either flight recordings or etcd logs.

use crate::diagnosis::diagnose;
use crate::etcd_logs::file::{self, Contents};
use crate::etcd_logs::walk::{self, Found};
use crate::etcd_logs::{EtcdLogs, LogError};
use crate::recording::{self, Observations, ReadError, SkipReason, Skipped};
use crate::{Timeline, build_timeline, merge};
use detcd_env::Disk;
use std::io::{self, Read};
use std::path::PathBuf;

/// The contents of the files that a user passes.
#[derive(Debug)]
pub enum Input {
    /// Flight recordings of detcd.
    Recordings(Observations),
    /// Logs of etcd, for each of at least one cluster.
    EtcdLogs(Vec<EtcdLogs>),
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
    /// is passed to `on_skipped`, except for unreadable logs, which are in [`Timeline::unread`].
    ///
    /// # Errors
    /// One of `paths` is unreadable, or the files hold neither usable recordings nor usable logs,
    /// or both.
    pub async fn read<R: Read>(
        disk: &dyn Disk,
        open: fn(PathBuf) -> io::Result<R>,
        paths: &[PathBuf],
        mut on_skipped: impl FnMut(Skipped),
    ) -> Result<Input, InputError> {
        let Found { files, mut recording, mut unread } = walk::find(disk, paths).await;
        let mut excerpts = Vec::new();
        let mut first_log = None;
        let mut detcd_log = None;
        let mut skipped = Vec::new();
        for path in files {
            let contents = match open(path.clone()) {
                Ok(source) => file::read(&path, source),
                Err(error) if paths.contains(&path) => {
                    return Err(ReadError::Io { path, error }.into());
                }
                Err(error) => Err(LogError::Io(path.clone(), error)),
            };
            match contents {
                Ok(Contents::Log(found, damaged)) => {
                    excerpts.extend(found);
                    first_log.get_or_insert(path.clone());
                    if let Some(lines) = damaged {
                        skipped.push(Skipped { path, reason: SkipReason::Lines(lines) });
                    }
                }
                Ok(Contents::Partial(found, error)) => {
                    excerpts.extend(found);
                    first_log.get_or_insert(path);
                    unread.push(error);
                }
                Ok(Contents::Recording) => recording = recording.or(Some(path)),
                Ok(other @ (Contents::Detcd | Contents::Other)) => {
                    if matches!(other, Contents::Detcd) {
                        detcd_log.get_or_insert(LogError::Detcd(path.clone()));
                    }
                    skipped.push(Skipped { path, reason: SkipReason::NotALog });
                }
                Err(error) => unread.push(error),
            }
        }

        let Some(log) = first_log else {
            let unsupported = unread.into_iter().next().or(detcd_log);
            return read_recordings(disk, paths, unsupported, on_skipped).await;
        };
        if let Some(recording) = recording {
            return Err(LogError::Mixed { log, recording }.into());
        }
        skipped.into_iter().for_each(&mut on_skipped);
        Ok(Input::EtcdLogs(EtcdLogs::of_clusters(excerpts, &unread, &mut on_skipped)?))
    }

    /// Returns the timeline of each cluster. There is at least one.
    pub fn into_timelines(self) -> Vec<Timeline> {
        match self {
            Input::Recordings(recorded) => {
                vec![build_timeline(&merge(&recorded, &diagnose(&recorded)))]
            }
            Input::EtcdLogs(clusters) => clusters.into_iter().map(|logs| logs.timeline).collect(),
        }
    }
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
