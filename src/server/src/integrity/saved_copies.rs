//! Tells the operator of the copies that repairs have set aside.

use crate::metrics::Metrics;
use detcd_env::Clock;
use detcd_storage::SetAside;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The time between two measurements. An operator may remove copies at any time.
const INTERVAL: Duration = Duration::from_secs(2);

/// Logs a new copy.
pub(crate) fn log(copy: &Path) {
    tracing::warn!(dir = %copy.display(), "set the old files aside for a repair (docs/set-aside.md)");
}

/// Keeps the metric `detcd_set_aside_bytes` up to date; runs until it is aborted.
pub(crate) async fn measure(set_aside: SetAside, clock: Arc<dyn Clock>, metrics: Arc<Metrics>) {
    loop {
        let set_aside = set_aside.clone();
        match detcd_env::spawn_blocking(move || set_aside.copies()).await {
            Ok(copies) => {
                let bytes: u64 = copies.iter().map(|copy| copy.bytes).sum();
                metrics.set_aside_bytes.set(i64::try_from(bytes).unwrap_or(i64::MAX));
            }
            Err(error) => tracing::debug!(%error, "cannot measure the data that is set aside"),
        }
        clock.sleep(INTERVAL).await;
    }
}
