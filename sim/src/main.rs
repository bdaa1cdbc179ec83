//! `cargo sim`: the command line of the simulator.

// Runs allocate in small pieces all the time. No address is ever hashed or compared.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    sim::main()
}
