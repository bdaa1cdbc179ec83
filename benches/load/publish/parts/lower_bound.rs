//! The lower bound that the disk and network impose on put latency.
//!
//! A put travels from the client to the leader, on to a follower, and back: two round trips. The
//! follower syncs its log before it responds. The leader can sync its own meanwhile. The bound
//! ignores TLS, HTTP/2, and contention between members that fsync to the same disk.

use crate::client::value;
use crate::publish::results::{Figures, Metric};
use crate::report::Sample;
use anyhow::Result;
use harness::Cluster;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

const DURATION: Duration = Duration::from_millis(300);
/// About the size of a put, as a message and as an entry of the log.
const PUT_BYTES: usize = 300;
const PAGE_BYTES: usize = 4096;
const FILE_BYTES: usize = 1 << 20;

/// Measures the bound, and adds it to the figures of a single client's puts. Blocks the thread.
pub(super) fn add(figures: &mut Figures, cluster: &Cluster) -> Result<()> {
    let sync_ms = sync_ms(&cluster.members[0].dir.with_file_name("bare-sync"))?;
    let round_trip_ms = round_trip_ms()?;
    let bound_ms = sync_ms + 2.0 * round_trip_ms;

    figures.insert(Metric::BareSync, sync_ms);
    figures.insert(Metric::BareRoundTrip, round_trip_ms);
    figures.insert(Metric::LowerBound, bound_ms);
    figures.insert(Metric::OverLowerBound, figures[&Metric::P50] / bound_ms);
    Ok(())
}

/// The time of a write and its `fdatasync`, in a new file at `path`.
fn sync_ms(path: &Path) -> io::Result<f64> {
    // Fill the file with zeros first, so that the measured writes change no metadata. Use small
    // writes: one large write could make the kernel cache the file in multi-page units and flush a
    // whole unit on each sync.
    let mut file = File::create(path)?;
    for _ in 0..FILE_BYTES / PAGE_BYTES {
        file.write_all(&[0; PAGE_BYTES])?;
    }
    file.sync_all()?;

    let mut offset = 0;
    let sync_ms = median_ms(|| {
        file.write_all_at(&value(PUT_BYTES), offset as u64)?;
        offset = (offset + PUT_BYTES) % (FILE_BYTES - PUT_BYTES);
        file.sync_data()
    })?;

    fs::remove_file(path)?;
    Ok(sync_ms)
}

/// The round-trip time to another thread over loopback TCP.
fn round_trip_ms() -> io::Result<f64> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let mut client = TcpStream::connect(listener.local_addr()?)?;
    let (server, _) = listener.accept()?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let thread = std::thread::Builder::new().spawn(move || echo(server))?;

    let mut message = [0; PUT_BYTES];
    let round_trip_ms = median_ms(|| {
        client.write_all(&message)?;
        client.read_exact(&mut message)
    })?;

    drop(client);
    thread.join().expect("the echo does not panic")?;
    Ok(round_trip_ms)
}

/// Sends back what it receives, until the connection ends.
fn echo(mut stream: TcpStream) -> io::Result<()> {
    let mut message = [0; PUT_BYTES];
    loop {
        let size_bytes = stream.read(&mut message)?;
        if size_bytes == 0 {
            return Ok(());
        }
        stream.write_all(&message[..size_bytes])?;
    }
}

/// Repeats the operation for [`DURATION`], and returns its median time.
fn median_ms(mut operation: impl FnMut() -> io::Result<()>) -> io::Result<f64> {
    let mut sample = Sample::default();
    let end = Instant::now() + DURATION;
    while Instant::now() < end {
        let begin = Instant::now();
        operation()?;
        sample.add_latency(begin.elapsed());
    }
    Ok(sample.percentiles().p50_ms)
}
