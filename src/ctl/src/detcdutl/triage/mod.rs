//! `detcdutl triage`: compares the data directories that are left after a disaster.
//!
//! Each directory is summarized in a small `Report`, which can be copied between machines as a
//! file. The `Verdict` depends only on the reports.

mod advice;
mod history;
mod report;
mod verdict;

use crate::command_line::output_path;
use crate::detcdutl::stopped_member::OpenError;
use crate::detcdutl::wal_dir::WalDirFlag;
use detcd_env::escape::shell_word;
use detcd_env::text;
use report::Report;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// The size limit of a saved file. One report takes about 100 bytes for each past election.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// Compare data directories after a disaster and recommend a recovery procedure.
///
/// Reports which directory is the most complete, what would be lost, and what to run next. Does not
/// modify any data.
#[derive(clap::Args)]
#[command(after_help = "On each machine:  detcdutl triage DATA_DIR --save m1.json\n\
                        Then on any:      detcdutl triage m1.json m2.json")]
pub(crate) struct Triage {
    /// Data directories of stopped members, or reports written by --save.
    #[arg(required = true, value_name = "PATH")]
    paths: Vec<PathBuf>,
    /// Save a report for comparison on another machine. The report contains no keys.
    #[arg(long, value_name = "FILE", value_parser = output_path())]
    save: Option<PathBuf>,
    #[command(flatten)]
    wal: WalDirFlag,
}

pub(crate) async fn triage(args: &Triage) -> Result<(), TriageError> {
    if args.wal.wal_dir.is_some() && args.paths.iter().filter(|path| path.is_dir()).count() > 1 {
        return Err(TriageError::AmbiguousWalDir);
    }

    let mut reports = Vec::new();
    for path in &args.paths {
        if path.is_dir() {
            reports.push(Report::read(path, &args.wal).await.map_err(TriageError::Directory)?);
        } else {
            reports.extend(load(path).map_err(|error| TriageError::Load(path.clone(), error))?);
        }
    }
    for report in &reports {
        advice::print_report(report);
    }

    // A verdict based on only one machine's directory would be misleading.
    if let Some(path) = &args.save {
        check_replaceable(path, &args.paths, &reports)?;
        let json = serde_json::to_vec_pretty(&reports).expect("reports are serializable");
        fs::write(path, json).map_err(|error| TriageError::Save(path.clone(), error))?;
        println!("next     Repeat on the other machines, copy the files to one machine, and run:");
        println!("           detcdutl triage {} OTHER_FILES", shell_word(&path.to_string_lossy()));
        return Ok(());
    }

    advice::print_verdict(&reports);
    println!("\nNothing was changed. See docs/runbooks/disaster.md for the full procedure.");
    Ok(())
}

/// Fails if saving `reports` to `path` would destroy anything but an earlier report on the same
/// members. After a disaster, a report may be all that is left of another machine.
fn check_replaceable(
    path: &Path,
    inputs: &[PathBuf],
    reports: &[Report],
) -> Result<(), TriageError> {
    if !path.metadata().is_ok_and(|metadata| metadata.is_file() && metadata.len() > 0) {
        return Ok(());
    }

    let target = path.canonicalize().ok();
    if inputs.iter().any(|input| input.canonicalize().ok() == target) {
        return Err(TriageError::SaveOverInput(path.to_path_buf()));
    }

    let is_updated = |old: &Report| reports.iter().any(|new| new.member_id == old.member_id);
    if !load(path).is_ok_and(|old| !old.is_empty() && old.iter().all(is_updated)) {
        return Err(TriageError::SaveOverOther(path.to_path_buf()));
    }
    Ok(())
}

fn load(path: &Path) -> io::Result<Vec<Report>> {
    let reports: Vec<Report> = serde_json::from_slice(&text::read_file(path, FILE_BYTES_MAX)?)?;
    if reports.iter().any(|report| report.readable_count > report.readable.index) {
        return Err(io::Error::other("the entry count exceeds the log's index range"));
    }
    Ok(reports)
}

/// An error that prevents triage from recommending a procedure. An unreadable path is an error
/// rather than being skipped, because it might hold the most complete data.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TriageError {
    #[error(transparent)]
    Directory(OpenError),
    #[error("{0} is neither a directory nor a file written by `triage --save`: {1}")]
    Load(PathBuf, #[source] io::Error),
    #[error("--wal-dir applies to one data directory; use --save on each, and compare the reports")]
    AmbiguousWalDir,
    #[error("cannot write {0}: {1}")]
    Save(PathBuf, #[source] io::Error),
    #[error("--save: {0} is also an input; choose another file")]
    SaveOverInput(PathBuf),
    #[error("--save: {0} already exists, and is not a report on this member; choose another file")]
    SaveOverOther(PathBuf),
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Triage computes the number of missing entries as the last index minus the entry count, which
    /// must not underflow.
    #[test]
    fn rejects_saved_report_with_more_entries_than_indexes() {
        let dir = harness::scratch_dir("triage").unwrap();
        let path = dir.join("m1.json");
        let save_and_load = |readable_count| {
            let report = Report { readable: (2, 10).into(), readable_count, ..Report::default() };
            fs::write(&path, serde_json::to_vec(&[report]).unwrap()).unwrap();
            load(&path)
        };

        save_and_load(10).unwrap();
        let error = save_and_load(11).unwrap_err();
        assert!(error.to_string().contains("entry count exceeds"), "{error}");
        fs::remove_dir_all(&dir).unwrap();
    }
}
