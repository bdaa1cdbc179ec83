//! Writes random values, which a checker can find in the raw bytes of any file.

use crate::caller::Caller;
use sim_check::checkers::KEPT_PREFIX;
use sim_check::history::requests;

/// Puts a new key at a time until the phase ends. The pause gives each put its own batch in the
/// log, which also records that the previous one is committed.
pub(super) async fn run(mut caller: Caller) {
    while caller.pause(30..=120).await {
        let key = format!("{KEPT_PREFIX}{:x}", caller.rng.next());
        let words: [[u8; 8]; 3] = std::array::from_fn(|_| caller.rng.next().to_le_bytes());
        drop(caller.call_any(requests::put(key, words.concat().into())).await);
    }
}
