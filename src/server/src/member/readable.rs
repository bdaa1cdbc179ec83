//! Repeats a read of the state until all values that it needs are readable.
//!
//! A read fails with `Unreadable` for two reasons. The value may be on the disk and not in the page
//! cache; then it is fetched while other tasks run. Or it is in a damaged block; then the read
//! waits until another member has sent the value ([`crate::checkpoints::repair`]).

use super::shared::Shared;
use crate::data_files::block_reader::NeededBlocks;
use detcd_proto::error::{Error, Result};

/// Repeats `read` until no value has to be fetched from the disk. It may still fail because of
/// damage.
pub async fn when_fetched<T>(shared: &Shared, mut read: impl FnMut() -> T) -> T {
    let mut needs = NeededBlocks::default();
    loop {
        let response = shared.files.attempt(&mut needs, &mut read);
        if !needs.lacks_some() {
            return response;
        }
        shared.files.fetch(&mut needs).await;
    }
}

/// Repeats `read` until all values that it needs are readable, for at most the request timeout.
///
/// # Errors
/// The errors of `read`; `Timeout` when the disk took too long.
pub async fn when_readable<T>(shared: &Shared, mut read: impl FnMut() -> Result<T>) -> Result<T> {
    let response = read();
    if !matches!(response, Err(Error::Unreadable)) {
        return response;
    }
    let until = shared.env.clock.now() + shared.request_timeout();
    loop {
        let round = shared.files.corruption.round();
        let response = tokio::select! {
            biased;
            response = when_fetched(shared, &mut read) => response,
            () = shared.env.clock.sleep_until(until) => return Err(Error::Timeout),
        };
        match response {
            Err(Error::Unreadable) if shared.env.clock.now() < until => {
                shared.repaired_since(round, until).await;
            }
            response => return response,
        }
    }
}
