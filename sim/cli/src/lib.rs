//! The simulator's command line, `cargo sim`. A seed reproduces its run byte for byte.
//!
//! It sweeps seeds, shrinks failures, replays incidents, compares settings and tries mutants.
//! `docs/internals/simulation.md` says what is simulated and checked, and which crate of `sim/`
//! does what.

mod command_run;
mod commands;
mod determinism;
mod etcd_plan;
mod histories;
mod incident;
mod instrumented;
mod known_outages;
mod real_outage;
mod recorded;
mod run;
mod scenario;
mod score;
mod served;
mod signals;
mod sweep;
mod test_seeds;
mod trace_checks;
mod what_if;

/// Runs `cargo sim` with the arguments of this process.
pub fn main() -> std::process::ExitCode {
    // Traces are long, and people pipe them into `head`. End quietly then, as other tools do.
    // SAFETY: no other thread runs yet, and the default action needs no handler.
    #[expect(unsafe_code, reason = "there is no safe way to reset a signal handler")]
    unsafe {
        libc::signal(libc::SIGPIPE, libc::SIG_DFL)
    };

    commands::main()
}
