//! Any bytes as calls of clients, on a server with everything behind it: what they leave is the
//! same state from the log, from a checkpoint and from a backup.
#![no_main]

#[path = "../../tests/end_to_end/machine.rs"]
mod machine;

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    runtime.block_on(machine::end_to_end(bytes));
});
