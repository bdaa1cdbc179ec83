//! The detcd server.

use detcd_daemon::system;
use workspace_hack as _;

#[global_allocator]
static ALLOCATOR: system::Allocator = system::Allocator;

fn main() -> std::process::ExitCode {
    system::main(env!("DETCD_VERSION"))
}
