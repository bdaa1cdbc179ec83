//! The detcd server.

use detcd_server::daemon;

#[global_allocator]
static ALLOCATOR: daemon::Allocator = daemon::Allocator;

fn main() -> std::process::ExitCode {
    daemon::main()
}
