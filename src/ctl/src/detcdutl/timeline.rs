//! `detcdutl timeline`: reconstructs what happened to a cluster from its flight recordings or etcd
//! logs, as text and as an HTML page.

use crate::local_error::prefixed;
use anyhow::{Result, bail, ensure};
use clap::Args;
use detcd_env::RealDisk;
use detcd_env::escape::printable;
use detcd_timeline::{Input, PAGE_FILE, page, render_text};
use std::fs::File;
use std::io::{self, Write};
use std::path::PathBuf;

/// Show leader changes and faults from flight recordings or etcd logs.
///
/// The members may be running. Times are in UTC, formatted as in the logs. Recordings from a subset
/// of the members are sufficient, because each member also records its view of its peers.
#[derive(Args)]
#[group(skip)]
pub(crate) struct Timeline {
    /// Data directories or their parent, copied flight directories or their files, or a file
    /// written by `detcdctl timeline --save`. For etcd 3.4 to 3.7, JSON logs or their directory.
    #[arg(value_name = "DIR|FILE", required = true)]
    recordings: Vec<PathBuf>,
    /// Also write the timeline as a self-contained HTML page.
    #[arg(long, value_name = "FILE")]
    page: Option<PathBuf>,
}

/// Prints the timeline, and writes the HTML page if requested.
///
/// # Errors
///
/// Fails with the path and the cause if a file can't be read or written. If only some of
/// etcd's logs are unreadable, it prints what the others show first.
pub(crate) async fn run(args: &Timeline) -> Result<()> {
    if let Some(path) = &args.page {
        PAGE_FILE.check(path, &args.recordings).map_err(|error| prefixed(path.display(), error))?;
    }

    // An error may contain a file name from a directory listing.
    let warn = |skipped| eprintln!("Warning: {skipped}");
    let input = Input::read(&RealDisk::blocking(), File::open, &args.recordings, warn)
        .await
        .map_err(|error| {
            let text = printable(&error.to_string());
            anyhow::Error::new(error).context(text)
        })?;
    let timelines = input.into_timelines();

    let mut text = Vec::from_iter(timelines.iter().map(render_text)).join("\n");
    if let Some(path) = &args.page
        && let [timeline] = &timelines[..]
    {
        let display_path = printable(&path.to_string_lossy());
        PAGE_FILE
            .write(path, &args.recordings, &page(timeline))
            .map_err(|error| prefixed(&display_path, error))?;
        text.push_str(&format!("page: {display_path}\n"));
    }

    match io::stdout().lock().write_all(text.as_bytes()) {
        // The reader closed the pipe.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {}
        printed => printed.map_err(|error| prefixed("cannot write output", error))?,
    }

    if let Some(reason) = timelines.iter().flat_map(|timeline| &timeline.unread).next() {
        bail!("the timeline is incomplete: {}", printable(reason));
    }
    ensure!(
        args.page.is_none() || timelines.len() == 1,
        "no page was written, because the logs are from {} clusters; pass the logs of one",
        timelines.len()
    );
    Ok(())
}
