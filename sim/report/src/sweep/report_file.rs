//! Report files, which have one JSON line for each seed.
//!
//! A killed sweep may leave its last line incomplete, and `cat` then joins that fragment to the
//! first line of the next report. Fragments are skipped, so their seeds count as not run.

use super::record::{Origin, RECORD_START, Record};
use super::report::Report;
use anyhow::{Context, Result, bail, ensure};
use detcd_env::text;
use std::fs::{self, File, TryLockError};
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// The size limit for a line. A typical one has a few kilobytes.
const LINE_BYTES_MAX: u64 = 16 << 20;

/// A report file that a sweep appends to. It stays locked against other sweeps.
pub(super) struct ReportFile {
    path: PathBuf,
    file: File,
}

impl ReportFile {
    /// Opens or creates a report file, and returns the results that it has.
    ///
    /// Fails, without changing the file, if it contains anything but records from `origin`.
    pub(super) fn open(path: &Path, origin: Origin) -> Result<(ReportFile, Report)> {
        let mut report = Report::new(origin);
        let file = resume(path, &mut report).with_context(|| path.display().to_string())?;
        report.took = report.seeds_took();
        Ok((ReportFile { path: path.into(), file }, report))
    }

    pub(super) fn append(&mut self, record: &Record) -> Result<()> {
        let line = serde_json::to_string(record).expect("a record should serialize") + "\n";
        self.file.write_all(line.as_bytes()).with_context(|| self.path.display().to_string())
    }
}

/// Combines report files. All of their records must have the same origin.
pub fn read_reports(paths: &[PathBuf]) -> Result<Report> {
    let mut report: Option<Report> = None;
    for path in paths {
        let name = || path.display().to_string();
        let file = File::open(path).with_context(name)?;
        read_records(&file, &mut |record| {
            report.get_or_insert_with(|| Report::new(record.origin.clone())).add(record)
        })
        .with_context(name)?;
    }

    let mut report = report.context("the reports contain no results")?;
    report.took = report.seeds_took();
    Ok(report)
}

/// Adds the records of a file to `report`, and prepares the file for the next line.
fn resume(path: &Path, report: &mut Report) -> Result<File> {
    if let Some(dir) = path.parent() {
        fs::create_dir_all(dir)?;
    }
    let mut file = File::options().read(true).append(true).create(true).open(path)?;
    ensure!(file.metadata()?.is_file(), "a report must be a regular file");
    match file.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            bail!("another sweep is writing to this report; give each shard its own file")
        }
        Err(TryLockError::Error(error)) => return Err(error.into()),
    }

    let fragment_bytes = read_records(&file, &mut |record| report.add(record))?;
    ensure!(!last_bytes(&file)?.contains(&0), "cannot append to UTF-16; convert it to UTF-8");

    file.set_len(file.metadata()?.len() - fragment_bytes)?;
    if !report.seeds.is_empty() && !last_bytes(&file)?.ends_with(b"\n") {
        file.write_all(b"\n")?;
    }
    Ok(file)
}

/// The last two bytes of a file, or fewer if it is shorter.
fn last_bytes(file: &File) -> Result<Vec<u8>> {
    let length = file.metadata()?.len();
    let mut bytes = vec![0; length.min(2) as usize];
    file.read_exact_at(&mut bytes, length.saturating_sub(2))?;
    Ok(bytes)
}

/// Passes each complete record to `add`. Returns the length of the fragment at the end, if any.
fn read_records(file: &File, add: &mut dyn FnMut(Record) -> Result<()>) -> Result<u64> {
    let mut reader = BufReader::new(text::decode(file));
    let mut fragment_bytes = 0;
    for number in 1.. {
        let mut line = Vec::new();
        if reader.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line)? == 0 {
            break;
        }

        for piece in split_records(&line) {
            let at_line = || format!("line {number}");
            fragment_bytes = 0;
            match parse(piece.trim_ascii()).with_context(at_line)? {
                Some(record) => add(record).with_context(at_line)?,
                None => fragment_bytes = piece.len() as u64,
            }
        }
    }
    Ok(fragment_bytes)
}

/// Splits a line before each start of a record.
fn split_records(line: &[u8]) -> Vec<&[u8]> {
    let mut pieces = Vec::new();
    let mut start = 0;
    for at in memchr::memmem::find_iter(line, RECORD_START).filter(|at| *at > 0) {
        pieces.push(&line[start..at]);
        start = at;
    }
    pieces.push(&line[start..]);
    pieces
}

/// Parses a record. Returns `None` if `text` is empty, or only the beginning of a record.
fn parse(text: &[u8]) -> Result<Option<Record>> {
    let begins_like_record = text.starts_with(RECORD_START) || RECORD_START.starts_with(text);
    match serde_json::from_slice(text) {
        Ok(record) => Ok(Some(record)),
        Err(error) if error.is_eof() && begins_like_record => Ok(None),
        Err(error) => Err(error).context("not a sweep report, or one from another version"),
    }
}
