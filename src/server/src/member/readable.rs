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
        let answer = shared.runs.attempt(&mut needs, &mut read);
        if !needs.lacks_some() {
            return answer;
        }
        shared.runs.fetch(&mut needs).await;
    }
}

/// Repeats `read` until all values that it needs are readable, for at most the request timeout.
///
/// # Errors
/// The errors of `read`; `Timeout` when the disk took too long.
pub async fn when_readable<T>(shared: &Shared, mut read: impl FnMut() -> Result<T>) -> Result<T> {
    let answer = read();
    if !matches!(answer, Err(Error::Unreadable)) {
        return answer;
    }
    let until = shared.env.clock.now() + shared.request_timeout();
    loop {
        let round = shared.runs.damage.round();
        let answer = tokio::select! {
            biased;
            answer = when_fetched(shared, &mut read) => answer,
            () = shared.env.clock.sleep_until(until) => return Err(Error::Timeout),
        };
        match answer {
            Err(Error::Unreadable) if shared.env.clock.now() < until => {
                shared.repaired_since(round, until).await;
            }
            answer => return answer,
        }
    }
}
