//! What every task and service of a member may use.

use crate::metrics::Metrics;
use crate::settings::Settings;
use detcd_env::Clock;
use detcd_env::recorder::Recorder;
use std::sync::Arc;

/// The time, the settings, and the means to report what happens.
///
/// Nothing here can change what the member stores or sends. A handle that can, such as the disk or
/// the `Proposer`, is a field of each task that needs it.
pub(crate) struct Context {
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) settings: Arc<Settings>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) recorder: Arc<dyn Recorder>,
}
