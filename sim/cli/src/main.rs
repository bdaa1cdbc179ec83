//! The `cargo sim` program.

use sim_machine::heap::{self, CountingAllocator};

// Runs make many small allocations, at which mimalloc is fast. The choice of the allocator can't
// change a run, because no address is ever hashed or compared.
#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

fn main() -> std::process::ExitCode {
    heap::keep_freed_memory();
    detcd_sim::main()
}
