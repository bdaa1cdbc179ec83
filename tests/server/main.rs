//! Fast integration tests of the server, which run in plain `cargo test`:
//!
//! - [`config_file`]: malformed, oversized and misspelled configuration files.
//! - [`durability`]: the storage engine under crashes and corruption, and files of other releases.
//! - [`end_to_end`]: every accepted request can be applied, also after each kind of recovery.
//! - [`http`]: plain HTTP and gRPC on the same port.
//! - [`in_process`]: three members in one process.
//! - [`security`]: attacks on the guarantees in `SECURITY.md`.
//! - [`sessions`]: leases, locks and watches under a manual clock.
//! - [`statefulset`]: a pod whose volumes are all lost.
//! - [`tls`]: certificates, TLS listeners and Unix sockets.
//!
//! Tests that run a server inside the test process start it with [`fixture::Machine`].
//!
//! Run one topic with `cargo test --test server tls::`.

mod config_file;
mod durability;
mod end_to_end;
mod fixture;
mod http;
mod in_process;
mod security;
mod sessions;
mod statefulset;
mod tls;

use sim_machine::heap::CountingAllocator;

/// Counts per thread, so that a test can measure an in-process server while other tests run.
#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;
