//! Checks that idle threads in the blocking pool do not retain freed memory. The test has its own
//! binary because it measures the whole process and needs the daemon's allocator.
#![cfg(target_os = "linux")]

use detcd_daemon::system::Allocator;
use detcd_env::spawn_blocking;
use futures::future::join_all;
use harness::usage;
use std::sync::{Arc, Barrier};

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

const THREADS: usize = 64;

/// Occupies all threads simultaneously, as a disk stall does.
async fn grow_pool() {
    let barrier = Arc::new(Barrier::new(THREADS));
    let jobs = (0..THREADS).map(|_| {
        let barrier = barrier.clone();
        spawn_blocking(move || barrier.wait())
    });
    join_all(jobs).await;
}

#[tokio::test]
async fn pool_threads_do_not_retain_freed_buffers() {
    grow_pool().await;
    let before_mib = usage::anonymous_mib(&[std::process::id()]);

    // Only one buffer is live at a time. As with an encoded response, a pool thread allocates it
    // and the caller frees it.
    for kib in (16..512).step_by(16) {
        for _ in 0..THREADS {
            drop(spawn_blocking(move || vec![1_u8; kib << 10]).await);
        }
    }

    // Each thread retains its last buffer, about half a MiB, until its next job.
    let growth_mib = usage::anonymous_mib(&[std::process::id()]) - before_mib;
    assert!(growth_mib < THREADS as f64, "{THREADS} threads retain {growth_mib:.0} MiB");
}
