//! Runs the Raft fuzzer with a seed and step count taken from the input.
#![no_main]

use libfuzzer_sys::fuzz_target;

/// The step limit per run, enough for several elections.
const STEPS_MAX: usize = 4000;

fuzz_target!(|bytes: &[u8]| {
    // The first eight bytes are the seed, and the ninth sets the length of the run.
    let mut seed = [0_u8; 8];
    let seed_bytes = bytes.len().min(8);
    seed[..seed_bytes].copy_from_slice(&bytes[..seed_bytes]);
    let seed = u64::from_le_bytes(seed);
    let steps = 500 + bytes.get(8).map_or(0, |byte| usize::from(*byte) * 16);
    let steps = steps.min(STEPS_MAX);

    if let Err(broken) = sim_fuzzers::raft::run(seed, steps) {
        panic!("seed {seed}, {steps} steps: {broken}");
    }
});
