//! The `cargo sim` program.

fn main() -> std::process::ExitCode {
    detcd_sim::main()
}
