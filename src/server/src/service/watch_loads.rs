//! Reads the values that watch events lack, because they are on disk.

use super::trusted_state::TrustedState;
use crate::data_files::table::DataFileTable;
use detcd_env::{Clock, Threshold, yield_now};
use detcd_proto::{Error, Result};
use detcd_state::watch::Load;
use futures::FutureExt;
use futures::future::{self, Either, Ready, RemoteHandle};
use std::sync::Arc;
use std::time::Duration;

/// The work, in keys, that a stream does itself before it hands a load to a task.
const INLINE_KEYS: Threshold = Threshold::new("watch-loads/inline-keys", 32, 1);
/// The work per acquisition of the state lock, in keys.
const STEP_KEYS: Threshold = Threshold::new("watch-loads/step-keys", 512, 1);
/// After a failure, how long a load waits for a repair before its watcher tries again.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A load that has ended, with its outcome.
type Finished = (Load, Result<()>);

/// A load that may still be running. Dropping it cancels the load.
pub(super) type LoadTask = Either<Ready<Finished>, RemoteHandle<Finished>>;

/// Runs the loads of all watch streams.
pub(crate) struct Loader {
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) trusted: TrustedState,
    pub(crate) files: Arc<DataFileTable>,
}

impl Loader {
    /// Starts reading the values of a load.
    ///
    /// Unless a few cached values are all that it needs, it runs in a task of its own. A stream is
    /// not polled while its client does not read, and would keep the permits for its disk reads.
    pub(super) fn start(self: &Arc<Self>, mut load: Load) -> LoadTask {
        if self.resume(&mut load, INLINE_KEYS) == Ok(true) {
            return Either::Left(future::ready((load, Ok(()))));
        }

        let loader = self.clone();
        let (task, handle) = async move {
            let outcome = loader.complete(&mut load).await;
            (load, outcome)
        }
        .remote_handle();
        tokio::spawn(task);
        Either::Right(handle)
    }

    async fn complete(&self, load: &mut Load) -> Result<()> {
        loop {
            let round = self.files.corruption.round();
            match self.files.read_with_fetch(|| self.resume(load, STEP_KEYS)).await {
                Ok(true) => return Ok(()),
                Ok(false) => yield_now().await,
                Err(Error::Compacted) => return Err(Error::Compacted),
                Err(error) => {
                    let clock = &*self.clock;
                    self.files.repaired_since(round, clock, clock.now() + RETRY_PAUSE).await;
                    return Err(error);
                }
            }
        }
    }

    fn resume(&self, load: &mut Load, budget: Threshold) -> Result<bool> {
        load.resume(&self.trusted.read()?.store, &mut budget.get())
    }
}
