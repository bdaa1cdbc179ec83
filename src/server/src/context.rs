//! Dependencies shared by all of a member's tasks and services.

use crate::metrics::Metrics;
use crate::settings::Settings;
use detcd_env::Clock;
use detcd_env::recorder::Recorder;
use std::sync::Arc;

/// The clock, settings, metrics and recorder.
///
/// Nothing here can change what the member stores or sends. A handle that can, such as the disk or
/// the `Proposer`, is a field of each task that needs it.
pub(crate) struct Context {
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) settings: Arc<Settings>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) recorder: Arc<dyn Recorder>,
}
