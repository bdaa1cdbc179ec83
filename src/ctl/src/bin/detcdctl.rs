//! `detcdctl`, the command-line client.

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    detcd_tools::detcdctl::main()
}
