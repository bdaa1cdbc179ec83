//! Generates errors of single disk operations.

use super::context::{PlanContext, duration_ms};
use crate::fault::{DiskError, Fault, Target};
use sim_machine::disk::errors::{Errno, Syscall};
use sim_machine::random::SimRng;

/// The WAL is written and synced far more often than any other file, so an error reaches the others
/// only if it is aimed at them. The empty string matches every path.
const FILES: [&str; 7] = ["", "", ".wal", "vote", ".run", ".manifest", "/runs"];
const DIRECTORIES: [&str; 4] = ["", "", "/wal", "/runs"];

pub(super) fn generate(rng: &mut SimRng, context: &PlanContext, target: Target) -> Fault {
    use Syscall::{Create, DirectoryFsync, Fsync, Open, Rename, Unlink, Write};
    let syscall = *rng.pick(&[
        Open,
        Create,
        Rename,
        Unlink,
        Write,
        Fsync,
        Fsync,
        DirectoryFsync,
        DirectoryFsync,
    ]);
    let errno =
        if syscall == Open { Errno::Emfile } else { *rng.pick(&[Errno::Eio, Errno::Enospc]) };
    let path = if syscall == DirectoryFsync { rng.pick(&DIRECTORIES) } else { rng.pick(&FILES) };

    Fault::DiskError(DiskError {
        target,
        syscall,
        errno,
        path: path.to_string(),
        skip: rng.log_between(1, if path.is_empty() { 16 } else { 4 }) - 1,
        count: *rng.pick(&[1, 1, 2, 1_000]),
        restarts: rng.chance(250),
        for_ms: context.options.election_ms + duration_ms(rng, context),
        down_ms: if rng.chance(600) { Some(duration_ms(rng, context) / 2) } else { None },
    })
}

/// A member repeats a failed read once, so it takes two errors in a row to start a repair.
pub(super) fn generate_for_reads(rng: &mut SimRng, context: &PlanContext, target: Target) -> Fault {
    Fault::FailingReads {
        target,
        path: rng.pick(&FILES).to_string(),
        skip: rng.log_between(1, 32) - 1,
        count: *rng.pick(&[1, 2, 2, 4, 1_000]),
        for_ms: context.options.election_ms + duration_ms(rng, context),
    }
}
