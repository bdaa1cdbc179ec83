//! `detcdutl timeline`: reconstructs what happened to a cluster from its flight recordings, as text
//! and as an HTML page.

use crate::local_error::prefixed;
use anyhow::Result;
use clap::Args;
use detcd_env::RealDisk;
use detcd_timeline::diagnosis::diagnose;
use detcd_timeline::recording::read;
use detcd_timeline::{fold, merge, page, story};
use std::io::{self, Write};
use std::path::PathBuf;

/// Shows who led, and what went wrong, from the flight recordings of members.
///
/// The members may run. Times are UTC, written as in the members' logs. The recordings of some
/// members are enough, because each one also tells what its member saw of the others.
#[derive(Args)]
#[group(skip)]
pub(crate) struct Timeline {
    /// Data directories, their parent, copies of their flight directories, files of those, or a
    /// file of `detcdctl timeline --save`.
    #[arg(value_name = "DIR|FILE", required = true)]
    recordings: Vec<PathBuf>,
    /// Also draws an HTML page, a single file for any browser.
    #[arg(long, value_name = "FILE")]
    page: Option<PathBuf>,
}

/// Prints the timeline, and writes the HTML page if requested.
///
/// # Errors
///
/// Fails with the path and the cause if a file can't be read or written.
pub(crate) async fn tell(args: &Timeline) -> Result<()> {
    let observations = read(&RealDisk::blocking(), &args.recordings, |file| {
        eprintln!("{} is skipped: its first line is torn", file.display())
    })
    .await?;
    let timeline = fold(&merge(&observations, &diagnose(&observations)));

    let mut text = story(&timeline);
    if let Some(path) = &args.page {
        let shown = path.display();
        std::fs::write(path, page(&timeline)).map_err(|error| prefixed(&shown, error))?;
        text.push_str(&format!("page: {shown}\n"));
    }

    match io::stdout().lock().write_all(text.as_bytes()) {
        // The reader closed the pipe.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        printed => printed.map_err(|error| prefixed("cannot print", error)),
    }
}
