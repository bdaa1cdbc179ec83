//! `detcdutl`, the offline tool for backups and data directories.

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    detcd_tools::detcdutl::main()
}
