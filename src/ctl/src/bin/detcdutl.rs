//! The program `detcdutl`: the tool for backups and for the files of members.

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    detcd_tools::detcdutl::main()
}
